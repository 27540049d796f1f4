// The queries that read one database's catalog, from which a `CatalogSnapshot` (a cached summary of the catalog) is
// built. Each query returns a single text value, usually JSON, and requires `search_path = pg_catalog`.
//
// User-defined objects have OIDs from 16384 (FirstNormalObjectId in access/transam.h). pg_depend records dependencies
// on system views (OIDs from 12000), but not on built-in functions.

import { PARSER_SETTINGS } from '../builtins/parser-settings.ts';
import { SERVER_SPECIFIC_SETTINGS } from '../builtins/server-settings.ts';
import type { FunctionSourceAnalysis } from './function-source.ts';

/**
 * Runs before the catalog queries. ANALYZE may not have run on the catalogs yet, and without statistics the planner
 * could choose slow nested loops.
 */
export const DISABLE_NESTED_LOOPS_SQL = 'SET enable_nestloop = off';

/**
 * Returns a fingerprint of the user-defined catalog rows. The fingerprint changes whenever there is a change to
 * user-defined code, or to a dependency that leads to such code.
 *
 * For relations, the relevant columns are hashed instead of the row version (xmin), because every TRUNCATE creates a
 * new version of the pg_class row. Temporary tables are excluded: they change constantly, and a `CatalogSnapshot` never
 * lists them. The fingerprint also covers the settings that affect parsing, because after such a setting changes,
 * prepared statements still hold constants that were parsed under the old value.
 */
export const CATALOG_FINGERPRINT_QUERY: string = `SELECT concat_ws(' ',
  (SELECT sum(xmin::text::int8) FROM pg_proc WHERE oid >= 16384),
  (SELECT sum(xmin::text::int8) FROM pg_rewrite WHERE oid >= 16384),
  (SELECT sum(xmin::text::int8) FROM pg_policy),
  (SELECT sum(xmin::text::int8) FROM pg_operator WHERE oid >= 16384),
  (SELECT sum(xmin::text::int8) FROM pg_cast WHERE oid >= 16384),
  (SELECT sum(xmin::text::int8) FROM pg_constraint
    WHERE oid >= 16384 AND contype IN ('c', 'f') AND conrelid NOT IN (SELECT oid FROM pg_class WHERE oid >= 16384 AND relpersistence = 't')),
  (SELECT sum(xmin::text::int8) FROM pg_type WHERE oid >= 16384 AND (typdefaultbin IS NOT NULL OR typtype IN ('d', 'r', 'm', 'e'))),
  (SELECT sum(hashtext(concat_ws(' ', oid, relnamespace, relpersistence, relam, relname))) FROM pg_class
    WHERE oid >= 16384 AND relpersistence <> 't' AND relkind NOT IN ('i', 'I', 't')),
  (SELECT sum(xmin::text::int8) FROM pg_depend
    WHERE refclassid IN ('pg_proc'::regclass, 'pg_operator'::regclass, 'pg_type'::regclass) AND refobjid >= 16384 AND classid = 'pg_class'::regclass
      AND objid NOT IN (SELECT oid FROM pg_class WHERE oid >= 16384 AND relpersistence = 't')),
  (SELECT sum(xmin::text::int8) FROM pg_inherits),
  (SELECT sum(xmin::text::int8) FROM pg_enum),
  (SELECT sum(xmin::text::int8) FROM pg_trigger),
  (SELECT sum(xmin::text::int8) FROM pg_event_trigger),
  (SELECT sum(xmin::text::int8) FROM pg_namespace WHERE oid >= 16384),
  (SELECT max(oid) FROM pg_attrdef), (SELECT max(oid) FROM pg_amproc), (SELECT max(oid) FROM pg_amop),
  ${[...PARSER_SETTINGS].map(name => `current_setting('${name}')`).join(', ')})`;

/**
 * The kind of a relation whose contents differ between servers, or an empty string for any other relation. `storage` is
 * a table with an access method other than heap.
 */
export type NonReplicatedRelationKind = '' | 'sequence' | 'foreign' | 'unlogged' | 'storage';

/** All relations of one kind in one schema. `names` is separated by U+0001. */
export type RelationGroupRow = readonly [schema: string, kind: NonReplicatedRelationKind, names: string];

