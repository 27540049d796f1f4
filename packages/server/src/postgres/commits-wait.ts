import { ACTIVITY } from './activity.ts';
import type { Connection } from './connection.ts';
import { PostgresError } from './errors.ts';
import type { RunningServer } from './running-server.ts';
import { pollUntil, within } from './wait.ts';

const POLL_MS = 5;

/** A commit waits only if its transaction wrote WAL. The log is spared the warning about a wait that was cancelled. */
const TRIAL = `BEGIN; SET LOCAL synchronous_commit = on; SET LOCAL log_min_messages = error;
  SELECT pg_logical_emit_message(true, 'understudy', ''); COMMIT`;

/**
 * Returns when a commit has been seen to wait, on a server whose synchronous names nobody satisfies; on a replica, at once. After a time without names, commits go on waiting
 * for nobody until the checkpointer has read the new ones (SyncRepUpdateSyncStandbysDefined in syncrep.c), which it does not while it flushes a checkpoint; no view tells
 * whether it has. Throws `settings-not-in-force`, or as withConnection does.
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

/** Commits on `trial`, and has `other` end its wait, if there is one. */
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
