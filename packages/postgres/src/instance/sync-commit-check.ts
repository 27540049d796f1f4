// Verifies that synchronous replication is really in effect after synchronous_standby_names changes from empty. The
// check makes a test commit and observes that the commit waits.

import { PostgresError } from '@understudy/core/cluster';
import { pollUntil, raceTimeout } from '@understudy/os';
import type { Connection } from '../client/connection.ts';
import { STAT_ACTIVITY_SQL } from '../client/stat-functions.ts';
import type { RunningServer } from './running-server.ts';

const POLL_MS = 5;

/**
 * The test commit emits a logical message, because a commit waits only if its transaction wrote WAL. log_min_messages
 * keeps the warning about the cancelled wait out of the log.
 */
const TEST_COMMIT_SQL = `BEGIN; SET LOCAL synchronous_commit = on; SET LOCAL log_min_messages = error;
  SELECT pg_logical_emit_message(true, 'understudy', ''); COMMIT`;

/**
 * Resolves once a test commit has been seen to wait. The server must have a synchronous_standby_names that no standby
 * satisfies. Resolves at once on a replica.
 *
 * When synchronous_standby_names changes from empty, commits keep skipping the wait until the checkpointer has read the
 * new value (SyncRepUpdateSyncStandbysDefined in syncrep.c). The checkpointer does not reload while it flushes a
 * checkpoint, and no view shows whether it has reloaded.
 *
 * @throws `settings-not-in-force`, and the errors of withConnection.
 */
export async function waitUntilSyncRepEnforced(running: RunningServer, timeoutMs: number): Promise<void> {
  const confirmed = await running.withConnection(2 * timeoutMs, async committer => {
    const [[session] = []] = await committer.query(
      'SELECT pg_backend_pid() AS pid, pg_is_in_recovery() AS in_recovery',
    );
    if (session?.['in_recovery'] === 't') return true;
    const tryTestCommit = (): Promise<true | null> =>
      running.withConnection(timeoutMs, observer => didCommitWait(committer, Number(session?.['pid']), observer));
    return await pollUntil(tryTestCommit, { intervalMs: POLL_MS, timeoutMs });
  });
  if (confirmed === null)
    throw new PostgresError(
      'settings-not-in-force',
      `commits do not wait for replicas yet, after ${timeoutMs} ms: the checkpointer is busy`,
    );
}

/**
 * Runs a test commit on `committer`. If the commit waits for a standby, cancels the wait through `observer` and returns
 * true. Returns null if the commit did not wait.
 */
async function didCommitWait(committer: Connection, pid: number, observer: Connection): Promise<true | null> {
  const committed = committer.query(TEST_COMMIT_SQL);
  while ((await raceTimeout(committed, POLL_MS)) === null) {
    const [cancelled = []] = await observer.query(
      `SELECT pg_cancel_backend(pid) FROM ${STAT_ACTIVITY_SQL} WHERE pid = ${pid} AND wait_event = 'SyncRep'`,
    );
    if (cancelled.length > 0) return await committed.then(() => true);
  }
  return null;
}
