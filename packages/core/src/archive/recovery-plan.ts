// Plans a point-in-time recovery: which base backup to start from, and which WAL to replay on top of it. The plan is
// computed from a listing of the archive, without reading any WAL. Planning has three steps:
//
// 1. Choose the target timeline. This is normally the newest timeline, because a failover carries every acknowledged
//    commit over to the new timeline. An in-place restore, however, abandons acknowledged commits. For a target time
//    before such a restore, only the timelines that preceded the restore are considered.
// 2. Choose the newest backup that ended at or before the target. Backups that are not in the history of the target
//    timeline, or whose own WAL is not in the archive, are ignored.
// 3. Collect segments along the timeline history, from the start of the backup until the WAL runs out. An incomplete
//    segment is assembled from the archive objects that hold its parts.
//
// The plan includes the segments beyond the target, because only their records tell where to stop. `endsAtGap` lets
// the caller distinguish the true end of the archive from missing WAL.

import type { Lsn, TimelineHistory } from '../cluster/index.ts';
import { walSegmentName, walSegmentStart } from '../wal/index.ts';
import { findContiguousWalRanges } from './partial-segments.ts';
import type { ArchivedPosition } from './position.ts';
import type { RecoveryTarget } from './recovery-target.ts';
import { groupBySegment, type WalArchiveObject } from './wal-names.ts';

/** A base backup in the archive. */
export interface ArchivedBackup {
  readonly id: string;
  readonly timeline: number;
  /** The LSN at which replay starts. All WAL comes from the archive. */
  readonly startLsn: Lsn;
  /** The LSN from which the restored data is consistent. */
  readonly endLsn: Lsn;
  /** When the backup ended, by the clock of the primary's machine. */
  readonly endedAtMs: number;
  /** For an incremental backup, the ID of the full backup that it depends on. */
  readonly basedOn?: string;
  /** The IDs of the backups that were known to be damaged, or followed by a gap, when this one began. */
  readonly replaces?: readonly string[];
  /** Absent if the backup is usable. */
  readonly trouble?: BackupTrouble;
}

export type BackupState = 'usable' | 'unfinished' | 'damaged' | 'cold' | 'key-missing';

/** Why a base backup cannot be restored now. `why` is a clause without a final period. */
export interface BackupTrouble {
  readonly state: Exclude<BackupState, 'usable'>;
  readonly why: string;
}

/**
 * A record of an in-place restore: at `atMs`, the cluster was rolled back to an earlier point. `timeline` is the new
 * timeline on which the cluster continued.
 */
export interface InPlaceRestoreRecord {
  readonly timeline: number;
  /** Null if the record cannot be read. */
  readonly atMs: number | null;
}

/** An index of everything in the archive, without the contents. */
export interface ArchiveListing {
  readonly segmentBytes: number;
  /** In the order in which they were taken. */
  readonly backups: readonly ArchivedBackup[];
  /** Older backups that are kept with only their own WAL, in the same order. Each restores only its own moment. */
  readonly standaloneBackups?: readonly ArchivedBackup[];
  readonly wal: readonly WalArchiveObject[];
  readonly histories: ReadonlyMap<number, TimelineHistory>;
  readonly inPlaceRestores: readonly InPlaceRestoreRecord[];
  /** The position up to which the archive is complete. Null if no WAL has been archived yet. */
  readonly position: ArchivedPosition | null;
}

type WalListing = Pick<ArchiveListing, 'segmentBytes' | 'wal' | 'histories' | 'position'>;

/** One WAL segment to hand to PostgreSQL, and the archive objects that it is assembled from. */
export interface RecoverySegment {
  readonly name: string;
  readonly startLsn: Lsn;
  readonly parts: readonly WalArchiveObject[];
  /** The last of `parts`, with which the segment's archived WAL ends. */
  readonly lastPart: WalArchiveObject;
}

/** A base backup and the WAL that can be replayed on it. */
export interface RecoverySource {
  readonly backup: ArchivedBackup;
  /** The segments in replay order, without gaps. There is at least one. */
  readonly segments: readonly RecoverySegment[];
  /**
   * True if WAL is missing after the last segment: either later WAL exists beyond a gap, or the archive's recorded
   * position is further ahead.
   */
  readonly endsAtGap: boolean;
}