export const RELATIONS_QUERY = `SELECT json_agg(json_build_array(schema, kind, names)) FROM (
  SELECT n.nspname AS schema, k.kind, string_agg(c.relname, chr(1)) AS names
  FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
    CROSS JOIN LATERAL (SELECT CASE WHEN c.relkind = 'S' THEN 'sequence' WHEN c.relkind = 'f' THEN 'foreign' WHEN c.relpersistence = 'u' THEN 'unlogged'
      WHEN c.relam NOT IN (0, 2) THEN 'storage' ELSE '' END AS kind) k
  WHERE c.relkind IN ('r', 'p', 'v', 'm', 'f', 'S') AND c.relpersistence <> 't' AND n.nspname <> 'pg_toast'
  GROUP BY 1, 2) r`;

/**
 * How a function is treated, based on its pg_proc row.
 *
 * - `source`: written in SQL or PL/pgSQL, so the source is analyzed.
 * - `trusted`: assumed to have no effects of its own. This covers immutable extension functions, stable extension
 *   functions without readable source, aliases of non-volatile built-in functions, and aggregates. An aggregate gets
 *   the effects of its support functions.
 * - `trigger`: a volatile extension trigger function, assumed to affect only rows.
 * - `volatile`: any other extension function, or a volatile built-in function.
 * - `opaque`: written in a language that is not analyzed.
 * - `session-variables`: like `opaque`, but also uses variables that outlive the call.
 */
export type FunctionKind = 'source' | 'trusted' | 'volatile' | 'trigger' | 'opaque' | 'session-variables';

/** Matches the variables of PL/Perl, PL/Python, PL/Tcl and PL/v8 that live as long as the connection. */
const SESSION_VARIABLE_PATTERN = '_SHARED|\\m(GD|SD|global|our)\\M|globalThis';

/**
 * One function. `version` changes whenever the function does. `isCallableAsField` is true if the function can be called
 * with field notation (`row.name`).
 */
export type FunctionRow = readonly [
  id: number,
  schema: string,
  name: string,
  kind: FunctionKind,
  version: string,
  isCallableAsField: boolean,
  language: string,
  isImmutable: boolean,
];

/**
 * Lists the user-defined functions and the volatile built-in functions. The built-ins are included because a new
 * PostgreSQL version may add functions that are missing from Understudy's own list.
 */
export const FUNCTIONS_QUERY: string = `SELECT json_agg(json_build_array(p.oid::int8, n.nspname, p.proname,
    CASE WHEN p.oid < 16384 THEN 'volatile'
      WHEN p.prokind = 'a' THEN 'trusted'
      WHEN e.objid IS NOT NULL AND p.provolatile = 'i' THEN 'trusted'
      WHEN l.lanname IN ('sql', 'plpgsql') THEN 'source'
      WHEN e.objid IS NOT NULL AND p.provolatile = 's' THEN 'trusted'
      WHEN e.objid IS NOT NULL THEN CASE p.prorettype WHEN 'trigger'::regtype THEN 'trigger' ELSE 'volatile' END
      WHEN l.lanname = 'internal' AND EXISTS (SELECT 1 FROM pg_proc own WHERE own.oid < 16384 AND own.prosrc = p.prosrc AND own.provolatile <> 'v') THEN 'trusted'
      WHEN l.lanname NOT IN ('c', 'internal') AND p.prosrc ~ '${SESSION_VARIABLE_PATTERN}' THEN 'session-variables'
      ELSE 'opaque' END,
    p.xmin::text, p.pronargs > 0 AND p.pronargs - p.pronargdefaults <= 1 AND (t.typtype IN ('c', 'd', 'p') OR p.provariadic <> 0), l.lanname, p.provolatile = 'i'))
  FROM pg_proc p JOIN pg_namespace n ON n.oid = p.pronamespace JOIN pg_language l ON l.oid = p.prolang
    LEFT JOIN pg_type t ON t.oid = p.proargtypes[0]
    LEFT JOIN (SELECT DISTINCT objid FROM pg_depend WHERE classid = 'pg_proc'::regclass AND deptype = 'e') e ON e.objid = p.oid
  WHERE p.oid >= 16384 OR (p.provolatile = 'v' AND p.prokind = 'f' AND p.prorettype <> 'trigger'::regtype)`;

