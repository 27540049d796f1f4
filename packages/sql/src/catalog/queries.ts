// The queries that read the parts of one database's catalog (see catalog-fingerprint.ts). Each query returns a single
// JSON value, never NULL, and requires `search_path = pg_catalog`.
//
// User-defined objects have OIDs from 16384 (FirstNormalObjectId in access/transam.h). pg_depend records dependencies
// on system views (OIDs from 12000), but not on built-in functions.

import { PRIMARY_ONLY_BUILTINS, UNREPEATABLE_BUILTINS } from '../builtins/functions.ts';
import { SERVER_SPECIFIC_SETTINGS } from '../builtins/server-settings.ts';
import { HAS_LOOKUP_KEYS, LOOKUP_KEYS } from './catalog-fingerprint.ts';
import { getBuiltinSideEffectLevel } from './function-source.ts';

/**
 * The planner settings for queries that scan whole catalogs. ANALYZE may not have run on the catalogs yet, and without
 * statistics the planner could choose slow nested loops. Parallel workers would be taken from the application.
 */
export const PREFER_SCANS_SQL = 'SET LOCAL enable_nestloop = off; SET LOCAL max_parallel_workers_per_gather = 0';
/**
 * The planner settings for {@link buildObjectsQuery}, whose cost must not depend on the size of the catalog. One plan
 * serves all spans, because planning takes longer than reading a range.
 */
export const PREFER_INDEXES_SQL = `SET LOCAL enable_nestloop = on; SET LOCAL enable_hashjoin = off; SET LOCAL enable_mergejoin = off;
  SET LOCAL enable_seqscan = off; SET LOCAL plan_cache_mode = force_generic_plan`;

/** Turns a query into a scalar subquery that returns its rows as a JSON array of arrays. */
export const toJsonRows = (columns: string, from: string): string =>
  `(SELECT coalesce(json_agg(json_build_array(${columns})), '[]') FROM ${from})`;

/**
 * `composite` is a composite type. The other kinds except the empty string are relations whose contents differ between
 * servers; `storage` is a table with an access method other than heap.
 */
export type RelationKind = '' | 'composite' | 'sequence' | 'foreign' | 'unlogged' | 'storage';

/** A relation that is not temporary. In all rows, `schema` is the schema's OID. */
export type RelationRow = readonly [
  id: number,
  schema: number,
  name: string,
  kind: RelationKind,
  isPartitioned?: boolean,
  lookupKeys?: readonly (readonly string[])[] | null,
];

const selectRelations = (inSpan: string): string =>
  toJsonRows(
    `oid::int8, relnamespace::int8, relname, CASE WHEN relkind = 'c' THEN 'composite' WHEN relkind = 'S' THEN 'sequence'
      WHEN relkind = 'f' THEN 'foreign' WHEN relpersistence = 'u' THEN 'unlogged' WHEN relam NOT IN (0, 2) THEN 'storage' ELSE '' END, relkind = 'p', CASE WHEN ${HAS_LOOKUP_KEYS} THEN ${LOOKUP_KEYS} END`,
    `pg_class WHERE oid ${inSpan} AND relkind IN ('r', 'p', 'v', 'm', 'f', 'S', 'c') AND relpersistence <> 't'`,
  );

/**
 * How a function is treated, based on its pg_proc row, unless cluster/extensions.ts knows better.
 *
 * - `source`: written in SQL or PL/pgSQL, so the source is analyzed.
 * - `trusted`: assumed to have no effects of its own. This covers immutable extension functions, stable extension
 *   functions without readable source, aliases of non-volatile built-in functions, and aggregates. An aggregate gets
 *   the effects of its support functions. It also covers the functions that SQL cannot call, which are often volatile
 *   only because that is the default: handlers, validators, and those that take or return `internal`.
 * - `stateful`: an extension function that may keep state in the backend's memory. It is declared PARALLEL RESTRICTED,
 *   or is volatile and not PARALLEL SAFE. A function that uses such state must not be declared safe ("Parallel Safety"
 *   in PostgreSQL's manual).
 * - `trigger`: a volatile extension trigger function, assumed to affect only rows.
 * - `volatile`: any other extension function, or a volatile built-in function.
 * - `opaque`: written in a language that is not analyzed.
 * - `session-variables`: like `opaque`, but also uses variables that outlive the call.
 */
export type FunctionKind = 'source' | 'trusted' | 'stateful' | 'volatile' | 'trigger' | 'opaque' | 'session-variables';

