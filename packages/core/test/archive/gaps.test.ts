// Tests the search for missing parts of an archive, and which unfinished backups the archiver may remove.

import { expect, test } from 'vitest';
import {
  type ArchivedBackup,
  type ArchiveListing,
  findArchiveGaps,
  formatBackupId,
  formatManualBackupId,
  mayBeRunningElsewhere,
} from '../../src/archive/index.ts';

const SEGMENT = 0x100000n;
const at = (segment: number, offset = 0): bigint => BigInt(segment) * SEGMENT + BigInt(offset);
const wal = (timeline: number, ...segments: number[]) =>
  segments.map(n => ({ name: `${timeline}/${n}`, timeline, startLsn: at(n), endLsn: at(n + 1) }));
const backup = (id: string, timeline: number, segment: number): ArchivedBackup => ({
  id,
  timeline,
  startLsn: at(segment, 40),
  endLsn: at(segment, 400),
  endedAtMs: segment,
});

/** Timeline 2 follows a failover in segment 3. Timeline 12 follows an in-place restore to segment 2. */
const failover = [{ timeline: 1, endLsn: at(3, 800) }];
const restore = [{ timeline: 1, endLsn: at(2, 800) }];
const INTACT: ArchiveListing = {
  segmentBytes: Number(SEGMENT),
  backups: [backup('a', 1, 1), { ...backup('b', 2, 5), basedOn: 'a' }, backup('c', 12, 4)],
  wal: [...wal(1, 1, 2, 3), ...wal(2, 3, 4, 5, 6, 7), ...wal(12, 2, 3, 4, 5)],
  histories: new Map([
    [2, failover],
    [12, restore],
  ]),
  inPlaceRestores: [{ timeline: 12, atMs: 8 }],
  position: { timeline: 12, lsn: at(6), history: restore, atMs: 9, sinceLsn: at(1) },
};
const without = (name: string) => ({ wal: INTACT.wal.filter(object => object.name !== name) });

test.each<[string, Partial<ArchiveListing>, readonly string[]]>([
  ['nothing missing', {}, []],
  ['a backup that is ahead of the archived WAL', { backups: [...INTACT.backups, backup('d', 12, 6)] }, []],
  ['no backup', { backups: [] }, ['there is no complete base backup']],
  ['no position', { position: null }, ['there is no complete base backup']],
  ['a gap before the newest backup', without('12/3'), ['WAL is missing after 0/300000']],
  ['no last segment', without('12/5'), ['WAL is missing after 0/500000']],
  ['a gap on the abandoned timeline', without('2/6'), ['WAL is missing after 0/600000']],
  ['no WAL for a backup', without('1/1'), ['WAL from the time of the base backup a is missing']],
  ['no history file', { histories: new Map([[2, failover]]) }, ['the history file of timeline 12 is missing']],
  ['no full backup', { backups: INTACT.backups.slice(1) }, ['the base backup b depends on a, which is missing']],
  ['only an abandoned backup', { backups: [backup('b', 2, 5)] }, ['no base backup leads to the newest state yet']],
])('an archive with %s', (_, change, expected) => {
  expect(findArchiveGaps({ ...INTACT, ...change })).toEqual(expected);
});

test('an unfinished backup is spared for a week, and only if a command has begun it', () => {
  const [nowMs, hourMs] = [1_800_000_000_000, 3_600_000];
  const ids = [
    formatManualBackupId(nowMs - 167 * hourMs),
    formatManualBackupId(nowMs - 169 * hourMs),
    formatBackupId(nowMs),
  ];
  expect(ids.map(id => mayBeRunningElsewhere(id, nowMs))).toEqual([true, false, false]);
});
