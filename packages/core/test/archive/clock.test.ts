// Tests the schedule, the retention and the search for a recovery target under clocks that jump.

import { expect, test } from 'vitest';
import { findExpiredObjects, isBackupDue, StopRecordFinder } from '../../src/archive/index.ts';
import { RMGR, type WalRecord } from '../../src/wal/index.ts';

const DAY_MS = 86_400_000;
const POSTGRES_EPOCH_MS = 946_684_800_000;
const backupsOn = (days: readonly number[]) =>
  days.map((day, i) => ({
    id: `${day}`,
    timeline: 1,
    startLsn: BigInt(i),
    endLsn: BigInt(i),
    endedAtMs: day * DAY_MS,
  }));

test.each([
  [[10], 10.5, false],
  [[10, 375], 10.5, true],
  [[10, 375, 10.5], 11, false],
  [[10, 375, 10.5], 11.5, true],
  [[10], -355, true],
])('after daily backups on the days %j, one is due on day %d: %s', (days, today, isDue) => {
  const position = { timeline: 1, lsn: 9n, history: [], atMs: 0, sinceLsn: 0n };
  expect(isBackupDue(backupsOn(days), position, DAY_MS, today * DAY_MS)).toBe(isDue);
});

test.each([
  ['a correct clock', [1, 2, 3, 4, 5], 5, [1]],
  ['a jump forwards', [2, 3, 4, 5], 370, []],
  ['a backup after that jump', [2, 3, 4, 5, 370], 370, []],
  ['two jumps that were corrected', [2, 3, 4, 5, 370, 5.1, 371], 5.2, []],
  ['a jump backwards that was corrected', [2, 3, 4, 5, -360, 5.1], 5.2, []],
  ['a misdated backup that has become old', [5, 370, 6, 7, 8, 9], 9, [370, 5]],
  ['a cluster that runs once a week', [7, 14, 21, 28, 35, 42], 42, [7]],
])('three days are retained with %s', (_, days, today, expired) => {
  const listing = { backups: backupsOn(days), wal: [], histories: new Map(), position: null, segmentBytes: 1024 };
  const { backups } = findExpiredObjects(
    listing,
    { retentionMs: 3 * DAY_MS, backupIntervalMs: DAY_MS },
    today * DAY_MS,
  );
  expect(backups.map(({ id }) => Number(id))).toEqual(expired);
});

/** A record header, the header of eight bytes of main data, and the time. */
function commitAt(seconds: number, lsn: number): WalRecord {
  const bytes = new Uint8Array(34);
  bytes.set([255, 8], 24);
  new DataView(bytes.buffer).setBigInt64(26, BigInt(Math.round(seconds * 1e6)), true);
  return {
    lsn: BigInt(lsn),
    resourceManager: RMGR.transaction,
    info: 0,
    xid: 1,
    previousLsn: 0n,
    nextLsn: 0n,
    totalBytes: 34,
    fragments: [bytes],
  };
}

test.each([
  ['a correct clock', [90, 99, 101], [2n], false],
  ['concurrent commits', [99, 100.1, 99.9, 101], [1n], false],
  ['an earlier jump forwards', [10, 9000, 9001, 20, 99, 101], [5n], true],
  ['an earlier jump forwards, and no later commit', [10, 9000, 20], [null], true],
  ['an earlier jump backwards', [10, -9000, 99, 101], [3n], false],
  ['a later jump backwards', [99, 101, -9000, 110], [1n], true],
  ['a jump around the target', [90, 9000, 110], [1n], true],
  ['a time that came twice', [99, 101, 150, 50, 98, 102], [1n, 5n], true],
])('G12: the stop for second 100 with %s', (_, commits, stops, isWarned) => {
  const finder = new StopRecordFinder({ kind: 'time', atMs: POSTGRES_EPOCH_MS + 100_000, microseconds: 0 });
  finder.addBackupEnd(POSTGRES_EPOCH_MS);
  for (const record of commits.map(commitAt)) finder.add(record);
  finder.addWalEnd(POSTGRES_EPOCH_MS + 200_000);
  const { passages, clockStep } = finder.conclude();
  expect([passages.map(({ stopLsn }) => stopLsn), clockStep !== null]).toEqual([stops, isWarned]);
});
