import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect, onTestFinished, test, vi } from 'vitest';
import { Archive } from '../src/archive.ts';
import { BackupScheduler, type BackupSchedulerOptions } from '../src/backup-scheduler.ts';
import { openArchiveStorage } from '../src/storage/open.ts';
import { ArchiveError } from '../src/storage/storage.ts';
import { TestRestoreSkipped } from '../src/verify-restore.ts';

const POSITION = { timeline: 1, lsn: 0x3000000n, history: [], atMs: 0, sinceLsn: 0n };
const DAY_MS = 86_400_000;

const NO_SERVERS = { primary: null, replicas: [] };

async function createArchiveWithBackup(): Promise<Archive> {
  const directory = mkdtempSync(join(tmpdir(), 'understudy-scheduler-'));
  onTestFinished(() => rmSync(directory, { recursive: true, force: true }));
  const owner = { schema: 1, id: 'a', cluster: 'main', systemId: '1', segmentBytes: 1024 * 1024 } as const;
  const archive = await Archive.openOrCreate(await openArchiveStorage(directory, null), owner, true);
  const backup = { id: 'b', sequence: 1, timeline: 1, startLsn: 0x1000000n, endLsn: 0x2000000n, endedAtMs: Date.now() };
  const empty = await archive.readInventory();
  vi.spyOn(archive, 'readInventory').mockResolvedValue({
    ...empty,
    entries: [{ id: 'b', backup, trouble: null, isStandalone: false, hasLabel: true }],
    listing: { ...empty.listing, backups: [backup] },
  });
  // The backup has no objects, which must not count as damage here.
  vi.spyOn(archive, 'recordDamage').mockResolvedValue();
  return archive;
}

const createScheduler = (verify: () => Promise<void>, emit: BackupSchedulerOptions['emit']): BackupScheduler =>
  new BackupScheduler({
    backupIntervalMs: DAY_MS,
    cleansUp: true,
    retentionMs: DAY_MS,
    verifyIntervalMs: DAY_MS,
    verify,
    endpointOf: () => expect.unreachable('no backup is due'),
    emit,
  });

test('a failed test restore is remembered by the next archiver, until a test restore succeeds', async () => {
  const archive = await createArchiveWithBackup();
  const runTestRestore = (verify: () => Promise<void>): Promise<void> =>
    new Promise(resolve => createScheduler(verify, () => resolve()).runIfDue(archive, POSITION, NO_SERVERS));
  const findProblemAfterRestart = async (): Promise<string | null> => {
    const scheduler = createScheduler(expect.unreachable, () => expect.unreachable());
    await scheduler.refresh(archive);
    return scheduler.findRestoreProblem(POSITION);
  };

  await runTestRestore(() => Promise.reject(new Error('a file is missing')));
  expect(await findProblemAfterRestart()).toBe('the last test restore failed: a file is missing');
  await runTestRestore(() => Promise.resolve());
  expect(await findProblemAfterRestart()).toBeNull();
});

test('a failed test restore is retried at the next check, and after a second failure only in an hour', async () => {
  const archive = await createArchiveWithBackup();
  const problemsDuringRestores: (string | null)[] = [];
  const messages: string[] = [];
  const scheduler = createScheduler(
    () => {
      problemsDuringRestores.push(scheduler.findRestoreProblem(POSITION));
      return Promise.reject(new Error('a file is missing'));
    },
    (_kind, _member, message) => messages.push(message),
  );
  const check = (): number => {
    scheduler.markDue();
    scheduler.runIfDue(archive, POSITION, NO_SERVERS);
    return messages.length;
  };

  await expect.poll(check, { timeout: 20_000 }).toBe(2);
  // Checks run one at a time, and each begins by reading this record. So the second read proves that a check has ended.
  const reads = vi.spyOn(archive, 'readTestRestoreRecord').mock.calls;
  await expect.poll(() => check() && reads.length, { timeout: 20_000 }).toBeGreaterThanOrEqual(2);
  await scheduler.stop();
  expect(messages).toEqual([expect.stringContaining('within a minute'), expect.stringContaining('in an hour')]);
  expect(problemsDuringRestores).toEqual([null, 'the last test restore failed: a file is missing (retrying now)']);
});

test('a test restore that cannot run is reported as that, and casts no doubt on the archive', async () => {
  const archive = await createArchiveWithBackup();
  const kinds: string[] = [];
  const scheduler = createScheduler(
    () => Promise.reject(new TestRestoreSkipped('no room')),
    kind => kinds.push(kind),
  );
  scheduler.runIfDue(archive, POSITION, NO_SERVERS);
  await expect.poll(() => kinds, { timeout: 20_000 }).toEqual(['test-restore-skipped']);
  await scheduler.stop();
  expect(scheduler.findRestoreProblem(POSITION)).toBeNull();
  expect(scheduler.summarize(POSITION)).toMatchObject({ provenAtMs: null });
  expect(scheduler.activity.testRestoreSkipped).toBe('no room');
});

test('the second failed backup in a row is an alarm, although an earlier backup is usable', async () => {
  const archive = await createArchiveWithBackup();
  let attempts = 0;
  const errors: (string | null)[] = [];
  const scheduler: BackupScheduler = new BackupScheduler({
    backupIntervalMs: 0,
    cleansUp: true,
    retentionMs: 0,
    verifyIntervalMs: DAY_MS,
    verify: () => expect.unreachable(),
    endpointOf: () => expect.fail(`failure ${++attempts}`),
    emit: () => errors.push(scheduler.repeatedBackupError),
  });
  const check = (): unknown => {
    scheduler.markDue();
    scheduler.runIfDue(archive, POSITION, { primary: { id: 'n1', host: '', port: 1, isLocal: true }, replicas: [] });
    return errors.slice(0, 2);
  };
  await expect.poll(check, { timeout: 20_000 }).toEqual([null, 'failure 2']);
  await scheduler.stop();
});

test.each([
  ['an outage', new ArchiveError('archive-unreachable', 'no answer'), null],
  ['anything else', new Error('a file is missing'), 'the last test restore failed: a file is missing'],
])('when the storage is back, only an outage is forgotten: %s', async (_, error, problem) => {
  const archive = await createArchiveWithBackup();
  const kinds: string[] = [];
  const scheduler = createScheduler(
    () => Promise.reject(error),
    kind => kinds.push(kind),
  );
  scheduler.runIfDue(archive, POSITION, NO_SERVERS);
  await expect.poll(() => kinds, { timeout: 20_000 }).toEqual(['backup-unproven']);
  await scheduler.stop();
  expect(scheduler.findRestoreProblem(POSITION)).toContain(error.message);
  scheduler.forgetOutage();
  expect(scheduler.findRestoreProblem(POSITION)).toBe(problem);
});

test('a backup that moves on to the primary says why', async () => {
  const archive = await createArchiveWithBackup();
  const messages: string[] = [];
  const scheduler = new BackupScheduler({
    backupIntervalMs: 0,
    cleansUp: true,
    retentionMs: 0,
    verifyIntervalMs: DAY_MS,
    verify: () => expect.unreachable(),
    endpointOf: ({ id }) => expect.fail(`${id} is down`),
    emit: (_kind, _member, message) => messages.push(message),
  });
  const server = (id: string) => ({ id, host: '', port: 1, isLocal: true });
  scheduler.runIfDue(archive, POSITION, { primary: server('n1'), replicas: [server('n2')] });
  await expect.poll(() => messages.length, { timeout: 20_000 }).toBe(2);
  await scheduler.stop();
  expect(messages[0]).toBe('A backup of n2 failed: n2 is down. A full backup of n1 is taken instead.');
});
