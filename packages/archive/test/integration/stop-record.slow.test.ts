import { join } from 'node:path';
import type { RecoveryTarget } from '@understudy/core/archive';
import { makePrivateDirectory } from '@understudy/os';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import {
  availableProviders,
  createSandbox,
  type Sandbox,
  sql,
  startPrimary,
  type TestMember,
} from '../../../../test/support/postgres-fixture.ts';
import { until } from '../../../../test/support/wait.ts';
import { compressArchiveObject, decompressArchiveObject } from '../../src/compression.ts';
import { DirectoryStorage } from '../../src/storage/directory.ts';
import { restoreAndStart, TestArchiver } from './archiver-fixture.ts';

describe.each(availableProviders())('a restore to a point in time, with the %s PostgreSQL', provider => {
  const change = { operatorSettings: { max_prepared_transactions: '5' } };
  let sandbox: Sandbox;
  let primary: TestMember;
  let storage: DirectoryStorage;
  let archiver: TestArchiver;
  let copies = 0;

  beforeAll(async () => {
    sandbox = await createSandbox(provider);
    primary = await sandbox.member('n1', 30, change);
    await startPrimary(primary);
    storage = new DirectoryStorage(join(sandbox.directory, 'archive'));
    archiver = new TestArchiver(sandbox, storage, primary);
    await archiver.catchUp();
  });

  afterAll(async () => {
    await archiver?.stop();
    await sandbox?.close();
  });

  /** Returns a time after everything that has happened so far, and before everything that follows. */
  async function now(): Promise<RecoveryTarget> {
    const atMs = Date.now() + 1;
    await until('the next millisecond', async () => Date.now() > atMs);
    return { kind: 'time', atMs, microseconds: 0 };
  }

  async function restore(target: RecoveryTarget) {
    await archiver.catchUp();
    const copy = await sandbox.member(`copy${++copies}`, 30, change);
    return { copy, stopPoint: await restoreAndStart(storage, target, copy) };
  }

  async function createTablespace(name: string): Promise<void> {
    await makePrivateDirectory(sandbox.account, join(sandbox.directory, name));
    await sql(primary, `CREATE TABLESPACE ${name} LOCATION '${join(sandbox.directory, name)}'`);
  }

  test('has a database that the next transaction dropped', async () => {
    await sql(primary, 'CREATE DATABASE "-shop ü"');
    await sql(primary, 'CREATE TABLE orders AS SELECT 7 AS id', '-shop ü');
    const target = await now();
    await sql(primary, 'DROP DATABASE "-shop ü"');
    const { copy, stopPoint } = await restore(target);
    expect(await sql(copy, 'TABLE orders', '-shop ü')).toEqual([{ id: 7 }]);
    expect(stopPoint).toMatchObject({ stoppedBefore: { kind: 'commit' }, invalidDatabases: [] });
  });

  test('has a usable tablespace that the next transaction dropped', async () => {
    await createTablespace('doomed');
    const target = await now();
    await sql(primary, 'DROP TABLESPACE doomed');
    const { copy } = await restore(target);
    expect(await sql(copy, 'CREATE TABLE t (n int) TABLESPACE doomed')).toEqual([]);
  });

  test('has a transaction that was prepared by then, but not a later setval', async () => {
    await sql(primary, 'CREATE SEQUENCE ids START 1000');
    await sql(primary, "BEGIN; CREATE TABLE pending (); PREPARE TRANSACTION 'pending'");
    const target = await now();
    await sql(primary, "SELECT setval('ids', 1)");
    await sql(primary, "COMMIT PREPARED 'pending'");
    const { copy } = await restore(target);
    expect(await sql(copy, "SELECT nextval('ids')::int AS id, gid FROM pg_prepared_xacts")).toEqual([
      { id: 1000, gid: 'pending' },
    ]);
  });

  test('leaves no files of a moved database in its other tablespace, before or after the move', async () => {
    await createTablespace('fast');
    await sql(primary, 'CREATE DATABASE moved');
    const before = await now();
    await sql(primary, 'ALTER DATABASE moved SET TABLESPACE fast');
    const after = await now();
    // PostgreSQL refuses to move a database into a tablespace that already has files of it.
    expect(await sql((await restore(before)).copy, 'ALTER DATABASE moved SET TABLESPACE fast')).toEqual([]);
    expect(await sql((await restore(after)).copy, 'ALTER DATABASE moved SET TABLESPACE pg_default')).toEqual([]);
  });

  test('succeeds with databases that were invalid or closed at that time, and names the invalid ones', async () => {
    await sql(primary, 'CREATE DATABASE closed ALLOW_CONNECTIONS false');
    await sql(primary, 'CREATE DATABASE half_dropped');
    await sql(primary, "UPDATE pg_database SET datconnlimit = -2 WHERE datname = 'half_dropped'");
    expect((await restore(await now())).stopPoint.invalidDatabases).toEqual(['half_dropped']);
  });

  test('fails if a record before the target is damaged, instead of stopping there', async () => {
    await sql(primary, "SELECT pg_logical_emit_message(true, 'test', 'a needle in the WAL'); SELECT pg_switch_wal()");
    const target = await now();
    await archiver.catchUp();
    const damaged = new DirectoryStorage(storage.displayName);
    damaged.read = async name => {
      const stored = await storage.read(name);
      if (stored === null || !name.startsWith('wal/')) return stored;
      const wal = (await decompressArchiveObject(name, stored)).toString('latin1');
      return (await compressArchiveObject(Buffer.from(wal.replace('needle', 'noodle'), 'latin1'))).content;
    };
    await expect(restoreAndStart(damaged, target, await sandbox.member('damaged'))).rejects.toMatchObject({
      code: 'archive-damaged',
    });
  });

  test('fails if a database cannot be opened', async () => {
    await sql(primary, 'CREATE DATABASE foreign_locale');
    await sql(primary, "UPDATE pg_database SET datcollate = 'xx_XX.UTF-8' WHERE datname = 'foreign_locale'");
    await expect(restore(await now())).rejects.toMatchObject({
      code: 'restore-unverified',
      message: expect.stringMatching(/foreign_locale .*locale/),
    });
  });
});
