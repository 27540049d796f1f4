import {
  type ArchivedBackup,
  type ArchiveListing,
  computeGaplessStartLsn,
  findArchiveResumePoint,
  findContiguousWalRanges,
  findExpiredObjects,
  findIntactWalStart,
  findRestoreProblem,
  isBackupDue,
  parseWalObjectName,
  planPartialSegmentUpload,
  planRecovery,
  type WalArchiveObject,
  walObjectName,
} from '@understudy/core/archive';
import { walSegmentName } from '@understudy/core/wal';
import { describe, expect, it } from 'vitest';

const MB = 1024 * 1024;
const SEGMENT = 16 * MB;
const lsn = (segment: number, offset = 0): bigint => BigInt(segment) * BigInt(SEGMENT) + BigInt(offset);

const wal = (timeline: number, segment: number, from = 0, to = SEGMENT): WalArchiveObject => {
  const range = { timeline, startLsn: lsn(segment, from), endLsn: lsn(segment, to) };
  return { ...range, name: `${walObjectName(range, SEGMENT)}.gz` };
};

const backup = (id: string, timeline: number, segment: number, endedAtMs: number): ArchivedBackup => ({
  id,
  timeline,
  startLsn: lsn(segment, 100),
  endLsn: lsn(segment, 200),
  endedAtMs,
});

/** An archive with one failover, from timeline 1 to 3 in segment 4. */
const LISTING: ArchiveListing = {
  segmentBytes: SEGMENT,
  backups: [backup('a', 1, 2, 1000), backup('b', 3, 5, 5000)],
  wal: [wal(1, 2), wal(1, 3), wal(1, 4, 0, 900), wal(3, 4), wal(3, 5), wal(3, 6, 0, 64), wal(3, 6, 64, 80)],
  histories: new Map([[3, [{ timeline: 1, endLsn: lsn(4, 700) }]]]),
  inPlaceRestores: [],
  position: {
    timeline: 3,
    lsn: lsn(6, 80),
    history: [{ timeline: 1, endLsn: lsn(4, 700) }],
    atMs: 9000,
    sinceLsn: lsn(2),
  },
};

const NOTHING = { backups: [], wal: [], newStandaloneBackups: [] };
const keep = (retentionMs: number) => ({ retentionMs, backupIntervalMs: 1000 });
const at = (atMs: number) => ({ kind: 'time', atMs, microseconds: 0 }) as const;

const summarizePlan = (listing: ArchiveListing, atMs: number): unknown => {
  const result = planRecovery(listing, at(atMs));
  if (!result.ok) return result.error.kind;
  const { backup: from, timeline, segments, endsAtGap } = result.plan;
  return {
    from: from.id,
    timeline,
    segments: segments.map(
      ({ name }) => `${Number.parseInt(name.slice(0, 8), 16)}/${Number.parseInt(name.slice(16), 16)}`,
    ),
    endsAtGap,
  };
};

describe('planRecovery', () => {
  it('starts from the newest backup before the target, and crosses a failover up to the last partial segment', () => {
    expect(summarizePlan(LISTING, 4000)).toEqual({
      from: 'a',
      timeline: 3,
      segments: ['1/2', '1/3', '3/4', '3/5', '3/6'],
      endsAtGap: false,
    });
    expect(summarizePlan(LISTING, 5000)).toEqual({
      from: 'b',
      timeline: 3,
      segments: ['3/5', '3/6'],
      endsAtGap: false,
    });
  });

  it('uses the old timeline where the new one has no WAL yet', () => {
    const position = { timeline: 1, lsn: lsn(4, 900), history: [], atMs: 9000, sinceLsn: lsn(2) };
    const old = LISTING.wal.filter(({ timeline }) => timeline === 1);
    const early = { ...LISTING, position, wal: old, backups: [LISTING.backups[0]!] };
    expect(summarizePlan(early, 4000)).toEqual({
      from: 'a',
      timeline: 3,
      segments: ['1/2', '1/3', '1/4'],
      endsAtGap: false,
    });
  });

  it('fails for a target before the first backup or after the end of the archive', () => {
    expect(summarizePlan(LISTING, 999)).toBe('before-first');
    expect(summarizePlan(LISTING, 9001)).toBe('after-last');
    expect(summarizePlan({ ...LISTING, backups: [] }, 4000)).toBe('empty');
  });

  it('stops at a gap and reports it', () => {
    const gap = { ...LISTING, wal: LISTING.wal.filter(({ startLsn }) => startLsn !== lsn(5)) };
    expect(summarizePlan(gap, 4000)).toMatchObject({ from: 'a', segments: ['1/2', '1/3', '3/4'], endsAtGap: true });
  });

  it('reports a gap when WAL ends before the recorded position', () => {
    expect(summarizePlan({ ...LISTING, wal: LISTING.wal.slice(0, -1) }, 4000)).toMatchObject({ endsAtGap: true });
  });

  it('reaches targets both before and after an in-place restore', () => {
    // At time 6000 the cluster was restored to a point in segment 3, and has written timeline 13 since.
    const history = [{ timeline: 1, endLsn: lsn(3, 500) }];
    const restored: ArchiveListing = {
      ...LISTING,
      wal: [...LISTING.wal, wal(13, 3), wal(13, 4, 0, 50)],
      histories: new Map(LISTING.histories).set(13, history),
      inPlaceRestores: [{ timeline: 13, atMs: 6000 }],
      position: { timeline: 13, lsn: lsn(4, 50), history, atMs: 9000, sinceLsn: lsn(2) },
    };
    const misdated = {
      inPlaceRestores: [{ timeline: 13, atMs: 1e9 }],
      backups: [...LISTING.backups, backup('c', 13, 3, 7000)],
    };
    expect(summarizePlan({ ...restored, ...misdated }, 8000)).toMatchObject({ timeline: 13 });
    expect(summarizePlan(restored, 5500)).toMatchObject({ from: 'b', timeline: 3 });
    expect(summarizePlan(restored, 6500)).toEqual({
      from: 'a',
      timeline: 13,
      segments: ['1/2', '13/3', '13/4'],
      endsAtGap: false,
    });
  });
});

