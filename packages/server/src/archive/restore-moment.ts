// Point-in-time recovery: executes a recovery plan to build a data directory.
//
// The base backup is unpacked into a temporary directory. PostgreSQL then replays the WAL in single-user mode, so that no client can connect, while a `WalFeeder` fetches segments from the archive. At the target the server is promoted onto a new timeline, and the directory is renamed into place.

import { rm, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { formatLsn, type Lsn } from '@understudy/core/cluster';
import { type Moment, momentText, type RecoveryPlan } from '@understudy/core/archive';
import { giveTo } from '../postgres/account.ts';
import { PostgresError } from '../postgres/errors.ts';
import { makePrivateDirectory, writeFileAtomically } from '../postgres/files.ts';
import { makeDataDirectory, writeIsolatedSettings } from '../postgres/new-data-directory.ts';
import type { ServerSpec } from '../postgres/replication.ts';
import { copyStatements } from '../postgres/restore.ts';
import { runSingleUser } from '../postgres/single-user.ts';
import { settingsForRecovery } from '../postgres/standby-needs.ts';
import { listHistoryFiles, readTimelineHistory, reserveTimeline } from '../postgres/timeline-files.ts';
import type { Archive } from './archive.ts';
import { tellGap } from './gap.ts';
import { ArchiveError } from './place.ts';
import { unpackBackup } from './unpack-backup.ts';
import { WalFeeder } from './wal-feeder.ts';

export interface RestoreOptions {
  readonly plan: RecoveryPlan;
  readonly moment: Moment;
  /** The lowest timeline on which the restored cluster may continue, or null for any. */
  readonly timeline: number | null;
  readonly onProgress: (bytesDone: number, bytesTotal: number) => void;
  /** SQL to run before any client can connect. By default, the statements that turn the data into that of a new cluster. */
  readonly statements?: readonly string[];
  readonly signal?: AbortSignal;
}

/** Where a recovery ended, as PostgreSQL reported it. */
export interface Recovered {
  /** The LSN at which the new timeline begins. */
  readonly lsn: Lsn;
  readonly timeline: number;
  /** Commit time of the last replayed transaction, as PostgreSQL prints it. Null if none was replayed after the base backup. */
  readonly lastCommit: string | null;
  /** The first transaction that was not replayed, with its commit time. Null if there was none. */
  readonly stoppedBefore: { readonly transaction: string; readonly committed: string } | null;
}

/**
 * Builds a member's data directory as of the recovery target, from a base backup that is checked against its manifest and from the WAL after it. The result has the passwords of the cluster that it now belongs to.
 *
 * @throws `data-directory-foreign`, `clone-unverified`, `initdb-failed`, `ArchiveError`
 */
export async function restoreMoment(spec: ServerSpec, archive: Archive, options: RestoreOptions): Promise<Recovered> {
  const { account, credentials, paths, provider } = spec;
  const { plan, moment, statements = copyStatements(credentials), onProgress, signal } = options;
  const fill = async (side: string): Promise<Recovered> => {
    await makePrivateDirectory(account, side);
    await unpackBackup(archive, plan.backup, { side, account, onProgress, signal });
    for (const name of plan.histories) {
      const path = join(side, 'pg_wal', name);
      await writeFile(path, await archive.readHistory(name), { mode: 0o600 });
      await giveTo(account, path);
    }
    if (options.timeline !== null && options.timeline > plan.timeline + 1)
      await reserveTimeline(account, side, plan.timeline, options.timeline);
    // A backup that was taken from a replica contains this file.
    await rm(join(side, 'standby.signal'), { force: true });
    await writeIsolatedSettings(spec, side);
    await writeFileAtomically(account, join(side, 'recovery.signal'), '');
    const feeder = new WalFeeder(archive, plan.segments, paths.memberDirectory, account);
    const needed = await settingsForRecovery(spec, side);
    const recover = async (target: readonly string[]): Promise<string> => {
      const { log: said } = await runSingleUser({
        account,
        provider,
        directory: side,
        statements,
        ...(signal && { signal }),
        settings: [
          `restore_command=${feeder.restoreCommand}`,
          `recovery_target_timeline=${plan.timeline}`,
          'recovery_target_action=promote',
          // With hot standby on, PostgreSQL would require limits such as max_connections to be as high as in the old cluster.
          'hot_standby=off',
          'archive_mode=off',
          'log_timezone=UTC',
          ...needed,
          ...target,
        ],
      });
      return said;
    };
    const recoverAll = async (): Promise<string> => {
      const said = await recover([]);
      await feeder.requireAllTaken();
      return said;
    };
    const log = await feeder.during(async () => {
      if (moment.kind === 'newest') return await recoverAll();
      try {
        return await recover(targetOf(moment));
      } catch (error) {
        if (!endedBeforeTarget(error)) throw error;
        if (plan.endsAtGap) throw new ArchiveError('archive-gap', tellGap(plan), { cause: error });
        // Nothing was committed between the target and the end of the archived WAL, so replaying everything gives the requested state.
        return await recoverAll();
      }
    });
    const { newest } = await listHistoryFiles(side);
    const lsn = (await readTimelineHistory(side, newest)).at(-1)?.endLsn ?? 0n;
    return { lsn, timeline: newest, ...readRecovered(log) };
  };
  return await makeDataDirectory(spec, fill, signal);
}

function targetOf(moment: Exclude<Moment, { kind: 'newest' }>): readonly string[] {
  return moment.kind === 'time'
    ? [`recovery_target_time=${momentText(moment)}`]
    : [`recovery_target_lsn=${formatLsn(moment.lsn)}`, 'recovery_target_inclusive=off'];
}

function endedBeforeTarget(error: unknown): boolean {
  return error instanceof PostgresError && (error.detail ?? '').includes('recovery ended before configured recovery target was reached');
}

/** Parses the log messages of xlogrecovery.c. The server is started with English messages. */
export function readRecovered(log: string): Pick<Recovered, 'lastCommit' | 'stoppedBefore'> {
  const stop = /recovery stopping before (?:commit|abort) of transaction (\d+), time ([^\n]+)/.exec(log);
  const last = /last completed transaction was at log time ([^\n]+)/.exec(log);
  return {
    lastCommit: last?.[1]?.trim() ?? null,
    stoppedBefore: stop ? { transaction: stop[1]!, committed: stop[2]!.trim() } : null,
  };
}
