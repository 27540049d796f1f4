// Detects functions that are declared IMMUTABLE but are not. PostgreSQL folds their results into cached plans, so such
// plans must not be shared between clients.

import { EFFECTIVELY_IMMUTABLE_FUNCTIONS } from './extensions.ts';
import type { FunctionSourceAnalysis } from './function-source.ts';
import type { CatalogRows, FunctionRow } from './queries.ts';

/** Maps for looking up functions, operators and relations by name. */
interface NameLookup {
  /** For each function name, the IDs of the functions with that name. An ID is `f` followed by the function's OID. */
  readonly functionIdsByName: ReadonlyMap<string, readonly string[]>;
  /** For each operator name, the IDs of the functions that implement such an operator. */
  readonly operatorFunctionIdsByName: ReadonlyMap<string, readonly string[]>;
  /** For each relation name, the schemas that contain such a relation. */
  readonly schemasByRelation: ReadonlyMap<string, readonly string[]>;
}

/**
 * Returns true if any function declared immutable can return different results for the same arguments. That is the case
 * if the function reads the time, a setting, a privilege or a table, either directly or through another function.
 */
export function hasMislabeledImmutableFunction(catalog: CatalogRows, names: NameLookup): boolean {
  const rows = new Map(catalog.functions.map(row => [`f${row[0]}`, row]));
  const isMutableById = new Map<string, boolean>();
  const isMutable = (id: string): boolean => {
    const cached = isMutableById.get(id);
    if (cached !== undefined) return cached;
    // Store a provisional "immutable" first, so that a recursive call does not loop forever. A recursive function is
    // then classified by the rest of its body.
    isMutableById.set(id, false);
    const row = rows.get(id);
    const isMutableResult =
      row !== undefined &&
      (row[3] === 'source'
        ? isSourceMutable(catalog.sourceFacts.get(row[0]), names, isMutable)
        : !isAssumedImmutable(row));
    isMutableById.set(id, isMutableResult);
    return isMutableResult;
  };
  return catalog.functions.some(row => row[7] && row[3] === 'source' && isMutable(`f${row[0]}`));
}

/**
 * Returns true if the function is declared immutable or is listed in `EFFECTIVELY_IMMUTABLE_FUNCTIONS`. This test is
 * used for functions whose source is not analyzed, such as those of an extension or in another language.
 */
const isAssumedImmutable = ([, , name, , , , , isImmutable]: FunctionRow): boolean =>
  isImmutable || EFFECTIVELY_IMMUTABLE_FUNCTIONS.has(name);

function isSourceMutable(
  analysis: FunctionSourceAnalysis | undefined,
  { functionIdsByName, operatorFunctionIdsByName, schemasByRelation }: NameLookup,
  isMutable: (id: string) => boolean,
): boolean {
  if (analysis === undefined || analysis.dependsOnContext || analysis.mayUseAnyRelation) return true;
  const mayReadTables = analysis.identifiers.has('from') || analysis.identifiers.has('table');
  if (mayReadTables && [...analysis.identifiers].some(word => schemasByRelation.has(word))) return true;
  const calledFunctionIds = [...analysis.calledNames].flatMap(name => functionIdsByName.get(name) ?? []);
  const operatorFunctionIds = [...analysis.operators].flatMap(name => operatorFunctionIdsByName.get(name) ?? []);
  return [...calledFunctionIds, ...operatorFunctionIds].some(isMutable);
}
