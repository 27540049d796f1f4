// Gives the consistency test a cluster with several proxies behind a load balancer.

import pg from 'pg';
import { ServiceCluster } from '../chaos/service-cluster.ts';
import { primaryOf } from '../support/cluster.ts';
import { expectSuccess } from '../support/program.ts';
import { isSettled } from '../support/settled.ts';
import { type ConsistencyCluster, DELAY_MS } from './disturb.ts';

/** Member services cannot simulate lag, so the last member is a delayed replica throughout. */
export async function startBalancedCluster(
  replicas: number,
  proxies: number,
  bin: string,
): Promise<ConsistencyCluster> {
  const settings = (name: string): object =>
    name === `n${replicas + 1}` ? { applyDelayMs: DELAY_MS, readWeight: 100 } : {};
  const cluster = await ServiceCluster.start(replicas, bin, { proxies, settings });
  return {
    url: cluster.url,
    httpPort: cluster.apis[0]!.httpPort,
    client: () => new pg.Client({ connectionString: cluster.url }),
    status: () => cluster.waitForStatus('a status', () => true),
    waitUntilHealthy: timeoutMs => cluster.waitForStatus('a healthy cluster', isSettled, timeoutMs),
    setLag: () => Promise.resolve(),
    killPrimary: async () => {
      const pid = primaryOf(await cluster.status()).postmasterPid!;
      process.kill(pid, 'SIGKILL');
      await cluster.waitForStatus('the failover', ({ members }) => members.every(each => each.postmasterPid !== pid));
    },
    switchover: async () => expectSuccess(await cluster.command('switchover', '--yes')),
    destroy: () => cluster.destroy(),
  };
}
