// Reads a database's catalog. It is written as a generator of queries, so that the caller performs the I/O.

import { builtinRole, NOT_FOR_REPLICAS } from '../builtins.ts';
import {
  ASK_EDGES,
  ASK_FINGERPRINT,
  ASK_FUNCTIONS,
  ASK_OPERATORS,
  ASK_RELATIONS,
  ASK_TYPES,
  askBuiltins,
  askLabels,
  askSources,
  type BuiltinRow,
  type Catalog,
  type EdgeRow,
  type FunctionRow,
  type LabelRow,
  type OperatorRow,
  PREPARE_TO_ASK,
  type RelationRow,
  type SourceRow,
  type TypeRow,
} from './questions.ts';
import { builtinLeaves, readSource, type SourceFacts } from './source-code.ts';

/** From access/transam.h. */
const FIRST_OF_USERS = 16384;
/** Number of function sources analyzed per query, which keeps the event loop from being blocked for long. */
const SOURCES_AT_ONCE = 50;

const LEAVING_BUILTINS: readonly string[] = NOT_FOR_REPLICAS.filter(name => builtinLeaves(name) !== 'nothing');

/** Analyzed function sources, keyed by OID and version. Most functions are unchanged when the catalog is read again. */
export type SourceCache = Map<string, SourceFacts>;

/**
 * Yields the catalog queries one by one and returns the collected rows. The caller runs each query on a connection with `search_path = pg_catalog` and passes its single result value back in.
 *
 * Unchanged function sources are taken from `cache`, which afterwards holds exactly the current ones.
 */
export function* readCatalog(cache: SourceCache): Generator<string, Catalog, string | null> {
  yield PREPARE_TO_ASK;
  const fingerprint = (yield ASK_FINGERPRINT) ?? '';
  const relations = rows<RelationRow>(yield ASK_RELATIONS);
  const functions = rows<FunctionRow>(yield ASK_FUNCTIONS).filter(([id, , name]) => id >= FIRST_OF_USERS || builtinRole(name) === null);
  const operators = rows<OperatorRow>(yield ASK_OPERATORS);
  const types = rows<TypeRow>(yield ASK_TYPES);
  const edges: EdgeRow[] = [];
  for (const question of ASK_EDGES) for (const edge of rows<EdgeRow>(yield question)) edges.push(edge);
  const builtins = rows<BuiltinRow>(yield askBuiltins(NOT_FOR_REPLICAS, LEAVING_BUILTINS));
  const named = new Set(
    [...edges.flat(), ...builtins.map(([from]) => from)].filter(end => /^[rw]/.test(end)).map(end => Number(end.slice(1))),
  );
  const labels = named.size === 0 ? [] : rows<LabelRow>(yield askLabels([...named]));
  const sources = yield* readSources(functions, cache);
  return { fingerprint, relations, functions, operators, types, edges, builtins, labels, sources };
}

function* readSources(
  functions: readonly FunctionRow[],
  cache: SourceCache,
): Generator<string, ReadonlyMap<number, SourceFacts>, string | null> {
  const wanted = new Map(functions.filter(([, , , kind]) => kind === 'source').map(row => [row[0], row] as const));
  const keyOf = (id: number): string => `${id} ${wanted.get(id)?.[4]}`;
  const sources = new Map<number, SourceFacts>();
  const unread: number[] = [];
  for (const id of wanted.keys()) {
    const known = cache.get(keyOf(id));
    if (known === undefined) unread.push(id);
    else sources.set(id, known);
  }
  for (let at = 0; at < unread.length; at += SOURCES_AT_ONCE) {
    for (const [id, source, settings] of rows<SourceRow>(yield askSources(unread.slice(at, at + SOURCES_AT_ONCE)))) {
      sources.set(id, readSource(source, wanted.get(id)?.[6] === 'sql' ? 'sql' : 'plpgsql', settings ?? []));
    }
  }
  cache.clear();
  for (const [id, source] of sources) cache.set(keyOf(id), source);
  return sources;
}

const rows = <Row>(json: string | null): readonly Row[] => JSON.parse(json ?? '[]') as readonly Row[];
