// Remembers the XID boundaries of recent promotions and restarts. A boundary is the first transaction ID of which the
// server had no record; IDs from there on may have been reused, so pg_xact_status() cannot be trusted for them.

import type { PrimaryRestart } from '../cluster/state.ts';
import type { Topology } from './topology.ts';

/**
 * Number of failovers, and of restarts, to remember. The status of an in-doubt commit is checked soon after the loss or
 * never.
 */
const MAX_TIMELINES = 100;

/** A start time later than that of any server to which a commit was sent. */
const UNKNOWN_START_TIME = Number.POSITIVE_INFINITY;

/**
 * What a transaction ID reveals about its commit. `gone`: it was rolled back, and the ID may now belong to another
 * transaction. `ask`: pg_xact_status() on the current primary is accurate. `unknown`: the boundary is not known.
 */
export type XidClassification = 'gone' | 'ask' | 'unknown';

/**
 * The XID boundary at which each timeline began (see `MemberReport`). If several failovers happen between a commit and
 * its status check, the boundary of the first one applies.
 */
export class XidBoundaries {
  readonly #byTimeline = new Map<number, string>();
  /** The latest postmaster start time seen for each timeline's primary. */
  readonly #lastStartedAtMs = new Map<number, number>();
  readonly #restarts: (PrimaryRestart & { readonly timeline: number })[] = [];

  /** Records the boundary, restart and start time that a topology reports for its primary. */
  record({ primary, xidBoundary, restart, startedAtMs, restartsOn }: Topology): void {
    if (restartsOn !== undefined) setBounded(this.#lastStartedAtMs, restartsOn, UNKNOWN_START_TIME);
    if (primary.kind === 'absent') return;
    if (startedAtMs !== undefined) setBounded(this.#lastStartedAtMs, primary.server.timeline, startedAtMs);
    if (restart !== undefined && this.#restarts.at(-1)?.before !== restart.before) {
      if (this.#restarts.length >= MAX_TIMELINES) this.#restarts.shift();
      this.#restarts.push({ ...restart, timeline: primary.server.timeline });
    }
    if (xidBoundary !== undefined) setBounded(this.#byTimeline, primary.server.timeline, xidBoundary);
  }

  /** Classifies the ID (xid8, in decimal) of a transaction that ran on an earlier primary's timeline. */
  classifyAfterFailover(id: string, timeline: number, topology: Topology): XidClassification {
    const boundary = this.#findBoundaryAfter(timeline, topology);
    if (boundary === null) return 'unknown';
    return BigInt(id) >= BigInt(boundary) ? 'gone' : 'ask';
  }

  /**
   * Classifies the ID against the restarts of the transaction's own primary, which may have reused IDs before the next
   * primary saw them.
   * @param serverStartedAtMs The postmaster start time when the commit was sent, or null if unknown.
   */
  classifyAfterRestarts(id: string, timeline: number, serverStartedAtMs: number | null): XidClassification {
    const first = this.#restarts.find(
      each => each.timeline === timeline && (serverStartedAtMs === null || each.before >= serverStartedAtMs),
    );
    // An agent that was lost together with its server reports no restart, so compare start times instead.
    if (first === undefined)
      return serverStartedAtMs === null ||
        (this.#lastStartedAtMs.get(timeline) ?? serverStartedAtMs) === serverStartedAtMs
        ? 'ask'
        : 'unknown';
    if (first.before !== serverStartedAtMs) return 'unknown';
    return BigInt(id) >= BigInt(first.xidBoundary) ? 'gone' : 'ask';
  }

  /** Returns the boundary at which the current history forked from this timeline, or null if it is unknown. */
  #findBoundaryAfter(timeline: number, { primary, history }: Topology): string | null {
    if (primary.kind === 'absent') return null;
    const timelines = [...history.map(fork => fork.timeline), primary.server.timeline];
    const at = timelines.indexOf(timeline);
    return at < 0 ? null : (this.#byTimeline.get(timelines[at + 1] ?? -1) ?? null);
  }
}

function setBounded<T>(byTimeline: Map<number, T>, timeline: number, value: T): void {
  byTimeline.set(timeline, value);
  if (byTimeline.size > MAX_TIMELINES) byTimeline.delete(byTimeline.keys().next().value as number);
}
