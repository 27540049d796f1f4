// Crashes and base backups that overlap a command which copies a database file by file.

import { join } from 'node:path';
import { cloneServer } from '@understudy/postgres/datadir';
import { readWrongCopyMark } from '@understudy/postgres/instance';
import { describe, expect, onTestFinished, test } from 'vitest';
import { configure } from '../../../../../test/support/hosted-service.ts';
import { waitForReplicaCatchUp } from '../../../../../test/support/manual-failover.ts';
import { sql, type TestMember } from '../../../../../test/support/postgres-fixture.ts';
import { startReplica, startTestCluster } from '../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../test/support/wait.ts';
import { createSingleBackup } from '../../../../archive/src/manual-backup.ts';
import { DirectoryStorage } from '../../../../archive/src/storage/directory.ts';

async function start(replicaCount: number) {
  const cluster = await startTestCluster(replicaCount);
  onTestFinished(() => cluster.sandbox.close());
  const { primary, replicas } = cluster;
  await configure(primary, { autovacuum: 'off', allow_in_place_tablespaces: 'on' });
  await sql(primary, "create tablespace big location ''");
  await sql(primary, 'create database shop');
  await sql(primary, 'create table t as select generate_series(1, 1000) as i; checkpoint', 'shop');
  await waitForReplicaCatchUp(cluster);
  for (const replica of replicas) await sql(replica, 'checkpoint');
  return cluster;
}

type Step = (primary: TestMember) => Promise<unknown>;
const copy: Step = primary =>
  sql(
    primary,
    `create database saved template shop ${primary.spec.provider.version.major > 14 ? 'strategy file_copy' : ''}`,
  );
const shrink: Step = primary =>
  sql(primary, 'delete from t where i > 226', 'shop').then(() => sql(primary, 'vacuum t', 'shop'));
const command =
  (text: string): Step =>
  primary =>
    sql(primary, text);

describe.each<[string, readonly Step[], boolean]>([
  ['a copy whose source changes', [copy, shrink], true],
  ['a copy whose source is dropped', [copy, command('drop database shop')], true],
  ['a move', [command('alter database shop set tablespace big')], true],
  ['a copy whose source stays the same', [copy, primary => sql(primary, 'delete from t', 'saved')], false],
  ['a copy that is dropped', [copy, shrink, command('drop database saved')], false],
])('G12, G15: %s', (_, steps, isWrong) => {
  test(`${isWrong ? 'marks' : 'does not mark'} a replica that crashes before its restartpoint`, async () => {
    const cluster = await start(3);
    const { primary, replicas } = cluster;
    for (const step of steps) await step(primary);
    await waitForReplicaCatchUp(cluster);
    await sql(replicas[1]!, 'checkpoint');
    await replicas[2]!.server.stop(60_000);
    const marks = [];
    for (const { server, spec } of replicas) {
      await server.fence();
      await server.start({ role: 'replica', upstream: null });
      marks.push((await readWrongCopyMark(spec.paths.dataDirectory)) !== null);
    }
    expect(marks).toEqual([isWrong, false, false]);
  });

  test(`${isWrong ? 'fails' : 'does not fail'} a clone and a backup that run meanwhile`, async () => {
    const { primary, sandbox } = await start(0);
    // The senders cannot be suspended, because these commands wait for every process.
    await sql(primary, "alter role all set understudy.max_copy_rate = '3MB'");
    const replica = await sandbox.member('n2', 100);
    const source = { host: '127.0.0.1', port: primary.spec.settings.port };
    const storage = new DirectoryStorage(join(sandbox.directory, 'backup'));
    const outcomes = [
      cloneServer(replica.spec, { source, systemId: await primary.server.systemId(), slotName: 'slot_n2' }),
      createSingleBackup(storage, 'main', { id: 'n1', endpoint: primary.server.endpoint }, () => undefined),
    ].map(work =>
      work.then(
        () => 'complete',
        ({ message }) => message,
      ),
    );
    await until(
      'both copies run',
      async () =>
        (await sql(primary, 'select from pg_stat_progress_basebackup where backup_streamed > 0')).length === 2,
    );
    for (const step of steps) await step(primary);
    const expected = expect.stringMatching(isWrong ? /taken again.*file by file/ : /^complete$/);
    expect(await Promise.all(outcomes)).toEqual([expected, expected]);
    if (!isWrong) await startReplica(primary, replica, 1);
  });
});
