// Point-in-time recovery: executes a recovery plan to build a data directory.
//
// The base backup is unpacked into a temporary directory. PostgreSQL then replays the WAL in single-user mode, so that
// no client can connect, while a `RecoveryWalFeeder` fetches segments from the archive. At the target the server is
// promoted onto a new timeline. The directory is renamed into place once every database has been opened. A long
// replay begins in bounded-replay.ts.

import { join } from 'node:path';
import {
  type ClockStep,
  describeIncrementalRisk,
  listSourcesThatReach,
  orderSourcesByTrust,
  type RecoveryPlan,
  type RecoverySource,
  type RecoveryTarget,
} from '@understudy/core/archive';
import { type CopyProgress, formatLsn, type Lsn, PostgresError, parseLsn } from '@understudy/core/cluster';
import { type TransactionRecord, timelineHistoryFileName } from '@understudy/core/wal';
import { chownToAccount, makePrivateDirectory, writeFileAtomically } from '@understudy/os';
import { readFile, rm, writeFile } from '@understudy/os/fs';
import { computeRecoverySettings, type ServerSpec } from '@understudy/postgres/config';
import {
  createDataDirectoryAtomically,
  postRestoreStatements,
  restoreApplicationStatements,
  restoreAsNewClusterStatements,
} from '@understudy/postgres/datadir';
import {
  correctPromotedHistory,
  formatTimelineHistory,
  readTimelineHistory,
  reservePromotionTimeline,
  summarizeHistoryFiles,
} from '@understudy/postgres/formats';
import { runSingleUser } from '@understudy/postgres/instance';
import type { Archive } from './archive.ts';
import { REPLAY_WINDOW_BYTES, replayWithRestartpoints, TARGET_NOT_REACHED } from './bounded-replay.ts';
import { formatWalGapError } from './recovery-plan.ts';
import {
  type ConfigurationRecord,
  configureRestoredData,
  openEveryDatabase,
  type RestoredConfiguration,
  type RestorePurpose,
  readConfigurationRecord,
} from './restored-data.ts';
import { ArchiveError, isObjectError } from './storage/storage.ts';
import { UnusableBackupError, unpackBackup } from './unpack-backup.ts';
import { RecoveryWalFeeder } from './wal-feeder.ts';
import { checkArchivedRecords, findStopRecord } from './wal-scan.ts';

export interface PointInTimeRestoreOptions {
  readonly plan: RecoveryPlan;
  readonly recoveryTarget: RecoveryTarget;
  /** The lowest timeline ID that the restored server may be promoted onto, or null if there is no minimum. */
  readonly minTimeline: number | null;
  readonly onProgress: (progress: CopyProgress) => void;
  /** Called before the restore turns to another backup than the planned one. If it throws, the restore fails. */
  readonly beforeFallback?: (source: RecoverySource) => Promise<void>;
  /** The default is a new cluster. */
  readonly purpose?: RestorePurpose;
  readonly signal?: AbortSignal;
}

/**
 * A subscription's slot on the publisher belongs to the original, and is ahead of the restored data. With the slot,
 * ENABLE would silently skip the changes in between, and DROP SUBSCRIPTION would drop the original's slot.
 */
const DETACH_SUBSCRIPTIONS = 'UPDATE pg_catalog.pg_subscription SET subslotname = NULL';

/** Where a recovery ended. */
export interface RecoveryStopPoint {
  /** The LSN at which the new timeline begins. */
  readonly lsn: Lsn;
  readonly timeline: number;
  /**
   * Commit time of the last replayed transaction, as PostgreSQL prints it. Null if none was replayed after the base
   * backup.
   */
  readonly lastCommit: string | null;
  /** The first transaction after a target time. Null if there is none, or if the target is not a time. */
  readonly stoppedBefore: TransactionRecord | null;
  /** The databases that cannot be opened, because DROP DATABASE had already begun on them. */
  readonly invalidDatabases: readonly string[];
  /** Null after a restore in place. */
  readonly configuration: RestoredConfiguration | null;
  /** The base backup that the data came from. */
  readonly backupId: string;
  readonly isIncremental: boolean;
  /** Why newer backups were passed over, as clauses without a final period. */
  readonly backupFailures: readonly string[];
  /** Set if the search for a target time found that the clock had been wrong. */
  readonly clockStep: ClockStep | null;
}