describe('partial segments', () => {
  it('stay few, rewrite each byte only a few times, and cover the segment', () => {
    let parts: WalArchiveObject[] = [];
    let written = 0;
    for (let end = 100; end <= 100_000; end += 100) {
      const { startLsn, replaces } = planPartialSegmentUpload(parts, lsn(1), lsn(1, end));
      parts = [...parts.filter(part => !replaces.includes(part)), wal(1, 1, Number(startLsn - lsn(1)), end)];
      written += Number(lsn(1, end) - startLsn);
      expect(parts.length).toBeLessThanOrEqual(11);
      expect(findContiguousWalRanges(parts, lsn(1))).toEqual(parts);
      expect(parts.at(-1)!.endLsn).toBe(lsn(1, end));
    }
    expect(written).toBeLessThan(11 * 100_000);
  });

  it('are joined where they overlap, and ignored after a gap', () => {
    const parts = [wal(1, 1, 0, 100), wal(1, 1, 0, 50), wal(1, 1, 50, 150), wal(1, 1, 200, 300)];
    expect(findContiguousWalRanges(parts, lsn(1))).toEqual([parts[0], parts[2]]);
  });

  it('have names that parse back to their range', () => {
    for (const object of LISTING.wal) expect(parseWalObjectName(object.name, SEGMENT)).toEqual(object);
    expect(parseWalObjectName('wal/00000001/000000010000000000000003.gz.unfinished', SEGMENT)).toBeNull();
    expect(walSegmentName(1, 0x1_0300_0000n, SEGMENT)).toBe('000000010000000100000003');
    expect(walSegmentName(1, 0x1_0300_0000n, 64 * MB)).toBe('000000010000000100000000');
  });
});

