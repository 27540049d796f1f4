// Point-in-time recovery: executes a recovery plan to build a data directory.
//
// The base backup is unpacked into a temporary directory. PostgreSQL then replays the WAL in single-user mode, so that
// no client can connect, while a `RecoveryWalFeeder` fetches segments from the archive. At the target the server is
// promoted onto a new timeline. The directory is renamed into place once every database has been opened.

import { rm, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import type { RecoveryPlan, RecoveryTarget } from '@understudy/core/archive';
import { formatLsn, type Lsn } from '@understudy/core/cluster';
import type { TransactionRecord } from '@understudy/core/wal';
import { computeRecoverySettings } from '../postgres/config/recovery-settings.ts';
import type { ServerSpec } from '../postgres/config/spec.ts';
import { createDataDirectoryAtomically } from '../postgres/datadir/create.ts';
import { postRestoreStatements, restoreAsNewClusterStatements } from '../postgres/datadir/restore.ts';
import {
  correctPromotedHistory,
  readTimelineHistory,
  reservePromotionTimeline,
  summarizeHistoryFiles,
} from '../postgres/formats/timeline-files.ts';
import { runSingleUser } from '../postgres/instance/single-user.ts';
import { chownToAccount } from '../postgres/os/account.ts';
import { PostgresError } from '../postgres/os/errors.ts';
import { makePrivateDirectory, writeFileAtomically } from '../postgres/os/files.ts';
import type { Archive } from './archive.ts';
import { formatWalGapError } from './recovery-plan.ts';
import { configureRestoredData, openEveryDatabase, type RestorePurpose } from './restored-data.ts';
import { ArchiveError } from './storage/storage.ts';
import { unpackBackup } from './unpack-backup.ts';
import { RecoveryWalFeeder } from './wal-feeder.ts';
import { findStopRecord } from './wal-scan.ts';

export interface PointInTimeRestoreOptions {
  readonly plan: RecoveryPlan;
  readonly recoveryTarget: RecoveryTarget;
  /** The lowest timeline ID that the restored server may be promoted onto, or null if there is no minimum. */
  readonly minTimeline: number | null;
  readonly onProgress: (bytesDone: number, bytesTotal: number) => void;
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
}

/**
 * Builds a member's data directory as of the recovery target: unpacks a base backup, checks the files against the
 * backup's manifest, replays the WAL written since the backup, and connects to every database. Understudy's roles in
 * the restored data get the passwords in `spec.credentials`.
 *
 * @throws `data-directory-foreign`, `clone-unverified`, `initdb-failed`, `restore-unverified`, `ArchiveError`
 */
export async function restoreToPointInTime(
  spec: ServerSpec,
  archive: Archive,
  options: PointInTimeRestoreOptions,
): Promise<RecoveryStopPoint> {
  const { account, credentials, paths, provider } = spec;
  const { plan, recoveryTarget, purpose = { kind: 'new-cluster' }, onProgress, signal } = options;
  const statements = [
    ...(purpose.kind === 'in-place' ? postRestoreStatements : restoreAsNewClusterStatements)(credentials),
    DETACH_SUBSCRIPTIONS,
  ];
  const { stopLsn, firstLaterTransaction: stoppedBefore } =
    recoveryTarget.kind === 'time'
      ? await findStopRecord(archive, plan, recoveryTarget, () => {
          signal?.throwIfAborted();
          onProgress(0, plan.segments.length * archive.owner.segmentBytes);
        })
      : { stopLsn: recoveryTarget.kind === 'lsn' ? recoveryTarget.lsn : null, firstLaterTransaction: null };
  const populateDirectory = async (tempPath: string): Promise<RecoveryStopPoint> => {
    await makePrivateDirectory(account, tempPath);
    await unpackBackup(archive, plan.backup, { tempPath, account, onProgress, signal });
    for (const name of plan.historyFiles) {
      const path = join(tempPath, 'pg_wal', name);
      await writeFile(path, await archive.readHistory(name), { mode: 0o600 });
      await chownToAccount(account, path);
    }
    if (options.minTimeline !== null && options.minTimeline > plan.timeline + 1)
      await reservePromotionTimeline(account, tempPath, plan.timeline, options.minTimeline);
    // A backup that was taken from a replica contains standby.signal, which would keep the server in standby mode.
    await rm(join(tempPath, 'standby.signal'), { force: true });
    await configureRestoredData(spec, tempPath, purpose);
    await writeFileAtomically(account, join(tempPath, 'recovery.signal'), '');
    const feeder = new RecoveryWalFeeder(archive, plan.segments, paths.memberDirectory, account);
    const requiredSettings = await computeRecoverySettings(spec, tempPath);
    const recover = async (targetSettings: readonly string[]): Promise<string> => {
      const { log: output } = await runSingleUser({
        account,
        provider,
        directory: tempPath,
        statements,
        ...(signal && { signal }),
        settings: [
          `restore_command=${feeder.restoreCommand}`,
          `recovery_target_timeline=${plan.timeline}`,
          'recovery_target_action=promote',
          // With hot standby on, PostgreSQL would require limits such as max_connections to be as high as in the old
          // cluster.
          'hot_standby=off',
          'archive_mode=off',
          'log_timezone=UTC',
          ...requiredSettings,
          ...targetSettings,
        ],
      });
      return output;
    };
    const recoverToEndOfWal = async (): Promise<string> => {
      const output = await recover([]);
      await feeder.assertAllReplayed();
      return output;
    };
    const log = await feeder.feedDuring(async () => {
      if (stopLsn === null) return await recoverToEndOfWal();
      try {
        return await recover([`recovery_target_lsn=${formatLsn(stopLsn)}`, 'recovery_target_inclusive=off']);
      } catch (error) {
        // The record that `findStopRecord` returned exists. An LSN from the user may be at the very end of the WAL.
        if (recoveryTarget.kind !== 'lsn' || !endedBeforeTarget(error)) throw error;
        if (plan.endsAtGap) throw new ArchiveError('archive-gap', formatWalGapError(plan), { cause: error });
        return await recoverToEndOfWal();
      }
    });
    await correctPromotedHistory(account, tempPath);
    const invalidDatabases = await openEveryDatabase(spec, tempPath, purpose, signal);
    const { newestTimeline } = await summarizeHistoryFiles(tempPath);
    const lsn = (await readTimelineHistory(tempPath, newestTimeline)).at(-1)?.endLsn ?? 0n;
    return { lsn, timeline: newestTimeline, lastCommit: parseLastCommitTime(log), stoppedBefore, invalidDatabases };
  };
  return await createDataDirectoryAtomically(spec, populateDirectory, signal);
}

function endedBeforeTarget(error: unknown): boolean {
  return (
    error instanceof PostgresError &&
    (error.detail ?? '').includes('recovery ended before configured recovery target was reached')
  );
}

/** Extracts the time of the last replayed commit from PostgreSQL's English log (a message of xlogrecovery.c). */
function parseLastCommitTime(log: string): string | null {
  return /last completed transaction was at log time ([^\n]+)/.exec(log)?.[1]?.trim() ?? null;
}
