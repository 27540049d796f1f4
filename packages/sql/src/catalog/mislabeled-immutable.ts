// Detects functions that are declared IMMUTABLE but are not. PostgreSQL folds their results into cached plans, so such
// plans must not be shared between clients.

import type { FunctionBehavior } from '../builtins/extensions.ts';
import type { CatalogFunction } from './catalog-index.ts';

/**
 * Returns true if a function can return different results for the same arguments because it reads the time, a setting,
 * a privilege or a table. The functions that it calls are not considered. A function whose source is not analyzed, such
 * as one of an extension, is judged by its declaration.
 */
export function isMutableItself(
  { kind, isImmutable, analysis }: CatalogFunction,
  behavior: FunctionBehavior | null,
  isRelationName: (name: string) => boolean,
): boolean {
  if (kind !== 'source') return !isImmutable && behavior !== 'immutable';
  if (analysis === null || analysis.dependsOnContext || analysis.mayUseAnyRelation) return true;
  const { identifiers } = analysis;
  return (identifiers.has('from') || identifiers.has('table')) && [...identifiers].some(isRelationName);
}