/** The base backup, WAL segments and timeline histories that are expected to reach a recovery target. */
export interface RecoveryPlan extends RecoverySource {
  /** All sources on the timeline, in WAL order. A restore turns to them after damage or a wrong clock. */
  readonly sources: readonly RecoverySource[];
  /** True if the restore may use no other backup than `backup`. */
  readonly isBackupFixed: boolean;
  /** The time at the end of the archive. */
  readonly endAtMs: number;
  /** The timeline that replay follows. */
  readonly timeline: number;
  /**
   * The highest timeline in the archive. A restored cluster that writes to this same archive must start a higher
   * timeline.
   */
  readonly newestTimeline: number;
  /** The histories to place in pg_wal, by timeline. */
  readonly histories: ReadonlyMap<number, TimelineHistory>;
}

/** The reason why a recovery target cannot be reached. */
export type RecoveryPlanError =
  | { readonly kind: 'empty' }
  | { readonly kind: 'backup-unsuitable'; readonly id: string; readonly suitableIds: readonly string[] }
  | { readonly kind: 'backup-missing'; readonly id: string; readonly lacksWal: boolean }
  /** The target may lie before or after this in-place restore, whose time is not known. */
  | { readonly kind: 'restore-untimed'; readonly timeline: number }
  | { readonly kind: 'before-first'; readonly firstMs: number; readonly firstLsn: Lsn; readonly hasOlderBackups?: true }
  | { readonly kind: 'after-last'; readonly lastMs: number; readonly lastLsn: Lsn };

export type RecoveryPlanResult =
  { readonly ok: true; readonly plan: RecoveryPlan } | { readonly ok: false; readonly error: RecoveryPlanError };

/**
 * Plans the recovery to `target`. The plan consists of the newest base backup that ended at or before the target, and
 * all later WAL along the target timeline. Returns an error if the archive has no usable backup, or if the target is
 * outside the range that the archive covers.
 *
 * @param backupId The backup to start from instead.
 */
export function planRecovery(listing: ArchiveListing, target: RecoveryTarget, backupId?: string): RecoveryPlanResult {
  if (target.kind === 'backup')
    return backupId === undefined || backupId === target.id
      ? planRecoveryOfBackup(listing, target.id)
      : { ok: false, error: { kind: 'backup-unsuitable', id: backupId, suitableIds: [target.id] } };
  const { backups, position } = listing;
  if (backups.length === 0 || position === null) return { ok: false, error: { kind: 'empty' } };
  if (target.kind === 'time' && target.atMs > position.atMs)
    return { ok: false, error: { kind: 'after-last', lastMs: position.atMs, lastLsn: position.lsn } };
  const laterRestores = listLaterRestores(listing, target);
  const firstExcludedTimeline = Math.min(...laterRestores.map(restore => restore.timeline));
  const timelines = listTimelines(listing);
  if (laterRestores.some(each => each.timeline === firstExcludedTimeline && each.atMs === null))
    if (timelines.some(each => each >= firstExcludedTimeline))
      return { ok: false, error: { kind: 'restore-untimed', timeline: firstExcludedTimeline } };
  const timeline = Math.max(...timelines.filter(each => each < firstExcludedTimeline));
  const sources = backups
    .filter(backup => isBackupOnTimelineHistory(listing, backup, timeline))
    .map(backup => ({ backup, ...collectSegments(listing, backup, timeline) }))
    .filter(source => source.segments.length > 0 && findWalEnd(source) >= source.backup.endLsn)
    .toSorted((a, b) => (a.backup.endLsn < b.backup.endLsn ? -1 : 1));
  const suitable = sources.filter(({ backup }) => endsAtOrBeforeTarget(backup, target));
  const isBackupFixed = backupId !== undefined;
  const chosen = suitable.findLast(({ backup }) => !isBackupFixed || backup.id === backupId);
  if (isBackupFixed && !chosen) {
    const suitableIds = suitable.map(({ backup }) => backup.id);
    return { ok: false, error: { kind: 'backup-unsuitable', id: backupId, suitableIds } };
  }
  const oldest = sources[0]?.backup;
  if (!oldest) return { ok: false, error: { kind: 'empty' } };
  if (!chosen)
    return {
      ok: false,
      error: {
        kind: 'before-first',
        firstMs: oldest.endedAtMs,
        firstLsn: oldest.endLsn,
        ...(listing.standaloneBackups?.[0] && { hasOlderBackups: true }),
      },
    };
  const walEndLsn = findWalEnd(chosen);
  if (target.kind === 'lsn' && target.lsn > walEndLsn)
    return { ok: false, error: { kind: 'after-last', lastMs: position.atMs, lastLsn: walEndLsn } };
  const histories = new Map([...listing.histories].filter(([id]) => id <= timeline));
  const newestTimeline = Math.max(...timelines);
  return {
    ok: true,
    plan: { ...chosen, sources, isBackupFixed, endAtMs: position.atMs, timeline, newestTimeline, histories },
  };
}

