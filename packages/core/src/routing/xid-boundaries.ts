import type { Restart } from '../cluster/state.ts';
import type { Topology } from './topology.ts';

/** Failovers, and restarts, that are remembered: a commit is asked for soon after it was lost, or never. */
const MAX_TIMELINES = 100;

/** Later than any that a commit was sent to. */
const UNKNOWN_LIFE = Number.POSITIVE_INFINITY;

/** `gone`: it is rolled back, whatever has the ID now; `ask`: pg_xact_status() of the present primary tells the truth. */
export type XidVerdict = 'gone' | 'ask' | 'unknown';

/**
 * The transaction IDs that each primary had seen when its timeline began (see MemberReport), by that timeline. Several failovers may lie between a commit and the
 * question what has become of it: what counts is the first after it.
 */
export class XidBoundaries {
  readonly #byTimeline = new Map<number, string>();
  /** When the last life began that each timeline's primary was seen in. */
  readonly #lastLifeMs = new Map<number, number>();
  readonly #restarts: (Restart & { readonly timeline: number })[] = [];

  /** Takes in what a topology says of its own primary. */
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

  /** What has become of a transaction of an earlier primary, as far as its ID (xid8, in decimal) says it. */
  judge(id: string, timeline: number, topology: Topology): XidVerdict {
    const boundary = this.#after(timeline, topology);
    if (boundary === null) return 'unknown';
    return BigInt(id) >= BigInt(boundary) ? 'gone' : 'ask';
  }

  /** The same by the restarts of its own primary, which gave IDs out again before the next one saw them. `lifeMs`: when the life began that it was sent to; null: not known. */
  judgeByRestarts(id: string, timeline: number, lifeMs: number | null): XidVerdict {
    const first = this.#restarts.find(each => each.timeline === timeline && (lifeMs === null || each.before >= lifeMs));
    // An agent that was lost together with its server tells of no restart.
    if (first === undefined) return lifeMs === null || (this.#lastLifeMs.get(timeline) ?? lifeMs) === lifeMs ? 'ask' : 'unknown';
    if (first.before !== lifeMs) return 'unknown';
    return BigInt(id) >= BigInt(first.xidBoundary) ? 'gone' : 'ask';
  }

  /** The boundary where the present history left this timeline; null: it is not known. */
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