/** The pattern of the variables that live as long as the connection: in PL/Perl, or in PL/Python, PL/Tcl and PL/v8. */
const SESSION_VARIABLE_PATTERN = `CASE WHEN l.lanname ~ 'perl' THEN '_SHARED|\\mour\\M' ELSE '\\m(GD|SD|global|globalThis)\\M' END`;

/**
 * One function. `version` changes whenever the function does. `isCallableAsField` is true if the function can be called
 * with field notation (`row.name`). `definer` is the OID of the owner of a SECURITY DEFINER function, and otherwise
 * null. `hasBuiltinTwin` is true if a built-in function has the same name and accepts exactly the same calls.
 * `stableLibrary` is the library of a STABLE C function that SQL can call, and otherwise null.
 */
export type FunctionRow = readonly [
  id: number,
  schema: number,
  name: string,
  kind: FunctionKind,
  version: string,
  isCallableAsField: boolean,
  language: string,
  isImmutable: boolean,
  definer: number | null,
  signature: Signature | null,
  extension?: string | null,
  hasBuiltinTwin?: boolean,
  stableLibrary?: string | null,
];

/**
 * The calls that a function accepts. `maxCount` is null for a variadic function.
 *
 * A type is given by its ID (see {@link DependencyEdgeRow}), and an array by the ID of its elements. A parameter's type
 * is null unless it is a user-defined base type, enum or composite type, because values of other types can come from
 * built-in functions or coercions. `resultTypes` lists the user-defined types of the result and the OUT parameters.
 * `isGeneric` is true if the function can receive values of any type, as a trigger or a polymorphic function does.
 */
export type Signature = readonly [
  minCount: number,
  maxCount: number | null,
  parameterTypes: readonly (string | null)[],
  resultTypes: readonly string[],
  isGeneric?: boolean,
];

/** Builds a subquery for the ID of a type, or of its elements. `condition` can refer to that type as `core`. */
const selectTypeId = (oid: string, condition = 'true'): string =>
  `(SELECT CASE core.typrelid WHEN 0 THEN 't' || core.oid ELSE 'r' || core.typrelid END FROM pg_type core
    WHERE core.oid = coalesce((SELECT e.oid FROM pg_type a JOIN pg_type e ON e.oid = a.typelem AND e.typarray = a.oid WHERE a.oid = ${oid}), ${oid})
      AND ${condition})`;

const IS_PARAMETER_TYPE =
  "(core.typtype IN ('b', 'e') OR (SELECT relkind FROM pg_class WHERE oid = core.typrelid) = 'c')";

/** A procedure has no signature, because CALL lists its OUT parameters too. */
const FUNCTION_SIGNATURE = `CASE WHEN p.oid >= 16384 AND p.prokind <> 'p' THEN json_build_array(
  p.pronargs - p.pronargdefaults, CASE p.provariadic WHEN 0 THEN p.pronargs END,
  ARRAY(SELECT CASE WHEN type >= 16384 THEN ${selectTypeId('type', IS_PARAMETER_TYPE)} END
    FROM unnest(p.proargtypes) WITH ORDINALITY arg (type, place) ORDER BY place),
  ARRAY(SELECT ${selectTypeId('type')} FROM unnest(p.proallargtypes || p.prorettype, p.proargmodes) arg (type, mode)
    WHERE type >= 16384 AND coalesce(mode, 'o') NOT IN ('i', 'v')),
  p.prorettype = 'trigger'::regtype OR EXISTS (SELECT FROM pg_type WHERE oid = ANY(p.proargtypes) AND (typtype = 'p' OR typelem = 'record'::regtype))) END`;

const FUNCTIONS_WITH_EXTENSIONS = `pg_proc p LEFT JOIN pg_language l ON l.oid = p.prolang
  LEFT JOIN LATERAL (SELECT extname FROM pg_depend JOIN pg_extension x ON x.oid = refobjid
    WHERE classid = 'pg_proc'::regclass AND objid = p.oid AND deptype = 'e' LIMIT 1) e ON true`;