function planRecoveryOfBackup(listing: ArchiveListing, id: string): RecoveryPlanResult {
  const backup = [...listing.backups, ...(listing.standaloneBackups ?? [])].find(each => each.id === id);
  const segments = backup && collectOwnSegments(listing, backup);
  if (!backup || !segments) return { ok: false, error: { kind: 'backup-missing', id, lacksWal: backup !== undefined } };
  const { timeline, endedAtMs: endAtMs } = backup;
  const source = { backup, segments, endsAtGap: false };
  const histories = new Map([...listing.histories].filter(([each]) => each <= timeline));
  const newestTimeline = Math.max(...listTimelines(listing));
  return {
    ok: true,
    plan: { ...source, sources: [source], isBackupFixed: true, endAtMs, timeline, newestTimeline, histories },
  };
}

/** Returns the segments that make a backup consistent, or null if the archive lacks one. */
export function collectOwnSegments(listing: WalListing, backup: ArchivedBackup): readonly RecoverySegment[] | null {
  const { segmentBytes } = listing;
  const fromLsn = walSegmentStart(backup.startLsn, segmentBytes);
  const toLsn = walSegmentStart(backup.endLsn - 1n, segmentBytes) + BigInt(segmentBytes);
  const wal = listing.wal.filter(({ startLsn }) => startLsn >= fromLsn && startLsn < toLsn);
  const { segments } = collectSegments({ ...listing, wal }, backup, backup.timeline);
  return segments.length > 0 && findWalEnd({ segments }) >= backup.endLsn ? segments : null;
}

/** Returns the LSN at which a source's WAL ends. */
export function findWalEnd({ segments }: Pick<RecoverySource, 'segments'>): Lsn {
  return segments.at(-1)!.lastPart.endLsn;
}

/** Returns the sources that lead to `stopLsn`, or to the end of the archive if that is null. The newest comes first. */
export function listSourcesThatReach(plan: RecoveryPlan, stopLsn: Lsn | null): readonly RecoverySource[] {
  return (plan.isBackupFixed ? [plan] : plan.sources.toReversed()).filter(source =>
    stopLsn === null ? !source.endsAtGap : source.backup.endLsn <= stopLsn && stopLsn <= findWalEnd(source),
  );
}

/**
 * Returns the sources in the order in which a restore tries them: usable full backups, then incremental ones, which
 * PostgreSQL may have written wrongly, and last those with a trouble, which may have been remedied meanwhile.
 */
export function orderSourcesByTrust(sources: readonly RecoverySource[]): readonly RecoverySource[] {
  const rank = ({ backup }: RecoverySource): number => (backup.trouble ? 2 : backup.basedOn ? 1 : 0);
  return sources.toSorted((a, b) => rank(a) - rank(b));
}

/** Says why no incremental backup is taken. PostgreSQL's commit 1fc804cc028 fixes one such defect, after 18.7. */
export const INCREMENTAL_DEFECT =
  'in every release of PostgreSQL so far, an incremental backup can bring deleted rows back';

export const describeIncrementalRisk = (id: string): string =>
  `the base backup ${id} is incremental, and ${INCREMENTAL_DEFECT}`;