type ReplayResult = Pick<RecoveryStopPoint, 'lsn' | 'timeline' | 'lastCommit' | 'invalidDatabases' | 'configuration'>;

/**
 * Builds a member's data directory as of the recovery target: unpacks a base backup, checks the files against the
 * backup's manifest, replays the WAL written since the backup, and connects to every database. Understudy's roles in
 * the restored data get the passwords in `spec.credentials`. If a backup is unusable, another one is tried.
 *
 * @throws `data-directory-foreign`, `clone-unverified`, `initdb-failed`, `restore-unverified`, `ArchiveError`
 */
export async function restoreToPointInTime(
  spec: ServerSpec,
  archive: Archive,
  options: PointInTimeRestoreOptions,
): Promise<RecoveryStopPoint> {
  const { plan, recoveryTarget: target, purpose, signal } = options;
  const record = await readConfigurationRecord(archive, target, plan, purpose);
  const {
    stopLsn,
    firstLaterTransaction: stoppedBefore,
    clockStep,
  } = target.kind === 'time'
    ? await findStopRecord(archive, plan, target, signal)
    : {
        stopLsn: target.kind === 'newest' ? null : target.kind === 'lsn' ? target.lsn : plan.backup.endLsn,
        firstLaterTransaction: null,
        clockStep: null,
      };
  const sources = listSourcesThatReach(plan, stopLsn);
  const failures = new Map<RecoverySource, ArchiveError>();
  for (const source of orderSourcesByTrust(sources)) {
    const { id, basedOn } = source.backup;
    const isFutile = ([failed, error]: [RecoverySource, ArchiveError]): boolean =>
      // A backup that is older than one whose WAL has failed needs that WAL too.
      error instanceof UnusableBackupError
        ? [id, basedOn].includes(error.backupId)
        : sources.indexOf(source) > sources.indexOf(failed);
    if (failures.entries().some(isFutile)) continue;
    if (id !== plan.backup.id) await options.beforeFallback?.(source);
    try {
      const result = await restoreFromSource(spec, archive, source, stopLsn, record, options);
      const backupFailures = sources
        .slice(0, sources.indexOf(source))
        .map(
          newer =>
            failures.get(newer)?.message ?? newer.backup.trouble?.why ?? describeIncrementalRisk(newer.backup.id),
        );
      return {
        ...result,
        stoppedBefore,
        clockStep,
        backupId: id,
        isIncremental: basedOn !== undefined,
        backupFailures,
      };
    } catch (error) {
      signal?.throwIfAborted();
      if (!(error instanceof UnusableBackupError || isObjectError(error))) throw error;
      failures.set(source, error);
    }
  }
  const [first] = failures.values();
  if (first) throw new ArchiveError(first.code, [...failures.values()].map(({ message }) => message).join('; '));
  throw new ArchiveError(
    'archive-gap',
    plan.endsAtGap ? formatWalGapError(plan) : `the base backup ${plan.backup.id} was taken after it`,
  );
}

