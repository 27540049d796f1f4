// Connects to the primary of a Patroni cluster by trying all members, like libpq's target_session_attrs.

import pg from 'pg';
import { PATRONI_PASSWORD } from './patroni-config.ts';

const CONNECT_TIMEOUT_MS = 300;

/** The address of a candidate server. */
export interface ServerAddress {
  readonly host: string;
  readonly port: number;
}

/** Connects to whichever server accepts writes. Rejects if none does. */
export async function connectToWritable<Server extends ServerAddress>(
  servers: readonly Server[],
): Promise<{ server: Server; client: pg.Client }> {
  return await Promise.any(servers.map(async server => ({ server, client: await connectIfWritable(server) })));
}

/** Returns true if the primary has two streaming replicas and at least one is synchronous. Returns null otherwise. */
export async function checkFullyReplicated(servers: readonly ServerAddress[]): Promise<true | null> {
  const { client } = await connectToWritable(servers);
  try {
    const { rows } = await client.query<{ sync_state: string }>(
      "select sync_state from pg_stat_replication where state = 'streaming'",
    );
    return rows.length === 2 && rows.some(row => row.sync_state !== 'async') ? true : null;
  } finally {
    closeQuietly(client);
  }
}

/** Rejects if the server does not respond quickly or is a standby. */
async function connectIfWritable({ host, port }: ServerAddress): Promise<pg.Client> {
  const client = new pg.Client({
    host,
    port,
    user: 'postgres',
    password: PATRONI_PASSWORD,
    database: 'postgres',
    connectionTimeoutMillis: CONNECT_TIMEOUT_MS,
  });
  client.on('error', () => undefined);
  await client.connect();
  const { rows } = await client.query<{ standby: boolean }>('select pg_is_in_recovery() as standby');
  if (rows[0]?.standby === false) return client;
  closeQuietly(client);
  throw new Error('a standby');
}

export function closeQuietly(client: pg.Client): true {
  client.end().catch(() => undefined);
  return true;
}