function endsAtOrBeforeTarget(backup: ArchivedBackup, target: Exclude<RecoveryTarget, { kind: 'backup' }>): boolean {
  switch (target.kind) {
    case 'newest':
      return true;
    case 'time':
      return backup.endedAtMs <= target.atMs;
    case 'lsn':
      return backup.endLsn <= target.lsn;
    default:
      return target satisfies never;
  }
}

/**
 * Returns the in-place restores that may have come after the target. The newest timeline normally leads to the target:
 * after a failover, the new timeline has every acknowledged commit, and commits that exist only on the old timeline
 * were never acknowledged. An in-place restore does abandon acknowledged commits, so a target before it lies on the
 * newest timeline that preceded the restore.
 */
function listLaterRestores(listing: ArchiveListing, target: RecoveryTarget): readonly InPlaceRestoreRecord[] {
  if (target.kind !== 'time') return [];
  // A restore that precedes this backup precedes the target, even if a wrong clock gave it a later time.
  const lastBackup = listing.backups
    .toSorted((a, b) => a.endedAtMs - b.endedAtMs)
    .findLast(({ endedAtMs }) => endedAtMs <= target.atMs);
  return listing.inPlaceRestores.filter(
    ({ atMs, timeline }) => (atMs === null || atMs > target.atMs) && timeline > (lastBackup?.timeline ?? 0),
  );
}

/** Returns the timelines of which the archive has WAL or a history file. */
export function listTimelines({ wal, histories }: ArchiveListing): readonly number[] {
  return [...new Set([...wal.map(({ timeline }) => timeline), ...histories.keys()])];
}

/** Returns true if the history of `timeline` includes the end of the backup. */
export function isBackupOnTimelineHistory(
  { histories }: WalListing,
  backup: ArchivedBackup,
  timeline: number,
): boolean {
  if (backup.timeline === timeline) return true;
  return (histories.get(timeline) ?? []).some(end => end.timeline === backup.timeline && end.endLsn >= backup.endLsn);
}

/**
 * Collects the segments from the start of the backup onward. A segment can exist on several timelines, because
 * PostgreSQL starts a new timeline with a copy of the old timeline's last segment. In that case the copy on the newest
 * timeline is used, as in PostgreSQL (XLogFileReadAnyTLI in xlogrecovery.c). If that copy is missing although its
 * timeline has been archived, an older timeline's segment is no substitute, because it holds changes that were
 * abandoned.
 */
export function collectSegments(
  listing: WalListing,
  backup: ArchivedBackup,
  timeline: number,
): { segments: readonly RecoverySegment[]; endsAtGap: boolean } {
  const { segmentBytes, wal, position } = listing;
  const timelinePath = [...(listing.histories.get(timeline) ?? []), { timeline, endLsn: null }];
  const bySegment = groupBySegment(wal, segmentBytes);
  const archivedTimelines = new Set([...wal.map(object => object.timeline), backup.timeline, position?.timeline]);
  const segments: RecoverySegment[] = [];
  for (let startLsn = walSegmentStart(backup.startLsn, segmentBytes); ; startLsn += BigInt(segmentBytes)) {
    const source = timelinePath.findLast(
      (entry, i) =>
        i === 0 ||
        (timelinePath[i - 1]!.endLsn! < startLsn + BigInt(segmentBytes) && archivedTimelines.has(entry.timeline)),
    )!;
    const name = walSegmentName(source.timeline, startLsn, segmentBytes);
    const parts = findContiguousWalRanges(bySegment.get(name) ?? [], startLsn);
    const lastPart = parts.at(-1);
    if (lastPart) segments.push({ name, startLsn, parts, lastPart });
    const walEndLsn = lastPart?.endLsn ?? startLsn;
    if (walEndLsn < startLsn + BigInt(segmentBytes)) {
      const endsBeforeArchivedPosition = position?.timeline === timeline && walEndLsn < position.lsn;
      const hasLaterWal = timelinePath.some(({ timeline: id, endLsn }) =>
        wal.some(
          object =>
            object.timeline === id && object.startLsn > walEndLsn && (endLsn === null || object.startLsn < endLsn),
        ),
      );
      return { segments, endsAtGap: endsBeforeArchivedPosition || hasLaterWal };
    }
  }
}
