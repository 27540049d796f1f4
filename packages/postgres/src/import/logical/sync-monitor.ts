// Watches a logical import from the initial table sync to the cutover. The "source" is the external server, and the
// "target" is the local server that subscribes to it. No fault of the source ends the import: the fault is reported as
// an obstacle until it ends or the operator gives up.

import { type Lsn, parseLsn, pluralize } from '@understudy/core/cluster';
import { formatNameList } from '@understudy/core/import';
import { monotonicMs, pollUntil } from '@understudy/os';
import { type Endpoint, getFirstRow } from '../../client/connection.ts';
import type { ImportStreamingOptions } from '../../datadir/import-streaming.ts';
import { readLogFromOffset, rotateLog } from '../../instance/log-file.ts';
import { checkDatabases } from '../preconditions.ts';
import { runStatements } from './catalog.ts';
import type { RowComparison } from './followed-tables.ts';
import { describeFailure, isOutage, Obstacle, querySource, START_AGAIN, withSourceWatchdog } from './obstacles.ts';
import type { DatabaseSubscription } from './subscription.ts';

const POLL_MS = 100;
const STATUS_INTERVAL_MS = 1000;
/** The pause between two comparisons of the definitions. It is at least five times as long as the last comparison. */
const COMPARISON_PAUSE_MS = 5000;
/** pg_dump holds other locks while it waits for one, so a periodic comparison gives way early. */
const LOCK_TIMEOUTS_MS = { periodic: 500, requested: 10_000 };
/** A cutover is refused if a subscription that is behind receives nothing for this long. */
const STALL_TIMEOUT_MS = 30_000;
/** A subscription counts as failing after this many equal errors without progress. PostgreSQL retries every second. */
const FAILURE_COUNT = 4;
const MAX_FAILURES = 1000;