describe('continuing an archive', () => {
  const primary = { timeline: 3, lsn: lsn(9), history: [{ timeline: 1, endLsn: lsn(4, 700) }] };

  it.each([
    ['on the same timeline', { timeline: 3, lsn: lsn(6, 80), history: primary.history }, { timeline: 3, lsn: lsn(6) }],
    [
      'on the old timeline, up to where it ended',
      { timeline: 1, lsn: lsn(3, 5), history: [] },
      { timeline: 1, lsn: lsn(3) },
    ],
    [
      'on the new timeline, when the archive has all of the old one',
      { timeline: 1, lsn: lsn(4, 700), history: [] },
      { timeline: 3, lsn: lsn(4) },
    ],
    [
      'on the new timeline, when the archive has more of the old one than any server',
      { timeline: 1, lsn: lsn(5, 1), history: [] },
      { timeline: 3, lsn: lsn(4) },
    ],
    [
      'at the fork, when the archive follows an abandoned timeline',
      { timeline: 2, lsn: lsn(5), history: [{ timeline: 1, endLsn: lsn(4, 10) }] },
      { timeline: 1, lsn: lsn(4) },
    ],
  ])('resumes %s', (_, archived, expected) => {
    expect(findArchiveResumePoint(archived, primary, SEGMENT, [])).toEqual(expected);
  });

  it('resumes on the timeline of a restore that returned to an abandoned timeline', () => {
    const archived = { timeline: 2, lsn: lsn(5), history: [{ timeline: 1, endLsn: lsn(2, 10) }] };
    expect(findArchiveResumePoint(archived, primary, SEGMENT, [2, 3])).toEqual({ timeline: 3, lsn: lsn(4) });
    const later = { ...primary, lsn: lsn(6, 80) };
    expect(findArchiveResumePoint(later, primary, SEGMENT, [2, 3])).toEqual({ timeline: 3, lsn: lsn(6) });
  });

  it('forgets a gap when it resumes before that gap', () => {
    expect(computeGaplessStartLsn(null, lsn(4))).toBe(lsn(4));
    expect(computeGaplessStartLsn({ sinceLsn: lsn(2) }, lsn(4))).toBe(lsn(2));
    expect(computeGaplessStartLsn({ sinceLsn: lsn(7) }, lsn(4))).toBe(lsn(4));
  });

  it('takes a backup when the newest is too old, before the last gap, or on an abandoned timeline', () => {
    const position = LISTING.position!;
    expect(isBackupDue(LISTING.backups, position, 1000, 5500)).toBe(false);
    expect(isBackupDue(LISTING.backups, position, 1000, 6500)).toBe(true);
    expect(isBackupDue(LISTING.backups, { ...position, sinceLsn: lsn(6) }, 1000, 5500)).toBe(true);
    expect(isBackupDue([backup('c', 2, 5, 5000)], position, 1000, 5500)).toBe(true);
  });

  it('names a gap, a failed first backup and a failed test restore as reasons why a restore may fail', () => {
    const none = { backup: null, testRestore: null };
    expect(findRestoreProblem(LISTING.backups, LISTING.backups, none)).toBeNull();
    expect(findRestoreProblem(LISTING.backups, LISTING.backups, { ...none, backup: 'no space' })).toBeNull();
    expect(findRestoreProblem([], [], none)).toBeNull();
    expect(findRestoreProblem([], [], { ...none, backup: 'no space' })).toContain('no space');
    expect(findRestoreProblem(LISTING.backups, [], none)).toContain('does not connect');
    expect(findRestoreProblem(LISTING.backups, LISTING.backups, { ...none, testRestore: 'bad page' })).toContain(
      'bad page',
    );
  });

  it('keeps a full backup while an incremental one needs it, and removes the incremental one first', () => {
    const [a, b] = LISTING.backups;
    const backups = [a!, { ...b!, basedOn: 'a' }];
    expect(findExpiredObjects({ ...LISTING, backups }, keep(0), 9000)).toEqual(NOTHING);
    expect(
      findExpiredObjects({ ...LISTING, backups: [...backups, backup('c', 3, 6, 6000)] }, keep(0), 9000).backups,
    ).toEqual(backups.toReversed());
  });

  it('keeps exactly what is needed to restore within the retention period', () => {
    expect(findExpiredObjects(LISTING, keep(4500), 9000)).toEqual(NOTHING);
    expect(findExpiredObjects(LISTING, keep(4000), 9000)).toEqual({
      newStandaloneBackups: [],
      backups: [LISTING.backups[0]],
      wal: LISTING.wal.filter(({ endLsn }) => endLsn <= lsn(5)),
    });
    expect(findExpiredObjects(LISTING, keep(0), 1_000_000).backups).toHaveLength(1);
    const obsoletePart = wal(3, 5, 0, 100);
    expect(findExpiredObjects({ ...LISTING, wal: [...LISTING.wal, obsoletePart] }, keep(4500), 9000)).toEqual({
      newStandaloneBackups: [],
      backups: [],
      wal: [obsoletePart],
    });
    expect(findExpiredObjects({ ...LISTING, backups: [] }, keep(0), 1_000_000)).toEqual(NOTHING);
  });
});

describe('damage', () => {
  const position = LISTING.position!;

  it.each([
    ['nothing', -1, 2],
    ['a segment of the old timeline', 1, 4],
    ['the abandoned end of the old timeline', 2, 2],
    ['the segment of the failover', 3, 5],
    ['a part of the current segment', 5, 7],
  ])('the intact WAL begins after the loss of %s', (_, lost, segment) => {
    expect(
      findIntactWalStart(
        LISTING.wal.filter((_object, i) => i !== lost),
        position,
        SEGMENT,
      ),
    ).toBe(lsn(segment));
  });

  it('a damaged backup does not make an intact one expire', () => {
    expect(
      findExpiredObjects(
        {
          ...LISTING,
          backups: [LISTING.backups[0]!, { ...LISTING.backups[1]!, trouble: { state: 'damaged', why: '' } }],
        },
        keep(0),
        9000,
      ),
    ).toEqual(NOTHING);
  });

  it('a backup can be chosen if it precedes the target', () => {
    expect(planRecovery(LISTING, at(6000), 'a')).toMatchObject({ plan: { backup: { id: 'a' } } });
    expect(planRecovery(LISTING, at(4000), 'b')).toMatchObject({ error: { suitableIds: ['a'] } });
    const ownMoment = { kind: 'backup', id: 'b', atMs: 0 } as const;
    expect(planRecovery(LISTING, ownMoment, 'b')).toMatchObject({ plan: { backup: { id: 'b' } } });
    expect(planRecovery(LISTING, ownMoment, 'a')).toMatchObject({ error: { suitableIds: ['b'] } });
  });
});