/** The {@link FunctionKind} of a row of `FUNCTIONS_WITH_EXTENSIONS`. */
const FUNCTION_KIND = `CASE WHEN p.oid < 16384 THEN 'volatile'
  WHEN p.prokind = 'a' THEN 'trusted'
  WHEN l.lanname IN ('c', 'internal') AND ('internal'::regtype = ANY(p.proargtypes)
    OR p.prorettype = ANY('{internal,language_handler,fdw_handler}'::regtype[])
    OR p.oid = ANY(ARRAY(SELECT lanvalidator FROM pg_language UNION ALL SELECT fdwvalidator FROM pg_foreign_data_wrapper))) THEN 'trusted'
  WHEN e.extname IS NOT NULL AND l.lanname = 'c' AND p.prorettype <> ALL('{trigger,event_trigger}'::regtype[])
    AND (p.proparallel = 'r' OR (p.proparallel = 'u' AND p.provolatile = 'v')) THEN 'stateful'
  WHEN e.extname IS NOT NULL AND p.provolatile = 'i' THEN 'trusted'
  WHEN l.lanname IN ('sql', 'plpgsql') THEN 'source'
  WHEN e.extname IS NOT NULL AND p.provolatile = 's' THEN 'trusted'
  WHEN e.extname IS NOT NULL THEN CASE p.prorettype WHEN 'trigger'::regtype THEN 'trigger' ELSE 'volatile' END
  WHEN l.lanname = 'internal' AND EXISTS (SELECT 1 FROM pg_proc own WHERE own.oid < 16384 AND own.prosrc = p.prosrc AND own.provolatile <> 'v') THEN 'trusted'
  WHEN l.lanname NOT IN ('c', 'internal') AND p.prosrc ~ ${SESSION_VARIABLE_PATTERN} THEN 'session-variables'
  ELSE 'opaque' END`;

/**
 * Lists the user-defined functions and the volatile built-in functions. The built-ins are included because a new
 * PostgreSQL version may add functions that are missing from Understudy's own list.
 */
const selectFunctions = (inSpan: string): string =>
  toJsonRows(
    `p.oid::int8, p.pronamespace::int8, p.proname,
    ${FUNCTION_KIND},
    p.xmin::text, p.pronargs > 0 AND p.pronargs - p.pronargdefaults <= 1 AND (t.typtype IN ('c', 'd', 'p') OR p.provariadic <> 0),
    l.lanname, p.provolatile = 'i', CASE WHEN p.prosecdef THEN p.proowner::int8 END, ${FUNCTION_SIGNATURE}, e.extname,
    p.oid >= 16384 AND p.pronargdefaults = 0 AND p.provariadic = 0 AND p.proargnames IS NULL AND (SELECT count(*) > 0 FROM pg_proc own
      WHERE own.proname = p.proname AND own.proargtypes = p.proargtypes AND own.pronamespace = 'pg_catalog'::regnamespace AND own.oid <> p.oid AND own.provariadic = 0),
    CASE WHEN l.lanname = 'c' AND p.provolatile = 's' AND 'internal'::regtype <> ALL(p.proargtypes) THEN p.probin END`,
    `${FUNCTIONS_WITH_EXTENSIONS} LEFT JOIN pg_type t ON t.oid = p.proargtypes[0]
    WHERE p.oid ${inSpan} AND (p.oid >= 16384 OR (p.provolatile = 'v' AND p.prokind = 'f' AND p.prorettype <> 'trigger'::regtype))`,
  );

/**
 * A function's source, or null if that is longer than 50,000 characters. `settings` holds SET clauses as `name=value`.
 * `firstParameter` is the name of the first parameter, '' if it has none, and null if it may not be an input.
 */
export type FunctionSourceRow = readonly [
  id: number,
  source: string | null,
  settings: readonly string[] | null,
  firstParameter: string | null,
];

/** Builds the query for the {@link FunctionSourceRow}s of the given functions. */
export const buildFunctionSourcesQuery = (ids: readonly number[]): string =>
  `SELECT ${toJsonRows(
    'oid::int8, CASE WHEN length(source) <= 50000 THEN source END, proconfig, first',
    `(SELECT oid, proconfig, CASE WHEN prosqlbody IS NULL THEN prosrc ELSE pg_get_function_sqlbody(oid) END AS source,
        CASE WHEN proargmodes IS NULL THEN coalesce(proargnames[1], '') END AS first
      FROM pg_proc WHERE oid = ANY('{${ids.join()}}') OFFSET 0) p`,
  )}`;

/**
 * A type that can run user-defined code in a cast or a comparison, such as a domain or a type with user-defined casts
 * or operators. Enums are listed too, so that an enum name that exists in several schemas is recognized as ambiguous.
 */
