// Monitors the subscriptions of a logical import, through the initial table sync and until the cutover. The "source" is
// the external server being imported, and the "target" is the local server that subscribes to it.

import { type Lsn, PostgresError, parseLsn } from '@understudy/core/cluster';
import { monotonicMs, pollUntil } from '@understudy/os';
import type { Endpoint } from '../../client/connection.ts';
import type { ImportStreamingOptions } from '../../datadir/import-streaming.ts';
import { readLogSize, readLogTail } from '../../instance/log-file.ts';
import { queryColumn, runStatements } from './catalog.ts';
import type { DatabaseSubscription } from './subscription.ts';

const POLL_MS = 200;
const CHECK_INTERVAL_MS = 1000;
const SCHEMA_CHECK_INTERVAL_MS = 10_000;
/**
 * PostgreSQL retries a failing subscription forever. The import gives up after the subscription has failed without
 * progress for this long.
 */
const STALL_TIMEOUT_MS = 60_000;

/**
 * Detects a stalled subscription. Errors in the target's log distinguish a failing subscription from one that is merely
 * busy.
 */
class StallDetector {
  readonly #logFile: string;
  #lastProgress: { readonly progress: unknown; readonly atMs: number; readonly logOffset: number } | null = null;

  constructor(logFile: string) {
    this.#logFile = logFile;
  }

