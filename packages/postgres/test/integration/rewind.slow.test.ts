import { execFileSync } from 'node:child_process';
import { rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { describe, expect, test } from 'vitest';
import { connect, sql, type TestMember } from '../../../../test/support/postgres-fixture.ts';
import { has } from '../../../../test/support/requirements.ts';
import { saveDivergedWalFiles } from '../../src/datadir/diverged-wal.ts';
import {
  addReplica,
  expectSameContent,
  next,
  old,
  rewindFrom,
  rowsFrom,
  runAll,
  sandbox,
  start,
  TIMEOUT_MS,
  takeOver,
  useRewindFixture,
  waitForReplay,
} from './rewind-fixture.ts';

describe.runIf(has('postgresql-15'))('a rewind with the system provider', () => {
  useRewindFixture('system');

  test('is refused if only the source has checksums', async () => {
    await takeOver(old, next, 2);
    await old.server.stop(TIMEOUT_MS);
    execFileSync(join(sandbox.provider.binDirectory, 'pg_checksums'), [
      '--disable',
      '--no-sync',
      old.spec.paths.dataDirectory,
    ]);
    await expect(rewindFrom(next, old)).rejects.toThrow('only one of the two has data checksums');
  });
});

describe('a rewind with the embedded provider', () => {
  useRewindFixture('embedded');

  test('leaves no rows of an unlogged table in a table that has the same relfilenode on the source', async () => {
    await takeOver(old, next, 2);
    const fileOf = async (server: TestMember, table: string) =>
      Number((await sql(server, `SELECT pg_relation_filenode('${table}') AS n`))[0]!['n']);
    await runAll(next, 'CREATE TABLE orders (i int)', `COPY orders FROM PROGRAM 'seq 30000'`);
    const number = await fileOf(next, 'orders');
    await runAll(old, `DO $$ BEGIN WHILE lo_create(0) < ${number - 1} LOOP END LOOP; END $$`);
    await runAll(old, 'CREATE UNLOGGED TABLE staging AS SELECT generate_series(-100000, -1)');
    expect(await fileOf(old, 'staging')).toBe(number);
    await old.server.stop(TIMEOUT_MS);
    await rewindFrom(next, old);
    await expectSameContent(old, next);
  });

  test('rewinds a second primary that has no checkpoint on its timeline, and saves the WAL of that timeline', async () => {
    const third = await addReplica(old, 'n3');
    // These dirty pages make the checkpoint after a promotion take minutes.
    await runAll(old, 'UPDATE shrinks SET i = -i', rowsFrom(7000));
    await takeOver(old, next, 2);
    await takeOver(old, third, 3);
    await runAll(next, rowsFrom(2000));
    await runAll(third, rowsFrom(5000));
    await next.server.fence();
    const kept = await saveDivergedWalFiles(next.spec, { forkLsn: 0n, name: 'lost', maxBytes: 1e9 });
    expect(kept.segments).toContainEqual(expect.stringMatching(/^00000002[0-9A-F]{16}$/));
    expect(kept.segments).toContain('00000002.history');
    const [segment] = await sql(third, `SELECT setting::int AS bytes FROM pg_settings WHERE name = 'wal_segment_size'`);
    expect(kept.bytes).toBe((kept.segments.length - 1) * Number(segment?.['bytes']));
    await rewindFrom(third, next);
    await expectSameContent(next, third);
  });

  test('changes nothing if the source fails midway, or has created a database with STRATEGY file_copy', async () => {
    await takeOver(old, next, 2);
    await runAll(old, 'INSERT INTO goes VALUES (2)');
    await old.server.stop(TIMEOUT_MS);
    const unreadable = join(next.spec.paths.dataDirectory, 'pg_xact', 'unreadable');
    writeFileSync(unreadable, 'x', { mode: 0 });
    await expect(rewindFrom(next, old)).rejects.toMatchObject({ code: 'query-failed' });
    rmSync(unreadable);
    // PostgreSQL 14 has no other strategy, and no option for it.
    await runAll(next, `CREATE DATABASE copied ${next.spec.provider.version.major < 15 ? '' : 'STRATEGY file_copy'}`);
    await expect(rewindFrom(next, old)).rejects.toThrow('file by file');
    await start(old, null);
    expect(await sql(old, 'SELECT i FROM goes')).toEqual([{ i: 1 }, { i: 2 }]);
  });

  test('is refused without changes if a transaction that only one side committed is older than the last checkpoint', async () => {
    const writer = await connect(old);
    await writer.query('BEGIN; INSERT INTO goes VALUES (2)');
    await runAll(old, 'CHECKPOINT');
    await waitForReplay(old, next);
    await runAll(next, 'CHECKPOINT');
    await takeOver(old, next, 2);
    await writer.query('COMMIT');
    await next.server.fence();
    await expect(rewindFrom(old, next)).rejects.toThrow('higher timeline');
    await next.server.start({ role: 'primary', synchronousNames: { kind: 'none' } });
    await next.server.waitUntilReady(TIMEOUT_MS);
    await old.server.stop(TIMEOUT_MS);
    await expect(rewindFrom(next, old)).rejects.toMatchObject({
      code: 'rewind-impossible',
      message: expect.stringContaining('older than'),
    });
    await start(old, null);
    expect(await sql(old, 'SELECT i FROM goes')).toEqual([{ i: 1 }, { i: 2 }]);
    // The same holds if the source is the side that committed.
    await old.server.setSynchronousNames({ kind: 'none' }, TIMEOUT_MS);
    await old.server.promote(3, AbortSignal.timeout(TIMEOUT_MS));
    await next.server.fence();
    await expect(rewindFrom(old, next)).rejects.toThrow('older than');
  });
});
