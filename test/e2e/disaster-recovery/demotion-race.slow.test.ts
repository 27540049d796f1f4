import { join } from 'node:path';
import pg from 'pg';
import { expect, onTestFinished, test } from 'vitest';
import { primaryOf, TestCluster } from '../../support/cluster.ts';

/** Runs a statement on the cluster's only server, without the router. */
async function queryServer(cluster: TestCluster, text: string): Promise<unknown[]> {
  const url = new URL(cluster.url);
  url.port = String((await cluster.status()).members[0]!.port);
  const client = new pg.Client({ connectionString: url.href });
  await client.connect();
  return (await client.query(text).finally(() => client.end())).rows;
}

test('G8: a write that commits during a demotion is reported, and kept until its loss is accepted', async () => {
  const east = await TestCluster.start({ replicas: 0 });
  onTestFinished(() => east.destroy());
  const west = await TestCluster.prepare();
  onTestFinished(() => west.destroy());
  await queryServer(east, 'create table t (i int)');
  const { port, agentPid } = primaryOf(await east.status());
  const source = ['--standby-of', `host=127.0.0.1 port=${port}`, '--standby-secrets', join(east.data, 'secrets.json')];
  expect(await west.up('--replicas', '0', ...source)).toMatchObject({ code: 0 });
  expect(await west.command('standby', 'promote', '--split', '--yes')).toMatchObject({ code: 0 });
  const westAddress = `host=127.0.0.1 port=${primaryOf(await west.status()).port}`;
  const demote = (...flags: string[]) =>
    east.command('standby', 'demote', '--yes', '--standby-of', westAddress, ...flags);

  // While its agent is stopped, the primary outlives the decision.
  process.kill(agentPid!, 'SIGSTOP');
  const demoted = demote();
  try {
    await east.waitForStatus('the decision', ({ standby }) => !!standby);
    await queryServer(east, 'insert into t values (1)');
  } finally {
    process.kill(agentPid!, 'SIGCONT');
  }
  expect(await demoted).toMatchObject({ code: 6, stderr: expect.stringContaining('during the demotion') });

  expect(await east.command('down')).toMatchObject({ code: 0 });
  expect(await east.up()).toMatchObject({ code: 0 });
  expect(await demote()).toMatchObject({ code: 6 });
  expect(await queryServer(east, 'table t')).toEqual([{ i: 1 }]);
  expect(await demote('--accept-data-loss')).toMatchObject({ code: 0 });
  await east.waitUntilHealthy();
  expect(await queryServer(east, 'table t')).toEqual([]);
});
