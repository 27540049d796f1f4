import { describe, expect, it } from 'vitest';
import {
  type ArchiveSurvey,
  assessBackups,
  type BackupFolder,
  backupLabelName,
  findObstacleToDeletion,
  formatBackupId,
  listWindowIds,
  type NumberedBackup,
  type ObjectFault,
  orderSourcesByTrust,
  planCleanup,
  planRecovery,
  type RetentionPolicy,
  takeInventory,
  walObjectName,
} from '../../src/archive/index.ts';

const DAY_MS = 86_400_000;
const SEGMENT = 2n ** 20n;
const DAYS = [1, 2, 3, 4];
const NOW_MS = 4.5 * DAY_MS;
const keep = (days: number): RetentionPolicy => ({ retentionMs: days * DAY_MS, backupIntervalMs: DAY_MS });
const idOf = (day: number): string => formatBackupId(day * DAY_MS);
const dayOf = ({ id }: { id: string }): number => DAYS.find(day => idOf(day) === id)!;
const nameOf = (day: number, file: string): string => `base/${idOf(day)}/${file}`;

/** Each day has a backup in its own segment, and one more segment after it. */
const WAL = [2, 3, 4, 5, 6, 7, 8, 9].map(number => {
  const range = { timeline: 1, startLsn: BigInt(number) * SEGMENT, endLsn: BigInt(number + 1) * SEGMENT };
  return { ...range, name: `${walObjectName(range, Number(SEGMENT))}.zst` };
});
const ownWal = (day: number): string => WAL[2 * day - 2]!.name;
const walAfter = (day: number): string => WAL[2 * day - 1]!.name;
const POSITION = { timeline: 1, lsn: 10n * SEGMENT, history: [], atMs: NOW_MS, sinceLsn: 0n };

interface Case {
  readonly missing?: readonly string[];
  readonly faults?: Readonly<Record<string, ObjectFault['state']>>;
  readonly records?: Readonly<Record<number, Partial<NumberedBackup>>>;
  readonly labels?: boolean;
  readonly standalone?: readonly number[];
  readonly survey?: Partial<ArchiveSurvey>;
}

function inventoryOf({ missing = [], faults = {}, records = {}, labels = true, standalone = [], survey }: Case = {}) {
  const folders = DAYS.map((day): BackupFolder => {
    const startLsn = BigInt(2 * day) * SEGMENT + 40n;
    const backup = {
      id: idOf(day),
      sequence: day,
      timeline: 1,
      startLsn,
      endLsn: startLsn + 100n,
      endedAtMs: day * DAY_MS,
      ...records[day],
    };
    const [record, piece] = [nameOf(day, 'backup.json'), nameOf(day, 'base.tar.000000.zst')];
    const marks = [
      ...(labels ? [backupLabelName(backup)] : []),
      ...(standalone.includes(day) ? [nameOf(day, 'standalone.json')] : []),
    ];
    const names = [record, piece, nameOf(day, 'backup_manifest.zst'), ...marks].filter(name => !missing.includes(name));
    return {
      id: backup.id,
      names,
      record: names.includes(record) && !faults[record] ? { ...backup, pieces: [piece] } : null,
    };
  });
  return takeInventory({
    segmentBytes: Number(SEGMENT),
    histories: new Map(),
    inPlaceRestores: [],
    position: POSITION,
    folders,
    wal: WAL.filter(({ name }) => !missing.includes(name)),
    faults: new Map(Object.entries(faults).map(([name, state]) => [name, { state, why: name }])),
    damagedIds: [],
    ...survey,
  });
}

function assess(change: Case, policy = keep(9), position = POSITION) {
  const inventory = inventoryOf(change);
  const { usable, loss } = assessBackups(inventory, listWindowIds(inventory, policy, NOW_MS), position);
  return { usable: usable.map(dayOf), loss };
}

