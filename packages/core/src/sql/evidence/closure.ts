// Computes the transitive closure of a database's dependency graph. A view that calls a function that writes needs the primary, for example, and so does everything that uses the view. The same propagation applies to session side effects and to dependence on the current time.

import type { EdgeRow } from './questions.ts';
import { type Leftover, worse } from '../leftover.ts';

/** The effects of one database object itself, without those of the objects it depends on. */
export interface Thing {
  readonly harm: string | null;
  readonly leaves: Leftover;
  /** True if the object reads the current time. */
  readonly asksTime?: boolean;
}

/** The effects of using a database object, including those of everything it depends on. */
export interface Outcome {
  /** The human-readable dependency path to something that needs the primary, or null if a replica can do all of it. */
  readonly harm: string | null;
  readonly leaves: Leftover;
  /** True if the result depends on the current time. */
  readonly asksTime?: boolean;
}

/** The effects of an object that can be used on a replica and has no session side effects. */
export const HARMLESS: Outcome = { harm: null, leaves: 'nothing' };

/** Maximum number of objects shown in a dependency path. The final reason is always shown. */
const MAX_STEPS = 4;

/** The transitive effects of every object in a database. */
export interface Closure {
  outcomeOf(id: string): Outcome;
  /** The worst session side effect of any object. */
  readonly worstLeftover: Leftover;
}

/**
 * Propagates effects backwards along the dependency edges, in time linear in their number. All objects in a cycle get the effects of the whole cycle. Of several paths the shortest is reported.
 * @param getLabel Returns an object's display name, or an empty string if it has none.
 */
export function closure(things: ReadonlyMap<string, Thing>, edges: readonly EdgeRow[], labelOf: (id: string) => string): Closure {
  const sources = new Map<string, string[]>();
  for (const [from, to] of edges) {
    const known = sources.get(to);
    if (known === undefined) sources.set(to, [from]);
    else known.push(from);
  }
  const ways = harmfulWays(things, sources);
  const leftovers = new Map<string, Leftover>();
  for (const what of ['unknown', 'state', 'transaction'] as const) spread(things, sources, leftovers, what);
  const askers = reaching(sources, things, ({ asksTime }) => asksTime === true);
  return {
    outcomeOf: id => {
      const leaves = leftovers.get(id) ?? 'nothing';
      const asksTime = askers.has(id);
      if (ways.has(id)) return { harm: wayOf(id, ways, things, labelOf), leaves, asksTime };
      return leaves === 'nothing' && !asksTime ? HARMLESS : { harm: null, leaves, asksTime };
    },
    worstLeftover: [...leftovers.values()].reduce(worse, 'nothing'),
  };
}

/** Maps each object that needs the primary to the next object on the path to the cause, or to null if it is the cause itself. */
function harmfulWays(
  things: ReadonlyMap<string, Thing>,
  sources: ReadonlyMap<string, readonly string[]>,
): ReadonlyMap<string, string | null> {
  const ways = new Map<string, string | null>();
  for (const [id, { harm }] of things) if (harm !== null) ways.set(id, null);
  // Map iteration visits entries added during the loop, which makes this a breadth-first search.
  for (const id of ways.keys()) for (const from of sources.get(id) ?? []) if (!ways.has(from)) ways.set(from, id);
  return ways;
}

function spread(
  things: ReadonlyMap<string, Thing>,
  sources: ReadonlyMap<string, readonly string[]>,
  found: Map<string, Leftover>,
  what: Leftover,
): void {
  for (const id of reaching(sources, things, ({ leaves }) => leaves === what)) found.set(id, worse(found.get(id) ?? 'nothing', what));
}

/** Returns the matching objects and everything that depends on them. */
function reaching(
  sources: ReadonlyMap<string, readonly string[]>,
  things: ReadonlyMap<string, Thing>,
  isMeant: (thing: Thing) => boolean,
): ReadonlySet<string> {
  const reached = new Set<string>();
  for (const [id, thing] of things) if (isMeant(thing)) reached.add(id);
  // Set iteration visits elements added during the loop.
  for (const id of reached) for (const from of sources.get(id) ?? []) reached.add(from);
  return reached;
}

function wayOf(
  id: string,
  ways: ReadonlyMap<string, string | null>,
  things: ReadonlyMap<string, Thing>,
  labelOf: (id: string) => string,
): string {
  const steps: string[] = [];
  for (let at: string | null = id; at !== null; ) {
    const label = labelOf(at);
    if (label !== '' && steps.at(-1) !== label && steps.length < MAX_STEPS) steps.push(label);
    const next: string | null = ways.get(at) ?? null;
    if (next === null) steps.push(things.get(at)?.harm ?? '');
    at = next;
  }
  return steps.join(' → ');
}
