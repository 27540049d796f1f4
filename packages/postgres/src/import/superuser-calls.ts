// Finds the definitions with which a restore would run an ordinary role's function as the superuser. Such a function
// could make its owner a superuser of the copy.
//
// PostgreSQL builds indexes and materialized views as their owner, and the import loads rows that way. It evaluates no
// default, policy, view or trigger while it creates one. What remains is listed at each part of the query.

/** Matches a call in a stored expression. The second group is null unless a column is one of the first arguments. */
const CALL_PATTERN =
  'funcid ([0-9]+)[^{}]*((?:[{]CONST [^{}]*[}] |[{]RELABELTYPE :arg )*[{](?:VAR|COERCETODOMAINVALUE) )?';

/** Selects a description of each such definition in the current database. Needs no rights, and locks no table. */
export const SUPERUSER_CALLS_SQL: string = `WITH RECURSIVE functions AS (
    -- An extension's script creates its own functions again.
    SELECT p.tableoid, p.* FROM pg_proc p JOIN pg_roles r ON r.oid = proowner WHERE NOT rolsuper
      AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = p.tableoid AND objid = p.oid AND deptype = 'e')
  ), relations AS (
    SELECT c.oid, relkind, rolsuper AS is_superusers, relkind = 'p' OR relispartition AS is_attached,
      c.oid IN (SELECT unnest(ARRAY[conrelid, confrelid]) FROM pg_constraint WHERE contype = 'f') AS is_joined
    FROM pg_class c JOIN pg_roles r ON r.oid = relowner WHERE c.oid >= 16384 AND relpersistence <> 't'
  ), needs (classid, objid, refclassid, refobjid, is_query) AS (
    SELECT classid, objid, refclassid, refobjid, classid = 'pg_rewrite'::regclass OR classid = 'pg_operator'::regclass
      FROM pg_depend WHERE refobjid >= 16384
    UNION SELECT 'pg_class'::regclass, ev_class, tableoid, oid, true FROM pg_rewrite WHERE ev_type = '1'
    UNION SELECT 'pg_class'::regclass, adrelid, tableoid, oid, false FROM pg_attrdef
    UNION SELECT CASE conrelid WHEN 0 THEN 'pg_type' ELSE 'pg_class' END::regclass, greatest(conrelid, contypid), tableoid, oid, false
      FROM pg_constraint WHERE contype = 'c'
  ), needed_by_checks (root, classid, objid) AS (
    SELECT c.oid, refclassid, refobjid FROM pg_constraint c JOIN needs ON (classid, objid) = (c.tableoid, c.oid)
      WHERE contype = 'c' AND convalidated AND refobjid NOT IN (conrelid, contypid)
    UNION SELECT root, refclassid, refobjid FROM needed_by_checks JOIN needs USING (classid, objid)
  ), late_checks AS (
    -- pg_dump adds a check after the rows if it needs its own table, or something that is created that late.
    SELECT root FROM needed_by_checks JOIN pg_constraint c ON c.oid = root WHERE objid IN (conrelid, contypid)
      OR objid IN (SELECT oid FROM pg_constraint WHERE contype <> 'c' UNION ALL SELECT oid FROM relations WHERE relkind = 'm')
  ), needed_by_views (root, classid, objid) AS (
    SELECT oid, 'pg_class'::regclass::oid, oid FROM relations WHERE relkind = 'm' AND is_superusers
    UNION SELECT root, refclassid, refobjid FROM needed_by_views JOIN needs USING (classid, objid) WHERE is_query
  ), expressions (classid, objid, relid, tree, is_planned, is_run) AS (
    -- ATTACH PARTITION and the validation of a foreign key plan the expressions of their tables.
    SELECT c.tableoid, c.oid, conrelid, conbin::text, is_attached, is_superusers OR c.oid IN (TABLE late_checks)
      FROM pg_constraint c LEFT JOIN relations r ON r.oid = conrelid WHERE contype = 'c' AND c.oid >= 16384
    UNION ALL SELECT 'pg_class'::regclass, indexrelid, indrelid, concat(indexprs, indpred), is_attached OR is_joined, is_superusers
      FROM pg_index JOIN relations r ON r.oid = indrelid
    UNION ALL SELECT s.tableoid, s.oid, stxrelid, to_json(s) ->> 'stxexprs', is_attached OR is_joined, is_superusers
      FROM pg_statistic_ext s JOIN relations r ON r.oid = stxrelid
    UNION ALL SELECT d.tableoid, d.oid, adrelid, adbin::text, attgenerated <> '', attgenerated <> '' AND is_superusers
      FROM pg_attrdef d JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum) JOIN relations r ON r.oid = adrelid
    UNION ALL SELECT 'pg_class'::regclass, partrelid, partrelid, partexprs::text, true, is_superusers
      FROM pg_partitioned_table JOIN relations r ON r.oid = partrelid
    UNION ALL SELECT tableoid, oid, 0, concat(ev_qual, ev_action), false, false FROM pg_rewrite WHERE oid >= 16384
    UNION ALL SELECT tableoid, oid, 0, concat(polqual, polwithcheck), false, false FROM pg_policy
    UNION ALL SELECT tableoid, oid, 0, tgqual::text, false, false FROM pg_trigger WHERE tgqual IS NOT NULL
    UNION ALL SELECT tableoid, oid, 0, concat(proargdefaults, prosqlbody), false, false FROM functions
    UNION ALL SELECT tableoid, oid, 0, typdefaultbin::text, false, false FROM pg_type WHERE typdefaultbin IS NOT NULL
  ), calls AS (
    SELECT e.*, id[1]::oid AS function, id[2] IS NOT NULL AS has_column FROM expressions e, regexp_matches(tree, '${CALL_PATTERN}', 'g') id
      WHERE is_planned OR is_run OR classid = 'pg_constraint'::regclass
  ), parts (whole, part) AS (
    SELECT oid, greatest(typelem, typbasetype) FROM pg_type WHERE oid >= 16384
    UNION SELECT reltype, atttypid FROM pg_attribute JOIN pg_class c ON c.oid = attrelid WHERE atttypid >= 16384 AND reltype <> 0
    UNION SELECT unnest(ARRAY[rngtypid, rngmultitypid]), rngsubtype FROM pg_range
  ), checked_types (type, function) AS (
    -- Reading a value of these types runs the check of a domain.
    SELECT contypid, function FROM calls JOIN pg_constraint c ON (c.tableoid, c.oid) = (classid, objid)
      WHERE contypid <> 0 AND function IN (SELECT oid FROM functions UNION ALL SELECT oid FROM pg_proc WHERE proname ~ '_to_xml|^ts_(stat|rewrite)$')
    UNION SELECT whole, function FROM checked_types JOIN parts ON part = type
  ), found (classid, objid, function) AS (
    -- The planner calls an immutable function with constant arguments, and inlines one in SQL, whose body may do that.
    SELECT classid, objid, function FROM calls JOIN functions f ON f.oid = function WHERE is_run OR is_planned AND (
      provolatile = 'i' AND (NOT has_column OR relid IN (SELECT attrelid FROM pg_attribute WHERE attgenerated = 'v'))
      OR prolang = (SELECT oid FROM pg_language WHERE lanname = 'sql') AND NOT prosecdef AND proconfig IS NULL
      OR proargdefaults::text ~ 'funcid|COERCETODOMAIN')
    -- A built-in function can run a query that it gets as text.
    UNION SELECT classid, objid, function FROM calls JOIN pg_proc p ON p.oid = function
      WHERE objid IN (TABLE late_checks) AND (provolatile = 'v' OR proname ~ '_to_xml') AND p.oid < 16384
    UNION SELECT 'pg_class'::regclass, root, objid FROM needed_by_views JOIN functions f ON (f.tableoid, f.oid) = (classid, objid)
    -- The parser reads literals, partition bounds and the initial values of aggregates.
    UNION SELECT classid, objid, function FROM expressions,
      regexp_matches(tree, CASE WHEN is_planned OR is_run THEN ':(?:const|result)type ([0-9]+)' ELSE ':consttype ([0-9]+)[^{}]*:constisnull false' END, 'g') id
      JOIN checked_types ON type = id[1]::oid WHERE EXISTS (TABLE checked_types)
    UNION SELECT 'pg_class'::regclass, partrelid, function FROM pg_partitioned_table, checked_types
      WHERE partexprs::text ~ ('type ' || type || ' ')
        OR type IN (SELECT atttypid FROM pg_attribute WHERE attrelid = partrelid AND attnum = ANY (partattrs))
    UNION SELECT 'pg_proc'::regclass, aggfnoid, function FROM pg_aggregate JOIN checked_types ON type IN (aggtranstype, aggmtranstype)
      WHERE coalesce(agginitval, aggminitval) IS NOT NULL
    UNION SELECT 'pg_class'::regclass, attrelid, function FROM pg_attribute JOIN checked_types ON type = atttypid
      JOIN relations r ON r.oid = attrelid WHERE is_superusers AND relkind IN ('r', 'm')
    -- The validation of a foreign key converts between the types of its two sides.
    UNION SELECT c.tableoid, c.oid, castfunc FROM pg_constraint c, unnest(conkey, confkey) k (own, other), pg_attribute a, pg_attribute b, pg_cast
      WHERE contype = 'f' AND (a.attrelid, a.attnum, b.attrelid, b.attnum) = (conrelid, own, confrelid, other)
        AND a.atttypid <> b.atttypid AND castcontext = 'i' AND castfunc IN (SELECT oid FROM functions)
        AND EXISTS (SELECT FROM pg_type WHERE oid IN (a.atttypid, b.atttypid) AND (oid = castsource OR typtype = 'd'))
  )
  SELECT format('%s in %s', function::regprocedure, regexp_replace(pg_describe_object(classid, objid, 0), '^default value for ', ''))
    FROM found ORDER BY 1`;