export type TypeRow = readonly [id: number, schema: number, name: string, arrayId: number];

const selectTypes = (condition: string): string =>
  toJsonRows('oid::int8, typnamespace::int8, typname, typarray::int8', `pg_type WHERE ${condition}`);

/**
 * A dependency edge. An endpoint is a letter and an OID: `r` for reading a relation, `w` for writing to it, `c` for
 * writing to it through a foreign key's action, `f` for a function and `t` for a type. `*` alone stands for any
 * statement and `d` for any DDL.
 */
export type DependencyEdgeRow = readonly [from: string, to: string];

/**
 * Lists the definitions that belong to the objects in a span: the endpoint that runs the definition, the definition's
 * address in pg_depend, and its stored expressions. If `writer` is set, a write to that endpoint also writes to the
 * relations that the definition uses.
 */
const listDefinitions = (inSpan: string): string => `
  SELECT CASE WHEN ev_type = '1' AND relkind <> 'm' THEN 'r' ELSE 'w' END || ev_class AS node, r.tableoid AS class, r.oid AS id,
      concat(ev_action::text, ev_qual::text) AS tree, CASE WHEN ev_type <> '1' OR relkind = 'v' THEN 'w' || ev_class END AS writer
    FROM pg_rewrite r LEFT JOIN pg_class c ON c.oid = ev_class WHERE ev_class ${inSpan} AND r.oid::int8 >= 16384
  UNION ALL SELECT 'r' || polrelid, tableoid, oid, concat(polqual::text, polwithcheck::text), NULL FROM pg_policy WHERE polrelid ${inSpan}
  UNION ALL SELECT CASE attgenerated WHEN 'v' THEN 'r' ELSE 'w' END || adrelid, d.tableoid, d.oid, adbin::text, NULL
    FROM pg_attrdef d LEFT JOIN pg_attribute ON attrelid = adrelid AND attnum = adnum WHERE adrelid ${inSpan}
  UNION ALL SELECT 'w' || conrelid, tableoid, oid, conbin::text, NULL FROM pg_constraint WHERE conrelid ${inSpan} AND contype IN ('c', 'f', 'x')
  UNION ALL SELECT 't' || contypid, tableoid, oid, conbin::text, NULL FROM pg_constraint WHERE contypid ${inSpan}
  UNION ALL SELECT 'w' || tgrelid, tableoid, oid, tgqual::text, NULL FROM pg_trigger WHERE tgrelid ${inSpan}
  UNION ALL SELECT 'w' || indrelid, 'pg_class'::regclass, indexrelid, NULL, NULL FROM pg_index WHERE indrelid ${inSpan}
  UNION ALL SELECT 'r' || oid, tableoid, oid, NULL, NULL FROM pg_class WHERE oid ${inSpan} AND relkind NOT IN ('i', 'I', 't')
  UNION ALL SELECT 't' || oid, tableoid, oid, typdefaultbin::text, NULL FROM pg_type WHERE oid ${inSpan} AND ${IS_STANDALONE_TYPE}
  UNION ALL SELECT 'f' || oid, tableoid, oid, proargdefaults::text, NULL FROM pg_proc WHERE oid ${inSpan} AND oid >= 16384`;

/** Excludes the row types and array types that PostgreSQL creates along with other objects. */
const IS_STANDALONE_TYPE = "oid >= 16384 AND typtype <> 'c' AND (typtype <> 'b' OR typelem = 0 OR typarray <> 0)";

/**
 * Lists the edges from the objects in a span. A use of an array type or a row type also counts as a use of the element
 * type or the relation. A foreign key is found through its triggers, because pg_constraint has no index on `confrelid`.
 */
