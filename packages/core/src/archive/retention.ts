// The archive's retention policy: which base backups and WAL objects can be deleted.

import {
  getPeriodNumber,
  getPeriodStartMs,
  type PeriodCounts,
  RETENTION_PERIODS,
  type RetentionPeriod,
} from '../cluster/index.ts';
import { walSegmentName, walSegmentStart } from '../wal/index.ts';
import {
  type ArchivedBackup,
  type ArchiveListing,
  collectOwnSegments,
  isBackupOnTimelineHistory,
} from './recovery-plan.ts';
import { type WalArchiveObject } from './wal-names.ts';

export interface ExpiredArchiveObjects {
  readonly backups: readonly ArchivedBackup[];
  readonly wal: readonly WalArchiveObject[];
  /** The backups that stay without the WAL after them. They must be marked before any of `wal` is deleted. */
  readonly newStandaloneBackups: readonly ArchivedBackup[];
}

export interface RetentionPolicy {
  /** How far back in time a restore must remain possible. */
  readonly retentionMs: number;
  /** The interval between base backups. */
  readonly backupIntervalMs: number;
  /** For so many weeks, months and years, the first full backup is kept beyond the window. The default is none. */
  readonly periodCounts?: PeriodCounts;
}

type RetentionListing = Omit<ArchiveListing, 'inPlaceRestores'>;

/** A backup may follow the previous one this much later than two intervals, without suggesting a clock jump. */
const SCHEDULING_DELAY_MS = 120_000;

/**
 * Returns the objects that are not needed to restore any point in the last `retentionMs` (the retention window).
 *
 * Recovery to the start of the window needs the newest usable backup from before the window, so that one is retained
 * however old it is. The full backup on which a retained incremental backup depends is retained too. Only backups that
 * are older than all of these expire.
 *
 * Of those, some stay as standalone backups, with only their own WAL; see `listLongRetentions`.
 *
 * A WAL object expires if no retained backup needs it, but only once a backup is older than the window: a backup that
 * is still running may have begun before the first complete one. An object that holds only part of a segment also
 * expires once the complete segment is archived.
 */
export function findExpiredObjects(
  listing: RetentionListing,
  policy: RetentionPolicy,
  nowMs: number,
): ExpiredArchiveObjects {
  const { backups, standaloneBackups = [] } = listing;
  const retainedBackups = listBackupsInWindow(listing, policy, nowMs).backups;
  if (retainedBackups.length === 0) return { backups: [], wal: [], newStandaloneBackups: [] };
  const older = [...standaloneBackups, ...backups.slice(0, -retainedBackups.length)];
  const longRetained = new Set(listLongRetentions(listing, policy, nowMs).map(({ backup }) => backup));
  const standalone = older.filter(backup => longRetained.has(backup));
  const isWindowFull = computeCredibleAges(backups, policy.backupIntervalMs, nowMs)[0]! >= policy.retentionMs;
  const { segmentBytes } = listing;
  const isComplete = ({ startLsn, endLsn }: WalArchiveObject): boolean => endLsn - startLsn === BigInt(segmentBytes);
  const toSegmentName = ({ timeline, startLsn }: WalArchiveObject): string =>
    walSegmentName(timeline, startLsn, segmentBytes);
  const completeSegments = new Set(listing.wal.filter(isComplete).map(toSegmentName));
  const isNeeded = (object: WalArchiveObject): boolean =>
    (isComplete(object) || !completeSegments.has(toSegmentName(object))) &&
    (!isWindowFull ||
      standalone.some(
        ({ timeline, startLsn, endLsn }) =>
          object.timeline <= timeline &&
          walSegmentStart(object.startLsn, segmentBytes) < endLsn &&
          object.endLsn > walSegmentStart(startLsn, segmentBytes),
      ) ||
      // After a restore of a standalone backup, the new timeline's WAL lies before that of all retained backups.
      retainedBackups.every(
        backup => backup.timeline < object.timeline && !isBackupOnTimelineHistory(listing, backup, object.timeline),
      ) ||
      retainedBackups.some(
        // A backup of a replica may have begun on an earlier timeline.
        backup =>
          (object.timeline >= backup.timeline || object.startLsn < backup.endLsn) &&
          object.endLsn > walSegmentStart(backup.startLsn, segmentBytes),
      ));
  // Newest first, so that an interrupted deletion never leaves an incremental backup without its full backup.
  return {
    backups: older.filter(backup => !longRetained.has(backup)).toReversed(),
    wal: listing.wal.filter(object => !isNeeded(object)),
    newStandaloneBackups: standalone.filter(backup => !standaloneBackups.includes(backup)),
  };
}

/** Why a backup is kept, and the earliest time at which that reason can end. */
export interface Retention {
  readonly backup: ArchivedBackup;
  /** `window` stands for `retentionMs`. */
  readonly reason: 'window' | RetentionPeriod;
  readonly untilMs: number;
}

