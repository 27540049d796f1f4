// A scenario in which many clients start at once against empty pools.

import pg from 'pg';
import { expectDone, run } from '../../test/support/program.ts';
import type { Cell } from '../lib/cell.ts';
import { parseSummary } from '../lib/pgbench.ts';
import type { Endpoint } from '../peers/peer.ts';
import { addressOf } from './pgbench-cell.ts';

const CLIENTS = 512;
const READS = 100;

async function endPooledConnections(server: Endpoint): Promise<void> {
  const client = new pg.Client(server);
  await client.connect();
  await client.query(
    "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = current_user AND backend_type = 'client backend' AND pid <> pg_backend_pid()",
  );
  await client.end();
}

/** Returns the duration of the reads, without the clients' logins. */
async function readingMs({ host, port, user, password, database }: Endpoint): Promise<number> {
  const args = `-n -S -M extended -j 2 -c ${CLIENTS} -t ${READS} -h ${host} -p ${port} -U ${user} ${database}`.split(' ');
  const outcome = await run('pgbench', args, { env: { PGPASSWORD: password } });
  expectDone(outcome);
  return ((CLIENTS * READS) / parseSummary(outcome.stdout).tps) * 1000;
}

/** Measures how much longer the same reads take with empty pools than right afterwards. */
export const crowd: readonly Cell[] = [
  {
    id: 'crowd',
    title: `${CLIENTS} clients that begin at once: time lost until they have their full speed`,
    unit: 'ms',
    better: 'less',
    clients: CLIENTS,
    measure: async (peer, { setting }) => {
      await Promise.all([setting.primary, ...setting.replicas].map(endPooledConnections));
      const to = addressOf(peer, 'read', 'extended');
      const coldMs = await readingMs(to);
      return { value: coldMs - (await readingMs(to)) };
    },
  },
];
