// Connects the list of clients to a cluster's members, which the supervisor asks as the superuser.

import { type Endpoint, withConnection } from '@understudy/postgres/client';
import type { ServerSource } from '@understudy/proxy/activity';

export const createMemberSource = (member: string, endpoint: Endpoint): ServerSource => ({
  member,
  query: (sql, timeoutMs) =>
    withConnection(
      endpoint,
      { timeoutMs },
      async connection => (await connection.query(sql))[0]?.[0]?.['value'] ?? null,
    ),
});
