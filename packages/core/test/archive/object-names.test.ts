import { expect, it } from 'vitest';
import {
  backupLabelName,
  backupRecordName,
  configurationObjectName,
  formatBackupId,
  formatManualBackupId,
  isOwnFolderName,
  isOwnObjectName,
  parseBackupLabelName,
  standaloneMarkName,
  walObjectName,
} from '../../src/archive/index.ts';

const ID = formatBackupId(1_800_000_000_123);
const BACKUP = {
  id: ID,
  sequence: 7,
  endedAtMs: 1_800_000_009_000,
  timeline: 26,
  startLsn: 2n ** 40n,
  endLsn: 2n ** 63n,
};

it.each([
  'archive.json',
  backupRecordName(ID),
  backupLabelName(BACKUP),
  standaloneMarkName(formatManualBackupId(0)),
  `base/${ID}/base.tar.1000000.gz`,
  `${walObjectName({ timeline: 26, startLsn: 5n, endLsn: 9n }, 2 ** 24)}.zst`,
  configurationObjectName({ sequence: 1, atMs: 0, timeline: 0, lsn: 0n }),
  'history/0000001A.history',
  'set-back/26.json',
])('%s is our own name, also in a later system', name => {
  expect([isOwnObjectName(name), isOwnObjectName(`systems/7/${name}`)]).toEqual([true, true]);
  expect(isOwnFolderName(name.replace(/[^/]*$/, ''))).toBe(true);
  expect([`${name}.bak`, `${name}\n`, `old/${name}`].filter(isOwnObjectName)).toEqual([]);
});

it.each([
  'base/20260105T020000/backup.info',
  'base/20260105T020000/backup.json',
  `base/${ID}/notes.txt`,
  `base/${ID}/copy/backup.json`,
  'wal/00000001/000000010000000000000003',
  'wal/00000001/000000020000000000000003.gz',
  'wal/00000001/000000010000000000000003.partial.gz',
  'history/README',
  'set-back/notes.json',
])('%s is foreign', name => {
  expect(isOwnObjectName(name)).toBe(false);
});

it('knows the folders of other tools from its own', () => {
  expect(['lost+found/', 'base/20260105T020000/', 'wals/', `base/${ID}/copy/`].filter(isOwnFolderName)).toEqual([]);
});

it('reads a label back', () => {
  expect(parseBackupLabelName(backupLabelName(BACKUP))).toEqual(BACKUP);
  expect(parseBackupLabelName(backupRecordName(ID))).toBeNull();
});
