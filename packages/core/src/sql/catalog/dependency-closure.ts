// Computes the transitive closure of a database's dependency graph. For example, if a function writes, then a view that
// calls the function needs the primary, and so does everything that uses the view. Session side effects and dependence
// on the current time propagate in the same way.

import { maxSideEffectLevel, type SideEffectLevel } from '../statement/side-effects.ts';
import type { DependencyEdgeRow } from './queries.ts';

/** The effects of one database object itself, excluding the effects of the objects that it depends on. */
export interface DirectEffects {
  /** Why the object needs the primary, or null if it can be used on a replica. */
  readonly primaryReason: string | null;
  readonly sideEffects: SideEffectLevel;
  /** True if the object reads the current time. */
  readonly dependsOnTime?: boolean;
  /** True for an unlogged relation, and for code that may use one without naming it. */
  readonly usesUnloggedData?: boolean;
}

/** The effects of using a database object, including the effects of everything that the object depends on. */
export interface TransitiveEffects {
  /**
   * Why the object needs the primary, as a human-readable dependency path to the cause. Null if the object can be used
   * on a replica.
   */
  readonly primaryReason: string | null;
  readonly sideEffects: SideEffectLevel;
  /** True if the result depends on the current time. */
  readonly dependsOnTime?: boolean;
  /** True if the rows of an unlogged relation may be read or written. */
  readonly usesUnloggedData?: boolean;
}

/** The effects of an object that can be used on a replica and has no session side effects. */
export const NO_EFFECTS: TransitiveEffects = { primaryReason: null, sideEffects: 'nothing' };

/**
 * Maximum number of objects shown in a dependency path. The `primaryReason` that ends the path does not count, and is
 * always shown.
 */
const MAX_PATH_STEPS = 4;

/** The transitive effects of every object in a database. */
export interface DependencyClosure {
  getEffects(id: string): TransitiveEffects;
  /** The worst session side effect of any object. */
  readonly worstSideEffect: SideEffectLevel;
}

/**
 * Propagates effects from each object to the objects that depend on it, in time linear in the number of edges. All
 * objects in a cycle get the effects of the whole cycle. If several paths lead to an object that needs the primary, the
 * shortest path is reported.
 *
 * @param getDisplayName Returns an object's display name, or an empty string if the object has none.
 */
export function computeDependencyClosure(
  nodes: ReadonlyMap<string, DirectEffects>,
  edges: readonly DependencyEdgeRow[],
  getDisplayName: (id: string) => string,
): DependencyClosure {
  const dependents = new Map<string, string[]>();
  for (const [from, to] of edges) {
    const existing = dependents.get(to);
    if (existing === undefined) dependents.set(to, [from]);
    else existing.push(from);
  }
  const nextIdOnPath = findPathsToPrimaryOnlyObjects(nodes, dependents);
  const sideEffectsById = new Map<string, SideEffectLevel>();
  for (const level of ['unknown', 'state', 'transaction'] as const)
    propagateSideEffect(nodes, dependents, sideEffectsById, level);
  const timeDependent = findMatchesAndDependents(dependents, nodes, ({ dependsOnTime }) => dependsOnTime === true);
  const unlogged = findMatchesAndDependents(dependents, nodes, ({ usesUnloggedData }) => usesUnloggedData === true);
  return {
    getEffects: id => {
      const sideEffects = sideEffectsById.get(id) ?? 'nothing';
      const dependsOnTime = timeDependent.has(id);
      if (nextIdOnPath.has(id))
        return {
          primaryReason: formatPath(id, nextIdOnPath, nodes, getDisplayName),
          sideEffects,
          dependsOnTime,
          ...(unlogged.has(id) && { usesUnloggedData: true }),
        };
      return sideEffects === 'nothing' && !dependsOnTime
        ? NO_EFFECTS
        : { primaryReason: null, sideEffects, dependsOnTime };
    },
    worstSideEffect: [...sideEffectsById.values()].reduce(maxSideEffectLevel, 'nothing'),
  };
}

/**
 * Maps each object that needs the primary to the next object on the path to the cause. The object that is the cause
 * maps to null.
 */
function findPathsToPrimaryOnlyObjects(
  nodes: ReadonlyMap<string, DirectEffects>,
  dependents: ReadonlyMap<string, readonly string[]>,
): ReadonlyMap<string, string | null> {
  const nextIdOnPath = new Map<string, string | null>();
  for (const [id, { primaryReason }] of nodes) if (primaryReason !== null) nextIdOnPath.set(id, null);
  // Map iteration visits entries added during the loop, which makes this a breadth-first search.
  for (const id of nextIdOnPath.keys())
    for (const from of dependents.get(id) ?? []) if (!nextIdOnPath.has(from)) nextIdOnPath.set(from, id);
  return nextIdOnPath;
}

function propagateSideEffect(
  nodes: ReadonlyMap<string, DirectEffects>,
  dependents: ReadonlyMap<string, readonly string[]>,
  sideEffectsById: Map<string, SideEffectLevel>,
  level: SideEffectLevel,
): void {
  for (const id of findMatchesAndDependents(dependents, nodes, ({ sideEffects }) => sideEffects === level))
    sideEffectsById.set(id, maxSideEffectLevel(sideEffectsById.get(id) ?? 'nothing', level));
}

/** Returns the matching objects and everything that depends on them. */
function findMatchesAndDependents(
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
  nextIdOnPath: ReadonlyMap<string, string | null>,
  nodes: ReadonlyMap<string, DirectEffects>,
  getDisplayName: (id: string) => string,
): string {
  const steps: string[] = [];
  for (let currentId: string | null = id; currentId !== null; ) {
    const displayName = getDisplayName(currentId);
    if (displayName !== '' && steps.at(-1) !== displayName && steps.length < MAX_PATH_STEPS) steps.push(displayName);
    const next: string | null = nextIdOnPath.get(currentId) ?? null;
    if (next === null) steps.push(nodes.get(currentId)?.primaryReason ?? '');
    currentId = next;
  }
  return steps.join(' → ');
}
