// Reads a database's system catalog for SQL classification. The reader is a generator that yields queries, so that the
// caller performs the I/O.

import { getBuiltinCategory, PRIMARY_ONLY_BUILTINS } from '../builtins/functions.ts';
import { analyzeFunctionSource, type FunctionSourceAnalysis, getBuiltinSideEffectLevel } from './function-source.ts';
import {
  type BuiltinCallRow,
  buildBuiltinCallsQuery,
  buildFunctionSourcesQuery,
  buildRelationNamesQuery,
  CATALOG_FINGERPRINT_QUERY,
  type CatalogRows,
  DEPENDENCY_QUERIES,
  type DependencyEdgeRow,
  DISABLE_NESTED_LOOPS_SQL,
  FUNCTIONS_QUERY,
  type FunctionRow,
  type FunctionSourceRow,
  OPERATORS_QUERY,
  type OperatorRow,
  RELATIONS_QUERY,
  type RelationGroupRow,
  type RelationNameRow,
  TYPES_QUERY,
  type TypeRow,
} from './queries.ts';

/** The lowest OID of an object that was created after initdb (FirstNormalObjectId in access/transam.h). */
const FIRST_NORMAL_OBJECT_ID = 16384;
/**
 * Number of function bodies fetched and analyzed per query. Small batches keep the analysis from blocking the event
 * loop for long.
 */
const SOURCE_BATCH_SIZE = 50;

const BUILTINS_WITH_SIDE_EFFECTS: readonly string[] = PRIMARY_ONLY_BUILTINS.filter(
  name => getBuiltinSideEffectLevel(name) !== 'nothing',
);

/**
 * The results of analyzing function bodies, keyed by the function's OID and version. The cache pays off because most
 * functions are unchanged when the catalog is read again.
 */
export type FunctionSourceAnalysisCache = Map<string, FunctionSourceAnalysis>;

/**
 * Yields the catalog queries one by one and returns the collected rows. The caller runs each query on a connection with
 * `search_path = pg_catalog` and passes the query's single result value to `next()`.
 *
 * The analysis of an unchanged function is taken from `cache`. On return, `cache` holds entries only for the current
 * version of each function.
 */
export function* readCatalog(cache: FunctionSourceAnalysisCache): Generator<string, CatalogRows, string | null> {
  yield DISABLE_NESTED_LOOPS_SQL;
  const fingerprint = (yield CATALOG_FINGERPRINT_QUERY) ?? '';
  const relations = parseRows<RelationGroupRow>(yield RELATIONS_QUERY);
  const functions = parseRows<FunctionRow>(yield FUNCTIONS_QUERY).filter(
    ([id, , name]) => id >= FIRST_NORMAL_OBJECT_ID || getBuiltinCategory(name) === null,
  );
  const operators = parseRows<OperatorRow>(yield OPERATORS_QUERY);
  const types = parseRows<TypeRow>(yield TYPES_QUERY);
  const dependencies: DependencyEdgeRow[] = [];
  for (const query of DEPENDENCY_QUERIES)
    for (const edge of parseRows<DependencyEdgeRow>(yield query)) dependencies.push(edge);
  const builtinCalls = parseRows<BuiltinCallRow>(
    yield buildBuiltinCallsQuery(PRIMARY_ONLY_BUILTINS, BUILTINS_WITH_SIDE_EFFECTS),
  );
  const relationIds = new Set(
    [...dependencies.flat(), ...builtinCalls.map(([from]) => from)]
      .filter(endpoint => /^[rw]/.test(endpoint))
      .map(endpoint => Number(endpoint.slice(1))),
  );
  const relationNames =
    relationIds.size === 0 ? [] : parseRows<RelationNameRow>(yield buildRelationNamesQuery([...relationIds]));
  const functionAnalyses = yield* readAndAnalyzeFunctionSources(functions, cache);
  return {
    fingerprint,
    relations,
    functions,
    operators,
    types,
    dependencies,
    builtinCalls,
    relationNames,
    sourceFacts: functionAnalyses,
  };
}

function* readAndAnalyzeFunctionSources(
  functions: readonly FunctionRow[],
  cache: FunctionSourceAnalysisCache,
): Generator<string, ReadonlyMap<number, FunctionSourceAnalysis>, string | null> {
  const sourceFunctionsById = new Map(
    functions.filter(([, , , kind]) => kind === 'source').map(row => [row[0], row] as const),
  );
  const cacheKey = (id: number): string => `${id} ${sourceFunctionsById.get(id)?.[4]}`;
  const analysesById = new Map<number, FunctionSourceAnalysis>();
  const uncachedIds: number[] = [];
  for (const id of sourceFunctionsById.keys()) {
    const cached = cache.get(cacheKey(id));
    if (cached === undefined) uncachedIds.push(id);
    else analysesById.set(id, cached);
  }
  for (let batchStart = 0; batchStart < uncachedIds.length; batchStart += SOURCE_BATCH_SIZE) {
    for (const [id, source, settings] of parseRows<FunctionSourceRow>(
      yield buildFunctionSourcesQuery(uncachedIds.slice(batchStart, batchStart + SOURCE_BATCH_SIZE)),
    )) {
      analysesById.set(
        id,
        analyzeFunctionSource(source, sourceFunctionsById.get(id)?.[6] === 'sql' ? 'sql' : 'plpgsql', settings ?? []),
      );
    }
  }
  cache.clear();
  for (const [id, source] of analysesById) cache.set(cacheKey(id), source);
  return analysesById;
}

const parseRows = <Row>(json: string | null): readonly Row[] => JSON.parse(json ?? '[]') as readonly Row[];
