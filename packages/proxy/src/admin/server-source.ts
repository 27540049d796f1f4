// Queries a server for the list of clients, as the router's role.

import { connectAsRouterRole, type ServerAddress } from '@understudy/router';
import type { ServerSource } from '../activity/sources.ts';
import type { ProxyOptions } from '../options.ts';

/** Each query has a connection of its own, because the pools are full when an operator needs the list most. */
export function createServerSource(member: string, address: ServerAddress, options: ProxyOptions): ServerSource {
  const query = async (sql: string, timeoutMs: number): Promise<string | null> => {
    const connection = await connectAsRouterRole(address, { ...options, connectTimeoutMs: timeoutMs });
    const timer = setTimeout(() => connection.destroy(new Error('the query timed out')), timeoutMs);
    try {
      return (await connection.query(`SET statement_timeout = ${timeoutMs}; ${sql}`))[0]?.[0] ?? null;
    } finally {
      clearTimeout(timer);
      connection.end();
    }
  };
  return { member, query };
}
