import { SEEN_BY_PARSER } from '../parser-settings.ts';
import { OF_SERVER } from '../server-settings.ts';
import type { SourceFacts } from './source-code.ts';

/*
 * Questions to the catalogue of one database. Each answers with one JSON text. They are written for a connection on which names mean the system's own
 * (search_path = pg_catalog). Objects of a user's have OIDs from 16384 on (FirstNormalObjectId, access/transam.h); system views from 12000 on have
 * dependencies recorded, functions below have not.
 */

/** Before the other questions: makes the plans independent of statistics that may not be there yet. */
export const PREPARE_TO_ASK = 'SET enable_nestloop = off';

/**
 * Changes whenever code does that a statement may lead to, or the way there; it costs scans over what users have defined. Of a relation only counts what the other questions ask, since its row
 * changes with every TRUNCATE. Temporary tables come and go all day, and their names are never taken for known. It also changes when the configuration has texts read in
 * another way: what is prepared keeps the values that its constants had.
 */
export const ASK_FINGERPRINT: string = `SELECT concat_ws(' ',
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
  ${[...SEEN_BY_PARSER].map(name => `current_setting('${name}')`).join(', ')})`;

/** What a relation is, if it is not the same on every server. */
export type RelationKind = '' | 'sequence' | 'foreign' | 'unlogged' | 'storage';

/** Names of relations, parted by U+0001, by schema and kind. */
export type RelationRow = readonly [schema: string, kind: RelationKind, names: string];

export const ASK_RELATIONS = `SELECT json_agg(json_build_array(schema, kind, names)) FROM (
  SELECT n.nspname AS schema, k.kind, string_agg(c.relname, chr(1)) AS names
  FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
    CROSS JOIN LATERAL (SELECT CASE WHEN c.relkind = 'S' THEN 'sequence' WHEN c.relkind = 'f' THEN 'foreign' WHEN c.relpersistence = 'u' THEN 'unlogged'
      WHEN c.relam NOT IN (0, 2) THEN 'storage' ELSE '' END AS kind) k
  WHERE c.relkind IN ('r', 'p', 'v', 'm', 'f', 'S') AND c.relpersistence <> 't' AND n.nspname <> 'pg_toast'
  GROUP BY 1, 2) r`;

/**
 * What is known of a function without reading it. `source`: it is in SQL or PL/pgSQL; `trusted`: an extension's that is declared immutable, or stable and
 * cannot be read, or an aggregate, which is what its functions are; `volatile`: any other of an extension's; `trigger`: the same, fired by triggers, which are about rows; `opaque`: in
 * any other language; `keeping`: the same, with variables that outlive the call.
 */
export type FunctionKind = 'source' | 'trusted' | 'volatile' | 'trigger' | 'opaque' | 'keeping';

/** What PL/Perl, PL/Python, PL/Tcl and PL/v8 call variables that stay as long as the connection. */
const KEPT_VARIABLES = '_SHARED|\\m(GD|SD|global|our)\\M|globalThis';

/** `version` changes with the function. `onRow`: `row.name` may call it. */
export type FunctionRow = readonly [
  id: number,
  schema: string,
  name: string,
  kind: FunctionKind,
  version: string,
  onRow: boolean,
  language: string,
  isImmutable: boolean,
];

/** Beside the users', PostgreSQL's own that are volatile: a release may bring some that nobody here has judged yet. */
export const ASK_FUNCTIONS: string = `SELECT json_agg(json_build_array(p.oid::int8, n.nspname, p.proname,
    CASE WHEN p.oid < 16384 THEN 'volatile'
      WHEN p.prokind = 'a' THEN 'trusted'
      WHEN e.objid IS NOT NULL AND p.provolatile = 'i' THEN 'trusted'
      WHEN l.lanname IN ('sql', 'plpgsql') THEN 'source'
      WHEN e.objid IS NOT NULL AND p.provolatile = 's' THEN 'trusted'
      WHEN e.objid IS NOT NULL THEN CASE p.prorettype WHEN 'trigger'::regtype THEN 'trigger' ELSE 'volatile' END
      WHEN l.lanname = 'internal' AND EXISTS (SELECT 1 FROM pg_proc own WHERE own.oid < 16384 AND own.prosrc = p.prosrc AND own.provolatile <> 'v') THEN 'trusted'
      WHEN l.lanname NOT IN ('c', 'internal') AND p.prosrc ~ '${KEPT_VARIABLES}' THEN 'keeping'
      ELSE 'opaque' END,
    p.xmin::text, p.pronargs > 0 AND p.pronargs - p.pronargdefaults <= 1 AND (t.typtype IN ('c', 'd', 'p') OR p.provariadic <> 0), l.lanname, p.provolatile = 'i'))
  FROM pg_proc p JOIN pg_namespace n ON n.oid = p.pronamespace JOIN pg_language l ON l.oid = p.prolang
    LEFT JOIN pg_type t ON t.oid = p.proargtypes[0]
    LEFT JOIN (SELECT DISTINCT objid FROM pg_depend WHERE classid = 'pg_proc'::regclass AND deptype = 'e') e ON e.objid = p.oid
  WHERE p.oid >= 16384 OR (p.provolatile = 'v' AND p.prokind = 'f' AND p.prorettype <> 'trigger'::regtype)`;