/** A function's source. `settings` holds its SET clauses as `name=value`. */
export type FunctionSourceRow = readonly [id: number, source: string, settings: readonly string[] | null];

/** Builds the query for the sources of the given functions. Sources longer than 50,000 characters are omitted. */
export const buildFunctionSourcesQuery = (
  ids: readonly number[],
): string => `SELECT json_agg(json_build_array(oid::int8, source, proconfig)) FROM (
  SELECT oid, proconfig, CASE WHEN prosqlbody IS NULL THEN prosrc ELSE pg_get_function_sqlbody(oid) END AS source FROM pg_proc WHERE oid = ANY('{${ids.join()}}')) p
  WHERE length(source) <= 50000`;

/** A user-defined operator and the function that implements it. */
export type OperatorRow = readonly [schema: string, name: string, functionId: number];

export const OPERATORS_QUERY = `SELECT json_agg(json_build_array(n.nspname, o.oprname, o.oprcode::oid::int8))
  FROM pg_operator o JOIN pg_namespace n ON n.oid = o.oprnamespace WHERE o.oid >= 16384`;

/**
 * A type that can run user-defined code in a cast or a comparison, such as a domain or a type with user-defined casts
 * or operators. Enums are listed too, so that an enum name that exists in several schemas is recognized as ambiguous.
 */
export type TypeRow = readonly [id: number, schema: string, name: string];

export const TYPES_QUERY = `SELECT json_agg(json_build_array(t.oid::int8, n.nspname, t.typname)) FROM pg_type t JOIN pg_namespace n ON n.oid = t.typnamespace
  WHERE (t.oid >= 16384 AND (t.typtype IN ('d', 'r', 'm', 'e') OR (t.typtype = 'b' AND t.typelem = 0)
      OR t.typrelid IN (SELECT oid FROM pg_class WHERE relkind = 'c' AND oid >= 16384)))
    OR t.oid IN (SELECT unnest(ARRAY[castsource, casttarget]) FROM pg_cast WHERE oid >= 16384)`;

/**
 * A dependency edge. An endpoint is a letter and an OID: `r` for reading a relation, `w` for writing to it, `f` for a
 * function and `t` for a type. `*` alone stands for any statement and `d` for any DDL.
 */
export type DependencyEdgeRow = readonly [from: string, to: string];

const DEPENDENCIES_CTE = `WITH deps AS MATERIALIZED (
    SELECT classid, objid, CASE refclassid WHEN 'pg_type'::regclass THEN 't' || refobjid WHEN 'pg_proc'::regclass THEN 'f' || refobjid
        ELSE 'f' || (SELECT oprcode::oid FROM pg_operator WHERE oid = refobjid) END AS target
      FROM pg_depend
      WHERE refclassid IN ('pg_proc'::regclass, 'pg_operator'::regclass, 'pg_type'::regclass) AND refobjid >= 16384 AND deptype IN ('n', 'a')
    UNION
    SELECT classid, objid, 'r' || refobjid FROM pg_depend
      WHERE classid IN ('pg_rewrite'::regclass, 'pg_policy'::regclass, 'pg_proc'::regclass) AND refclassid = 'pg_class'::regclass AND objid >= 16384 AND deptype = 'n')`;