const selectDependencies = (inSpan: string): string =>
  toJsonRows(
    'node, target',
    `(WITH uses AS MATERIALIZED (SELECT node, CASE WHEN is_relation THEN writer END AS writer, target FROM definitions, LATERAL (
        SELECT unnest(CASE refclassid WHEN 'pg_class'::regclass THEN ARRAY['r' || refobjid] WHEN 'pg_proc'::regclass THEN ARRAY['f' || refobjid]
          WHEN 'pg_operator'::regclass THEN ARRAY(SELECT 'f' || oprcode::oid FROM pg_operator WHERE oid = refobjid)
          ELSE (SELECT ARRAY['t' || t.oid, 't' || e.oid, 'r' || nullif(coalesce(e.typrelid, t.typrelid), 0)]
            FROM pg_type t LEFT JOIN pg_type e ON e.oid = t.typelem WHERE t.oid = refobjid) END) AS target, refclassid = 'pg_class'::regclass AS is_relation
        FROM pg_depend WHERE classid = class AND objid = id AND CASE WHEN refclassid = 'pg_class'::regclass
          THEN deptype = 'n' AND class IN ('pg_rewrite'::regclass, 'pg_policy'::regclass, 'pg_proc'::regclass)
          ELSE refclassid IN ('pg_proc'::regclass, 'pg_operator'::regclass, 'pg_type'::regclass) AND refobjid >= 16384 AND deptype IN ('n', 'a') END) d)
      SELECT node, target FROM uses
      UNION SELECT writer, 'w' || substr(target, 2) FROM uses
      UNION SELECT unnest(ARRAY['r', 'w']) || inhparent, unnest(ARRAY['r', 'w']) || inhrelid FROM pg_inherits WHERE inhparent ${inSpan}
      UNION SELECT 'w' || tgrelid, (SELECT 'c' || conrelid FROM pg_constraint WHERE oid = tgconstraint AND confrelid = tgrelid
          AND (confupdtype IN ('c', 'n', 'd') OR confdeltype IN ('c', 'n', 'd'))) FROM pg_trigger WHERE tgrelid ${inSpan}) e
    WHERE node <> target`,
  );

/** Stands in for the function name in a {@link BuiltinCallRow} when a definition calls currval() or lastval(). */
export const CURRVAL_CALL_MARKER = 'numbers drawn before';
/** Stands in for the function name in a {@link BuiltinCallRow} when a definition calls statement_timestamp(). */
export const STATEMENT_TIMESTAMP_CALL_MARKER = 'the time of the statement';
/**
 * Stands in for the function name in a {@link BuiltinCallRow} when a definition depends on the current or transaction
 * time: now(), age(), CURRENT_DATE and similar.
 */
export const CURRENT_TIME_CALL_MARKER = 'the time';
/** The same for a definition that runs only during a write, such as a column's default. */
export const WRITE_TIME_CALL_MARKER = 'the time of a write';
/** Stands in for the function name when a definition calls one of `UNREPEATABLE_BUILTINS`, or samples a table. */
export const UNREPEATABLE_CALL_MARKER = 'an unrepeatable result';

/**
 * A call of a built-in function in the definition of a view, rewrite rule, policy, check constraint, default or
 * trigger. `from` identifies the calling object, as in a {@link DependencyEdgeRow}. `name` is the function's name or a
 * marker, such as `FOR UPDATE` if the definition locks rows.
 */
export type BuiltinCallRow = readonly [from: string, name: string];

/**
 * Lists the {@link BuiltinCallRow}s of the relation `trees`, which has stored expressions. pg_depend has no rows for
 * calls of built-in functions. In expressions that run only during a write, only functions with session side effects
 * count, because a write runs on the primary anyway.
 */