/** The target's settings that let the monitor find the errors of background workers in the log. */
export const LOG_SETTINGS: readonly string[] = [
  'log_destination=stderr',
  'log_error_verbosity=default',
  'log_line_prefix=%m [%p] %e %q%u@%d ',
];
const WORKER_ERROR = /(?<=^[^\t[]+\[\d+\] )\w{5} ERROR: .*(?:\n(?:\t|.* (?:DETAIL|HINT|CONTEXT): ).*)*/gm;

interface SyncMonitorOptions extends ImportStreamingOptions {
  readonly source: Endpoint;
  readonly subscriptions: readonly DatabaseSubscription[];
  readonly logFile: string;
  /** Lists the changes to the source's roles and databases. */
  readonly listServerChanges: (signal: AbortSignal) => Promise<readonly string[]>;
  readonly onNote: (note: string) => void;
  readonly signal: AbortSignal;
}

/** The state that a later process needs to notice that the source has restarted, or has lost something. */
export interface SyncMonitorState {
  readonly lostSlot: string | undefined;
  readonly flushedLsn: Lsn | 'receded';
  readonly startedAt: string | undefined;
}

/** The methods throw only if the signal is aborted. */
export class SyncMonitor {
  readonly #options: SyncMonitorOptions;
  #comparison: { readonly obstacle: string | null; readonly dueAtMs: number } = { obstacle: null, dueAtMs: 0 };
  #failures: { readonly progress: unknown; readonly atMs: number; readonly error: string }[] = [];
  #lostSlot: string | undefined;
  /** The highest position that the source has flushed, or `receded` once it has shown a lower one. */
  #flushedLsn: Lsn | 'receded' = 0n;
  #logOffset: number | null = null;
  /** The last start time that the source has reported. */
  #startedAt: string | undefined;

  constructor(options: SyncMonitorOptions, saved?: SyncMonitorState) {
    this.#options = options;
    if (saved)
      [this.#lostSlot, this.#flushedLsn, this.#startedAt] = [saved.lostSlot, saved.flushedLsn, saved.startedAt];
  }

  get state(): SyncMonitorState {
    return { lostSlot: this.#lostSlot, flushedLsn: this.#flushedLsn, startedAt: this.#startedAt };
  }

  /** Creates a subscription, and waits until the initial sync of its tables is complete. */
  async synchronize(subscription: DatabaseSubscription): Promise<void> {
    const { source, onObstacle, signal } = this.#options;
    const advance = async (): Promise<true | null> => {
      if (!subscription.isStarted)
        await withSourceWatchdog(source, LOCK_TIMEOUTS_MS.requested, signal, async stepSignal => {
          // Publishing a table that has lost its key would make the application's updates fail.
          assertNoChanges(await subscription.listChanges(false, stepSignal));
          await subscription.start(stepSignal);
        });
      const remaining = await subscription.countUnsyncedTables();
      await this.#observe(remaining);
      return remaining === 0 || null;
    };
    const report = (error: unknown): null => {
      onObstacle(describeFailure(error, signal));
      return null;
    };
    await pollForever(() => advance().catch(report), STATUS_INTERVAL_MS, signal);
  }

  /**
   * Follows the source until `cutOver` succeeds, and returns its result. `cutOver` is called for each real request that
   * passes the checks, and must be repeatable. `copyLastData` stops the subscriptions once the target has all data.
   */
  followUntilCutover<T>(cutOver: (copyLastData: () => Promise<void>, signal: AbortSignal) => Promise<T>): Promise<T> {
    const { source, subscriptions, getCommand, onLag, onObstacle, onCutoverRefused, signal } = this.#options;
    let dueAtMs = 0;
    const poll = async (): Promise<T | null> => {
      const isRequested = getCommand() !== 'follow';
      if (!isRequested && monotonicMs() < dueAtMs) return null;
      try {
        for (const subscription of subscriptions) await subscription.resume();
        if (isRequested)
          return await withSourceWatchdog(source, LOCK_TIMEOUTS_MS.requested, signal, async stepSignal => {
            await this.#checkCutover(stepSignal);
            onObstacle(null);
            return (await this.#options.answerDryRun?.())
              ? null
              : await cutOver(() => this.#copyLastData(stepSignal), stepSignal);
          });
        onLag(await this.#observe());
      } catch (error) {
        const reason = describeFailure(error, signal);
        if (isRequested) await onCutoverRefused(reason);
        else {
          onLag(null);
          onObstacle(reason);
        }
      }
      dueAtMs = monotonicMs() + STATUS_INTERVAL_MS;
      return null;
    };
    return pollForever(poll, POLL_MS, signal);
  }

  async #checkCutover(signal: AbortSignal): Promise<void> {
    const { source, subscriptions } = this.#options;
    this.#comparison = { ...this.#comparison, dueAtMs: 0 };
    await this.#readStatus();
    await this.#compare(true, signal);
    const databases = subscriptions.map(({ database }) => database);
    const [unreadable] = await checkDatabases(source, databases, { signal });
    if (unreadable) throw new Obstacle(`hides data. ${unreadable.message} ${unreadable.action?.slice(0, -1)}`);
    await this.#catchUp(signal);
    const busy = await this.#compareRows(signal);
    if (busy !== null)
      this.#options.onNote(
        `The old server has restarted, and these tables were written to while they were compared. They are compared again during the cutover ${busy}`,
      );
  }

  /** Compares the rows after a restart of the source. Returns the tables that were written to meanwhile, or null. */
  async #compareRows(signal: AbortSignal): Promise<string | null> {
    const results: RowComparison[] = [];
    for (let startedAt: string | undefined; startedAt !== this.#startedAt;) {
      startedAt = this.#startedAt;
      results.length = 0;
      for (const each of this.#options.subscriptions)
        results.push(await each.compareRows(() => this.#catchUp(signal), signal));
    }
    const busy = results.flatMap(result => result.busy ?? []);
    if (busy.length > 0) return busy.join('; ');
    const equalCount = results.reduce((sum, result) => sum + result.equalCount, 0);
    if (equalCount > 0)
      this.#options.onNote(
        `The old server has restarted, so the rows were compared. Those of ${pluralize(equalCount, 'table')} are equal`,
      );
    return null;
  }

  async #copyLastData(signal: AbortSignal): Promise<void> {
    const { subscriptions } = this.#options;
    await this.#catchUp(signal);
    if ((await this.#compareRows(signal)) !== null) {
      // A table stays deferred for good, so a forgotten writer must refuse the cutover first. A heartbeat need not.
      const refusal = await this.#options.checkWriters?.();
      if (refusal) throw new Obstacle(refusal);
      for (const subscription of subscriptions) await subscription.deferUnverified();
    }
    // Replication stops before the sequences are copied. Otherwise a row could arrive later with an ID beyond the
    // copied sequence's value, and the sequence would hand out that ID again.
    for (const subscription of subscriptions) await subscription.stop();
    await this.#compare(false, signal);
    for (const subscription of subscriptions) await subscription.copyRemainder(signal);
  }

  /** Waits until the target has everything that the source has committed by now. */
  async #catchUp(signal: AbortSignal): Promise<void> {
    const { source, subscriptions, onLag } = this.#options;
    // The message's position is past every commit so far, including unflushed ones.
    const markerSql = `SELECT pg_logical_emit_message(true, 'understudy', 'switch') AS lsn,
      pg_current_xact_id()::xid AS xid, floor(extract(epoch FROM now()) * 1000) AS at`;
    const marker = await runStatements<'lsn' | 'xid' | 'at'>(
      source,
      ['SET synchronous_commit = local', markerSql],
      signal,
    );
    const { xid, at } = getFirstRow(marker);
    this.#options.onMarker?.({ xid: Number(xid), atMs: Number(at) });
    let last = { progress: '', atMs: monotonicMs() };
    const hasArrived = async (): Promise<true | null> => {
      const { confirmedLsn, lagBytes, slowestSlot, obstacle } = await this.#readStatus(0);
      onLag(lagBytes);
      if (obstacle !== null) throw new Obstacle(obstacle);
      const slowest = subscriptions.find(({ slotName }) => slotName === slowestSlot);
      if (slowest === undefined || confirmedLsn >= parseLsn(getFirstRow(marker).lsn)) return true;
      const progress = `${confirmedLsn} ${await slowest.readLastReceiptTime()}`;
      if (progress !== last.progress) last = { progress, atMs: monotonicMs() };
      if (monotonicMs() - last.atMs < STALL_TIMEOUT_MS) return null;
      throw new Obstacle(
        `has changes in ${slowest.database}, and none has arrived for ${STALL_TIMEOUT_MS / 1000} s: try again when the copy has caught up`,
      );
    };
    await pollForever(hasArrived, POLL_MS, signal);
  }

  async #compare(forcesDump: boolean, signal: AbortSignal): Promise<void> {
    const { subscriptions, listServerChanges } = this.#options;
    assertNoChanges(await listServerChanges(signal));
    const changes: (readonly string[])[] = [];
    for (const subscription of subscriptions) changes.push(await subscription.listChanges(forcesDump, signal));
    assertNoChanges(changes.flat());
  }

  /** Reports the current obstacle, and returns the lag in bytes. */
  async #observe(unsyncedTables?: number): Promise<number> {
    const { source, onObstacle, signal } = this.#options;
    const { lagBytes, obstacle } = await this.#readStatus(COMPARISON_PAUSE_MS, unsyncedTables);
    const startedAtMs = monotonicMs();
    if (startedAtMs >= this.#comparison.dueAtMs) {
      const error = await withSourceWatchdog(source, LOCK_TIMEOUTS_MS.periodic, signal, stepSignal =>
        this.#compare(false, stepSignal),
      ).catch((failure: Error) => failure);
      if (isOutage(error)) throw error;
      const isLocked = error instanceof Obstacle && error.cause === 'lock';
      this.#comparison = {
        obstacle: isLocked ? this.#comparison.obstacle : error ? describeFailure(error, signal) : null,
        dueAtMs: monotonicMs() + Math.max(COMPARISON_PAUSE_MS, 5 * (monotonicMs() - startedAtMs)),
      };
    }
    onObstacle(this.#comparison.obstacle ?? obstacle);
    return lagBytes;
  }

  /** Reads the slots, and throws if one is lost. Prepared transactions are an obstacle from `preparedAgeMs` on. */
  async #readStatus(
    preparedAgeMs = 0,
    unsyncedTables?: number,
  ): Promise<{ confirmedLsn: Lsn; lagBytes: number; slowestSlot: string | undefined; obstacle: string | null }> {
    const { source, subscriptions, signal } = this.#options;
    const names = subscriptions.flatMap(({ slotName }) => slotName ?? []);
    const rows = await querySource<'confirmed' | 'flushed' | 'started'>(
      source,
      `SELECT slot_name, pg_current_wal_flush_lsn() AS flushed, coalesce(confirmed_flush_lsn, lsn) AS confirmed, greatest(lsn - confirmed_flush_lsn, 0) AS lag,
          extract(epoch FROM pg_postmaster_start_time()) AS started,
          (SELECT min(format('%L in %s', gid, database)) FROM pg_prepared_xacts WHERE ${preparedAgeMs} = 0 OR prepared < now() - interval '${preparedAgeMs} ms') AS prepared
        FROM pg_current_wal_lsn() lsn LEFT JOIN pg_replication_slots ON slot_name = ANY ('{${names.join()}}') AND wal_status <> 'lost' ORDER BY 2`,
      signal,
    ).catch((error: unknown) => {
      // The subscriptions' errors during an outage say nothing about the time after it.
      [this.#failures, this.#logOffset] = [[], null];
      throw error;
    });
    // A new slot of the same name would not have the missed changes.
    this.#lostSlot ??= names.find(name => !rows.some(row => row['slot_name'] === name));
    if (this.#lostSlot)
      throw new Obstacle(`has lost the replication slot ${this.#lostSlot}, and with it changes: ${START_AGAIN}`);
    const { slot_name: slot, flushed, confirmed, lag, prepared, started } = getFirstRow(rows);
    // A restore leaves no other trace if the source has written past its old position before it is reachable again.
    if (started !== (this.#startedAt ?? started)) for (const each of subscriptions) each.requireComparison();
    this.#startedAt = started;
    // A subscription would skip the new commits below the position that it has reached, and confirm the later ones.
    if (this.#flushedLsn !== 'receded')
      this.#flushedLsn = parseLsn(flushed) < this.#flushedLsn ? 'receded' : parseLsn(flushed);
    if (this.#flushedLsn === 'receded')
      throw new Obstacle(`has lost WAL that it had written, as after a restore from a snapshot: ${START_AGAIN}`);
    const failure = await this.#handleWorkerErrors(unsyncedTables ?? confirmed);
    const obstacle = prepared
      ? `has prepared transactions, such as ${prepared}, which a logical copy cannot take over: commit them or roll them back`
      : failure &&
        `cannot be followed, because logical replication keeps failing (${failure}): remove the cause. If that does not help, ${START_AGAIN}`;
    return { confirmedLsn: parseLsn(confirmed), lagBytes: Number(lag), slowestSlot: slot ?? undefined, obstacle };
  }

  /** Returns the last error while it keeps recurring at its pace and `progress` stays the same. */
  async #handleWorkerErrors(progress: unknown): Promise<string | null> {
    const { logFile, subscriptions } = this.#options;
    const { text, endOffset } = await readLogFromOffset(logFile, this.#logOffset);
    this.#logOffset = endOffset;
    await rotateLog(logFile);
    const errors = [...new Set(text.match(WORKER_ERROR))];
    // If a repair fails, the worker's error recurs and is reported.
    for (const error of errors) for (const each of subscriptions) await each.repair(error).catch(() => undefined);
    const nowMs = monotonicMs();
    const added = [...new Set(errors.map(error => error.replace(/^\w+ ERROR: +(.*)[\s\S]*/, '$1')))].map(error => ({
      progress,
      atMs: nowMs,
      error,
    }));
    this.#failures = [...this.#failures, ...added].filter(each => each.progress === progress).slice(-MAX_FAILURES);
    const last = this.#failures.at(-1);
    const first = this.#failures.filter(({ error }) => error === last?.error).at(-FAILURE_COUNT);
    return first && last && nowMs - last.atMs < last.atMs - first.atMs ? last.error : null;
  }
}

function assertNoChanges(changes: readonly string[]): void {
  if (changes.length > 0)
    throw new Obstacle(
      `has changes that logical replication does not carry: ${formatNameList(changes)}. Undo them there, and repeat them after the cutover. If they cannot be undone, ${START_AGAIN}`,
    );
}

async function pollForever<T>(probe: () => Promise<T | null>, intervalMs: number, signal: AbortSignal): Promise<T> {
  return (await pollUntil(probe, { intervalMs, timeoutMs: Number.POSITIVE_INFINITY, signal }))!;
}
