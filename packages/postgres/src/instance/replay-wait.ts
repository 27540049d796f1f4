// Finds out what a replica's startup process waits for, and terminates the sessions that are in its way.

import type { ReplayConflict } from '@understudy/core/failover';
import { pollUntil, trySignal } from '@understudy/os';
import type { QueryRow } from '../client/connection.ts';

const EXIT_WAIT = { intervalMs: 2, timeoutMs: 250 };

/** The state of a replica's startup process, which replays the WAL. */
export interface StartupProcess {
  readonly pid: number;
  /** True if it has replayed all the WAL that it has. */
  readonly waitsForWal: boolean;
  readonly conflict: ReplayConflict | null;
}

/** Parses the row of `STARTUP_PROCESS_SQL`. A primary returns none. */
export function parseStartupProcess(row: QueryRow | undefined): StartupProcess | null {
  if (row === undefined) return null;
  const pids = row['blockers']?.split(',').map(Number);
  return {
    pid: Number(row['pid']),
    waitsForWal: row['waits_for_wal'] === 't',
    conflict: pids ? { isCertain: row['is_lock'] === 't', pids } : null,
  };
}

/**
 * Terminates backends of the local server, and lets replay continue. Nothing milder works: a cancel ends no idle
 * transaction, and the startup process loads no lower max_standby_streaming_delay while it waits.
 */
export async function terminateReaders(startupPid: number, pids: readonly number[]): Promise<void> {
  for (const pid of pids) trySignal(pid, 'SIGTERM');
  await pollUntil(async () => (pids.some(pid => trySignal(pid, 0)) ? null : true), EXIT_WAIT);
  // In a snapshot conflict it sleeps for up to a second between checks (WaitExceedsMaxStandbyDelay in standby.c).
  trySignal(startupPid, 'SIGUSR1');
}