/** The queries that together return all {@link DependencyEdgeRow}s. */
export const DEPENDENCY_QUERIES: readonly string[] = [
  `${DEPENDENCIES_CTE} SELECT json_agg(json_build_array(node, target)) FROM (
    SELECT DISTINCT CASE WHEN r.ev_type = '1' AND c.relkind <> 'm' THEN 'r' ELSE 'w' END || r.ev_class AS node, target
      FROM deps JOIN pg_rewrite r ON r.oid = objid JOIN pg_class c ON c.oid = r.ev_class WHERE classid = 'pg_rewrite'::regclass
    UNION ALL SELECT 'w' || r.ev_class, 'w' || substr(target, 2) FROM deps JOIN pg_rewrite r ON r.oid = objid JOIN pg_class c ON c.oid = r.ev_class
      WHERE classid = 'pg_rewrite'::regclass AND target LIKE 'r%' AND (r.ev_type <> '1' OR c.relkind = 'v')
    UNION ALL SELECT 'r' || p.polrelid, target FROM deps JOIN pg_policy p ON p.oid = objid WHERE classid = 'pg_policy'::regclass
    UNION ALL SELECT CASE a.attgenerated WHEN 'v' THEN 'r' ELSE 'w' END || d.adrelid, target
      FROM deps JOIN pg_attrdef d ON d.oid = objid JOIN pg_attribute a ON a.attrelid = d.adrelid AND a.attnum = d.adnum WHERE classid = 'pg_attrdef'::regclass
    UNION ALL SELECT CASE c.contypid WHEN 0 THEN 'w' || c.conrelid ELSE 't' || c.contypid END, target
      FROM deps JOIN pg_constraint c ON c.oid = objid WHERE classid = 'pg_constraint'::regclass
    UNION ALL SELECT 'w' || t.tgrelid, target FROM deps JOIN pg_trigger t ON t.oid = objid WHERE classid = 'pg_trigger'::regclass
    UNION ALL SELECT CASE WHEN i.indrelid IS NULL THEN 'r' || objid ELSE 'w' || i.indrelid END, target
      FROM deps LEFT JOIN pg_index i ON i.indexrelid = objid WHERE classid = 'pg_class'::regclass
    UNION ALL SELECT CASE classid WHEN 'pg_type'::regclass THEN 't' ELSE 'f' END || objid, target
      FROM deps WHERE classid IN ('pg_type'::regclass, 'pg_proc'::regclass)) e WHERE node <> target`,
  // Every table has a row type and every type has an array type. Only those that another object uses are included.
  `WITH used AS MATERIALIZED (SELECT DISTINCT refobjid FROM pg_depend WHERE refclassid = 'pg_type'::regclass AND refobjid >= 16384 AND deptype = 'n')
  SELECT json_agg(json_build_array(node, target)) FROM (
    SELECT 't' || unnest(ARRAY[castsource, casttarget]) AS node, 'f' || castfunc AS target FROM pg_cast WHERE castfunc >= 16384
    UNION ALL SELECT 'r' || typrelid, 'f' || castfunc FROM pg_cast JOIN pg_type t ON t.oid = castsource WHERE castfunc >= 16384 AND typrelid <> 0 AND castcontext <> 'e'
    UNION ALL SELECT '*', 'f' || castfunc FROM pg_cast WHERE castfunc >= 16384 AND castsource < 16384 AND castcontext <> 'e'
    UNION ALL SELECT '*', 'f' || p.oid FROM pg_amproc JOIN pg_proc p ON p.oid = amproc JOIN pg_language l ON l.oid = prolang
      WHERE amproclefttype < 16384 AND lanname IN ('sql', 'plpgsql')
    UNION ALL SELECT 't' || amproclefttype, 'f' || amproc::oid FROM pg_amproc WHERE oid >= 16384 AND amproc::oid >= 16384
    UNION ALL SELECT 't' || amoplefttype, 'f' || o.oprcode::oid FROM pg_amop a JOIN pg_operator o ON o.oid = amopopr WHERE a.oid >= 16384 AND o.oprcode::oid >= 16384
    UNION ALL SELECT 't' || oid, 'r' || typrelid FROM pg_type WHERE typrelid >= 16384
      AND (typrelid IN (SELECT oid FROM pg_class WHERE relkind = 'c') OR oid IN (TABLE used) OR typarray IN (TABLE used))
    UNION ALL SELECT 't' || a.oid, 't' || a.typelem FROM pg_type a JOIN pg_type e ON e.oid = a.typelem
      WHERE a.oid >= 16384 AND (e.typtype IN ('d', 'r', 'm') OR a.oid IN (TABLE used)) AND a.typelem <> 0
    UNION ALL SELECT unnest(ARRAY['r', 'w']) || inhparent, unnest(ARRAY['r', 'w']) || inhrelid FROM pg_inherits
    UNION ALL SELECT 'w' || confrelid, 'w' || conrelid FROM pg_constraint WHERE contype = 'f' AND (confupdtype IN ('c', 'n', 'd') OR confdeltype IN ('c', 'n', 'd'))
    UNION ALL SELECT 'd', 'f' || evtfoid FROM pg_event_trigger WHERE evtenabled <> 'D' AND evtevent <> 'login') e`,
];