  /**
   * Records `progress`, which is any value that changes whenever the subscription advances. Throws `clone-failed` if
   * the subscription has stalled.
   */
  async throwIfStalled(progress: unknown): Promise<void> {
    if (this.#lastProgress !== null && progress === this.#lastProgress.progress) {
      if (monotonicMs() - this.#lastProgress.atMs < STALL_TIMEOUT_MS) return;
      const errors = (await readLogTail(this.#logFile, this.#lastProgress.logOffset)).match(/(?<=ERROR: +)\S.*/g) ?? [];
      if (errors.length > 1)
        throw new PostgresError('clone-failed', `logical replication keeps failing: ${errors.at(-1)}`);
    }
    this.#lastProgress = { progress, atMs: monotonicMs(), logOffset: await readLogSize(this.#logFile) };
  }
}

/** Waits until the initial sync of all tables is complete. Throws `clone-failed`, or the signal's reason if aborted. */
export async function waitForInitialSync(
  subscription: DatabaseSubscription,
  logFile: string,
  signal: AbortSignal,
): Promise<void> {
  const stallDetector = new StallDetector(logFile);
  const checkProgress = async (): Promise<true | null> => {
    const remaining = await subscription.countUnsyncedTables();
    await stallDetector.throwIfStalled(remaining);
    return remaining === 0 || null;
  };
  await pollUntil(checkProgress, { intervalMs: CHECK_INTERVAL_MS, timeoutMs: Number.POSITIVE_INFINITY, signal });
}

/**
 * Waits until the cutover is requested and the target has received everything that the source had committed by then.
 * Returns the number of client sessions still open on the source. Throws `clone-failed`, `clone-unverified`, or the
 * signal's reason if aborted.
 */
export async function replicateUntilCutover(
  source: Endpoint,
  subscriptions: readonly DatabaseSubscription[],
  logFile: string,
  options: ImportStreamingOptions,
): Promise<number> {
  const { onLag, beforeCutover, onCutoverRefused, signal, getCommand } = options;
  const slots = subscriptions.flatMap(({ slotName }) => slotName ?? []);
  const stallDetector = new StallDetector(logFile);
  let cutover: { readonly lsn: Lsn; readonly sessions: number } | null = null;
  let checkedAtMs = Number.NEGATIVE_INFINITY;
  let schemaCheckedAtMs = monotonicMs();
  const checkProgress = async (isCutoverRequested: boolean): Promise<number | null> => {
    const { lsn, confirmedLsn, sessions, prepared } = await readSourceStatus(source, slots);
    onLag(Number(lsn > confirmedLsn ? lsn - confirmedLsn : 0n));
    await stallDetector.throwIfStalled(confirmedLsn);
    if (monotonicMs() - schemaCheckedAtMs > SCHEMA_CHECK_INTERVAL_MS) {
      for (const subscription of subscriptions) await subscription.assertColumnsUnchanged();
      schemaCheckedAtMs = monotonicMs();
    }
    if (!isCutoverRequested) return null;
    if (prepared > 0)
      return refuseCutover(
        'has prepared transactions, which a logical copy cannot take over: commit them or roll them back',
      );
    if (cutover === null) {
      if (options.answerDryRun?.()) return null;
      await beforeCutover();
      cutover = { lsn: await emitWalMarker(source), sessions };
    }
    return confirmedLsn >= cutover.lsn ? Math.max(sessions, cutover.sessions) : null;
  };
  const refuseCutover = async (reason: string): Promise<null> => {
    cutover = null;
    await onCutoverRefused(reason);
    return null;
  };
  const poll = async (): Promise<number | null> => {
    const isCutoverRequested = getCommand() !== 'follow';
    if (!isCutoverRequested && monotonicMs() - checkedAtMs < CHECK_INTERVAL_MS) return null;
    checkedAtMs = monotonicMs();
    return await checkProgress(isCutoverRequested).catch(async (error: unknown) => {
      if (!(error instanceof PostgresError) || error.code.startsWith('clone-')) throw error;
      onLag(null);
      // Pass a new value to reset the stall timer. Subscription errors while the source is unreachable do not count as
      // a stall.
      await stallDetector.throwIfStalled(checkedAtMs);
      return isCutoverRequested
        ? refuseCutover(
            `does not answer (${error.message}), and a logical copy needs it for its sequences: start it again`,
          )
        : null;
    });
  };
  return (await pollUntil(poll, {
    intervalMs: POLL_MS,
    timeoutMs: Number.POSITIVE_INFINITY,
    ...(signal && { signal }),
  }))!;
}

export async function countClientSessions(source: Endpoint): Promise<number> {
  return (await readSourceStatus(source, [])).sessions;
}

/**
 * Writes a logical message to the WAL and returns its position, which is past every commit so far, including unflushed
 * ones.
 */
async function emitWalMarker(source: Endpoint): Promise<Lsn> {
  const [lsn = ''] = await queryColumn(source, "SELECT pg_logical_emit_message(true, 'understudy', 'switch')");
  return parseLsn(lsn);
}

/**
 * Returns the source's WAL position, the lowest LSN confirmed by any of `slots`, and the numbers of client sessions and
 * prepared transactions. Throws `clone-failed` if a slot is missing or lost.
 */
async function readSourceStatus(
  source: Endpoint,
  slots: readonly string[],
): Promise<{ lsn: Lsn; confirmedLsn: Lsn; sessions: number; prepared: number }> {
  // For sessions of other roles, pg_stat_activity shows an unprivileged role little more than the database and the
  // user. backend_type is null for such a session, so the session is counted as a client.
  const [row] = await runStatements(source, [
    `SELECT pg_current_wal_lsn() AS lsn, coalesce(min(confirmed_flush_lsn), pg_current_wal_lsn()) AS held, count(*) AS slots,
        (SELECT count(*) FROM pg_prepared_xacts) AS prepared,
        (SELECT count(*) FROM pg_stat_activity WHERE datid IS NOT NULL AND usesysid IS NOT NULL AND coalesce(backend_type = 'client backend', true)
          AND application_name <> 'understudy_copy' AND usename !~ '^understudy_') AS sessions
      FROM pg_replication_slots WHERE slot_name = ANY ('{${slots.join()}}') AND wal_status <> 'lost'`,
  ]);
  const { lsn, held, sessions, prepared, slots: foundSlotCount } = row!;
  if (Number(foundSlotCount) < slots.length)
    throw new PostgresError('clone-failed', 'the server has lost the replication slot of the copy: start again');
  return { lsn: parseLsn(lsn!), confirmedLsn: parseLsn(held!), sessions: Number(sessions), prepared: Number(prepared) };
}
