// `failover --accept-data-loss` does not give up rows that the archive has.

import { renameSync } from 'node:fs';
import { join } from 'node:path';
import { expect, it, onTestFinished } from 'vitest';
import { parseLsn } from '../../../packages/core/src/cluster/lsn.ts';
import { primaryOf, TestCluster } from '../../support/cluster.ts';
import { freeze, postgresPids, signalAll } from '../../support/freeze.ts';
import { expectSuccess } from '../../support/program.ts';

async function query(cluster: TestCluster, text: string): Promise<Record<string, string>[]> {
  const client = cluster.client();
  await client.connect();
  return (await client.query(text).finally(() => client.end())).rows;
}

it('G8: a forced failover is refused while the archive has more, and the restore that it names has the rows', async () => {
  const [cluster, restored] = [await TestCluster.prepare(), await TestCluster.prepare()];
  for (const each of [cluster, restored]) onTestFinished(() => each.destroy());
  const archive = join(cluster.parent, 'archive');
  expectSuccess(await cluster.up('--replicas', '1', '--backups-to', archive));
  const status = await cluster.waitForStatus(
    'a base backup',
    s => s.verdict === 'healthy' && s.archive?.oldestAtMs != null,
  );
  const replica = status.members.find(({ role }) => role === 'replica')!;

  const thawReplica = await freeze(cluster, replica);
  signalAll(await postgresPids(cluster, replica.id), 'SIGKILL');
  await query(cluster, 'create table t as select generate_series(1, 92)');
  const [end] = await query(cluster, '/* understudy:primary */ select pg_current_wal_flush_lsn() as lsn');
  await cluster.waitForStatus(
    'the rows in the archive',
    s => parseLsn(s.archive?.newestLsn ?? '0/0') >= parseLsn(end!['lsn']!),
  );
  const thawPrimary = await freeze(cluster, primaryOf(status));
  signalAll(await postgresPids(cluster, status.primary!), 'SIGKILL');
  const data = join(cluster.data, 'members', status.primary!, 'data');
  renameSync(data, `${data}.lost`);
  thawPrimary();
  thawReplica();
  await cluster.waitForStatus('only the replica', s =>
    s.members.every(({ id, state }) => (state === 'running') === (id === replica.id)),
  );

  const force = (...flags: string[]) => cluster.command('failover', '--accept-data-loss', ...flags);
  for (const flag of ['--dry-run', '--yes'])
    expect(await force(flag)).toMatchObject({ code: 6, stderr: expect.stringContaining('it has WAL up to') });
  expectSuccess(await restored.up('--replicas', '0', '--from', archive));
  expect(await query(restored, 'table t')).toHaveLength(92);

  renameSync(archive, `${archive}.lost`);
  expect(await force('--yes')).toMatchObject({ code: 6, stderr: expect.stringContaining('cannot be read') });
  expectSuccess(await force('--yes', '--ignore-archive'));
});
