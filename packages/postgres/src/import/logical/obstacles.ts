// Limits a logical import's waits for the external server (the "source"), and words its failures for the operator.

import { PostgresError } from '@understudy/core/cluster';
import { monotonicMs, pollUntil } from '@understudy/os';
import type { Endpoint, QueryRow } from '../../client/connection.ts';
import { runStatements } from './catalog.ts';

const ANSWER_TIMEOUT_MS = 10_000;
const WATCHDOG_INTERVAL_MS = 500;

export const START_AGAIN = 'give up this copy with `understudy destroy` and start again';

/** The message continues a sentence that begins with the source's name, and includes the remedy. */
export class Obstacle extends Error {}

/** Words any error like an {@link Obstacle}, in one line. Throws the signal's reason if it is aborted. */
export function describeFailure(error: unknown, signal: AbortSignal): string {
  signal.throwIfAborted();
  const message = (error as Error).message.replaceAll(/\s+/g, ' ');
  if (error instanceof Obstacle) return message;
  return isOutage(error)
    ? `does not answer (${message}), and a logical copy needs it until the cutover is complete: start it, or restore the link`
    : `cannot be copied at present (${message}): remove the cause, and the copy continues`;
}

export function isOutage(error: unknown): boolean {
  return (
    error instanceof PostgresError &&
    ['server-unresponsive', 'connection-refused', 'server-not-accepting'].includes(error.code)
  );
}

/** Runs a query that a working source answers at once. Throws the errors of withConnection. */
export function querySource<NotNull extends string = never>(
  source: Endpoint,
  sql: string,
  signal?: AbortSignal,
): Promise<readonly QueryRow<NotNull>[]> {
  return runStatements(source, [sql], signal, ANSWER_TIMEOUT_MS);
}

/**
 * Runs `work`, which may take any time, but aborts it if the source stops answering or a session of `work` waits for a
 * table's lock. pg_dump overrides lock_timeout, so that session is terminated. Throws an Obstacle with the cause
 * `lock`, the errors of withConnection, and those of `work`.
 */
export async function withSourceWatchdog<T>(
  source: Endpoint,
  lockTimeoutMs: number,
  signal: AbortSignal,
  work: (signal: AbortSignal) => Promise<T>,
): Promise<T> {
  const [failed, ended] = [new AbortController(), new AbortController()];
  const startedAtMs = monotonicMs();
  const watch = async (): Promise<null> => {
    const elapsedMs = Math.round(monotonicMs() - startedAtMs);
    if (elapsedMs < WATCHDOG_INTERVAL_MS / 2) return null;
    const waitersSql = `SELECT pid, datname, array_to_string(pg_blocking_pids(pid), ', ') AS blockers FROM pg_stat_activity a
      WHERE application_name = 'understudy_copy' AND backend_type = 'client backend' AND wait_event = 'relation' AND usename = session_user
        AND client_addr IS NOT DISTINCT FROM inet_client_addr() AND backend_start > now() - interval '${elapsedMs + WATCHDOG_INTERVAL_MS} ms'
        AND (SELECT min(waitstart) FROM pg_locks WHERE pid = a.pid) < now() - interval '${lockTimeoutMs} ms'`;
    const [waiter] = await querySource(source, waitersSql, ended.signal);
    if (waiter === undefined) return null;
    const reason = `has a table in ${waiter['datname']} that process ${waiter['blockers']} keeps locked: let that transaction end`;
    failed.abort(new Obstacle(reason, { cause: 'lock' }));
    await querySource(source, `SELECT pg_terminate_backend(${waiter['pid']})`);
    return null;
  };
  const options = { intervalMs: WATCHDOG_INTERVAL_MS, timeoutMs: Number.POSITIVE_INFINITY, signal: ended.signal };
  const watching = pollUntil(watch, options).catch((error: unknown) => failed.abort(error));
  try {
    return await work(AbortSignal.any([signal, failed.signal]));
  } catch (error) {
    throw failed.signal.reason ?? error;
  } finally {
    ended.abort();
    await watching;
  }
}
