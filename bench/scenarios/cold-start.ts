// A scenario in which many clients start at once against empty pools.

import pg from 'pg';
import { expectSuccess, run } from '../../test/support/program.ts';
import { parseSummary } from '../lib/pgbench.ts';
import type { Scenario } from '../lib/scenario.ts';
import type { Endpoint } from '../peers/peer.ts';
import { requireEndpoint } from './pgbench-scenario.ts';

const CLIENTS = 512;
const READS_PER_CLIENT = 100;

async function endPooledConnections(server: Endpoint): Promise<void> {
  const client = new pg.Client(server);
  await client.connect();
  await client.query(
    "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = current_user AND backend_type = 'client backend' AND pid <> pg_backend_pid()",
  );
  await client.end();
}

/** Returns the duration of the reads, without the clients' logins. */
async function timeReadsMs({ host, port, user, password, database }: Endpoint): Promise<number> {
  const args =
    `-n -S -M extended -j 2 -c ${CLIENTS} -t ${READS_PER_CLIENT} -h ${host} -p ${port} -U ${user} ${database}`.split(
      ' ',
    );
  const outcome = await run('pgbench', args, { env: { PGPASSWORD: password } });
  expectSuccess(outcome);
  return ((CLIENTS * READS_PER_CLIENT) / parseSummary(outcome.stdout).tps) * 1000;
}

/** Measures how much longer the same reads take with empty pools than right afterwards. */
export const COLD_START_SCENARIOS: readonly Scenario[] = [
  {
    id: 'crowd',
    title: `${CLIENTS} clients that begin at once: time lost until they have their full speed`,
    unit: 'ms',
    better: 'less',
    clients: CLIENTS,
    measure: async (peer, { setting }) => {
      await Promise.all([setting.primary, ...setting.replicas].map(endPooledConnections));
      const to = requireEndpoint(peer, 'read', 'extended');
      const coldMs = await timeReadsMs(to);
      return { value: coldMs - (await timeReadsMs(to)) };
    },
  },
];