describe('the state of a backup', () => {
  it.each<[string, string, Case]>([
    ['damaged', 'a missing chunk', { missing: [nameOf(2, 'base.tar.000000.zst')] }],
    ['damaged', 'a missing manifest', { missing: [nameOf(2, 'backup_manifest.zst')] }],
    ['damaged', 'a missing record beside its label', { missing: [nameOf(2, 'backup.json')] }],
    ['unfinished', 'no record and no label', { missing: [nameOf(2, 'backup.json')], labels: false }],
    ['damaged', 'missing WAL', { missing: [ownWal(2)] }],
    ['damaged', 'a finding of a check', { survey: { damagedIds: [idOf(2)] } }],
    ['damaged', 'no full backup', { records: { 2: { basedOn: 'gone' } } }],
    ['cold', 'a cold chunk', { faults: { [nameOf(2, 'base.tar.000000.zst')]: 'cold' } }],
    ['cold', 'a cold record', { faults: { [nameOf(2, 'backup.json')]: 'cold' }, labels: false }],
    ['cold', 'cold WAL', { faults: { [ownWal(2)]: 'cold' } }],
    [
      'key-missing',
      'cold WAL and another key',
      { faults: { [ownWal(2)]: 'cold', [nameOf(2, 'backup.json')]: 'key-missing' } },
    ],
  ])('is %s with %s, and that of the others stays usable', (state, _, change) => {
    const troubled = inventoryOf(change).entries.filter(({ trouble }) => trouble);
    expect(troubled).toMatchObject([{ id: idOf(2), trouble: { state, why: expect.stringContaining(idOf(2)) } }]);
  });

  it('is damaged, and not abandoned, if a monthly backup of an earlier release has lost its record', () => {
    const inventory = inventoryOf({ missing: [nameOf(1, 'backup.json')], labels: false, standalone: [1] });
    expect(inventory.entries.at(-1)).toMatchObject({ id: idOf(1), trouble: { state: 'damaged' } });
    expect(planCleanup(inventory, keep(9), NOW_MS)).toMatchObject({ abandoned: [], expired: [] });
  });

  it('is unfinished, but no loss, until its WAL has arrived', () => {
    const position = { ...POSITION, lsn: 8n * SEGMENT };
    const change = { missing: [ownWal(4), walAfter(4)], survey: { position } };
    expect(inventoryOf(change).entries.at(-1)?.trouble?.state).toBe('unfinished');
    expect(assess(change, keep(9), position)).toEqual({ usable: DAYS, loss: null });
    expect(planCleanup(inventoryOf(change), keep(9), NOW_MS).abandoned).toEqual([]);
  });

  it('follows that of its full backup', () => {
    const { entries } = inventoryOf({
      faults: { [nameOf(1, 'backup.json')]: 'cold' },
      records: { 2: { basedOn: idOf(1) } },
    });
    expect(entries.map(({ trouble }) => trouble?.state)).toEqual(['cold', 'cold', undefined, undefined]);
  });
});

describe('the restorable window', () => {
  it('begins after a gap, which is a loss until a usable backup replaces the backups before it', () => {
    const missing = [walAfter(1)];
    expect(assess({})).toEqual({ usable: DAYS, loss: null });
    expect(assess({ missing })).toEqual({ usable: [2, 3, 4], loss: expect.stringContaining('0/400000') });
    const records = { 4: { replaces: [idOf(1)] } };
    expect(assess({ missing, records }).loss).toBeNull();
    expect(assess({ missing, records, survey: { damagedIds: [idOf(4)] } }).loss).not.toBeNull();
  });

  it('begins after WAL that is cold or lacks its key, and only the key is a loss', () => {
    expect(assess({ faults: { [ownWal(1)]: 'cold' } })).toEqual({ usable: [2, 3, 4], loss: null });
    expect(assess({ faults: { [ownWal(2)]: 'key-missing' } })).toEqual({ usable: [3, 4], loss: expect.any(String) });
  });

  it('loses nothing when the storage expires what has left it', () => {
    const missing = [nameOf(1, 'base.tar.000000.zst'), ownWal(1), walAfter(1), ownWal(2)];
    expect(assess({ missing }, keep(1))).toEqual({ usable: [3, 4], loss: null });
    expect(assess({ missing }, keep(2)).loss).not.toBeNull();
  });

  it('leaves out the moments around a restore whose time cannot be read', () => {
    const history = [{ timeline: 1, endLsn: 8n * SEGMENT }];
    const position = { ...POSITION, timeline: 11, history };
    const wal = WAL.map(each => (each.startLsn < 8n * SEGMENT ? each : { ...each, timeline: 11 }));
    const survey = {
      position,
      wal,
      histories: new Map([[11, history]]),
      inPlaceRestores: [{ timeline: 11, atMs: null }],
    };
    const change = { survey, records: { 4: { timeline: 11 } } };
    expect(assess(change, keep(9), position as typeof POSITION)).toEqual({
      usable: [4],
      loss: 'set-back/11.json cannot be read',
    });
    const plan = (day: number) =>
      planRecovery(inventoryOf(change).listing, { kind: 'time', atMs: day * DAY_MS, microseconds: 0 });
    expect([plan(3.5), plan(4.2)]).toMatchObject([{ error: { kind: 'restore-untimed' } }, { ok: true }]);
  });

  it('begins after a restore if the history that it abandoned has a gap', () => {
    const history = [{ timeline: 1, endLsn: 3n * SEGMENT }];
    const position = { ...POSITION, timeline: 11, history };
    const later = WAL.slice(1).map(each => ({ ...each, timeline: 11, name: `${each.name}.11` }));
    const assessWith = (wal: typeof WAL, faults: Case['faults'] = {}) => {
      const survey = {
        position,
        wal: [...wal, ...later],
        histories: new Map([[11, history]]),
        inPlaceRestores: [{ timeline: 11, atMs: 3.5 * DAY_MS }],
      };
      return assess({ survey, faults, records: { 4: { timeline: 11 } } }, keep(9), position as typeof POSITION);
    };
    expect(assessWith(WAL)).toEqual({ usable: [1, 4], loss: null });
    const broken = { usable: [4], loss: expect.stringContaining('before the restore') };
    expect(assessWith(WAL.filter(({ name }) => name !== walAfter(2)))).toEqual(broken);
    expect(assessWith(WAL, { [walAfter(4)]: 'damaged' })).toEqual(broken);
  });

  it('is restored from a usable full backup before any other', () => {
    const { listing } = inventoryOf({ faults: { [ownWal(4)]: 'cold' }, records: { 3: { basedOn: idOf(2) } } });
    const result = planRecovery(listing, { kind: 'newest' });
    const sources = result.ok ? orderSourcesByTrust(result.plan.sources.toReversed()) : [];
    expect(sources.map(({ backup }) => dayOf(backup))).toEqual([2, 1, 3, 4]);
  });
});

