// SQL that keeps a superuser's session from running code that other roles have put into a database.

/**
 * Selects `relid` and `function` for each call in a table's constraints, indexes, generated columns, partition key or
 * statistics that could abuse the caller's rights: the function is not a superuser's, or has effects, or reads tables.
 * Writing to the table evaluates these expressions, and planning a query evaluates their constant parts. `relid` is 0
 * for a domain's constraint.
 */
export const UNTRUSTED_CALLS_SQL = `SELECT relid, p.oid::regprocedure AS function FROM (
    SELECT conrelid, conbin::text FROM pg_constraint
    UNION ALL SELECT indrelid, concat(indexprs, indpred) FROM pg_index
    UNION ALL SELECT adrelid, adbin::text FROM pg_attrdef JOIN pg_attribute ON attrelid = adrelid AND attnum = adnum AND attgenerated <> ''
    UNION ALL SELECT (pg_partition_tree(partrelid)).relid, partexprs::text FROM pg_partitioned_table
    UNION ALL SELECT stxrelid, to_json(s) ->> 'stxexprs' FROM pg_statistic_ext s
  ) e (relid, tree), regexp_matches(tree, 'funcid ([0-9]+)', 'g') id, pg_proc p JOIN pg_roles r ON r.oid = proowner
  WHERE p.oid = id[1]::oid AND (NOT rolsuper OR provolatile = 'v' OR proname ~ '_to_xml')`;

/**
 * From then on, the session reads no user's view, which an owner could put in the place of a table or sequence. pg_dump
 * does the same. Servers from before August 2024 lack the setting.
 */
export const REFUSE_VIEWS_SQL =
  "SELECT set_config(name, 'view, foreign-table', false) FROM pg_settings WHERE name = 'restrict_nonsystem_relation_kind'";
