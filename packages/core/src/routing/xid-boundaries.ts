// Remembers the XID boundaries of recent promotions and restarts. A boundary is the first transaction ID of which the
// promoted or restarted server had no record. IDs at or above the boundary may have been reused, so pg_xact_status()
// cannot be trusted for those IDs.
//
// The router needs the boundaries to find the status of in-doubt commits, which are commits that got no response
// because the server was lost.

import type { PrimaryRestart } from '../cluster/state.ts';
import type { Topology } from './topology.ts';

/**
 * Number of failovers, and of restarts, to remember. Older entries are not needed, because the router checks an
 * in-doubt commit soon after losing the server.
 */
const MAX_ENTRIES = 100;

/**
 * Recorded as the start time of a primary that is restarting. This value differs from every real start time, so every
 * in-doubt commit on that primary counts as sent before a restart.
 */
const UNKNOWN_START_TIME = Number.POSITIVE_INFINITY;

/**
 * The result of comparing an in-doubt transaction's ID with an XID boundary.
 *
 * - `rolled-back`: the transaction was lost, and its ID may now belong to another transaction.
 * - `query-status`: the ID was not reused, so pg_xact_status() on the current primary is accurate.
 * - `unknown`: the boundary is not known.
 */
export type InDoubtXidClassification = 'rolled-back' | 'query-status' | 'unknown';

/**
 * Stores the XID boundary at which each timeline began, and the boundary of each restart of a primary. If several
 * failovers happen between a commit and its status check, the boundary of the first failover applies.
 */
export class XidBoundaryHistory {
  readonly #boundaryByTimeline = new Map<number, string>();
  /** The latest postmaster start time seen for each timeline's primary. */
  readonly #lastStartedAtMs = new Map<number, number>();
  readonly #restarts: (PrimaryRestart & { readonly timeline: number })[] = [];

  /** Records the boundary, restart and start time that a topology reports for its primary. */
  record({ primary, xidBoundary, restart, startedAtMs, restartsOn }: Topology): void {
    if (restartsOn !== undefined) setAndEvictOldest(this.#lastStartedAtMs, restartsOn, UNKNOWN_START_TIME);
    if (primary.kind === 'absent') return;
    if (startedAtMs !== undefined) setAndEvictOldest(this.#lastStartedAtMs, primary.server.timeline, startedAtMs);
    if (restart !== undefined && this.#restarts.at(-1)?.before !== restart.before) {
      if (this.#restarts.length >= MAX_ENTRIES) this.#restarts.shift();
      this.#restarts.push({ ...restart, timeline: primary.server.timeline });
    }
    if (xidBoundary !== undefined) setAndEvictOldest(this.#boundaryByTimeline, primary.server.timeline, xidBoundary);
  }

  /** Classifies the ID (xid8, in decimal) of a transaction that ran on an earlier primary's timeline. */
  classifyAfterFailover(xid: string, timeline: number, topology: Topology): InDoubtXidClassification {
    const boundary = this.#findBoundaryAfter(timeline, topology);
    if (boundary === null) return 'unknown';
    return BigInt(xid) >= BigInt(boundary) ? 'rolled-back' : 'query-status';
  }

  /**
   * Classifies a transaction ID against the restarts of the primary that ran the transaction.
   *
   * This check is needed even after a failover. The old primary may have restarted, lost the transaction and assigned
   * the same ID to a second transaction. The new primary would then report the status of the second transaction.
   *
   * @param serverStartedAtMs The start time of the postmaster to which the commit was sent, or null if unknown.
   */
  classifyAfterRestarts(xid: string, timeline: number, serverStartedAtMs: number | null): InDoubtXidClassification {
    const firstRestart = this.#restarts.find(
      candidate =>
        candidate.timeline === timeline && (serverStartedAtMs === null || candidate.before >= serverStartedAtMs),
    );
    // No restart was reported. A restart may still have happened, if the agent was lost before it could report the
    // restart. A changed postmaster start time reveals that case.
    if (firstRestart === undefined)
      return serverStartedAtMs === null ||
        (this.#lastStartedAtMs.get(timeline) ?? serverStartedAtMs) === serverStartedAtMs
        ? 'query-status'
        : 'unknown';
    if (firstRestart.before !== serverStartedAtMs) return 'unknown';
    return BigInt(xid) >= BigInt(firstRestart.xidBoundary) ? 'rolled-back' : 'query-status';
  }

  /**
   * Returns the XID boundary of the timeline that succeeded `timeline` in the current history, or null if it is
   * unknown.
   */
  #findBoundaryAfter(timeline: number, { primary, history }: Topology): string | null {
    if (primary.kind === 'absent') return null;
    const timelines = [...history.map(fork => fork.timeline), primary.server.timeline];
    const index = timelines.indexOf(timeline);
    return index < 0 ? null : (this.#boundaryByTimeline.get(timelines[index + 1] ?? -1) ?? null);
  }
}

function setAndEvictOldest<T>(byTimeline: Map<number, T>, timeline: number, value: T): void {
  byTimeline.set(timeline, value);
  if (byTimeline.size > MAX_ENTRIES) byTimeline.delete(byTimeline.keys().next().value as number);
}