const selectBuiltinCalls = (): string =>
  toJsonRows(
    'node, name',
    `(WITH calls AS MATERIALIZED (SELECT node, split_part(part, ' ', 1) AS id, CASE WHEN left(part, 5) IN ('2077 ', '3294 ') THEN part END AS setting
      FROM (SELECT node, unnest((string_to_array(tree, ':funcid '))[2:]) AS part FROM trees) parts),
    called AS MATERIALIZED (SELECT oid, proname FROM pg_proc
      WHERE oid = ANY(ARRAY(SELECT id::oid FROM calls WHERE id ~ '^[0-9]{1,5}$'))),
    wanted AS MATERIALIZED (SELECT jsonb_object_agg(oid, proname) AS names FROM called
      WHERE oid < 16384 AND (proname::text = ANY('{${PRIMARY_ONLY_BUILTINS.join()}}') OR proname LIKE 'pg\\_stat\\_%' OR proname LIKE 'pg\\_ls\\_%'))
    SELECT node, name FROM (SELECT node, (TABLE wanted) ->> id AS name FROM calls) named WHERE name IS NOT NULL
      AND (node NOT LIKE 'w%' OR name = ANY('{${PRIMARY_ONLY_BUILTINS.filter(name => getBuiltinSideEffectLevel(name) !== 'nothing').join()}}'))
    UNION SELECT node, 'FOR UPDATE' FROM trees WHERE node NOT LIKE 'w%' AND strpos(tree, ':hasForUpdate true ') > 0
    UNION SELECT node, 'cmin or cmax' FROM trees WHERE node NOT LIKE 'w%' AND tree ~ ':varattno -[35] '
    UNION SELECT node, 'current_setting' FROM calls WHERE id IN ('2077', '3294')
    UNION SELECT node, '${CURRVAL_CALL_MARKER}' FROM calls WHERE id IN ('1575', '2559')
    UNION SELECT node, '${STATEMENT_TIMESTAMP_CALL_MARKER}' FROM calls WHERE id = '2648'
    UNION SELECT node, CASE WHEN node LIKE 'w%' THEN '${WRITE_TIME_CALL_MARKER}' ELSE '${CURRENT_TIME_CALL_MARKER}' END FROM trees WHERE tree ~ ':funcid (1299|2647|2648|2649|274|1386|2059) |SQLVALUEFUNCTION :op [0-8] '
    UNION SELECT node, '${UNREPEATABLE_CALL_MARKER}' FROM calls WHERE node NOT LIKE 'w%'
      AND id = ANY(ARRAY(SELECT oid::text FROM called WHERE oid < 16384 AND proname = ANY('{${UNREPEATABLE_BUILTINS.join()}}')))
    UNION SELECT node, '${UNREPEATABLE_CALL_MARKER}' FROM trees WHERE node NOT LIKE 'w%' AND strpos(tree, '{TABLESAMPLECLAUSE ') > 0
    UNION SELECT node, 'the state of the server' FROM calls WHERE node NOT LIKE 'w%' AND id IN ('2077', '3294')
      AND (split_part(setting, '{', 2) NOT LIKE 'CONST %' OR split_part(setting, '[', 2) ~ '^( [-0-9]+){4}(${[...SERVER_SPECIFIC_SETTINGS].map(toConstBytesPattern).join('|')})')) AS found`,
  );

/**
 * Returns a case-insensitive pattern for a text constant as pg_node_tree prints it: the byte values that follow the
 * four length bytes.
 */
const toConstBytesPattern = (text: string): string =>
  ` ${[...text].map(char => `(${char.charCodeAt(0)}|${char.toUpperCase().charCodeAt(0)})`).join(' ')} \\]`;

/**
 * Turns calls of built-in functions that implement another object into expressions for {@link selectBuiltinCalls}. The
 * arguments of such an indirect call are not visible, so they are treated as non-constant.
 */
const toCallTrees = (query: string): string =>
  `SELECT node, ':funcid ' || builtin || ' {' AS tree FROM (${query}) indirect (node, builtin) WHERE builtin BETWEEN 1 AND 16383`;

/** The objects in a span of OIDs, and the edges and calls that start at them. */
export interface ObjectRows {
  readonly relations: readonly RelationRow[];
  readonly functions: readonly FunctionRow[];
  readonly types: readonly TypeRow[];
  readonly dependencies: readonly DependencyEdgeRow[];
  readonly builtinCalls: readonly BuiltinCallRow[];
}

/** Builds the query for the {@link ObjectRows} of the OIDs from `$1` to `$2`, inclusive. */
export function buildObjectsQuery(): string {
  const inSpan = 'BETWEEN $1 AND $2';
  const indirectCalls = `SELECT 'f' || aggfnoid::oid, unnest(ARRAY[aggtransfn, aggfinalfn, aggmtransfn, aggmfinalfn]::oid[])
      FROM pg_aggregate WHERE aggfnoid::oid ${inSpan} AND aggfnoid::oid >= 16384
    UNION ALL SELECT 'f' || p.oid, unnest(ARRAY(SELECT oid FROM pg_proc WHERE oid < 16384 AND prosrc = p.prosrc))
      FROM pg_proc p WHERE oid ${inSpan} AND oid >= 16384 AND prolang = (SELECT oid FROM pg_language WHERE lanname = 'internal')`;
  return `WITH definitions AS MATERIALIZED (${listDefinitions(inSpan)}),
    trees AS (SELECT node, tree FROM definitions WHERE tree IS NOT NULL UNION ALL ${toCallTrees(indirectCalls)})
  SELECT json_build_object('relations', ${selectRelations(inSpan)}, 'functions', ${selectFunctions(inSpan)},
    'types', ${selectTypes(`oid ${inSpan} AND ${IS_STANDALONE_TYPE}`)},
    'dependencies', ${selectDependencies(inSpan)}, 'builtinCalls', ${selectBuiltinCalls()})`;
}

