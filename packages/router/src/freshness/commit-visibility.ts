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
import type { BackendConnection } from '../backend/connection.ts';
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
const buildReplicaQuery = (snapshot: string): string =>
  `SELECT ${START_TIME_SQL}, pg_last_wal_replay_lsn(), ARRAY(${selectHiddenCommits(`'${snapshot}'`)})`;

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

const RUNNING_TRANSACTIONS = "FROM pg_locks WHERE locktype = 'transactionid' AND granted";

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
    if (monitor === null) return null;
    const { snapshot } = await primary.probePrimary();
    const timeline = topology.replicas.find(({ id }) => id === replica.member)?.timeline;
    const rows = await queryWithin(monitor, buildReplicaQuery(snapshot), REPLICA_TIMEOUT_MS);
    const [startTime, lsn, ids] = rows[0] ?? [];
    if (startTime !== replica.startTime) return startTime === undefined ? null : RESTARTED;
    // The replica has been promoted, so it is its own primary.
    if (timeline === undefined) return '{}';
    const position = { timeline, lsn: parseLsn(lsn ?? '0/0') };
    const hasDiverged =
      topology.term !== replica.term &&
      !hasReachedLsnFloor(position, { timeline: currentTimeline(topology), lsn: 1n }, topology);
    return hasDiverged ? null : (ids ?? '{}');
  }
}

async function waitUntilVisible(
  primary: WalPositionMonitor,
  ids: string,
  deadlineAtMs: number,
): Promise<VisibilityOutcome> {
  const condition = `SELECT bool_and(pg_visible_in_snapshot(id, pg_current_snapshot())) FROM unnest('${ids}'::xid8[]) id`;
  return ids === '{}' || (await pollUntilTrue(primary, condition, deadlineAtMs))
    ? VISIBLE
    : failed('it has read on a replica, where commits are visible that no synchronous standby has acknowledged');
}

/**
 * Without the replica, any transaction that is running on the primary may be one whose commit the replica showed.
 * Returns true if all of them have ended in time.
 */
async function waitForRunningTransactions(primary: WalPositionMonitor): Promise<boolean> {
  const ids = await queryValue(primary, `SELECT array_agg(transactionid) ${RUNNING_TRANSACTIONS}`);
  const condition = `SELECT count(*) = 0 ${RUNNING_TRANSACTIONS} AND transactionid = ANY ('${ids}'::xid[])`;
  return ids === null || (await pollUntilTrue(primary, condition, performance.now() + RUNNING_TRANSACTIONS_TIMEOUT_MS));
}

async function pollUntilTrue(monitor: WalPositionMonitor, sql: string, deadlineAtMs: number): Promise<boolean> {
  for (let retries = 0; (await queryValue(monitor, sql)) !== 't'; retries++) {
    if (performance.now() >= deadlineAtMs) return false;
    await sleep(backoffMs(retries, 1, MAX_BACKOFF_MS));
  }
  return true;
}

const queryValue = async (monitor: WalPositionMonitor, sql: string): Promise<string | null> =>
  (await monitor.query(sql))[0]?.[0] ?? null;

/** Returns no rows if the query fails or takes longer than `timeoutMs`. */
function queryWithin(monitor: WalPositionMonitor, sql: string, timeoutMs: number): Promise<(string | null)[][]> {
  return new Promise(resolve => {
    const timer = setTimeout(resolve, timeoutMs, []);
    void monitor
      .query(sql)
      .catch(() => [])
      .then(rows => {
        clearTimeout(timer);
        resolve(rows);
      });
  });
}