/** Unpacks one backup and replays its WAL up to `stopLsn`, or to the end if that is null. */
async function restoreFromSource(
  spec: ServerSpec,
  archive: Archive,
  source: RecoverySource,
  stopLsn: Lsn | null,
  record: ConfigurationRecord | null,
  options: PointInTimeRestoreOptions,
): Promise<ReplayResult> {
  const { account, credentials, paths, provider } = spec;
  const { segments } = source;
  const { plan, recoveryTarget, purpose = { kind: 'new-cluster' }, onProgress, signal } = options;
  const statements = [
    ...(purpose.kind === 'in-place' ? postRestoreStatements : restoreAsNewClusterStatements)(credentials),
    ...(purpose.kind === 'new-cluster' ? restoreApplicationStatements(credentials) : []),
    DETACH_SUBSCRIPTIONS,
  ];
  const populateDirectory = async (tempPath: string): Promise<ReplayResult> => {
    await makePrivateDirectory(account, tempPath);
    await unpackBackup(archive, source.backup, { tempPath, account, onProgress, signal });
    for (const [timeline, history] of plan.histories) {
      const path = join(tempPath, 'pg_wal', timelineHistoryFileName(timeline));
      const content = (await archive.readHistory(timeline, history)) ?? formatTimelineHistory(history);
      await writeFile(path, content, { mode: 0o600 });
      await chownToAccount(account, path);
    }
    if (options.minTimeline !== null && options.minTimeline > plan.timeline + 1)
      await reservePromotionTimeline(account, tempPath, plan.timeline, options.minTimeline);
    // A backup that was taken from a replica contains standby.signal, which would keep the server in standby mode.
    await rm(join(tempPath, 'standby.signal'), { force: true });
    const configuration = await configureRestoredData(spec, tempPath, purpose, record);
    await writeFileAtomically(account, join(tempPath, 'recovery.signal'), '');
    const feeder = new RecoveryWalFeeder(archive, segments, paths.memberDirectory, account);
    const settings = [
      `restore_command=${feeder.restoreCommand}`,
      `recovery_target_timeline=${plan.timeline}`,
      // With hot standby on, PostgreSQL would require limits such as max_connections to be as high as in the old
      // cluster.
      'hot_standby=off',
      'archive_mode=off',
      'log_timezone=UTC',
      ...(await computeRecoverySettings(spec, tempPath)),
    ];
    const recover = async (targetSettings: readonly string[]): Promise<string> => {
      const { log: output } = await runSingleUser({
        account,
        provider,
        directory: tempPath,
        statements,
        signal,
        settings: [...settings, 'recovery_target_action=promote', ...targetSettings],
      });
      return output;
    };
    let isReplayedToEnd = false;
    const recoverToEndOfWal = async (): Promise<string> => {
      isReplayedToEnd = true;
      const output = await recover([]);
      await feeder.assertAllReplayed();
      return output;
    };
    const recoverAndPromote = async (): Promise<string> => {
      if (stopLsn === null) return await recoverToEndOfWal();
      try {
        return await recover([`recovery_target_lsn=${formatLsn(stopLsn)}`, 'recovery_target_inclusive=off']);
      } catch (error) {
        // The record that `findStopRecord` returned exists. Any other LSN may be at the very end of the WAL.
        if (recoveryTarget.kind === 'time' || !endedBeforeTarget(error)) throw error;
        if (source.endsAtGap) throw new ArchiveError('archive-gap', formatWalGapError(source), { cause: error });
        return await recoverToEndOfWal();
      }
    };
    const log = await feeder.feedDuring(await readBackupCheckpointLsn(tempPath), async () => {
      const { segmentBytes } = archive.owner;
      if (segments.length * segmentBytes <= REPLAY_WINDOW_BYTES) return await recoverAndPromote();
      const replayLog = await replayWithRestartpoints(spec, {
        directory: tempPath,
        settings,
        segmentBytes,
        stopLsn,
        signal,
      });
      return replayLog + (await recoverAndPromote());
    });
    await correctPromotedHistory(account, tempPath);
    const invalidDatabases = await openEveryDatabase(spec, tempPath, purpose, signal);
    const { newestTimeline } = await summarizeHistoryFiles(tempPath);
    const lsn = (await readTimelineHistory(tempPath, newestTimeline)).at(-1)?.endLsn ?? 0n;
    // PostgreSQL takes an invalid record in the last segment for the end of the WAL.
    if (isReplayedToEnd) await checkArchivedRecords(archive, lsn, segments, signal);
    return { lsn, timeline: newestTimeline, lastCommit: parseLastCommitTime(log), invalidDatabases, configuration };
  };
  return await createDataDirectoryAtomically(spec, populateDirectory, signal);
}

async function readBackupCheckpointLsn(directory: string): Promise<Lsn> {
  const label = await readFile(join(directory, 'backup_label'), 'utf8');
  return parseLsn(/^CHECKPOINT LOCATION: (\S+)$/m.exec(label)?.[1] ?? '');
}

function endedBeforeTarget(error: unknown): boolean {
  return error instanceof PostgresError && (error.detail ?? '').includes(TARGET_NOT_REACHED);
}

/** Extracts the time of the last replayed commit from PostgreSQL's English log (a message of xlogrecovery.c). */
function parseLastCommitTime(log: string): string | null {
  return [...log.matchAll(/last completed transaction was at log time (.+?)\.?$/gim)].at(-1)?.[1] ?? null;
}