/** A user-defined operator and the function that implements it. */
export type OperatorRow = readonly [functionId: number, schema: number, name: string];

/** The definitions that belong to no single relation, function or type. */
export interface GlobalRows {
  readonly operators: readonly OperatorRow[];
  /** The types that have user-defined casts. They may be built in, and may also occur in {@link ObjectRows}. */
  readonly types: readonly TypeRow[];
  /** The user-defined implicit casts. Types are identified as in a {@link Signature}, and `*` is any built-in type. */
  readonly implicitCasts: readonly (readonly [from: string, to: string])[];
  readonly dependencies: readonly DependencyEdgeRow[];
  readonly builtinCalls: readonly BuiltinCallRow[];
  /** The writes that have a rewrite rule (CREATE RULE). A rule on a temporary relation is listed as `*`. */
  readonly rewrittenWrites: readonly (readonly [id: string])[];
}

/**
 * Lists the function of each user-defined cast with a node that every statement that runs the cast must use. A cast
 * from a user-defined type belongs to that type, so that it does not affect other values of its target type. A cast
 * from a built-in type belongs to its target, and so does an explicit cast from a table's row.
 */
const CAST_FUNCTIONS = `SELECT CASE
    WHEN castsource >= 16384 AND (castcontext <> 'e' OR ${selectTypeId('castsource', "core.typrelid <> 0 AND (SELECT relkind FROM pg_class WHERE oid = core.typrelid) <> 'c'")} IS NULL)
      THEN ${selectTypeId('castsource')}
    WHEN castcontext = 'e' THEN 't' || casttarget
    WHEN casttarget >= 16384 THEN ${selectTypeId('casttarget')}
    ELSE '*' END AS node, castfunc FROM pg_cast WHERE oid >= 16384`;

const GLOBAL_INDIRECT_CALLS = `SELECT 'f' || oprcode::oid, oprcode::oid FROM pg_operator WHERE oid >= 16384
  UNION ALL ${CAST_FUNCTIONS}`;

const GLOBAL_DEPENDENCIES = `(
  SELECT node, 'f' || castfunc AS target FROM (${CAST_FUNCTIONS}) casts WHERE castfunc >= 16384
  UNION SELECT '*', 'f' || p.oid FROM pg_amproc a JOIN pg_proc p ON p.oid = amproc JOIN pg_language l ON l.oid = prolang
    WHERE a.oid >= 16384 AND amproclefttype < 16384 AND lanname IN ('sql', 'plpgsql')
  UNION SELECT 't' || amproclefttype, 'f' || amproc::oid FROM pg_amproc WHERE oid >= 16384 AND amproc::oid >= 16384
  UNION SELECT 't' || amoplefttype, 'f' || o.oprcode::oid FROM pg_amop a JOIN pg_operator o ON o.oid = amopopr WHERE a.oid >= 16384 AND o.oprcode::oid >= 16384
  UNION SELECT 'd', 'f' || evtfoid FROM pg_event_trigger WHERE evtenabled <> 'D' AND evtevent <> 'login') e`;

/** Builds the query for the {@link GlobalRows}. */
export const buildGlobalQuery = (): string => `WITH trees AS (${toCallTrees(GLOBAL_INDIRECT_CALLS)})
  SELECT json_build_object(
    'operators', ${toJsonRows('oprcode::oid::int8, oprnamespace::int8, oprname', 'pg_operator WHERE oid >= 16384')},
    'types', ${selectTypes('oid IN (SELECT unnest(ARRAY[castsource, casttarget]) FROM pg_cast WHERE oid >= 16384)')},
    'implicitCasts', ${toJsonRows(`CASE WHEN castsource < 16384 THEN '*' ELSE ${selectTypeId('castsource')} END, ${selectTypeId('casttarget')}`, "pg_cast WHERE oid >= 16384 AND castcontext = 'i'")},
    'dependencies', ${toJsonRows('node, target', GLOBAL_DEPENDENCIES)}, 'builtinCalls', ${selectBuiltinCalls()},
    'rewrittenWrites', ${toJsonRows("(SELECT CASE relpersistence WHEN 't' THEN '*' ELSE 'w' || ev_class END FROM pg_class WHERE oid = ev_class)", "pg_rewrite WHERE ev_type <> '1' AND oid >= 16384")})`;