/** Returns each reason for which a backup is kept, or will be when it leaves the window. */
export function listRetentions(
  listing: RetentionListing,
  policy: RetentionPolicy,
  nowMs: number,
): readonly Retention[] {
  const inWindow = listBackupsInWindow(listing, policy, nowMs).backups.map((backup, i, all) => {
    const nextFull = all.slice(i + 1).find(({ basedOn }) => basedOn === undefined);
    return { backup, reason: 'window', untilMs: (nextFull?.endedAtMs ?? nowMs) + policy.retentionMs } as const;
  });
  return [...inWindow, ...listLongRetentions(listing, policy, nowMs)];
}

/** Returns the newest backups, which the window needs. `isFull` is true if the first one precedes the window. */
export function listBackupsInWindow(
  { backups }: RetentionListing,
  { retentionMs, backupIntervalMs }: RetentionPolicy,
  nowMs: number,
): { readonly backups: readonly ArchivedBackup[]; readonly isFull: boolean } {
  const agesMs = computeCredibleAges(backups, backupIntervalMs, nowMs);
  const findLast = (state?: 'cold'): number =>
    backups.findLastIndex(({ trouble }, i) => agesMs[i]! >= retentionMs && trouble?.state === state);
  // If the storage moves every backup to a cold class before it leaves the window, backups must still expire.
  const lastBeforeWindow = findLast() >= 0 ? findLast() : findLast('cold');
  const oldestNeededIndex = Math.max(0, lastBeforeWindow);
  const neededFullBackupIds = new Set(backups.slice(oldestNeededIndex).map(({ id, basedOn }) => basedOn ?? id));
  return {
    backups: backups.slice(backups.findIndex(({ id }, i) => i === oldestNeededIndex || neededFullBackupIds.has(id))),
    isFull: lastBeforeWindow >= 0,
  };
}

/**
 * The first full backup of a period is kept until those of enough later periods have left the window. Periods without a
 * backup do not count, and neither does a backup from the future. So neither a long stop nor a clock that is wrong for
 * less than the window costs a backup.
 */
function listLongRetentions(listing: RetentionListing, policy: RetentionPolicy, nowMs: number): readonly Retention[] {
  const { backups, standaloneBackups = [] } = listing;
  const inWindow = new Set(listBackupsInWindow(listing, policy, nowMs).backups);
  // A standalone backup that seems damaged cannot be taken again, and its objects may come back.
  const isEligible = (backup: ArchivedBackup): boolean =>
    standaloneBackups.includes(backup) ||
    (backup.basedOn === undefined &&
      backup.trouble?.state !== 'damaged' &&
      collectOwnSegments(listing, backup) !== null);
  // A backup that is in doubt stays beside the first sound one of its period, and replaces no earlier one.
  const isSound = ({ trouble }: ArchivedBackup): boolean => trouble === undefined || trouble.state === 'cold';
  return RETENTION_PERIODS.flatMap(reason => {
    const count = policy.periodCounts?.[reason] ?? 0;
    if (count === 0) return [];
    const byPeriod = new Map<number, ArchivedBackup>();
    const candidates: ArchivedBackup[] = [];
    for (const backup of [...standaloneBackups, ...backups]) {
      const number = getPeriodNumber(reason, backup.endedAtMs);
      const earlier = byPeriod.get(number);
      if (!isEligible(backup) || (earlier && (isSound(earlier) || !isSound(backup)))) continue;
      byPeriod.set(number, backup);
      candidates.push(backup);
    }
    const firsts = candidates.sort((a, b) => a.endedAtMs - b.endedAtMs);
    const current = getPeriodNumber(reason, nowMs);
    return firsts.flatMap((backup, i) => {
      const sameAs = byPeriod.get(getPeriodNumber(reason, backup.endedAtMs));
      const later = firsts.slice(i + 1).filter(each => each.endedAtMs <= nowMs && isSound(each) && each !== sameAs);
      if (later.filter(each => !inWindow.has(each)).length >= count) return [];
      const nextPeriod = Math.max(
        current + Number(byPeriod.has(current)),
        getPeriodNumber(reason, backup.endedAtMs) + 1,
      );
      const replacedAtMs =
        later[count - 1]?.endedAtMs ?? getPeriodStartMs(reason, nextPeriod + count - later.length - 1);
      return { backup, reason, untilMs: replacedAtMs + policy.retentionMs };
    });
  });
}

/**
 * Returns each backup's age in milliseconds, as far as the later backups confirm it. A long time without a backup may
 * be a jump of the clock, so it does not count. If such times recur while the clock never goes back, the cluster only
 * runs now and then, and each further one counts as one interval.
 */
function computeCredibleAges(backups: readonly ArchivedBackup[], intervalMs: number, nowMs: number): readonly number[] {
  const agesMs: number[] = [];
  let [ageMs, laterMs, hasIgnoredJump] = [0, nowMs, false];
  for (const { endedAtMs } of backups.toReversed()) {
    const stepMs = laterMs - endedAtMs;
    if (stepMs < 0) hasIgnoredJump = false;
    else if (stepMs <= 2 * intervalMs + SCHEDULING_DELAY_MS) ageMs += stepMs;
    else if (hasIgnoredJump) ageMs += intervalMs;
    else hasIgnoredJump = true;
    agesMs.unshift(Math.min(ageMs, nowMs - endedAtMs));
    laterMs = endedAtMs;
  }
  return agesMs;
}
