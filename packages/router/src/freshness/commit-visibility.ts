// Ensures that the primary shows every commit that a replica has shown, before a transaction that read on that replica
// continues on the primary.
//
// A replica can be ahead in two ways. It applies a commit as soon as the WAL arrives, while the primary hides the
// commit until a synchronous standby has acknowledged it (findings/replica-ahead-of-its-primary.sh). A write would then
// miss a row that its transaction has read. And a failover can discard an unacknowledged commit that one replica has
// shown.

import { performance } from 'node:perf_hooks';
import { setTimeout as sleep } from 'node:timers/promises';
import { backoffMs, parseLsn } from '@understudy/core/cluster';
import { currentTimeline, filterRunning, hasReachedLsnFloor, type Topology } from '@understudy/core/routing';
import { raceTimeout } from '@understudy/os';
import type { BackendConnection } from '../backend/connection.ts';
import { PreparedInternalQuery } from '../backend/internal-query.ts';
import type { ResponseHandler } from '../backend/pending-responses.ts';
import { mayPipelineOwnStatements } from '../backend/preamble.ts';
import { START_TIME_SQL, type WalPositionMonitor } from './position-monitor.ts';
import type { PositionTracker } from './position-tracker.ts';
import type { ReplicaRun } from './replica-poll.ts';
import { AWAIT_COMMITS, ShownCommits, selectHiddenCommits } from './shown-commits.ts';

/** `no-primary` means that the caller must wait for a primary and ask again. */
export type VisibilityOutcome =
  { readonly kind: 'visible' } | { readonly kind: 'no-primary' } | { readonly kind: 'failed'; readonly reason: string };

/** The longest wait for one answer of a replica. */
const REPLICA_TIMEOUT_MS = 500;
/** A replica has this long to answer again, or to follow the new primary after a failover. */
const RETRY_TIMEOUT_MS = 3_000;
/** Before the replica is asked again, the primary's running transactions have this long to end. */
const RUNNING_TRANSACTIONS_TIMEOUT_MS = 1_000;
const MAX_BACKOFF_MS = 50;

const RESTARTED: unique symbol = Symbol('restarted');
/** See `#findHiddenCommits`. */
type HiddenIds = string | typeof RESTARTED | null;

const VISIBLE: VisibilityOutcome = { kind: 'visible' };
const NO_PRIMARY: VisibilityOutcome = { kind: 'no-primary' };
const failed = (reason: string): VisibilityOutcome => ({ kind: 'failed', reason });

/** Selects a replica's start time, its replay position, and its commits that the primary's snapshot does not show. */
const REPLICA_QUERY = new PreparedInternalQuery(
  `SELECT ${START_TIME_SQL}, pg_last_wal_replay_lsn(), ARRAY(${selectHiddenCommits('(SELECT $1::pg_snapshot)')})`,
);
const ARE_VISIBLE = new PreparedInternalQuery(
  'SELECT bool_and(pg_visible_in_snapshot(id, pg_current_snapshot())) FROM unnest((SELECT $1::xid8[])) id',
);

/** After a statement was followed by a move to the primary, this many of its runs prepare for one. */
const TRACKED_RUNS = 100;

/** A transaction's read on a replica. */
export interface ReplicaRead {
  readonly replica: ReplicaRun;
  /** Identifies the statement. */
  readonly statement: object | undefined;
  /** Null if the replica was not asked together with the read. */
  readonly shown: ShownCommits | null;
}

/**
 * Lists those of the transactions `$1`, or of all, that may have written their commit record but have not ended. A
 * backend does not wait for a client, a lock, a timer or a table's file at that point.
 */
const MAY_BE_COMMITTING = new PreparedInternalQuery(`SELECT array_agg(transactionid) FROM pg_locks l
  WHERE locktype = 'transactionid' AND granted AND ($1 = '' OR transactionid = ANY (nullif($1, '')::xid[]))
    AND NOT EXISTS (SELECT FROM pg_stat_activity a WHERE a.pid = l.pid
      AND (wait_event_type IN ('Client', 'Lock', 'Timeout') OR wait_event LIKE 'DataFile%'))`);

/** One comparison of a replica with the primary. All transactions that ask before it starts use its result. */
interface Comparison {
  readonly primary: WalPositionMonitor;
  readonly topology: Topology;
  readonly hiddenIds: Promise<HiddenIds>;
  hasStarted: boolean;
}

