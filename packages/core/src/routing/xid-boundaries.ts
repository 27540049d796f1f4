// Remembers the XID boundaries of recent promotions and restarts. A boundary is the first transaction ID of which the server had no record; IDs from there on may have been reused, so pg_xact_status() cannot be trusted for them.

import type { Restart } from '../cluster/state.ts';
import type { Topology } from './topology.ts';

/** Number of failovers, and of restarts, to remember. The status of an in-doubt commit is checked soon after the loss or never. */
const MAX_TIMELINES = 100;

/** A start time later than that of any server to which a commit was sent. */
const UNKNOWN_LIFE = Number.POSITIVE_INFINITY;

/** What a transaction ID reveals about its commit. `gone`: it was rolled back, and the ID may now belong to another transaction. `ask`: pg_xact_status() on the current primary is accurate. `unknown`: the boundary is not known. */
export type XidVerdict = 'gone' | 'ask' | 'unknown';

/** The XID boundary at which each timeline began (see `MemberReport`). If several failovers happen between a commit and its status check, the boundary of the first one applies. */
export class XidBoundaries {
  readonly #byTimeline = new Map<number, string>();
  /** The latest postmaster start time seen for each timeline's primary. */
  readonly #lastLifeMs = new Map<number, number>();
  readonly #restarts: (Restart & { readonly timeline: number })[] = [];

  /** Records the boundary, restart and start time that a topology reports for its primary. */
  note({ primary, xidBoundary, restart, startedAtMs, restartsOn }: Topology): void {
    if (restartsOn !== undefined) remember(this.#lastLifeMs, restartsOn, UNKNOWN_LIFE);
    if (primary.kind === 'absent') return;
    if (startedAtMs !== undefined) remember(this.#lastLifeMs, primary.server.timeline, startedAtMs);
    if (restart !== undefined && this.#restarts.at(-1)?.before !== restart.before) {
      if (this.#restarts.length >= MAX_TIMELINES) this.#restarts.shift();
      this.#restarts.push({ ...restart, timeline: primary.server.timeline });
    }
    if (xidBoundary !== undefined) remember(this.#byTimeline, primary.server.timeline, xidBoundary);
  }

  /** Classifies the ID (xid8, in decimal) of a transaction that ran on an earlier primary's timeline. */
  judge(id: string, timeline: number, topology: Topology): XidVerdict {
    const boundary = this.#after(timeline, topology);
    if (boundary === null) return 'unknown';
    return BigInt(id) >= BigInt(boundary) ? 'gone' : 'ask';
  }

  /**
   * Classifies the ID against the restarts of the transaction's own primary, which may have reused IDs before the next primary saw them.
   * @param serverStartedAtMs The postmaster start time when the commit was sent, or null if unknown.
   */
  judgeByRestarts(id: string, timeline: number, lifeMs: number | null): XidVerdict {
    const first = this.#restarts.find(each => each.timeline === timeline && (lifeMs === null || each.before >= lifeMs));
    // An agent that was lost together with its server reports no restart, so compare start times instead.
    if (first === undefined) return lifeMs === null || (this.#lastLifeMs.get(timeline) ?? lifeMs) === lifeMs ? 'ask' : 'unknown';
    if (first.before !== lifeMs) return 'unknown';
    return BigInt(id) >= BigInt(first.xidBoundary) ? 'gone' : 'ask';
  }

  /** Returns the boundary at which the current history forked from this timeline, or null if it is unknown. */
  #after(timeline: number, { primary, history }: Topology): string | null {
    if (primary.kind === 'absent') return null;
    const timelines = [...history.map(fork => fork.timeline), primary.server.timeline];
    const at = timelines.indexOf(timeline);
    return at < 0 ? null : (this.#byTimeline.get(timelines[at + 1] ?? -1) ?? null);
  }
}

function remember<T>(byTimeline: Map<number, T>, timeline: number, value: T): void {
  byTimeline.set(timeline, value);
  if (byTimeline.size > MAX_TIMELINES) byTimeline.delete(byTimeline.keys().next().value as number);
}