/** `settings`: what the function sets for as long as it runs, as `name=value`. */
export type SourceRow = readonly [id: number, source: string, settings: readonly string[] | null];

/** The source of functions, by id. What is larger than anybody reads is left out. */
export const askSources = (ids: readonly number[]): string => `SELECT json_agg(json_build_array(oid::int8, source, proconfig)) FROM (
  SELECT oid, proconfig, CASE WHEN prosqlbody IS NULL THEN prosrc ELSE pg_get_function_sqlbody(oid) END AS source FROM pg_proc WHERE oid = ANY('{${ids.join()}}')) p
  WHERE length(source) <= 50000`;

/** Operators by schema and name, with their functions. */
export type OperatorRow = readonly [schema: string, name: string, functionId: number];

export const ASK_OPERATORS = `SELECT json_agg(json_build_array(n.nspname, o.oprname, o.oprcode::oid::int8))
  FROM pg_operator o JOIN pg_namespace n ON n.oid = o.oprnamespace WHERE o.oid >= 16384`;

/** Types that lead somewhere when a value is made one of them, or is compared: domains, types with casts or operators of a user's. Enums, of which each schema may have its own. */
export type TypeRow = readonly [id: number, schema: string, name: string];

export const ASK_TYPES = `SELECT json_agg(json_build_array(t.oid::int8, n.nspname, t.typname)) FROM pg_type t JOIN pg_namespace n ON n.oid = t.typnamespace
  WHERE (t.oid >= 16384 AND (t.typtype IN ('d', 'r', 'm', 'e') OR (t.typtype = 'b' AND t.typelem = 0)
      OR t.typrelid IN (SELECT oid FROM pg_class WHERE relkind = 'c' AND oid >= 16384)))
    OR t.oid IN (SELECT unnest(ARRAY[castsource, casttarget]) FROM pg_cast WHERE oid >= 16384)`;

/**
 * What leads where. An end is a letter and an OID: `r` reading a relation, `w` writing to it, `f` a function, `t` a type; `*` alone: any
 * statement; `d`: any change of a definition.
 */
export type EdgeRow = readonly [from: string, to: string];

const DEPENDENCIES = `WITH deps AS MATERIALIZED (
    SELECT classid, objid, CASE refclassid WHEN 'pg_type'::regclass THEN 't' || refobjid WHEN 'pg_proc'::regclass THEN 'f' || refobjid
        ELSE 'f' || (SELECT oprcode::oid FROM pg_operator WHERE oid = refobjid) END AS target
      FROM pg_depend
      WHERE refclassid IN ('pg_proc'::regclass, 'pg_operator'::regclass, 'pg_type'::regclass) AND refobjid >= 16384 AND deptype IN ('n', 'a')
    UNION
    SELECT classid, objid, 'r' || refobjid FROM pg_depend
      WHERE classid IN ('pg_rewrite'::regclass, 'pg_policy'::regclass, 'pg_proc'::regclass) AND refclassid = 'pg_class'::regclass AND objid >= 16384 AND deptype = 'n')`;

