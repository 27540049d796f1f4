import { chmod, chown, mkdir, mkdtemp, readdir, readFile, rm, stat } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { chooseClusterDirectory, reservePromotionTimeline, summarizeHistoryFiles } from '@understudy/postgres/formats';
import { afterEach, beforeEach, describe, expect, test } from 'vitest';
import { has } from '../../../test/support/requirements.ts';
import { passfilePath, removePassfiles, writePassfile } from '../../postgres/src/config/passfile.ts';
import { removeUnusedTimelinePlaceholders } from '../../postgres/src/formats/timeline-files.ts';
import { readLogTail, rotateLog } from '../../postgres/src/instance/log-file.ts';
import { canAccessDirectory } from '../src/account.ts';
import { writeFileAtomically } from '../src/files.ts';

let directory: string;

beforeEach(async () => {
  directory = await mkdtemp(join(tmpdir(), 'understudy-files-'));
  await chmod(directory, 0o755);
});

afterEach(() => rm(directory, { recursive: true, force: true }));

describe('canAccess', () => {
  const otherAccount = { name: 'stranger', uid: 54_321, gid: 54_321 };

  test('needs x on every parent', async () => {
    await mkdir(join(directory, 'closed', 'open'), { recursive: true });
    await chmod(join(directory, 'closed', 'open'), 0o777);
    await chmod(join(directory, 'closed'), 0o700);
    expect(await canAccessDirectory(otherAccount, join(directory, 'closed', 'open'), 'enter')).toBe(false);
    await chmod(join(directory, 'closed'), 0o711);
    expect(await canAccessDirectory(otherAccount, join(directory, 'closed', 'open'), 'write')).toBe(true);
    expect(await canAccessDirectory(otherAccount, join(directory, 'closed'), 'read')).toBe(false);
  });

  test('checks a missing path by its nearest existing parent', async () => {
    expect(await canAccessDirectory(otherAccount, join(directory, 'a', 'b'), 'enter')).toBe(true);
    await chmod(directory, 0o700);
    expect(await canAccessDirectory(otherAccount, join(directory, 'a', 'b'), 'enter')).toBe(false);
  });

  test.runIf(has('root'))("uses the owner's permission bits for the owner", async () => {
    await chmod(directory, 0o700);
    await chown(directory, otherAccount.uid, otherAccount.gid);
    expect(await canAccessDirectory(otherAccount, directory, 'write')).toBe(true);
  });
});

describe('chooseClusterDirectory', () => {
  const account = { name: 'stranger', uid: 54_321, gid: 54_321 };

  test('uses the default directory if it is accessible', async () => {
    const path = join(directory, 'data');
    expect(
      await chooseClusterDirectory({ explicitDirectory: null, defaultDirectory: path, cluster: 'main', account }),
    ).toEqual({
      path,
      fallbackReason: null,
    });
  });

  test('replaces an inaccessible default and gives the reason, but rejects an inaccessible explicit directory', async () => {
    await chmod(directory, 0o700);
    const path = join(directory, 'data');
    expect(
      await chooseClusterDirectory({ explicitDirectory: null, defaultDirectory: path, cluster: 'main', account }),
    ).toEqual({
      path: '/var/lib/understudy/main',
      fallbackReason: expect.stringContaining('stranger'),
    });
    await expect(
      chooseClusterDirectory({ explicitDirectory: path, defaultDirectory: '/x', cluster: 'main', account }),
    ).rejects.toMatchObject({
      code: 'data-directory-unreachable',
    });
  });
});

test('an atomic write leaves no temporary file behind', async () => {
  await writeFileAtomically(null, join(directory, 'f'), 'one');
  await writeFileAtomically(null, join(directory, 'f'), 'two');
  expect(await readFile(join(directory, 'f'), 'utf8')).toBe('two');
  expect((await stat(join(directory, 'f'))).mode & 0o777).toBe(0o600);
  expect(await readdir(directory)).toEqual(['f']);
});

test('only one password file exists at a time, and none after streaming is revoked', async () => {
  const passfileDirectory = join(directory, 'pass');
  await writePassfile(null, passfileDirectory, 'n2_t1', 'a:b\\c');
  expect(await readFile(passfilePath(passfileDirectory, 'n2_t1'), 'utf8')).toBe('*:*:*:*:a\\:b\\\\c\n');
  await writePassfile(null, passfileDirectory, 'n2_t2', 'secret');
  expect(await readdir(passfileDirectory)).toEqual(['n2_t2.pgpass']);
  await removePassfiles(passfileDirectory);
  expect(await readdir(passfileDirectory)).toEqual([]);
  await removePassfiles(join(directory, 'never-made'));
});

describe('timelines', () => {
  beforeEach(() => mkdir(join(directory, 'pg_wal')));
  const history = (name: string, text: string): Promise<void> =>
    writeFileAtomically(null, join(directory, 'pg_wal', name), text);

  test('reserving a timeline skips the numbers in between, and rejects a number that is in use', async () => {
    await history('00000002.history', '1\t0/3000148\tx\n');
    await reservePromotionTimeline(null, directory, 2, 5);
    expect(await summarizeHistoryFiles(directory)).toMatchObject({
      newestTimeline: 2,
      placeholderTimelines: expect.arrayContaining([3, 4]),
    });
    await expect(reservePromotionTimeline(null, directory, 1, 2)).rejects.toMatchObject({
      code: 'timeline-unavailable',
    });
  });

  test('placeholders are kept below the newest real history, and removed above it', async () => {
    await reservePromotionTimeline(null, directory, 1, 4);
    await history('00000004.history', '1\t0/3000148\tx\n');
    await reservePromotionTimeline(null, directory, 4, 7);
    await removeUnusedTimelinePlaceholders(directory);
    const { newestTimeline, placeholderTimelines } = await summarizeHistoryFiles(directory);
    expect([newestTimeline, [...placeholderTimelines].sort()]).toEqual([4, [2, 3]]);
  });
});

test('a log over its limit is copied to .1 and truncated', async () => {
  const log = join(directory, 'log');
  await writeFileAtomically(null, log, 'x'.repeat(100));
  await rotateLog(log, 1000);
  expect((await stat(log)).size).toBe(100);
  await rotateLog(log, 50);
  expect([(await stat(log)).size, (await stat(`${log}.1`)).size]).toEqual([0, 100]);
  expect(await readLogTail(`${log}.1`, 98)).toBe('xx');
});
