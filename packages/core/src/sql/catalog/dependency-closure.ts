// Computes the transitive closure of a database's dependency graph. A view that calls a function that writes needs the
// primary, for example, and so does everything that uses the view. The same propagation applies to session side effects
// and to dependence on the current time.

import { type SessionSideEffect, worseSideEffect } from '../statement/side-effects.ts';
import type { DependencyRow } from './queries.ts';

/** The effects of one database object itself, without those of the objects it depends on. */
export interface DirectEffects {
  readonly primaryReason: string | null;
  readonly sideEffects: SessionSideEffect;
  /** True if the object reads the current time. */
  readonly dependsOnTime?: boolean;
}

/** The effects of using a database object, including those of everything it depends on. */
export interface TransitiveEffects {
  /** The human-readable dependency path to something that needs the primary, or null if a replica can do all of it. */
  readonly primaryReason: string | null;
  readonly sideEffects: SessionSideEffect;
  /** True if the result depends on the current time. */
  readonly dependsOnTime?: boolean;
}

/** The effects of an object that can be used on a replica and has no session side effects. */
export const NO_EFFECTS: TransitiveEffects = { primaryReason: null, sideEffects: 'nothing' };

/** Maximum number of objects shown in a dependency path. The final reason is always shown. */
const MAX_PATH_STEPS = 4;

/** The transitive effects of every object in a database. */
export interface DependencyClosure {
  getEffects(id: string): TransitiveEffects;
  /** The worst session side effect of any object. */
  readonly worstSideEffect: SessionSideEffect;
}

/**
 * Propagates effects backwards along the dependency edges, in time linear in their number. All objects in a cycle get the effects of the whole cycle. If several paths lead to an object that needs the primary, the shortest is reported.
 *
 * @param getDisplayName Returns an object's display name, or an empty string if it has none.
 */
export function computeDependencyClosure(
  nodes: ReadonlyMap<string, DirectEffects>,
  edges: readonly DependencyRow[],
  getLabel: (id: string) => string,
): DependencyClosure {
  const dependents = new Map<string, string[]>();
  for (const [from, to] of edges) {
    const known = dependents.get(to);
    if (known === undefined) dependents.set(to, [from]);
    else known.push(from);
  }
  const nextSteps = findPathsToPrimaryOnly(nodes, dependents);
  const sideEffectsById = new Map<string, SessionSideEffect>();
  for (const level of ['unknown', 'state', 'transaction'] as const)
    propagateSideEffect(nodes, dependents, sideEffectsById, level);
  const timeDependent = findDependents(dependents, nodes, ({ dependsOnTime }) => dependsOnTime === true);
  return {
    getEffects: id => {
      const sideEffects = sideEffectsById.get(id) ?? 'nothing';
      const dependsOnTime = timeDependent.has(id);
      if (nextSteps.has(id))
        return { primaryReason: formatPath(id, nextSteps, nodes, getLabel), sideEffects, dependsOnTime };
      return sideEffects === 'nothing' && !dependsOnTime
        ? NO_EFFECTS
        : { primaryReason: null, sideEffects, dependsOnTime };
    },
    worstSideEffect: [...sideEffectsById.values()].reduce(worseSideEffect, 'nothing'),
  };
}

/**
 * Maps each object that needs the primary to the next object on the path to the cause, or to null if it is the cause
 * itself.
 */
function findPathsToPrimaryOnly(
  nodes: ReadonlyMap<string, DirectEffects>,
  dependents: ReadonlyMap<string, readonly string[]>,
): ReadonlyMap<string, string | null> {
  const nextSteps = new Map<string, string | null>();
  for (const [id, { primaryReason }] of nodes) if (primaryReason !== null) nextSteps.set(id, null);
  // Map iteration visits entries added during the loop, which makes this a breadth-first search.
  for (const id of nextSteps.keys())
    for (const from of dependents.get(id) ?? []) if (!nextSteps.has(from)) nextSteps.set(from, id);
  return nextSteps;
}

function propagateSideEffect(
  nodes: ReadonlyMap<string, DirectEffects>,
  dependents: ReadonlyMap<string, readonly string[]>,
  found: Map<string, SessionSideEffect>,
  level: SessionSideEffect,
): void {
  for (const id of findDependents(dependents, nodes, ({ sideEffects }) => sideEffects === level))
    found.set(id, worseSideEffect(found.get(id) ?? 'nothing', level));
}

/** Returns the matching objects and everything that depends on them. */
function findDependents(
  dependents: ReadonlyMap<string, readonly string[]>,
  nodes: ReadonlyMap<string, DirectEffects>,
  matches: (node: DirectEffects) => boolean,
): ReadonlySet<string> {
  const reached = new Set<string>();
  for (const [id, node] of nodes) if (matches(node)) reached.add(id);
  // Set iteration visits elements added during the loop.
  for (const id of reached) for (const from of dependents.get(id) ?? []) reached.add(from);
  return reached;
}

function formatPath(
  id: string,
  nextSteps: ReadonlyMap<string, string | null>,
  nodes: ReadonlyMap<string, DirectEffects>,
  getLabel: (id: string) => string,
): string {
  const steps: string[] = [];
  for (let at: string | null = id; at !== null; ) {
    const label = getLabel(at);
    if (label !== '' && steps.at(-1) !== label && steps.length < MAX_PATH_STEPS) steps.push(label);
    const next: string | null = nextSteps.get(at) ?? null;
    if (next === null) steps.push(nodes.get(at)?.primaryReason ?? '');
    at = next;
  }
  return steps.join(' → ');
}