/** Stands in for the function name in a {@link BuiltinCallRow} when a definition calls currval() or lastval(). */
export const CURRVAL_CALL_MARKER = 'numbers drawn before';
/** Stands in for the function name in a {@link BuiltinCallRow} when a definition calls statement_timestamp(). */
export const STATEMENT_TIMESTAMP_CALL_MARKER = 'the time of the statement';
/**
 * Stands in for the function name in a {@link BuiltinCallRow} when a definition depends on the current or transaction
 * time: now(), age(), CURRENT_DATE and similar.
 */
export const CURRENT_TIME_CALL_MARKER = 'the time';

/**
 * A call of a built-in function in the definition of a view, rewrite rule, policy, check constraint, default or
 * trigger. `from` identifies the calling object, as in a {@link DependencyEdgeRow}. `name` is the function's name or a
 * marker, such as `FOR UPDATE` if the definition locks rows.
 */
export type BuiltinCallRow = readonly [from: string, name: string];

/**
 * Finds built-in functions that implement a user-defined operator, cast, aggregate or function. The arguments of such
 * an indirect call are not visible, so they are treated as non-constant.
 */
const INDIRECT_BUILTIN_CALLS_QUERY = `SELECT 'f' || oprcode::oid AS node, oprcode::oid::int8 AS builtin FROM pg_operator WHERE oid >= 16384
      UNION ALL SELECT unnest(ARRAY['t' || castsource, 't' || casttarget]), castfunc::int8 FROM pg_cast WHERE oid >= 16384
      UNION ALL SELECT '*', castfunc::int8 FROM pg_cast WHERE oid >= 16384 AND castsource < 16384 AND castcontext <> 'e'
      UNION ALL SELECT 'f' || aggfnoid::oid, unnest(ARRAY[aggtransfn, aggfinalfn, aggmtransfn, aggmfinalfn]::oid[])::int8 FROM pg_aggregate WHERE aggfnoid::oid >= 16384
      UNION ALL SELECT 'f' || p.oid, own.oid::int8 FROM pg_proc p JOIN pg_language l ON l.oid = p.prolang AND l.lanname = 'internal'
        JOIN pg_proc own ON own.oid < 16384 AND own.prosrc = p.prosrc WHERE p.oid >= 16384`;

/**
 * Builds the query that finds calls of built-in functions in stored expression trees. pg_depend has no rows for such
 * calls.
 * @param names The functions to look for, in addition to `pg_stat_*` and `pg_ls_*`.
 * @param namesWithSideEffects The subset of `names` with session side effects. In expressions that run only during a
 *   write, the query looks for this subset alone, because a write runs on the primary anyway.
 */
