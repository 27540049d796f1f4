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

/** The run of a primary on which a transaction was lost. `startedAtMs` is its postmaster's start time, if known. */
export interface LostServerRun {
  readonly term: number;
  readonly startedAtMs: number | null;
}

/**
 * Stores the XID boundary at which each timeline began, and the boundary of each restart of a primary. If several
 * failovers happen between a commit and its status check, the boundary of the first failover applies.
 */
export class XidBoundaryHistory {
  readonly #boundaryByTimeline = new Map<number, string>();
  /** The latest postmaster start time seen for each timeline's primary. */
  readonly #lastStartedAtMs = new Map<number, number>();
  readonly #firstOpenXidByTimeline = new Map<number, string>();
  readonly #timelineByTerm = new Map<number, number>();
  /** The last seen value of {@link Topology.crashRestart}. Undefined before the first topology of a running cluster. */
  #crashRestart: string | null | undefined;
  /** For each timeline, the start time of the last postmaster that is known to have crashed and been restarted. */
  readonly #crashedStartedAtMs = new Map<number, number>();
  readonly #restarts: (PrimaryRestart & { readonly timeline: number })[] = [];

  /** Records the boundary, restart and start time that a topology reports for its primary. */
  record(topology: Topology): void {
    const { term, primary, xidBoundary, firstOpenXid, restart, startedAtMs, restartsOn } = topology;
    this.#recordCrashRestart(topology);
    if (restartsOn !== undefined) setAndEvictOldest(this.#lastStartedAtMs, restartsOn, UNKNOWN_START_TIME);
    if (primary.kind === 'absent') return;
    if (startedAtMs !== undefined) setAndEvictOldest(this.#lastStartedAtMs, primary.server.timeline, startedAtMs);
    if (restart !== undefined && this.#restarts.at(-1)?.before !== restart.before) {
      if (this.#restarts.length >= MAX_ENTRIES) this.#restarts.shift();
      this.#restarts.push({ ...restart, timeline: primary.server.timeline });
    }
    if (xidBoundary !== undefined) setAndEvictOldest(this.#boundaryByTimeline, primary.server.timeline, xidBoundary);
    if (firstOpenXid !== undefined)
      setAndEvictOldest(this.#firstOpenXidByTimeline, primary.server.timeline, firstOpenXid);
    setAndEvictOldest(this.#timelineByTerm, term, primary.server.timeline);
  }

  #recordCrashRestart({ term, crashRestart }: Topology): void {
    if (term === 0) return;
    const isNew = this.#crashRestart !== undefined && this.#crashRestart !== crashRestart?.checkpointLsn;
    this.#crashRestart = crashRestart?.checkpointLsn ?? null;
    if (!isNew || crashRestart === undefined) return;
    const { timeline } = crashRestart;
    setAndEvictOldest(this.#crashedStartedAtMs, timeline, this.#lastStartedAtMs.get(timeline) ?? UNKNOWN_START_TIME);
  }

  /**
   * Returns the first transaction ID (xid8, in decimal) that a router's client could get after this run of a primary
   * had ended. Returns null if the run has not ended, or if the ID is unknown.
   */
  findFirstXidAfter({ term, startedAtMs }: LostServerRun, topology: Topology): string | null {
    const timeline = this.#timelineByTerm.get(term);
    if (timeline === undefined) return null;
    const restart = this.#findRestartAfter(timeline, startedAtMs);
    if (restart !== 'none') return restart === 'unknown' ? null : restart.xidBoundary;
    // The history of an externally managed cluster is unknown. No other timeline can lie between consecutive numbers.
    return this.#firstOpenXidByTimeline.get(findNextTimeline(timeline, topology) ?? timeline + 1) ?? null;
  }

  /** Classifies the ID (xid8, in decimal) of a transaction that ran on an earlier primary's timeline. */
  classifyAfterFailover(xid: string, timeline: number, topology: Topology): InDoubtXidClassification {
    const boundary = this.#boundaryByTimeline.get(findNextTimeline(timeline, topology) ?? -1);
    if (boundary === undefined) return 'unknown';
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
    const restart = this.#findRestartAfter(timeline, serverStartedAtMs);
    if (restart === 'unknown') return 'unknown';
    return restart !== 'none' && BigInt(xid) >= BigInt(restart.xidBoundary) ? 'rolled-back' : 'query-status';
  }

  /** Returns the restart that ended this run of the timeline's primary, or `unknown` if there may have been one. */
  #findRestartAfter(timeline: number, serverStartedAtMs: number | null): PrimaryRestart | 'none' | 'unknown' {
    const firstRestart = this.#restarts.find(
      candidate =>
        candidate.timeline === timeline && (serverStartedAtMs === null || candidate.before >= serverStartedAtMs),
    );
    if (firstRestart !== undefined) return firstRestart.before === serverStartedAtMs ? firstRestart : 'unknown';
    // The agent may have been lost before it could report the restart. The cluster state or a changed postmaster start
    // time reveals that case.
    const crashedStartedAtMs = this.#crashedStartedAtMs.get(timeline);
    if (crashedStartedAtMs !== undefined && (serverStartedAtMs ?? 0) <= crashedStartedAtMs) return 'unknown';
    const lastStartedAtMs = this.#lastStartedAtMs.get(timeline) ?? serverStartedAtMs;
    return serverStartedAtMs === null || lastStartedAtMs === serverStartedAtMs ? 'none' : 'unknown';
  }
}

/** Returns the timeline that succeeded `timeline` in the current history, or null if there is none. */
function findNextTimeline(timeline: number, { primary, history }: Topology): number | null {
  if (primary.kind === 'absent') return null;
  const timelines = [...history.map(fork => fork.timeline), primary.server.timeline];
  const index = timelines.indexOf(timeline);
  return index < 0 ? null : (timelines[index + 1] ?? null);
}

function setAndEvictOldest<T>(byTimeline: Map<number, T>, timeline: number, value: T): void {
  byTimeline.set(timeline, value);
  if (byTimeline.size > MAX_ENTRIES) byTimeline.delete(byTimeline.keys().next().value as number);
}
