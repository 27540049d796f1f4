import * as fc from 'fast-check';
import { describe, expect, it } from 'vitest';
import {
  type ArchivedBackup,
  type ArchiveListing,
  findArchiveGaps,
  findExpiredObjects,
  isBackupDue,
  isBackupUsable,
  isPeriodicWorkDue,
  listRetentions,
  planRecovery,
  type RetentionPolicy,
  walObjectName,
} from '../../src/archive/index.ts';
import { getPeriodNumber, parseTimeOfDay, RETENTION_PERIODS } from '../../src/cluster/index.ts';

const HOUR_MS = 3_600_000;
const DAY_MS = 24 * HOUR_MS;
const SEGMENT_BYTES = 1024 ** 2;
const SEGMENT = BigInt(SEGMENT_BYTES);

/** A cluster that writes two segments a day, with a backup across their boundary, and its archiver's cleanup. */
class SimulatedArchive {
  nowMs = Date.UTC(2026, 11, 20, 2);
  clockErrorMs = 0;
  listing: ArchiveListing;
  /** Every backup that was taken, and the times until which `listRetentions` has promised to keep them. */
  readonly taken: ArchivedBackup[] = [];
  readonly promises = new Map<string, number>();
  readonly #policy: RetentionPolicy;

  constructor(policy: RetentionPolicy) {
    this.#policy = policy;
    const position = { timeline: 1, lsn: SEGMENT, history: [], atMs: 0, sinceLsn: 0n };
    const empty = { backups: [], standaloneBackups: [], wal: [], inPlaceRestores: [] };
    this.listing = { ...empty, segmentBytes: SEGMENT_BYTES, histories: new Map(), position };
  }

  get all(): readonly ArchivedBackup[] {
    return [...this.listing.standaloneBackups!, ...this.listing.backups];
  }

  /** A failover branches at the end of the WAL, and a restore in place at the start of an older backup's successor. */
  branch(isRestore: boolean): void {
    const { position, backups, histories, inPlaceRestores } = this.listing;
    const from = isRestore ? backups.find(({ timeline }) => timeline === position!.timeline) : undefined;
    const lsn = from ? from.startLsn - 100n + 2n * SEGMENT : position!.lsn;
    const history = [...position!.history, { timeline: position!.timeline, endLsn: lsn }];
    const timeline = position!.timeline + 1;
    this.listing = {
      ...this.listing,
      histories: new Map([...histories, [timeline, history]]),
      inPlaceRestores: from ? [...inPlaceRestores, { timeline, atMs: this.nowMs + HOUR_MS }] : inPlaceRestores,
      position: { ...position!, timeline, lsn, history },
    };
  }