export const buildBuiltinCallsQuery = (
  names: readonly string[],
  namesWithSideEffects: readonly string[],
): string => `WITH wanted AS MATERIALIZED (
    SELECT oid::text AS id, proname FROM pg_proc WHERE oid < 16384 AND (proname = ANY('{${names.join()}}') OR proname LIKE 'pg\\_stat\\_%' OR proname LIKE 'pg\\_ls\\_%')
  ), trees AS (
    SELECT CASE WHEN r.ev_type = '1' AND c.relkind <> 'm' THEN 'r' ELSE 'w' END || r.ev_class AS node, concat(ev_action::text, ev_qual::text) AS tree
      FROM pg_rewrite r JOIN pg_class c ON c.oid = r.ev_class WHERE r.oid >= 16384
    UNION ALL SELECT 'r' || polrelid, concat(polqual::text, polwithcheck::text) FROM pg_policy
    UNION ALL SELECT 't' || contypid, conbin::text FROM pg_constraint WHERE conrelid = 0
    UNION ALL SELECT 'f' || oid, proargdefaults::text FROM pg_proc WHERE oid >= 16384 AND proargdefaults IS NOT NULL
    UNION ALL SELECT CASE a.attgenerated WHEN 'v' THEN 'r' ELSE 'w' END || adrelid, adbin::text
      FROM pg_attrdef d JOIN pg_attribute a ON a.attrelid = adrelid AND a.attnum = adnum
    UNION ALL SELECT 'w' || conrelid, conbin::text FROM pg_constraint WHERE conrelid <> 0 AND conbin IS NOT NULL
    UNION ALL SELECT 'w' || tgrelid, tgqual::text FROM pg_trigger WHERE tgqual IS NOT NULL
    UNION ALL SELECT 't' || oid, typdefaultbin::text FROM pg_type WHERE typdefaultbin IS NOT NULL
    UNION ALL SELECT node, ':funcid ' || builtin || ' {' FROM (${INDIRECT_BUILTIN_CALLS_QUERY}) other_names WHERE builtin BETWEEN 1 AND 16383),
  calls AS MATERIALIZED (SELECT node, split_part(part, ' ', 1) AS id, CASE WHEN left(part, 5) IN ('2077 ', '3294 ') THEN part END AS setting
    FROM (SELECT node, unnest(string_to_array(tree, ':funcid ')) AS part FROM trees) parts)
  SELECT json_agg(DISTINCT jsonb_build_array(node, name)) FROM (
    SELECT node, proname::text AS name FROM calls JOIN wanted USING (id) WHERE node NOT LIKE 'w%' OR proname = ANY('{${namesWithSideEffects.join()}}')
    UNION ALL SELECT node, 'FOR UPDATE' FROM trees WHERE node NOT LIKE 'w%' AND strpos(tree, ':hasForUpdate true ') > 0
    UNION ALL SELECT node, 'cmin or cmax' FROM trees WHERE node NOT LIKE 'w%' AND tree ~ ':varattno -[35] '
    UNION ALL SELECT node, 'current_setting' FROM calls WHERE id IN ('2077', '3294')
    UNION ALL SELECT node, '${CURRVAL_CALL_MARKER}' FROM calls WHERE id IN ('1575', '2559')
    UNION ALL SELECT node, '${STATEMENT_TIMESTAMP_CALL_MARKER}' FROM calls WHERE id = '2648'
    UNION ALL SELECT node, '${CURRENT_TIME_CALL_MARKER}' FROM trees WHERE node NOT LIKE 'w%' AND tree ~ ':funcid (1299|2647|2648|2649|274|1386|2059) |SQLVALUEFUNCTION :op [0-8] '
    UNION ALL SELECT node, 'the state of the server' FROM calls WHERE node NOT LIKE 'w%' AND id IN ('2077', '3294')
      AND (split_part(setting, '{', 2) NOT LIKE 'CONST %' OR split_part(setting, '[', 2) ~ '^( [-0-9]+){4}(${[...SERVER_SPECIFIC_SETTINGS].map(toConstBytesPattern).join('|')})')) AS found`;

/**
 * Returns a case-insensitive pattern for a text constant as pg_node_tree prints it: the byte values that follow the
 * four length bytes.
 */
const toConstBytesPattern = (text: string): string =>
  ` ${[...text].map(char => `(${char.charCodeAt(0)}|${char.toUpperCase().charCodeAt(0)})`).join(' ')} \\]`;

/** The qualified name of a relation that other rows refer to by OID. */
export type RelationNameRow = readonly [id: number, schema: string, name: string];

/** Builds the query for the qualified names of the given relations. */
export const buildRelationNamesQuery = (
  ids: readonly number[],
): string => `SELECT json_agg(json_build_array(c.oid::int8, n.nspname, c.relname))
  FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE c.oid = ANY('{${ids.join()}}')`;

/** The results of all catalog queries. */
export interface CatalogRows {
  /** The result of {@link CATALOG_FINGERPRINT_QUERY}, which runs before the other queries. */
  readonly fingerprint: string;
  readonly relations: readonly RelationGroupRow[];
  readonly functions: readonly FunctionRow[];
  readonly operators: readonly OperatorRow[];
  readonly types: readonly TypeRow[];
  readonly dependencies: readonly DependencyEdgeRow[];
  readonly builtinCalls: readonly BuiltinCallRow[];
  readonly relationNames: readonly RelationNameRow[];
  /** The analysis of each function's source, by OID. Sources that were too long are missing. */
  readonly sourceFacts: ReadonlyMap<number, FunctionSourceAnalysis>;
}
