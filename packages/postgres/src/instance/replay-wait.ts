// Finds out what a replica's startup process waits for, and terminates the sessions that are in its way.

import type { ReplayConflict } from '@understudy/core/failover';
import { pollUntil, trySignal } from '@understudy/os';
import type { QueryRow } from '../client/connection.ts';
import { STAT_ACTIVITY_SQL } from '../client/stat-functions.ts';

const EXIT_WAIT = { intervalMs: 2, timeoutMs: 250 };

/** The state of a replica's startup process, which replays the WAL. */
export interface StartupProcess {
  readonly pid: number;
  /** True if it has replayed all the WAL that it has. */
  readonly waitsForWal: boolean;
  readonly conflict: ReplayConflict | null;
}

/**
 * A transaction without a snapshot comes last, but counts: replay waits for the end of each transaction that had an old
 * snapshot when the conflict began (ResolveRecoveryConflictWithSnapshot in standby.c). PostgreSQL 19 has renamed the
 * wait event BufferPin to BufferCleanup. pg_blocking_pids() returns nothing for the startup process.
 */
export const STARTUP_PROCESS_SQL: string = `SELECT pid, wait_event IN ('RecoveryRetrieveRetryInterval', 'RecoveryWalStream') AS waits_for_wal,
    wait_event_type = 'Lock' AS is_lock,
    CASE WHEN wait_event_type = 'Lock' OR wait_event IN ('RecoveryConflictSnapshot', 'RecoveryConflictTablespace', 'BufferPin', 'BufferCleanup') THEN (
      SELECT pg_catalog.string_agg(a.pid::pg_catalog.text, ',' ORDER BY a.backend_xmin IS NULL, a.xact_start)
      FROM ${STAT_ACTIVITY_SQL} a
      WHERE CASE WHEN s.wait_event_type = 'Lock' THEN a.backend_type <> 'parallel worker' AND a.pid IN (
          SELECT held.pid FROM pg_catalog.pg_lock_status() wanted JOIN pg_catalog.pg_lock_status() held USING (locktype, database, relation)
          WHERE wanted.pid = s.pid AND NOT wanted.granted AND held.granted AND held.pid <> s.pid)
        ELSE a.backend_type = 'client backend' AND a.state <> 'idle' AND a.pid <> pg_catalog.pg_backend_pid() END
    ) END AS blockers
  FROM ${STAT_ACTIVITY_SQL} s WHERE backend_type = 'startup'`;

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
