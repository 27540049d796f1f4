// Verifies that synchronous replication is really in effect after synchronous_standby_names was empty, by making a test commit and observing that it waits.

import { ACTIVITY } from './activity.ts';
import type { Connection } from './connection.ts';
import { PostgresError } from './errors.ts';
import type { RunningServer } from './running-server.ts';
import { pollUntil, within } from './wait.ts';

const POLL_MS = 5;

/** A commit waits only if its transaction wrote WAL. log_min_messages keeps the warning about the cancelled wait out of the log. */
const TRIAL = `BEGIN; SET LOCAL synchronous_commit = on; SET LOCAL log_min_messages = error;
  SELECT pg_logical_emit_message(true, 'understudy', ''); COMMIT`;

/**
 * Resolves once a test commit has been seen to wait. The server must have synchronous names that no standby satisfies. On a replica it resolves at once.
 *
 * After synchronous_standby_names was empty, commits keep skipping the wait until the checkpointer has read the new value (SyncRepUpdateSyncStandbysDefined in syncrep.c). It does not do so while it flushes a checkpoint, and no view shows whether it has.
 *
 * @throws `settings-not-in-force`, and the errors of withConnection.
 */
export async function whenCommitsWait(running: RunningServer, deadlineMs: number): Promise<void> {
  const seen = await running.ask(2 * deadlineMs, async trial => {
    const [[self] = []] = await trial.query('SELECT pg_backend_pid() AS pid, pg_is_in_recovery() AS in_recovery');
    if (self?.['in_recovery'] === 't') return true;
    const waits = (): Promise<true | null> => running.ask(deadlineMs, other => hadToWait(trial, Number(self?.['pid']), other));
    return await pollUntil(waits, { intervalMs: POLL_MS, deadlineMs });
  });
  if (seen === null)
    throw new PostgresError(
      'settings-not-in-force',
      `commits do not wait for replicas yet, after ${deadlineMs} ms: the checkpointer is busy`,
    );
}

/** Commits on `committer`, and cancels the wait from `observer` if there is one. Returns true if the commit waited, or else null. */
async function hadToWait(trial: Connection, pid: number, other: Connection): Promise<true | null> {
  const committed = trial.query(TRIAL);
  while ((await within(committed, POLL_MS)) === null) {
    const [cancelled = []] = await other.query(
      `SELECT pg_cancel_backend(pid) FROM ${ACTIVITY} WHERE pid = ${pid} AND wait_event = 'SyncRep'`,
    );
    if (cancelled.length > 0) return await committed.then(() => true);
  }
  return null;
}
