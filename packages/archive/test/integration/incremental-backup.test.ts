import { copyFile, readdir, rm } from 'node:fs/promises';
import { join } from 'node:path';
import { chownToAccount, makePrivateDirectory } from '@understudy/os';
import { cloneServer } from '@understudy/postgres/datadir';
import { afterAll, beforeAll, expect, test } from 'vitest';
import {
  createSandbox,
  type Sandbox,
  sql,
  startPrimary,
  type TestMember,
} from '../../../../test/support/postgres-fixture.ts';
import { until } from '../../../../test/support/wait.ts';
import { Archive, type BackupRecord, toArchivedBackup } from '../../src/archive.ts';
import { BackupScheduler } from '../../src/backup-scheduler.ts';
import { DirectoryStorage } from '../../src/storage/directory.ts';
import { unpackBackup } from '../../src/unpack-backup.ts';

let sandbox: Sandbox;
let source: TestMember;
let archive: Archive;

const run = async (...statements: string[]): Promise<void> => {
  for (const statement of statements) await sql(source, statement);
};

/** Takes the backup that the schedule would take next, and returns its record. */
async function nextBackup(from: TestMember = source): Promise<BackupRecord> {
  let emit: (kind: string, member: unknown, message: string) => void = () => undefined;
  const eventMessage = new Promise(resolve => (emit = (kind, _, message) => kind === 'decision' || resolve(message)));
  const keeper = new BackupScheduler({
    backupIntervalMs: 0,
    retentionMs: 3_600_000,
    verifyIntervalMs: 0,
    verify: async () => undefined,
    endpointOf: () => from.server.endpoint,
    emit,
  });
  const primary = { id: 'n1', host: '127.0.0.1', port: source.spec.settings.port, isLocal: true };
  const { timeline, history } = await source.server.observe(60_000, 'fresh');
  keeper.runIfDue(archive, { timeline, lsn: 0n, history, atMs: 0, sinceLsn: 0n }, { primary, replicas: [] });
  expect(await eventMessage).toMatch(/was added to the archive/);
  await keeper.stop();
  return (await archive.listBackups()).at(-1)!;
}

const TABLES = ['untouched', 'changed', 'shrunk', 'regrown', 'rewritten', 'far', 'dropped'];

/**
 * Starts a server from the backup and checks that it has the same rows as the source, at the same physical locations
 * (ctid).
 */
async function expectRestored(backup: BackupRecord, id: string): Promise<TestMember> {
  const copy = await sandbox.member(id);
  const tempPath = copy.spec.paths.dataDirectory;
  for (const directory of [copy.spec.paths.memberDirectory, tempPath])
    await makePrivateDirectory(sandbox.account, directory);
  await unpackBackup(archive, toArchivedBackup(backup), {
    tempPath,
    account: sandbox.account,
    onProgress: () => undefined,
    signal: undefined,
  });
  // No archiver runs in this test, so the WAL comes from the source.
  const walDirectory = join(source.spec.paths.dataDirectory, 'pg_wal');
  for (const name of (await readdir(walDirectory)).filter(each => /^[0-9A-F]{8}/.test(each))) {
    await copyFile(join(walDirectory, name), join(tempPath, 'pg_wal', name));
    await chownToAccount(sandbox.account, join(tempPath, 'pg_wal', name));
  }
  await copy.server.start({ role: 'replica', upstream: null });
  await copy.server.waitUntilReady(60_000);
  for (const name of TABLES) {
    const content = `SELECT md5(string_agg(ctid || t || n, '')), pg_relation_size('${name}'), (SELECT count(n) FROM ${name} WHERE n BETWEEN 490 AND 510) FROM ${name}`;
    expect(await sql(copy, content), name).toEqual(await sql(source, content));
  }
  return copy;
}

beforeAll(async () => {
  sandbox = await createSandbox('embedded');
  source = await sandbox.member('n1', 30, { operatorSettings: { summarize_wal: 'on', autovacuum: 'off' } });
  await startPrimary(source);
  const owner = {
    schema: 1,
    id: 'a',
    cluster: 'main',
    systemId: await source.server.systemId(),
    segmentBytes: 4 * 1024 ** 2,
  } as const;
  archive = await Archive.openOrCreate(new DirectoryStorage(join(sandbox.directory, 'archive')), owner, true);
  await makePrivateDirectory(sandbox.account, join(sandbox.directory, 'far'));
  await run(
    `CREATE TABLESPACE far LOCATION '${join(sandbox.directory, 'far')}'`,
    ...TABLES.map(
      name =>
        `CREATE TABLE ${name} (n int PRIMARY KEY, t text); INSERT INTO ${name} SELECT n, md5(n::text) FROM generate_series(1, 10000) n`,
    ),
    'ALTER TABLE far SET TABLESPACE far',
    'VACUUM (FREEZE)',
    // The next change to this page does not touch the visibility map, so the incremental backup does not include the
    // map.
    'DELETE FROM far WHERE n = 4',
  );
});
afterAll(() => sandbox?.close());

