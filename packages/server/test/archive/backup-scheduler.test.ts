import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect, onTestFinished, test, vi } from 'vitest';
import { Archive, type BackupRecord } from '../../src/archive/archive.ts';
import { BackupScheduler } from '../../src/archive/backup-scheduler.ts';
import { openArchiveStorage } from '../../src/archive/storage/open.ts';

const POSITION = { timeline: 1, lsn: 0x3000000n, history: [], atMs: 0, sinceLsn: 0n };
const DAY_MS = 86_400_000;

test('a failed test restore is remembered by the next archiver, until a test restore succeeds', async () => {
  const directory = mkdtempSync(join(tmpdir(), 'understudy-scheduler-'));
  onTestFinished(() => rmSync(directory, { recursive: true, force: true }));
  const owner = { schema: 1, id: 'a', cluster: 'main', systemId: '1', segmentBytes: 1024 * 1024 } as const;
  const archive = await Archive.openOrCreate(await openArchiveStorage(directory), owner, true);
  const backup = { id: 'b', timeline: 1, startLsn: '0/1000000', endLsn: '0/2000000', endedAtMs: Date.now() };
  vi.spyOn(archive, 'readBackupInventory').mockResolvedValue({
    records: [backup as BackupRecord],
    unreadableIds: [],
    incompleteIds: [],
  });
  // The backup has no objects, which must not count as damage here.
  vi.spyOn(archive, 'recordDamage').mockResolvedValue();

  const createScheduler = (verify: () => Promise<void>, emit: () => void): BackupScheduler =>
    new BackupScheduler({
      backupIntervalMs: DAY_MS,
      retentionMs: DAY_MS,
      verifyIntervalMs: DAY_MS,
      verify,
      endpointOf: () => expect.unreachable('no backup is due'),
      emit,
    });
  const runTestRestore = (verify: () => Promise<void>): Promise<void> =>
    new Promise(resolve =>
      createScheduler(verify, resolve).runIfDue(archive, POSITION, { primary: null, replicas: [] }),
    );
  const findProblemAfterRestart = async (): Promise<string | null> => {
    const scheduler = createScheduler(expect.unreachable, expect.unreachable);
    await scheduler.refresh(archive);
    return scheduler.findRestoreProblem(POSITION);
  };

  await runTestRestore(() => Promise.reject(new Error('a file is missing')));
  expect(await findProblemAfterRestart()).toBe('the last test restore failed: a file is missing');
  await runTestRestore(() => Promise.resolve());
  expect(await findProblemAfterRestart()).toBeNull();
});