  runDay(): void {
    this.nowMs += DAY_MS;
    const atMs = this.nowMs + this.clockErrorMs;
    const { position, backups, wal } = this.listing;
    const { timeline, lsn } = position!;
    // Earlier releases took incremental backups, but began each week, month and year with a full one.
    const full = backups.findLast(each => !each.basedOn);
    const isRecent = ({ endedAtMs }: ArchivedBackup): boolean =>
      !isPeriodicWorkDue(endedAtMs, this.#policy.retentionMs, atMs) &&
      RETENTION_PERIODS.every(period => getPeriodNumber(period, endedAtMs) === getPeriodNumber(period, atMs));
    const basedOn = full && isBackupUsable(full, position!) && isRecent(full) ? full.id : null;
    const range = { timeline, startLsn: lsn + 100n, endLsn: lsn + SEGMENT + 100n };
    const backup = { ...range, id: `b${this.taken.length}`, endedAtMs: atMs, ...(basedOn && { basedOn }) };
    const segments = [lsn, lsn + SEGMENT].map(startLsn => ({ timeline, startLsn, endLsn: startLsn + SEGMENT }));
    this.taken.push(backup);
    const listing = {
      ...this.listing,
      backups: [...backups, backup],
      wal: [...wal, ...segments.map(each => ({ ...each, name: walObjectName(each, SEGMENT_BYTES) }))],
      position: { ...position!, lsn: lsn + 2n * SEGMENT, atMs },
    };
    const expired = findExpiredObjects(listing, this.#policy, atMs);
    const stays = (each: ArchivedBackup): boolean => !expired.backups.includes(each);
    this.listing = {
      ...listing,
      backups: listing.backups.filter(each => stays(each) && !expired.newStandaloneBackups.includes(each)),
      standaloneBackups: [...listing.standaloneBackups!.filter(stays), ...expired.newStandaloneBackups],
      wal: listing.wal.filter(each => !expired.wal.includes(each)),
    };
    for (const { backup: kept, untilMs } of listRetentions(this.listing, this.#policy, atMs))
      this.promises.set(kept.id, Math.max(untilMs, this.promises.get(kept.id) ?? 0));
  }
}

const POLICIES = fc.record({
  retentionMs: fc.integer({ min: 1, max: 20 }).map(days => days * DAY_MS),
  backupIntervalMs: fc.constant(DAY_MS),
  periodCounts: fc.record({ weekly: fc.nat(6), monthly: fc.nat(13), yearly: fc.nat(3) }),
});
const STRETCHES = fc.array(
  fc.record({ days: fc.integer({ min: 1, max: 120 }), next: fc.constantFrom('failover', 'restore', 'stop') }),
  { minLength: 12, maxLength: 24 },
);

it('G12: over years, failovers and restores, each kept backup can be restored, and no more is kept', async () => {
  const property = fc.property(POLICIES, STRETCHES, (policy, stretches) => {
    const archive = new SimulatedArchive(policy);
    for (const { days, next } of stretches) {
      for (let day = 0; day < days; day++) {
        archive.runDay();
        const ids = new Set(archive.all.map(({ id }) => id));
        const broken = [...archive.promises].filter(([id, untilMs]) => !ids.has(id) && untilMs > archive.nowMs);
        if (broken.length > 0) throw new Error(`${broken} was deleted before its time`);
        for (const id of archive.promises.keys()) if (!ids.has(id)) archive.promises.delete(id);
      }
      const { listing, all, taken, nowMs } = archive;
      expect(findArchiveGaps(listing)).toEqual([]);
      for (const { id } of all) expect(planRecovery(listing, { kind: 'backup', id, atMs: 0 }).ok).toBe(true);
      const atMs = Math.max(nowMs - policy.retentionMs, taken[0]!.endedAtMs);
      expect(planRecovery(listing, { kind: 'time', atMs, microseconds: 0 })).toMatchObject({
        plan: { endsAtGap: false },
      });

      const older = taken.slice(0, taken.indexOf(listing.backups[0]!));
      const wanted = new Set(
        RETENTION_PERIODS.flatMap(period => {
          const numbers = older.map(({ endedAtMs }) => getPeriodNumber(period, endedAtMs));
          const firsts = older.filter((_, i) => numbers[i] !== numbers[i - 1]);
          return firsts.slice(Math.max(0, firsts.length - policy.periodCounts[period]));
        }),
      );
      expect(listing.standaloneBackups).toEqual(older.filter(each => wanted.has(each)));
      if (next === 'stop') archive.nowMs += 10 * days * DAY_MS;
      else archive.branch(next === 'restore');
    }
  });
  await fc.assert(property, { numRuns: 10 });
});

const YEARS = { retentionMs: 7 * DAY_MS, backupIntervalMs: DAY_MS, periodCounts: { weekly: 0, monthly: 0, yearly: 2 } };

function runYears(): SimulatedArchive {
  const archive = new SimulatedArchive(YEARS);
  for (let day = 0; day < 800; day++) archive.runDay();
  return archive;
}

it('a standalone backup keeps only its own WAL', () => {
  const { listing } = runYears();
  expect(listing.standaloneBackups!.map(({ endedAtMs }) => new Date(endedAtMs).toISOString())).toEqual([
    '2028-01-01T02:00:00.000Z',
    '2029-01-01T02:00:00.000Z',
  ]);
  expect(listing.wal).toHaveLength(2 * (listing.backups.length + 2));
});

it('after a restore of a standalone backup, the new WAL is kept although it precedes all other backups', () => {
  const { listing, nowMs } = runYears();
  const { endLsn } = listing.standaloneBackups![0]!;
  const range = { timeline: 12, startLsn: endLsn - 100n, endLsn: endLsn - 100n + SEGMENT };
  const wal = [...listing.wal, { ...range, name: walObjectName(range, SEGMENT_BYTES) }];
  const histories = new Map([[12, [{ timeline: 1, endLsn }]]]);
  expect(findExpiredObjects({ ...listing, wal, histories }, YEARS, nowMs).wal).toEqual([]);
});

it.each([-20, 20])('a clock that is wrong by %i years for less than the window costs no yearly backup', years => {
  const archive = runYears();
  const before = archive.listing.standaloneBackups!;
  archive.clockErrorMs = years * 365 * DAY_MS;
  for (let day = 0; day < 6; day++) archive.runDay();
  archive.clockErrorMs = 0;
  for (let day = 0; day < 60; day++) archive.runDay();
  expect(archive.all).toEqual(expect.arrayContaining([...before]));
});

it('a backup that is damaged or lacks WAL gives way to the next of its period', () => {
  const archive = new SimulatedArchive({ ...YEARS, retentionMs: HOUR_MS });
  for (let day = 0; day < 2; day++) archive.runDay();
  const { listing, nowMs } = archive;
  const findYearly = (change: object) =>
    listRetentions({ ...listing, ...change }, YEARS, nowMs).find(({ reason }) => reason === 'yearly')?.backup.id;
  const first = (state: string) => ({ backups: [{ ...listing.backups[0], trouble: { state } }, listing.backups[1]] });
  expect([{}, first('damaged'), { wal: listing.wal.slice(1) }].map(findYearly)).toEqual(['b0', 'b1', 'b1']);
  expect([first('cold'), first('key-missing')].map(findYearly)).toEqual(['b0', 'b0']);
});

describe('a time of day', () => {
  it.each(['2:3', '24:00', '02:60', '02:30 Mars/Olympus', '0230', ''])('%j is refused', text => {
    expect(parseTimeOfDay(text)).toBeNull();
  });

  it.each([
    ['02:30', 24, '2027-01-05T14:00Z', ['2027-01-06T02:30', '2027-01-07T02:30']],
    ['22:00', 8, '2027-01-05T14:10Z', ['2027-01-05T22:00', '2027-01-06T06:00', '2027-01-06T14:00']],
    ['02:30', 7 * 24, '2027-01-05T02:40Z', ['2027-01-12T02:30', '2027-01-19T02:30']],
    ['01:00 Asia/Kolkata', 24, '2027-01-05T14:00Z', ['2027-01-05T19:30']],
    ['23:00 America/Lima', 24, '2027-01-05T14:00Z', ['2027-01-06T04:00']],
    // Daylight saving time skips 02:30 in March, and has it twice in October.
    ['02:30 Europe/Berlin', 24, '2027-03-27T12:00Z', ['2027-03-28T01:00', '2027-03-29T00:30']],
    ['02:30 Europe/Berlin', 24, '2027-10-30T12:00Z', ['2027-10-31T00:30', '2027-11-01T01:30']],
  ])('%s, every %i hours, after %s', (text, hours, last, expected) => {
    const position = { timeline: 1, lsn: 1n, history: [], atMs: 0, sinceLsn: 0n };
    const starts: string[] = [];
    const backup = { id: 'a', timeline: 1, startLsn: 0n, endLsn: 1n, endedAtMs: Date.parse(last) };
    for (let nowMs = backup.endedAtMs; starts.length < expected.length; nowMs += 600_000) {
      if (!isBackupDue([backup], position, hours * HOUR_MS, nowMs, parseTimeOfDay(text)!)) continue;
      starts.push(new Date(nowMs).toISOString().slice(0, 16));
      backup.endedAtMs = nowMs + 300_000;
    }
    expect(starts).toEqual(expected);
  });
});