/** Compares the commits of a replica with those of the primary. */
export class CommitVisibility {
  readonly #positions: Readonly<PositionTracker>;
  readonly #latestComparisons = new WeakMap<ReplicaRun, Comparison>();
  readonly #latestShown = new WeakMap<BackendConnection, ShownCommits>();
  readonly #remainingTrackedRuns = new WeakMap<object, number>();

  constructor(positions: Readonly<PositionTracker>) {
    this.#positions = positions;
  }

  /**
   * Call this before a transaction's read is written to `connection`. Most transactions only read, so the replica is
   * asked for its commits only if the statement has recently preceded a write.
   */
  trackRead(
    replica: ReplicaRun,
    statement: object | undefined,
    connection: BackendConnection | undefined,
  ): ReplicaRead {
    const remaining = (statement && this.#remainingTrackedRuns.get(statement)) ?? 0;
    const since = this.#positions.primaryProber?.lastObservation;
    if (remaining === 0 || !since || connection === undefined || !mayPipelineOwnStatements(connection))
      return { replica, statement, shown: null };
    this.#remainingTrackedRuns.set(statement!, remaining - 1);
    if (this.#latestShown.get(connection)?.writeCount !== connection.writeCount)
      this.#latestShown.set(connection, new ShownCommits(connection, since));
    return { replica, statement, shown: this.#latestShown.get(connection)! };
  }

  /** Call this when the statement after these reads needs the primary itself, and not just because replicas lag. */
  expectMoves(reads: readonly ReplicaRead[]): void {
    for (const { statement } of reads) if (statement) this.#remainingTrackedRuns.set(statement, TRACKED_RUNS);
  }

  /**
   * Call this when a transaction needs the primary. Returns the IDs of the commits that its reads may have seen and
   * that the primary may still hide, or a promise after which to ask again. With `unknown`, call {@link confirm}.
   */
  findHiddenIds(reads: readonly ReplicaRead[]): readonly string[] | Promise<void> | 'unknown' {
    const latest = this.#positions.primaryProber?.lastObservation;
    const ids: string[] = [];
    for (const { replica, shown } of reads) {
      // A failover or a crash may have discarded commits, and their IDs may be in use again.
      if (
        shown === null ||
        shown.ids === 'unknown' ||
        shown.since.backend !== latest?.backend ||
        replica.term !== this.#positions.view.topology.term
      )
        return 'unknown';
      if (shown.ids === 'pending') return shown.wait(REPLICA_TIMEOUT_MS);
      ids.push(...shown.ids);
    }
    return ids.length === 0 ? ids : filterRunning(ids, latest!);
  }

  /** Queues a statement on the primary that waits for the IDs that {@link findHiddenIds} has just returned. */
  queueWait(reads: readonly ReplicaRead[], connection: BackendConnection, handler: ResponseHandler): void {
    const ids = this.findHiddenIds(reads);
    if (!Array.isArray(ids)) throw new Error('the commits that a replica has shown are unknown');
    AWAIT_COMMITS.send(connection, handler, `{${ids.join()}}`);
  }

  /**
   * Resolves once the primary shows all commits that the replica has shown so far, or once that turns out to be
   * impossible to ensure. Never rejects. `deadlineAtMs` is on the monotonic clock.
   */
  async confirm(replica: ReplicaRun, deadlineAtMs: number): Promise<VisibilityOutcome> {
    const retryDeadlineAtMs = Math.min(deadlineAtMs, performance.now() + RETRY_TIMEOUT_MS);
    for (;;) {
      const { topology } = this.#positions.view;
      const primary = this.#positions.primaryProber?.monitor;
      if (!['open', 'draining'].includes(topology.primary.kind) || primary === undefined) return NO_PRIMARY;
      try {
        const hiddenIds = await this.#joinNextComparison(replica, primary, topology);
        if (typeof hiddenIds === 'string') return await waitUntilVisible(primary, hiddenIds, deadlineAtMs);
        const isSameTerm = topology.term === replica.term;
        if (isSameTerm && (await waitForRunningTransactions(primary))) return VISIBLE;
        // A replica that has restarted can never confirm what it showed before, so waiting for it is pointless.
        if ((hiddenIds === RESTARTED && !isSameTerm) || performance.now() >= retryDeadlineAtMs)
          return failed(
            isSameTerm
              ? `it has read on ${replica.member}, which was lost, and may have seen rows that the primary does not show yet`
              : `it may have read rows on ${replica.member} that were lost in a failover`,
          );
      } catch (error) {
        if (performance.now() >= deadlineAtMs) return failed(`the primary did not answer: ${(error as Error).message}`);
      }
      if (this.#positions.isStopped) return failed('the router is stopping');
      await sleep(MAX_BACKOFF_MS);
    }
  }

  /** Runs one `#findHiddenCommits` at a time, so that concurrent callers share its queries. */
  #joinNextComparison(replica: ReplicaRun, primary: WalPositionMonitor, topology: Topology): Promise<HiddenIds> {
    const latest = this.#latestComparisons.get(replica);
    const previous = latest?.primary === primary && latest.topology === topology ? latest : null;
    if (previous?.hasStarted === false) return previous.hiddenIds;
    const start = (): Promise<HiddenIds> => {
      next.hasStarted = true;
      return this.#findHiddenCommits(replica, primary, topology);
    };
    const hiddenIds = Promise.resolve(previous?.hiddenIds).then(start, start);
    const next: Comparison = { primary, topology, hiddenIds, hasStarted: false };
    this.#latestComparisons.set(replica, next);
    return hiddenIds;
  }

  /**
   * Returns the IDs of the replica's commits that the primary did not show a moment ago, as an array literal. Returns
   * `RESTARTED` if the replica has restarted, which is final, and null if it is lost or has WAL that the primary lacks.
   * Rejects if the primary fails.
   */
  async #findHiddenCommits(replica: ReplicaRun, primary: WalPositionMonitor, topology: Topology): Promise<HiddenIds> {
    const monitor = this.#positions.getMonitor(replica.member);
    if (monitor === null || this.#positions.getSilentMs(replica.member) > 0) return null;
    // An older snapshot only makes the list longer.
    const since = this.#positions.primaryProber?.lastObservation ?? (await primary.probePrimary());
    const timeline = topology.replicas.find(({ id }) => id === replica.member)?.timeline;
    const rows = await raceTimeout(
      monitor.run(REPLICA_QUERY, [since.snapshot]).catch(() => null),
      REPLICA_TIMEOUT_MS,
    );
    const [startTime, lsn, ids] = rows?.[0] ?? [];
    if (startTime !== replica.startTime) return startTime === undefined ? null : RESTARTED;
    // The replica has been promoted, so it is its own primary.
    if (timeline === undefined) return '{}';
    const position = { timeline, lsn: parseLsn(lsn ?? '0/0') };
    const hasDiverged =
      topology.term !== replica.term &&
      !hasReachedLsnFloor(position, { timeline: currentTimeline(topology), lsn: 1n }, topology);
    if (hasDiverged) return null;
    const latest = this.#positions.primaryProber?.lastObservation;
    const hidden = ids?.match(/\d+/g) ?? [];
    return `{${hidden.length > 0 && latest?.backend === since.backend ? filterRunning(hidden, latest) : hidden}}`;
  }
}

async function waitUntilVisible(
  primary: WalPositionMonitor,
  ids: string,
  deadlineAtMs: number,
): Promise<VisibilityOutcome> {
  const areVisible = async (): Promise<boolean> => (await primary.run(ARE_VISIBLE, [ids]))[0]?.[0] === 't';
  return ids === '{}' || (await pollUntilTrue(areVisible, deadlineAtMs))
    ? VISIBLE
    : failed('it has read on a replica, where commits are visible that no synchronous standby has acknowledged');
}

/**
 * Without the replica, any transaction that is running on the primary may be one whose commit the replica showed.
 * Returns true if each has ended in time, or was seen doing something else.
 */
async function waitForRunningTransactions(primary: WalPositionMonitor): Promise<boolean> {
  let ids = '';
  const areNoneLeft = async (): Promise<boolean> => {
    ids = (await primary.run(MAY_BE_COMMITTING, [ids]))[0]?.[0] ?? '';
    return ids === '';
  };
  return await pollUntilTrue(areNoneLeft, performance.now() + RUNNING_TRANSACTIONS_TIMEOUT_MS);
}

async function pollUntilTrue(test: () => Promise<boolean>, deadlineAtMs: number): Promise<boolean> {
  for (let retries = 0; !(await test()); retries++) {
    if (performance.now() >= deadlineAtMs) return false;
    await sleep(backoffMs(retries, 1, MAX_BACKOFF_MS));
  }
  return true;
}