describe('the cleanup', () => {
  const expiredDays = (change: Case, policy: RetentionPolicy) =>
    planCleanup(inventoryOf(change), policy, NOW_MS).expired.map(dayOf);
  const coldRecords = (...days: number[]) =>
    Object.fromEntries(days.map(day => [nameOf(day, 'backup.json'), 'cold'] as const));
  const monthly = { ...keep(1), periodCounts: { weekly: 0, monthly: 1, yearly: 0 } };

  it('keeps a usable backup before the window, if the next one is not usable', () => {
    expect(expiredDays({}, keep(1))).toEqual([2, 1]);
    for (const state of ['cold', 'key-missing', 'damaged'] as const)
      expect(expiredDays({ faults: { [ownWal(3)]: state } }, keep(1))).toEqual([1]);
  });

  it('expires cold backups on schedule, and keeps the monthly one with its WAL', () => {
    const faults = coldRecords(1, 2, 3);
    expect(expiredDays({ faults }, keep(1))).toEqual([2, 1]);
    const plan = planCleanup(inventoryOf({ faults }), monthly, NOW_MS);
    expect([plan.expired.map(dayOf), plan.newStandaloneBackups.map(dayOf)]).toEqual([[2], [1]]);
    expect(plan.wal.map(({ name }) => name)).toEqual([walAfter(1), ownWal(2), walAfter(2)]);
  });

  it('lets a backup that is in doubt replace no usable one of a period', () => {
    expect(expiredDays({}, monthly)).toEqual([2]);
    expect(expiredDays({ faults: { [ownWal(1)]: 'key-missing' } }, monthly)).toEqual([]);
    const months = { 1: { endedAtMs: -60 * DAY_MS }, 2: { endedAtMs: -30 * DAY_MS } };
    expect(expiredDays({ standalone: [1, 2], records: months }, monthly)).toEqual([1]);
    expect(expiredDays({ standalone: [1, 2], records: months, survey: { damagedIds: [idOf(2)] } }, monthly)).toEqual(
      [],
    );
  });

  it('keeps a backup of an earlier release that it cannot read, and its WAL, if that may be a monthly one', () => {
    const change = { faults: coldRecords(1), labels: false };
    expect(expiredDays(change, keep(1))).toEqual([2, 1]);
    expect(expiredDays(change, keep(9))).toEqual([]);
    for (const plan of [
      planCleanup(inventoryOf(change), monthly, NOW_MS),
      planCleanup(inventoryOf({ ...change, standalone: [1] }), keep(1), NOW_MS),
    ]) {
      expect(plan.expired.map(dayOf)).not.toContain(1);
      expect(plan.wal.map(({ name }) => name)).not.toContain(ownWal(1));
      expect(plan.retained).toBeNull();
    }
  });
});

describe('a deletion by hand', () => {
  it.each<[string, readonly number[], Case, number]>([
    ['the first of the window', [1], {}, 9],
    ['the last one before the window', [3], {}, 1],
    ['the first after a gap', [1, 3], { missing: [walAfter(2)] }, 9],
    ['the first after cold WAL', [1, 3], { faults: { [walAfter(2)]: 'cold' } }, 9],
    ['each between damaged WAL', [1, 2, 3], { faults: { [walAfter(1)]: 'damaged', [walAfter(2)]: 'damaged' } }, 9],
    ['a cold one, and the first usable one', [1, 2], { faults: { [nameOf(1, 'backup.json')]: 'cold' } }, 9],
    ['the first that is not damaged', [2], { survey: { damagedIds: [idOf(1)] } }, 9],
    ['the full backup of an incremental one', [1, 2], { records: { 3: { basedOn: idOf(2) } } }, 9],
  ])('is refused only for %s', (_, needed, change, days) => {
    const inventory = inventoryOf(change);
    const windowIds = listWindowIds(inventory, keep(days), NOW_MS);
    expect(inventory.entries.filter(entry => findObstacleToDeletion(inventory, entry, windowIds)).map(dayOf)).toEqual(
      needed,
    );
  });
});
