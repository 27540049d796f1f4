// Timeouts and transaction defaults that an operator sets for the whole cluster do not reach Understudy's own work.

import { join } from 'node:path';
import { withConnection } from '@understudy/postgres/client';
import { expect, it, onTestFinished } from 'vitest';
import { primaryOf, TestCluster } from '../../support/cluster.ts';
import { expectSuccess } from '../../support/program.ts';
import { until } from '../../support/wait.ts';

const TIMEOUTS = ['statement', 'transaction', 'lock', 'idle_session', 'idle_in_transaction_session'];

it('clones, fails over, routes and restores despite them', async () => {
  const cluster = await TestCluster.prepare();
  expectSuccess(await cluster.up('--replicas', '1', '--backups-to', join(cluster.parent, 'archive')));
  onTestFinished(() => cluster.destroy());
  const query = async (...statements: string[]): Promise<unknown> => {
    const client = cluster.client();
    client.on('error', () => undefined);
    await client.connect();
    let rows: unknown[] = [];
    for (const statement of statements) ({ rows } = await client.query(statement));
    await client.end();
    return rows;
  };
  await query('CREATE TABLE t AS SELECT 1 AS n');
  for (const [name, value] of [
    ...TIMEOUTS.map(name => [`${name}_timeout`, '5s'] as const),
    ['default_transaction_read_only', 'on'],
    ['default_transaction_isolation', 'serializable'],
  ])
    expectSuccess(await cluster.command('config', 'set', name, value));

  const { port, postmasterPid } = primaryOf(await cluster.waitUntilHealthy());
  const endpoint = { host: '127.0.0.1', port, password: new URL(cluster.url).password };
  const active = "SELECT name FROM pg_settings WHERE name LIKE '%timeout' AND setting = '5000' AND context = 'user'";
  expect(await withConnection(endpoint, { timeoutMs: 60_000 }, server => server.query(active))).toEqual([[]]);

  expectSuccess(await cluster.command('replica', 'add'));
  await cluster.waitUntilHealthy();
  process.kill(postmasterPid!, 'SIGKILL');
  const { primary } = await cluster.waitForStatus('a failover', s => s.primary !== 'n1' && s.verdict === 'healthy');
  // A replica runs no serializable transaction, so until now all reads have used the primary.
  expect(await query('SELECT n FROM t')).toEqual([{ n: 1 }]);
  expectSuccess(await cluster.command('config', 'unset', 'default_transaction_isolation'));
  await until('a read on a replica', async () => {
    const route = JSON.stringify(await query('SELECT n FROM t', 'SHOW understudy.last_route'));
    return !route.includes(`"${primary}:`) || null;
  });
  await cluster.waitForStatus('a base backup', ({ archive }) => (archive?.backups ?? 0) > 0);
  expectSuccess(await cluster.command('restore', '--to', new Date().toISOString(), '--yes'));
  expect(await query('SELECT n FROM t')).toEqual([{ n: 1 }]);
});
