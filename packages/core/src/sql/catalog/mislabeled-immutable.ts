// Detects functions that are declared IMMUTABLE but are not. PostgreSQL folds their results into cached plans, so such
// plans must not be shared between clients.

import type { CatalogFunction } from './catalog-index.ts';
import { EFFECTIVELY_IMMUTABLE_FUNCTIONS } from './extensions.ts';

/**
 * Returns true if a function can return different results for the same arguments because it reads the time, a setting,
 * a privilege or a table. The functions that it calls are not considered. A function whose source is not analyzed, such
 * as one of an extension, is judged by its declaration.
 */
export function isMutableItself(
  { name, kind, isImmutable, analysis }: CatalogFunction,
  isRelationName: (name: string) => boolean,
): boolean {
  if (kind !== 'source') return !isImmutable && !EFFECTIVELY_IMMUTABLE_FUNCTIONS.has(name);
  if (analysis === null || analysis.dependsOnContext || analysis.mayUseAnyRelation) return true;
  const { identifiers } = analysis;
  return (identifiers.has('from') || identifiers.has('table')) && [...identifiers].some(isRelationName);
}