export const ASK_EDGES: readonly string[] = [
  `${DEPENDENCIES} SELECT json_agg(json_build_array(node, target)) FROM (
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
  // Each table has a type of its rows, and each type one of its arrays: only those count that something is made of.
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

/** What a definition asks for that calls currval() or lastval(). */
export const SEQUENCE_STATE = 'numbers drawn before';
/** What a definition asks for that calls statement_timestamp(). */
export const STATEMENT_TIME = 'the time of the statement';
/** What a definition asks for that depends on the time, be it that of the transaction: now(), age(), CURRENT_DATE and the like. */
export const TIME = 'the time';

/** A function of PostgreSQL's own that a definition calls: a view, a rule, a policy, a check, a default, a trigger; `FOR UPDATE` where rows are locked. */
export type BuiltinRow = readonly [from: string, name: string];

/** Functions of PostgreSQL's own that are an operator, a cast, an aggregate or a function of a user's. Their arguments are nobody's constants. */
const UNDER_ANOTHER_NAME = `SELECT 'f' || oprcode::oid AS node, oprcode::oid::int8 AS builtin FROM pg_operator WHERE oid >= 16384
      UNION ALL SELECT unnest(ARRAY['t' || castsource, 't' || casttarget]), castfunc::int8 FROM pg_cast WHERE oid >= 16384
      UNION ALL SELECT '*', castfunc::int8 FROM pg_cast WHERE oid >= 16384 AND castsource < 16384 AND castcontext <> 'e'
      UNION ALL SELECT 'f' || aggfnoid::oid, unnest(ARRAY[aggtransfn, aggfinalfn, aggmtransfn, aggmfinalfn]::oid[])::int8 FROM pg_aggregate WHERE aggfnoid::oid >= 16384
      UNION ALL SELECT 'f' || p.oid, own.oid::int8 FROM pg_proc p JOIN pg_language l ON l.oid = p.prolang AND l.lanname = 'internal'
        JOIN pg_proc own ON own.oid < 16384 AND own.prosrc = p.prosrc WHERE p.oid >= 16384`;

/**
 * `names`: the functions that are looked for, beside those that tell of the running server; `leaving`: those of them that leave something in the session, which alone matter where something
 * is written, since that is for the primary.
 */
export const askBuiltins = (names: readonly string[], leaving: readonly string[]): string => `WITH wanted AS MATERIALIZED (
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
    UNION ALL SELECT node, ':funcid ' || builtin || ' {' FROM (${UNDER_ANOTHER_NAME}) other_names WHERE builtin BETWEEN 1 AND 16383),
  calls AS MATERIALIZED (SELECT node, split_part(part, ' ', 1) AS id, CASE WHEN left(part, 5) IN ('2077 ', '3294 ') THEN part END AS setting
    FROM (SELECT node, unnest(string_to_array(tree, ':funcid ')) AS part FROM trees) parts)
  SELECT json_agg(DISTINCT jsonb_build_array(node, name)) FROM (
    SELECT node, proname::text AS name FROM calls JOIN wanted USING (id) WHERE node NOT LIKE 'w%' OR proname = ANY('{${leaving.join()}}')
    UNION ALL SELECT node, 'FOR UPDATE' FROM trees WHERE node NOT LIKE 'w%' AND strpos(tree, ':hasForUpdate true ') > 0
    UNION ALL SELECT node, 'cmin or cmax' FROM trees WHERE node NOT LIKE 'w%' AND tree ~ ':varattno -[35] '
    UNION ALL SELECT node, 'current_setting' FROM calls WHERE id IN ('2077', '3294')
    UNION ALL SELECT node, '${SEQUENCE_STATE}' FROM calls WHERE id IN ('1575', '2559')
    UNION ALL SELECT node, '${STATEMENT_TIME}' FROM calls WHERE id = '2648'
    UNION ALL SELECT node, '${TIME}' FROM trees WHERE node NOT LIKE 'w%' AND tree ~ ':funcid (1299|2647|2648|2649|274|1386|2059) |SQLVALUEFUNCTION :op [0-8] '
    UNION ALL SELECT node, 'the state of the server' FROM calls WHERE node NOT LIKE 'w%' AND id IN ('2077', '3294')
      AND (split_part(setting, '{', 2) NOT LIKE 'CONST %' OR split_part(setting, '[', 2) ~ '^( [-0-9]+){4}(${[...OF_SERVER].map(asConstant).join('|')})')) AS found`;

/** A text as the bytes of a constant are written in a tree behind the four of its length, in whatever case. */
const asConstant = (text: string): string =>
  ` ${[...text].map(char => `(${char.charCodeAt(0)}|${char.toUpperCase().charCodeAt(0)})`).join(' ')} \\]`;

/** What relations are called that are named by their OID alone. */
export type LabelRow = readonly [id: number, schema: string, name: string];

export const askLabels = (ids: readonly number[]): string => `SELECT json_agg(json_build_array(c.oid::int8, n.nspname, c.relname))
  FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE c.oid = ANY('{${ids.join()}}')`;

/** The answers to all questions. */
export interface Catalog {
  /** The answer to {@link ASK_FINGERPRINT}, asked before the others. */
  readonly fingerprint: string;
  readonly relations: readonly RelationRow[];
  readonly functions: readonly FunctionRow[];
  readonly operators: readonly OperatorRow[];
  readonly types: readonly TypeRow[];
  readonly edges: readonly EdgeRow[];
  readonly builtins: readonly BuiltinRow[];
  readonly labels: readonly LabelRow[];
  /** What the sources of functions show, by id; those that were too long are not there. */
  readonly sources: ReadonlyMap<number, SourceFacts>;
}
