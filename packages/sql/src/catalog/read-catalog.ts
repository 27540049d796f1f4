// Reads the changes to a database's system catalog. The reader is a generator that yields queries, so that the caller
// performs the I/O.

import { getBuiltinCategory } from '../builtins/functions.ts';
import {
  ACCESS_PART,
  BUILTIN_RANGE,
  CATALOG_ACTIVITY_QUERY,
  CATALOG_FINGERPRINT_QUERY,
  FIRST_NORMAL_OID,
  type FingerprintRow,
  findChangedParts,
  GLOBAL_PART,
  planOidSpans,
} from './catalog-fingerprint.ts';
import type { CatalogChanges, CatalogIndex } from './catalog-index.ts';
import { analyzeFunctionSource, type FunctionSourceAnalysis } from './function-source.ts';
import {
  buildFunctionSourcesQuery,
  buildGlobalQuery,
  buildObjectsQuery,
  type FunctionRow,
  type FunctionSourceRow,
  type GlobalRows,
  type ObjectRows,
  PREFER_INDEXES_SQL,
  PREFER_SCANS_SQL,
} from './queries.ts';
import { ACCESS_QUERY, type AccessRows } from './role-access.ts';

/**
 * Number of function bodies fetched and analyzed per query. Small batches keep the analysis from blocking the event
 * loop for long.
 */
const SOURCE_BATCH_SIZE = 50;

/** Sets up a connection for polls. The frequent queries are prepared, because planning is most of their cost. */
export const PREPARE_CATALOG_POLLS_SQL: string = `PREPARE catalog_activity AS ${CATALOG_ACTIVITY_QUERY};
  PREPARE catalog_fingerprint AS ${CATALOG_FINGERPRINT_QUERY};
  PREPARE catalog_objects (oid, oid) AS ${buildObjectsQuery()}`;
/** Runs {@link CATALOG_ACTIVITY_QUERY}. */
export const READ_CATALOG_ACTIVITY_SQL = 'EXECUTE catalog_activity';
const READ_FINGERPRINT_SQL = `BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; SET LOCAL search_path = pg_catalog;
  ${PREFER_SCANS_SQL}; EXECUTE catalog_fingerprint`;

type Reader<Result> = Generator<string, Result, string | null>;

/**
 * Yields queries one by one, and returns how the catalog differs from `index`, or null if it does not. The caller runs
 * the queries on one idle connection that has run {@link PREPARE_CATALOG_POLLS_SQL}, and passes the first value that
 * each returns to `next()`, or null if there is none. All queries run in one transaction, so the result describes one
 * moment.
 *
 * Throws if a result is missing or malformed. The transaction is then still open, so close the connection.
 *
 * @param onFingerprint Called as soon as the fingerprint shows whether anything has changed.
 */
export function* readCatalogChanges(
  index: CatalogIndex,
  onFingerprint?: (hasChanged: boolean) => void,
): Reader<CatalogChanges | null> {
  const changes = yield* readChangedParts(index, onFingerprint);
  yield 'COMMIT';
  return changes;
}

function* readChangedParts(
  index: CatalogIndex,
  onFingerprint?: (hasChanged: boolean) => void,
): Reader<CatalogChanges | null> {
  const fingerprintRows = yield* query<readonly FingerprintRow[]>(READ_FINGERPRINT_SQL);
  const fingerprint = new Map(fingerprintRows.map(([part, rowCount, hash]) => [part, { rowCount, hash }]));
  if (![BUILTIN_RANGE, GLOBAL_PART, ACCESS_PART].every(part => fingerprint.has(part)))
    throw new Error('the fingerprint of the catalog is incomplete');
  const changedParts = findChangedParts(index.fingerprint, fingerprint);
  onFingerprint?.(changedParts.size > 0);
  if (changedParts.size === 0) return null;
  const access = changedParts.has(ACCESS_PART) ? yield* query<AccessRows>(ACCESS_QUERY) : null;
  const global = changedParts.has(GLOBAL_PART) ? yield* query<GlobalRows>(buildGlobalQuery()) : null;
  const objects: ObjectRows[] = [];
  const analyses = new Map<number, FunctionSourceAnalysis | null>();
  for (const { first, last } of planOidSpans(fingerprint, changedParts)) {
    const rows = yield* query<ObjectRows>(`${PREFER_INDEXES_SQL}; EXECUTE catalog_objects ('${first}', '${last}')`);
    const functions = rows.functions.filter(([id, , name]) => id >= FIRST_NORMAL_OID || !getBuiltinCategory(name));
    objects.push({ ...rows, functions });
    yield* analyzeFunctions(functions, index, analyses);
  }
  return { fingerprint, changedParts, access, global, objects, analyses };
}

/** Adds the analysis of each function's source to `analyses`. Unchanged functions are taken from the index. */
function* analyzeFunctions(
  functions: readonly FunctionRow[],
  index: CatalogIndex,
  analyses: Map<number, FunctionSourceAnalysis | null>,
): Reader<void> {
  const changed: FunctionRow[] = [];
  for (const row of functions) {
    const [id, , , kind, version] = row;
    if (kind !== 'source') continue;
    const known = index.functions.get(`f${id}`);
    if (known?.version === version && known.kind === kind) analyses.set(id, known.analysis);
    else changed.push(row);
  }
  for (let start = 0; start < changed.length; start += SOURCE_BATCH_SIZE) {
    const languages = new Map(changed.slice(start, start + SOURCE_BATCH_SIZE).map(row => [row[0], row[6]]));
    const rows = yield* query<readonly FunctionSourceRow[]>(buildFunctionSourcesQuery([...languages.keys()]));
    if (rows.length !== languages.size) throw new Error('the sources of some functions are missing');
    for (const [id, source, settings, firstParameter] of rows) {
      const language = languages.get(id) === 'sql' ? 'sql' : 'plpgsql';
      analyses.set(
        id,
        source === null ? null : analyzeFunctionSource(source, language, settings ?? [], firstParameter),
      );
    }
  }
}

function* query<Result>(sql: string): Reader<Result> {
  const json = yield sql;
  if (json === null) throw new Error('a catalog query returned no result');
  return JSON.parse(json) as Result;
}
