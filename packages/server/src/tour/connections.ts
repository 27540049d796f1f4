// Connection helpers for the tour's chapters.

import pg from 'pg';
import type { ClusterFacade } from '../api/facade.ts';

const CONNECT_TIMEOUT_MS = 10_000;
/**
 * Exceeds the time for which the router holds a statement during a failover, so that the tour's queries do not time out
 * while a new primary is elected.
 */
const QUERY_TIMEOUT_MS = 60_000;

/** Runs `use` on a new connection and closes the connection afterwards. Server errors propagate. */
export async function withClient<T>(url: string, use: (client: pg.Client) => Promise<T>): Promise<T> {
  const client = new pg.Client({
    connectionString: url,
    application_name: 'understudy tour',
    options: '-c search_path=pg_catalog',
    connectionTimeoutMillis: CONNECT_TIMEOUT_MS,
    query_timeout: QUERY_TIMEOUT_MS,
  });
  // An unhandled `error` event would crash the process. The event itself can be ignored, because a broken connection
  // also rejects the running query.
  client.on('error', () => undefined);
  await client.connect();
  try {
    return await use(client);
  } finally {
    await client.end().catch(() => undefined);
  }
}

/** Returns the URL for connecting directly to a member, bypassing the router. */
export function memberConnectionUrl(facade: ClusterFacade, id: string): string {
  const member = facade.status().members.find(candidate => candidate.id === id);
  const url = new URL(facade.url('router'));
  if (member) {
    url.hostname = member.host;
    url.port = String(member.port);
  }
  return url.href;
}

/** Returns the member that ran this client's last statement. */
export async function queryLastMember(client: pg.Client): Promise<string> {
  const { rows } = await client.query<string[]>({ text: 'show understudy.last_route', rowMode: 'array' });
  return rows[0]?.[0]?.split(':')[0] ?? '';
}
