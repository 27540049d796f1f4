import { renameSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, onTestFinished, test, vi } from 'vitest';
import { createSandbox, sql, startPrimary } from '../../../../test/support/postgres-fixture.ts';
import { has, LIBFAKETIME } from '../../../../test/support/requirements.ts';
import { until } from '../../../../test/support/wait.ts';
import { openArchiveStorage } from '../../src/storage/open.ts';
import { restoreAndStart, TestArchiver } from './archiver-fixture.ts';

const DAY_MS = 86_400_000;

test.runIf(has('libfaketime')).each([365, -365])(
  'G12: backups and restores outlast a clock that was off by %d days',
  async days => {
    const sandbox = await createSandbox('embedded');
    onTestFinished(() => sandbox.close());
    const [offsetFile, wrapper] = [join(sandbox.directory, 'offset'), join(sandbox.directory, 'postgres')];
    const realNow = Date.now;
    const clock = vi.spyOn(Date, 'now');
    onTestFinished(() => clock.mockRestore());
    const setClock = (offsetDays: number): void => {
      writeFileSync(`${offsetFile}.new`, `${offsetDays < 0 ? '' : '+'}${offsetDays}d`);
      renameSync(`${offsetFile}.new`, offsetFile);
      clock.mockImplementation(() => realNow() + offsetDays * DAY_MS);
    };
    setClock(0);
    const primary = await sandbox.member('n1', 30, { operatorSettings: { wal_keep_size: '1GB' } });
    const { provider } = primary.spec;
    const variables = `LD_PRELOAD=${LIBFAKETIME} FAKETIME_TIMESTAMP_FILE=${offsetFile} FAKETIME_NO_CACHE=1 FAKETIME_DONT_FAKE_MONOTONIC=1 NO_FAKE_STAT=1`;
    writeFileSync(wrapper, `#!/bin/sh\nexec env ${variables} ${provider.postgres} "$@"\n`, { mode: 0o755 });
    Object.assign(primary.spec, { provider: { ...provider, postgres: wrapper } });
    await startPrimary(primary);
    await sql(primary, 'CREATE TABLE t (at timestamptz)');
    const storage = await openArchiveStorage(join(sandbox.directory, 'archive'), null);
    const archiver = new TestArchiver(sandbox, storage, primary);
    onTestFinished(() => archiver.stop());
    /** Commits a row, and returns a time before any later commit. */
    const commit = async (): Promise<number> => {
      await sql(primary, 'INSERT INTO t VALUES (now())');
      const atMs = Date.now() + 1;
      await until('the next millisecond', async () => Date.now() > atMs);
      return atMs;
    };

    await archiver.catchUp();
    const before = await commit();
    await commit();
    setClock(days);
    await commit();
    await until('a backup with the wrong time', async () => archiver.status?.backups === 2);
    setClock(0);
    const justAfter = await commit();
    await until('a backup with the right time', async () => archiver.status?.backups === 3);
    const later = await commit();
    await commit();
    await archiver.catchUp();
    expect(await sql(primary, "SELECT max(at) - min(at) > '364 days' AS jumped FROM t")).toEqual([{ jumped: true }]);
    expect(archiver.status).toMatchObject({ backups: 3, why: null });

    for (const [atMs, rows] of [
      [before, 1],
      [justAfter, 4],
      [later, 5],
    ] as const) {
      const copy = await sandbox.member(`copy${rows}`);
      await restoreAndStart(storage, { kind: 'time', atMs, microseconds: 0 }, copy);
      expect(await sql(copy, 'TABLE t')).toHaveLength(rows);
      await copy.server.fence();
    }
  },
  300_000,
);
