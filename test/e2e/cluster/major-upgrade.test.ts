// The shortest real major upgrade. major-upgrade.slow.test.ts has the refusals, the archive and the interruptions.

import { expect, it, onTestFinished } from 'vitest';
import { TestCluster } from '../../support/cluster.ts';
import { expectSuccess } from '../../support/program.ts';
import { has } from '../../support/requirements.ts';

it.runIf(has('micromamba'))('a major upgrade keeps rows, clients and tokens, and can be rolled back', async () => {
  const cluster = await TestCluster.prepare();
  onTestFinished(() => cluster.destroy());
  expectSuccess(await cluster.up('--provider', 'conda', '--postgres', '17', '--replicas', '1'));
  const read = "SELECT current_setting('server_version_num')::int / 10000 AS major, sum(id)::int FROM t";
  const [client, laterClient] = [cluster.client(), cluster.client()];
  await client.connect();
  await client.query('CREATE TABLE t (id int)');
  // The router must prove that such a commit has survived, or else close the client.
  await client.query('SET synchronous_commit = local');
  for (const sql of ['BEGIN', 'INSERT INTO t SELECT generate_series(1, 100)', 'COMMIT']) await client.query(sql);
  const showToken = async () => (await client.query('SHOW understudy.token')).rows[0]['understudy.token'];
  const oldToken = await showToken();

  expectSuccess(await cluster.command('cluster', 'upgrade', '--postgres', '18', '--yes'));
  expect((await client.query(read)).rows).toEqual([{ major: 18, sum: 5050 }]);
  expect((await cluster.waitUntilHealthy()).members.map(({ version }) => version?.slice(0, 2))).toEqual(['18', '18']);
  const metrics = await (await fetch(`http://127.0.0.1:${cluster.httpPort}/metrics`)).text();
  expect(metrics).toContain('failovers_total{');
  expect(metrics).not.toMatch(/failovers_total\{.*\} [1-9]|^\w+last_failover/m);
  expect((await cluster.status()).primarySince).toMatchObject({
    kind: 'upgrade',
    isLossless: true,
    restartedAtMs: null,
  });
  // A proxy that starts now issues tokens with this identifier too.
  const newToken = await showToken();
  expect(newToken).toContain((await client.query('SELECT * FROM pg_control_system()')).rows[0].system_identifier);
  await client.query(`SET understudy.token = '${oldToken}'`);
  await client.query('DELETE FROM t').finally(() => client.end());

  expectSuccess(await cluster.command('cluster', 'upgrade', '--rollback', '--yes'));
  await laterClient.connect();
  await laterClient.query(`SET understudy.token = '${newToken}'`);
  expect((await laterClient.query(read).finally(() => laterClient.end())).rows).toEqual([{ major: 17, sum: 5050 }]);
});
