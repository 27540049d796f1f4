// Point-in-time recovery: executes a recovery plan to build a data directory.
//
// The base backup is unpacked into a temporary directory. PostgreSQL then replays the WAL in single-user mode, so that
// no client can connect, while a `RecoveryWalFeeder` fetches segments from the archive. At the target the server is
// promoted onto a new timeline, and the directory is renamed into place.

import { rm, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { formatRecoveryTargetTime, type RecoveryPlan, type RecoveryTarget } from '@understudy/core/archive';
import { formatLsn, type Lsn } from '@understudy/core/cluster';
import { computeRecoverySettings } from '../postgres/config/recovery-settings.ts';
import type { ServerSpec } from '../postgres/config/spec.ts';
import { createDataDirectoryAtomically, writeIsolatedServerSettings } from '../postgres/datadir/create.ts';
import { restoreAsNewClusterStatements } from '../postgres/datadir/restore.ts';
import {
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
import { ArchiveError } from './storage/storage.ts';
import { unpackBackup } from './unpack-backup.ts';
import { RecoveryWalFeeder } from './wal-feeder.ts';

export interface PointInTimeRestoreOptions {
  readonly plan: RecoveryPlan;
  readonly recoveryTarget: RecoveryTarget;
  /** The lowest timeline ID that the restored server may be promoted onto, or null if there is no minimum. */
  readonly minTimeline: number | null;
  readonly onProgress: (bytesDone: number, bytesTotal: number) => void;
  /**
   * SQL to run before any client can connect. The default is `restoreAsNewClusterStatements`, which prepares the
   * restored data for use as a new cluster.
   */
  readonly statements?: readonly string[];
  readonly signal?: AbortSignal;
}

/** Where a recovery ended, as PostgreSQL reported it. */
export interface RecoveryStopPoint {
  /** The LSN at which the new timeline begins. */
  readonly lsn: Lsn;
  readonly timeline: number;
  /**
   * Commit time of the last replayed transaction, as PostgreSQL prints it. Null if none was replayed after the base
   * backup.
   */
  readonly lastCommit: string | null;
  /**
   * The first transaction that was not replayed: `transaction` is its ID, and `committed` is the time of its commit or
   * abort. Null if PostgreSQL's log names no such transaction.
   */
  readonly stoppedBefore: { readonly transaction: string; readonly committed: string } | null;
}

/**
 * Builds a member's data directory as of the recovery target: unpacks a base backup, checks the files against the
 * backup's manifest, and replays the WAL written since the backup. By default, Understudy's roles in the restored data
 * get the passwords in `spec.credentials`.
 *
 * @throws `data-directory-foreign`, `clone-unverified`, `initdb-failed`, `ArchiveError`
 */
export async function restoreToPointInTime(
  spec: ServerSpec,
  archive: Archive,
  options: PointInTimeRestoreOptions,
): Promise<RecoveryStopPoint> {
  const { account, credentials, paths, provider } = spec;
  const { plan, recoveryTarget, statements = restoreAsNewClusterStatements(credentials), onProgress, signal } = options;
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
    await writeIsolatedServerSettings(spec, tempPath);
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
      if (recoveryTarget.kind === 'newest') return await recoverToEndOfWal();
      try {
        return await recover(recoveryTargetSettings(recoveryTarget));
      } catch (error) {
        if (!endedBeforeTarget(error)) throw error;
        if (plan.endsAtGap) throw new ArchiveError('archive-gap', formatWalGapError(plan), { cause: error });
        // Nothing was committed between the target and the end of the archived WAL, so replaying everything gives the
        // requested state.
        return await recoverToEndOfWal();
      }
    });
    const { newestTimeline } = await summarizeHistoryFiles(tempPath);
    const lsn = (await readTimelineHistory(tempPath, newestTimeline)).at(-1)?.endLsn ?? 0n;
    return { lsn, timeline: newestTimeline, ...parseRecoveryLog(log) };
  };
  return await createDataDirectoryAtomically(spec, populateDirectory, signal);
}

function recoveryTargetSettings(recoveryTarget: Exclude<RecoveryTarget, { kind: 'newest' }>): readonly string[] {
  return recoveryTarget.kind === 'time'
    ? [`recovery_target_time=${formatRecoveryTargetTime(recoveryTarget)}`]
    : [`recovery_target_lsn=${formatLsn(recoveryTarget.lsn)}`, 'recovery_target_inclusive=off'];
}

function endedBeforeTarget(error: unknown): boolean {
  return (
    error instanceof PostgresError &&
    (error.detail ?? '').includes('recovery ended before configured recovery target was reached')
  );
}

/**
 * Extracts where the recovery stopped from PostgreSQL's log (the messages of xlogrecovery.c). The server must have been
 * started with English messages.
 */
export function parseRecoveryLog(log: string): Pick<RecoveryStopPoint, 'lastCommit' | 'stoppedBefore'> {
  const stopMatch = /recovery stopping before (?:commit|abort) of transaction (\d+), time ([^\n]+)/.exec(log);
  const lastCommitMatch = /last completed transaction was at log time ([^\n]+)/.exec(log);
  return {
    lastCommit: lastCommitMatch?.[1]?.trim() ?? null,
    stoppedBefore: stopMatch ? { transaction: stopMatch[1]!, committed: stopMatch[2]!.trim() } : null,
  };
}
