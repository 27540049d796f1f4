// Replays any amount of WAL in bounded disk space. Only a restartpoint removes replayed WAL, and single-user mode has
// no checkpointer to make one. A postmaster therefore replays first, and exits without a promotion. The single-user
// recovery then continues from the last restartpoint.

import { join } from 'node:path';
import { formatLsn, type Lsn, PostgresError } from '@understudy/core/cluster';
import { runCommand, writeFileAtomically } from '@understudy/os';
import { rm } from '@understudy/os/fs';
import type { ServerSpec } from '@understudy/postgres/config';
import { RECOVERY_SILENCE_TIMEOUT_MS } from '@understudy/postgres/instance';

/** A restore with no more WAL than this keeps all of it, and needs no postmaster. */
export const REPLAY_WINDOW_BYTES: number = 128 * 1024 ** 2;

/** PostgreSQL's message for a target beyond the end of the WAL (xlogrecovery.c). */
export const TARGET_NOT_REACHED = 'recovery ended before configured recovery target was reached';
/** Without a target, the server would be promoted at the end of the WAL. */
const UNREACHABLE_LSN = 2n ** 64n - 1n;

interface BoundedReplayOptions {
  readonly directory: string;
  /** The settings of the recovery without its target, as `name=value`. */
  readonly settings: readonly string[];
  readonly segmentBytes: number;
  /** Null for the end of the WAL. */
  readonly stopLsn: Lsn | null;
  readonly signal: AbortSignal | undefined;
}

/**
 * Replays up to `stopLsn`, and leaves the data in recovery and unsynced. pg_wal holds the WAL of about two checkpoints
 * of the original server. Returns the end of the log. Throws `initdb-failed`.
 */
export async function replayWithRestartpoints(
  { account, provider }: ServerSpec,
  { directory, settings, segmentBytes, stopLsn, signal }: BoundedReplayOptions,
): Promise<string> {
  const hbaFile = join(directory, 'understudy-replay.conf');
  await writeFileAtomically(account, hbaFile, 'local all all reject\n');
  const args = [
    ...settings,
    `recovery_target_lsn=${formatLsn(stopLsn ?? UNREACHABLE_LSN)}`,
    'recovery_target_inclusive=off',
    'recovery_target_action=shutdown',
    // Each checkpoint in the WAL becomes a restartpoint at once, and nothing else retains WAL.
    `max_wal_size=${(2 * segmentBytes) / 1024}kB`,
    'checkpoint_completion_target=0',
    'wal_keep_size=0',
    ...(provider.version.major >= 17 ? ['summarize_wal=off'] : []),
    // Prefetching reads ahead by the size of the records, which is hundreds of segments if those are nearly empty.
    ...(provider.version.major >= 15 ? ['recovery_prefetch=off'] : []),
    'fsync=off',
    // The restored configuration must reach nothing outside the directory. A postmaster needs at least one socket.
    'listen_addresses=',
    'unix_socket_directories=.',
    'unix_socket_group=',
    `data_directory=${directory}`,
    `hba_file=${hbaFile}`,
    'external_pid_file=understudy-replay.pid',
    'archive_cleanup_command=',
    'max_worker_processes=0',
    'ssl=off',
    'logging_collector=off',
    'log_destination=stderr',
    'log_min_messages=warning',
    // A restartpoint logs the time of the last commit, which the following recovery may not see again.
    'log_checkpoints=on',
  ].flatMap(setting => ['-c', setting]);
  const { exitCode, stderr } = await runCommand(account, provider.postgres, ['-D', directory, ...args], {
    timeoutMs: RECOVERY_SILENCE_TIMEOUT_MS,
    logsProgress: true,
    signal,
  });
  signal?.throwIfAborted();
  await rm(hbaFile);
  if (exitCode === 0 || stderr.includes(TARGET_NOT_REACHED)) return stderr;
  throw new PostgresError('initdb-failed', `replaying the WAL in ${directory} failed`, { detail: stderr.trim() });
}
