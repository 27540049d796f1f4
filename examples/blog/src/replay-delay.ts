// Simulates replica lag with `recovery_min_apply_delay`.

import { setTimeout as sleep } from 'node:timers/promises';
import pg from 'pg';
import type { BlogCluster } from './cluster.ts';

const DELAY_MS = 250;
const CHECK_INTERVAL_MS = 200;

/** Delays replay on the current replicas until `signal` aborts, as if they were busy or far away. */
export async function delayReplay(cluster: BlogCluster, signal: AbortSignal): Promise<void> {
  const replicas = (await cluster.members()).filter(member => member.role === 'replica');
  const clients = replicas.map(
    ({ host, port }) =>
      new pg.Client({ host, port, user: 'postgres', password: cluster.password, database: 'postgres' }),
  );
  for (const client of clients) client.on('error', () => undefined);
  await Promise.all(clients.map(client => client.connect()));
  await Promise.all(clients.map(client => maintainDelay(client, signal)));
  await Promise.all(clients.map(client => client.end().catch(() => undefined)));
}

/**
 * Keeps reapplying the delay, because the agent reverts unmanaged settings within seconds. Stops if the server goes
 * away.
 */
async function maintainDelay(client: pg.Client, signal: AbortSignal): Promise<void> {
  try {
    while (!signal.aborted) {
      const { rows } = await client.query<{ ms: string }>(
        "select setting as ms from pg_settings where name = 'recovery_min_apply_delay'",
      );
      if (Number(rows[0]?.ms) !== DELAY_MS) {
        await client.query(`alter system set recovery_min_apply_delay = ${DELAY_MS}`);
        await client.query('select pg_reload_conf()');
      }
      await sleep(CHECK_INTERVAL_MS);
    }
    await client.query('alter system reset recovery_min_apply_delay');
    await client.query('select pg_reload_conf()');
  } catch {
    // The server was killed or removed.
  }
}
