// Base backups and clones during which tablespaces are created or dropped.

import { symlink } from 'node:fs/promises';
import { join } from 'node:path';
import { makePrivateDirectory } from '@understudy/os';
import { cloneServer } from '@understudy/postgres/datadir';
import { expect, onTestFinished, test } from 'vitest';
import { sql } from '../../../../test/support/postgres-fixture.ts';
import { startReplica, startTestCluster } from '../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../test/support/wait.ts';
import { Archive } from '../../src/archive.ts';
import { checkArchive } from '../../src/check-archive.ts';
import { createSingleBackup } from '../../src/manual-backup.ts';
import { DirectoryStorage } from '../../src/storage/directory.ts';
import { restoreAndStart } from './archiver-fixture.ts';

async function start() {
  const { primary, sandbox } = await startTestCluster(0);
  onTestFinished(() => sandbox.close());
  const run = async (...statements: readonly string[]): Promise<void> => {
    for (const statement of statements) await sql(primary, statement.replace('$DIR', sandbox.directory));
  };
  const storage = new DirectoryStorage(join(sandbox.directory, 'backup'));
  const backUp = () =>
    createSingleBackup(storage, 'main', { id: 'n1', endpoint: primary.server.endpoint }, () => undefined);
  return { primary, sandbox, run, storage, backUp };
}

const CREATE = ["create tablespace added location '$DIR/added'", 'alter table t set tablespace added'];
const DROP = ['alter table t set tablespace pg_default', 'drop tablespace small'];

// The server sends the tablespaces first, and lists the links to them with the data directory.
test.each([
  ['created early', CREATE, 'backup_streamed > 0', true],
  ['created late', CREATE, 'backup_streamed > backup_total - 12e6', true],
  ['dropped', DROP, 'backup_streamed > 1e6', false],
])('G12: copies survive a tablespace that is %s', async (_, statements, moment, mustCloneAgain) => {
  const { primary, sandbox, run, storage, backUp } = await start();
  for (const name of ['large', 'small', 'added'])
    await makePrivateDirectory(sandbox.account, join(sandbox.directory, name));
  await run(
    "create tablespace large location '$DIR/large'",
    "create tablespace small location '$DIR/small'",
    'create table filler tablespace large as select generate_series(1, 400000)',
    'create table t tablespace small as select 1 as i',
    "alter role all set understudy.max_copy_rate = '3MB'",
  );
  const [replica, restored] = [await sandbox.member('n2', 100), await sandbox.member('copy', 100)];
  const source = { host: '127.0.0.1', port: primary.spec.settings.port };
  const systemId = await primary.server.systemId();
  const clone = () => cloneServer(replica.spec, { source, systemId, slotName: 'slot_n2' });
  const copies = Promise.all([
    clone().then(
      () => 'complete',
      ({ message }) => message,
    ),
    backUp(),
  ]);
  await until(
    'both copies run',
    async () => (await sql(primary, `select from pg_stat_progress_basebackup where ${moment}`)).length === 2,
  );
  await run('insert into t values (2)', ...statements, 'insert into t values (3)', 'alter role all reset all');
  const [cloneOutcome] = await copies;

  expect((await checkArchive((await Archive.openIfExists(storage))!)).problems).toEqual([]);
  await restoreAndStart(storage, { kind: 'newest' }, restored);
  expect(cloneOutcome).toMatch(mustCloneAgain ? /taken again.*tablespace/ : /^complete$/);
  if (mustCloneAgain) await clone();
  await startReplica(primary, replica, 1);
  for (const copy of [restored, replica]) {
    expect(await sql(copy, 'select sum(i)::int from t')).toEqual([{ sum: 6 }]);
    expect(await sql(copy, "select from pg_tablespace where pg_tablespace_location(oid) like '%/added'")).toEqual([]);
  }
});

test('G12: a backup fails if a restore would refuse it', async () => {
  const { primary, sandbox, backUp } = await start();
  await symlink(sandbox.directory, join(primary.spec.paths.dataDirectory, 'pg_tblspc', 'stray'));
  await expect(backUp()).rejects.toThrow('stray');
});