test('an incremental backup stores only the changes, and restores everything', async () => {
  const full = await nextBackup();
  await run(
    "UPDATE changed SET t = 'new' WHERE n % 1000 = 0; DELETE FROM changed WHERE n BETWEEN 500 AND 900",
    'DELETE FROM shrunk WHERE n > 4000; DELETE FROM regrown WHERE n > 4000; DELETE FROM far WHERE n = 5',
    'VACUUM shrunk, regrown',
    "INSERT INTO regrown SELECT -n, 'again' FROM generate_series(1, 2000) n",
    'VACUUM FULL rewritten',
    "DROP TABLE dropped; CREATE TABLE dropped AS SELECT 1 AS n, 'another' AS t",
  );
  const changes = await nextBackup();
  expect([full.basedOn, changes.basedOn]).toEqual([undefined, full.id]);
  expect(changes.storedBytes).toBeLessThan(full.storedBytes / 2);

  const copy = await expectRestored(changes, 'copy');
  const maps =
    "SELECT pg_relation_size('untouched', 'vm')::int AS untouched, pg_relation_size('far', 'vm')::int AS changed";
  expect(await sql(copy, maps)).toEqual([{ untouched: 8192, changed: 0 }]);
});

test('a full backup is taken when the WAL summaries are missing', async () => {
  await run('CHECKPOINT');
  await source.server.stop(60_000);
  const summaries = join(source.spec.paths.dataDirectory, 'pg_wal', 'summaries');
  const [oldest] = await archive.listBackups();
  const { startLsn } = toArchivedBackup(oldest!);
  // A summary's file name consists of the timeline, the start LSN and the end LSN.
  for (const name of await readdir(summaries))
    if (BigInt(`0x${name.slice(8, 24)}`) <= startLsn) await rm(join(summaries, name));
  await source.server.start({ role: 'primary', synchronousNames: { kind: 'none' } });
  await source.server.waitUntilReady(60_000);
  expect((await nextBackup()).basedOn).toBeUndefined();
});

test('incremental backups are taken from a replica, and from the same server after its promotion', {
  tags: 'slow',
}, async () => {
  const replica = await sandbox.member('n2', 30, { operatorSettings: { summarize_wal: 'on', autovacuum: 'off' } });
  const address = { host: '127.0.0.1', port: source.spec.settings.port };
  await cloneServer(replica.spec, { source: address, systemId: await source.server.systemId(), slotName: 'n2' });
  await replica.server.start({ role: 'replica', upstream: { ...address, applicationName: 'n2', slotName: 'n2' } });
  await replica.server.waitUntilReady(60_000);
  const change = async (to: string): Promise<void> => {
    await run(`UPDATE changed SET t = '${to}' WHERE n % 700 = 0`, 'CHECKPOINT');
    const [row] = await sql(source, 'SELECT pg_current_wal_flush_lsn() AS lsn');
    await until(
      'replay',
      async () => (await sql(replica, `SELECT WHERE pg_last_wal_replay_lsn() >= '${row!['lsn']}'`)).length,
    );
  };
  for (const { id } of await archive.listBackups()) await archive.removeBackup(id);
  await change('first');
  const full = await nextBackup(replica);
  await change('second');
  const replicaBackup = await nextBackup(replica);
  expect(replicaBackup.basedOn).toBe(full.id);
  await expectRestored(replicaBackup, 'second');

  await source.server.fence();
  await replica.server.stopReceivingWal(60_000);
  // The store assigns timeline IDs, and may skip numbers.
  await replica.server.promote(4, AbortSignal.timeout(60_000));
  await replica.server.setSynchronousNames({ kind: 'none' }, 60_000);
  source = replica;
  await run("UPDATE changed SET t = 'third' WHERE n % 300 = 0");
  const promoted = await nextBackup();
  expect(promoted).toMatchObject({ basedOn: full.id, timeline: 4 });
  await expectRestored(promoted, 'third');
});
