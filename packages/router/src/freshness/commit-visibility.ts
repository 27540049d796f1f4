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
import { currentTimeline, hasReachedLsnFloor, type Topology } from '@understudy/core/routing';
import { START_TIME_SQL, type WalPositionMonitor } from './position-monitor.ts';
import type { PositionTracker } from './position-tracker.ts';
import type { ReplicaRun } from './replica-poll.ts';

/** `no-primary` means that the caller must wait for a primary and ask again. */
export type VisibilityOutcome =
  | { readonly kind: 'visible' }
  | { readonly kind: 'no-primary' }
  | { readonly kind: 'failed'; readonly reason: string };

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

/**
 * Selects a replica's start time, its replay position, and the IDs of the transactions that are committed there but
 * invisible in a snapshot of the primary. pg_xact_status() refuses an ID that the server has not seen yet.
 */
const buildReplicaQuery = (snapshot: string): string => `
  SELECT ${START_TIME_SQL}, pg_last_wal_replay_lsn(), (
    SELECT array_agg(id) FROM (
      SELECT pg_snapshot_xip(theirs)
      UNION ALL SELECT generate_series(pg_snapshot_xmax(theirs)::text::int8, ours::text::int8 - 1)::text::xid8
    ) AS hidden (id) WHERE CASE WHEN id < ours THEN pg_xact_status(id) = 'committed' END)
  FROM (VALUES ('${snapshot}'::pg_snapshot, pg_snapshot_xmax(pg_current_snapshot()))) AS snapshots (theirs, ours)`;

const RUNNING_TRANSACTIONS = "FROM pg_locks WHERE locktype = 'transactionid' AND granted";

/** One comparison of a replica with the primary. All transactions that ask before it starts use its result. */
interface Comparison {
  readonly primary: WalPositionMonitor;
  readonly topology: Topology;
  readonly hiddenIds: Promise<HiddenIds>;
  hasStarted: boolean;
}

/** Compares the commits of a replica with those of the primary, over the router's own connections. */
export class CommitVisibility {
  readonly #positions: PositionTracker;
  readonly #latestComparisons = new WeakMap<ReplicaRun, Comparison>();

  constructor(positions: PositionTracker) {
    this.#positions = positions;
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
      if (topology.primary.kind !== 'open' || primary === undefined) return NO_PRIMARY;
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
    const snapshot = await primary.fetchSnapshot();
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
