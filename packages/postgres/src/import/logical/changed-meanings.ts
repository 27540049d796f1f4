// Finds the objects whose definitions are copied faithfully, and that give other answers all the same.

import { type CopyDifference, haveSameStemmers, type OperatorUses } from '@understudy/core/import';
import type { Endpoint } from '../../client/connection.ts';
import { describeObjects } from './catalog.ts';
import { formatObjectName } from './object-facts.ts';

/** The parsed expressions of users' objects. A view stands for its rule, and a column for its default. */
const EXPRESSIONS_SQL = `SELECT * FROM (
    SELECT CASE rulename WHEN '_RETURN' THEN 'pg_class'::regclass::oid ELSE tableoid END,
      CASE rulename WHEN '_RETURN' THEN ev_class ELSE oid END, 0, concat(ev_qual, ev_action) FROM pg_rewrite
    UNION ALL SELECT 'pg_class'::regclass, indexrelid, 0, concat(indexprs, indpred) FROM pg_index
    UNION ALL SELECT 'pg_class'::regclass, partrelid, 0, partexprs::text FROM pg_partitioned_table
    UNION ALL SELECT 'pg_class'::regclass, adrelid, adnum, adbin::text FROM pg_attrdef
    UNION ALL SELECT tableoid, oid, 0, conbin::text FROM pg_constraint
    UNION ALL SELECT tableoid, oid, 0, concat(polqual, polwithcheck) FROM pg_policy
    UNION ALL SELECT tableoid, oid, 0, tgqual::text FROM pg_trigger
    UNION ALL SELECT tableoid, oid, 0, concat(proargdefaults, to_jsonb(p) ->> 'prosqlbody') FROM pg_proc p
  ) expressions (class, id, sub, tree) WHERE id >= 16384`;

const OPERATORS_SQL = `SELECT type || ' ' || identity AS object, own, builtin FROM (
    SELECT class, id, sub, count(*) FILTER (WHERE operator::int8 >= 16384) AS own,
      count(*) FILTER (WHERE operator::int8 < 16384) AS builtin
    FROM (${EXPRESSIONS_SQL}) e, regexp_matches(tree, ' :opnos? (?:[(]o )?([0-9 ]*[0-9])', 'g') found,
      unnest(string_to_array(found[1], ' ')) operator
    WHERE NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = (class, id, 'e'))
    GROUP BY 1, 2, 3) uses, pg_identify_object(class, id, sub) WHERE identity IS NOT NULL`;

/** Throws the errors of withConnection. */
export async function readOperatorUses(database: Endpoint, signal: AbortSignal): Promise<OperatorUses> {
  const rows = await describeObjects(database, OPERATORS_SQL, signal);
  return new Map(
    rows.map(({ object, own, builtin }) => [
      formatObjectName(object ?? '', database.database),
      { own: Number(own), builtin: Number(builtin) },
    ]),
  );
}

const callsSql = (tree: string, functions: string): string =>
  `EXISTS (SELECT FROM regexp_matches(${tree}::text, 'funcid ([0-9]+) ', 'g') id WHERE id[1]::oid IN (${functions}))`;

/**
 * Builds the condition that an expression may depend on a changed dictionary: it names one, computes its configuration,
 * or gets its lexemes from a user's function. 3734 is regconfig, 3769 regdictionary, 3614 tsvector and 3615 tsquery.
 */
const mayStemSql = (tree: string, relation: string): string => `(${callsSql(tree, 'TABLE functions')}
  OR CASE WHEN ${tree}::text ~ 'type (3734|3769) ' THEN ${tree}::text ~ '(var|result)type 3734 |type 3769 '
    OR EXISTS (SELECT FROM configurations WHERE strpos(pg_get_expr(${tree}, ${relation}), constant) > 0) END)`;

/** The built-in functions that return lexemes as text. */
const TO_TEXT_SQL = `SELECT oid FROM pg_proc
  WHERE proname IN ('tsvector_to_array', 'ts_stat', 'ts_lexize') OR oid = 'unnest(tsvector)'::regprocedure`;

/**
 * From PostgreSQL 18 on, text search and pg_trgm fold case with the database's locale provider instead of LC_CTYPE. In
 * a new cluster's default locale, both use Unicode's simple case mapping.
 */
const buildTextSearchSql = (reaches18: boolean): string => `WITH RECURSIVE folding (differs) AS (
    SELECT ${reaches18} AND CASE j ->> 'datlocprovider' WHEN 'i' THEN true
      WHEN 'b' THEN j ->> 'datlocale' = 'C' OR datctype !~* '^(C|en_US)[.]UTF-?8$' END
    FROM pg_database d, to_jsonb(d) j WHERE datname = current_database()
  ), configurations (constant) AS (
    SELECT DISTINCT format('%L::regconfig', mapcfg::regconfig) FROM folding, pg_ts_config_map
      JOIN pg_ts_dict d ON d.oid = mapdict JOIN pg_ts_template t ON t.oid = dicttemplate
    WHERE tmplname IN ('snowball', 'thesaurus') OR differs
  ), parts (whole, part) AS MATERIALIZED (
    SELECT oid, unnest(ARRAY[typbasetype, typelem]) FROM pg_type
    UNION ALL SELECT reltype, atttypid FROM pg_class c JOIN pg_attribute ON attrelid = c.oid
      WHERE reltype <> 0 AND attnum > 0
  ), types (id) AS (
    VALUES (3614::oid), (3615) UNION SELECT whole FROM parts JOIN types ON id = part
  ), functions AS (
    SELECT oid FROM pg_proc WHERE oid >= 16384 AND (prorettype IN (TABLE types)
      OR prosrc ~* 'to_tsvector|to_tsquery|ts_lexize' OR prosqlbody::text ~ 'type (3734|3769) ')
  ), columns AS (
    SELECT c.oid AS relation, attname,
      CASE WHEN relkind = 'm' THEN 'view' WHEN attgenerated = 's' THEN 'generated' ELSE 'column' END AS kind
    FROM pg_class c JOIN pg_attribute ON attrelid = c.oid LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
    WHERE c.oid >= 16384 AND relkind IN ('r', 'p', 'm') AND relpersistence <> 't'
      AND CASE attgenerated WHEN '' THEN atttypid IN (TABLE types) WHEN 's' THEN ${mayStemSql('adbin', 'adrelid')} END
  ) SELECT kind, format('column %s.%I', relation::regclass, attname) AS object FROM columns c
    WHERE NOT EXISTS (SELECT FROM columns root
      WHERE root.relation = nullif(pg_partition_root(c.relation)::oid, c.relation) AND root.attname = c.attname)
  UNION ALL SELECT 'view', 'materialized view ' || ev_class::regclass
    FROM pg_rewrite JOIN pg_class c ON c.oid = ev_class
    WHERE CASE WHEN relkind = 'm' AND c.oid NOT IN (SELECT relation FROM columns)
      THEN ${callsSql('ev_action', `TABLE functions UNION ${TO_TEXT_SQL}`)} END
  UNION ALL SELECT 'index', 'index ' || c.oid::regclass FROM folding, pg_index JOIN pg_class c ON c.oid = indexrelid
    WHERE relpersistence <> 't' AND NOT relispartition
      AND (${mayStemSql('indexprs', 'indrelid')} OR ${mayStemSql('indpred', 'indrelid')}
        OR differs AND EXISTS (SELECT FROM pg_opclass WHERE oid = ANY (indclass) AND opcname ~ '_trgm_ops$'))
  ORDER BY 2`;

const REPAIRS = {
  column: 'compute the values again from their text, which REINDEX does not do',
  generated: 'run UPDATE … SET c = c with a column c that the value is generated from',
  view: 'run REFRESH MATERIALIZED VIEW',
  index: 'run REINDEX INDEX CONCURRENTLY',
};

/**
 * Names the objects that store lexemes which a search on the new version may not produce. A logical copy computes all
 * but plain columns again. Throws the errors of withConnection.
 */
export async function findOutdatedLexemes(
  database: Endpoint,
  { from, to, keepsFiles }: { readonly from: number; readonly to: number; readonly keepsFiles: boolean },
  signal: AbortSignal,
): Promise<readonly CopyDifference[]> {
  if (haveSameStemmers(from, to)) return [];
  const rows = await describeObjects(database, buildTextSearchSql(from < 18 && to >= 18), signal);
  return Object.entries(keepsFiles ? REPAIRS : { column: REPAIRS.column })
    .map(([kind, repair]) => ({
      change: `a text search can miss old rows, because PostgreSQL ${to} stems or folds some words differently from ${from}. On the new version, ${repair}`,
      objects: rows
        .filter(row => row['kind'] === kind)
        .map(row => formatObjectName(row['object'] ?? '', database.database)),
    }))
    .filter(({ objects }) => objects.length > 0);
}
