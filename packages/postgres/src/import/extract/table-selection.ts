// Finds the tables of an extraction in the earlier data, and renames there whatever the running database has already.

import { chooseRestoredName, type ObjectName } from '@understudy/core/archive';
import pg from 'pg';
import type { Endpoint, QueryRow } from '../../client/connection.ts';
import { queryColumn, runStatements } from '../logical/catalog.ts';
import { type Extraction, refuse } from './earlier-server.ts';

const { escapeIdentifier, escapeLiteral } = pg;

/** `name` is qualified and quoted for SQL. */
export type Table = QueryRow<'oid' | 'name'>;

const TABLES_SQL = `SELECT c.oid, format('%I.%I', nspname, relname) AS name FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
  WHERE relkind IN ('r', 'p') AND relpersistence <> 't' AND c.oid >= 16384`;

/**
 * Throws `extract-refused` unless each name means one table.
 *
 * @param preferredOid Of several tables with a name, this one is meant, or the one in this schema.
 */
export async function findTables(
  { earlier, signal }: Extraction,
  names: readonly ObjectName[],
  preferredOid: number,
): Promise<readonly Table[]> {
  const tables = new Map<string, Table>();
  for (const { schema, name } of names) {
    const sql = `${TABLES_SQL} AND relname = ${escapeLiteral(name)} AND ${schema === null ? 'true' : `nspname = ${escapeLiteral(schema)}`}`;
    const preferred = await runStatements<'oid' | 'name'>(
      earlier,
      [`${sql} AND ${preferredOid} IN (c.oid, n.oid)`],
      signal,
    );
    const found = preferred.length > 0 ? preferred : await runStatements<'oid' | 'name'>(earlier, [sql], signal);
    if (found.length === 0)
      throw refuse(
        `the database ${earlier.database} had no table ${name} at that moment`,
        'Check the name and the moment. Capital letters need quotes, as in SQL.',
      );
    if (found.length > 1)
      throw refuse(`${name} may mean ${found.map(each => each.name).join(' or ')}`, 'Name the schema.');
    tables.set(found[0]!.oid, found[0]!);
  }
  return [...tables.values()];
}

/** Throws `extract-refused` if a schema has none. */
export async function listTablesOfSchemas(
  { earlier, signal }: Extraction,
  schemas: readonly string[],
): Promise<readonly Table[]> {
  const sql = `${TABLES_SQL} AND nspname IN (${schemas.map(escapeLiteral)}) AND NOT relispartition ORDER BY 2`;
  const tables = await runStatements<'oid' | 'name'>(earlier, [sql], signal);
  if (tables.length === 0)
    throw refuse(`the schema ${schemas[0]} had no tables`, 'Use --as or --dump for the whole database.');
  return tables;
}

/** Adds the tables whose foreign keys lead to these. No TRUNCATE succeeds unless it empties them too. */
export async function addReferencingTables(
  { earlier, signal }: Extraction,
  tables: readonly Table[],
): Promise<readonly Table[]> {
  const oids = `'{${tables.map(({ oid }) => oid)}}'::oid[]`;
  const sql = `WITH RECURSIVE emptied (oid) AS (SELECT unnest(${oids}) UNION SELECT next FROM emptied JOIN (
      SELECT confrelid, conrelid FROM pg_constraint WHERE contype = 'f' UNION ALL SELECT inhparent, inhrelid FROM pg_inherits
    ) e (oid, next) USING (oid))
    ${TABLES_SQL} AND c.oid IN (TABLE emptied) AND c.oid <> ALL (${oids})
      AND c.oid NOT IN (SELECT inhrelid FROM pg_inherits WHERE inhparent IN (TABLE emptied)) ORDER BY 2`;
  return [...tables, ...(await runStatements<'oid' | 'name'>(earlier, [sql], signal))];
}

/** Returns the options with which pg_dump takes the tables and sequences among these OIDs. */
export function buildSelectionArgs(
  { earlier, signal }: Extraction,
  oids: readonly string[],
): Promise<readonly string[]> {
  // pg_dump reads its patterns in the dump's encoding. Other dumps are not converted, which some bytes would not
  // survive.
  const sql = `WITH patterns AS (
      SELECT format('--table="%s"."%s"', replace(nspname, '"', '""'), replace(relname, '"', '""')) AS pattern
      FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE relkind IN ('r', 'p', 'S') AND c.oid = ANY ('{${oids}}'))
    TABLE patterns UNION SELECT '--encoding=UTF8' FROM patterns WHERE pattern ~ '[^ -~]' AND getdatabaseencoding() <> 'SQL_ASCII'`;
  return queryColumn(earlier, sql, signal);
}

/** `kind` is the relkind of a relation, `statistics`, or null. Only those have `schema` and `name`. */
export type Member = QueryRow<'key' | 'oid' | 'schema' | 'name' | 'bytes'>;

/**
 * Lists the tables with their partitions and children, and all that is dropped with them: indexes, sequences,
 * constraints, triggers and policies. A publication is left out, because its subscribers would have to be told.
 */
export function listMembers({ earlier, signal }: Extraction, tables: readonly Table[]): Promise<readonly Member[]> {
  const sql = `WITH RECURSIVE m (classid, objid) AS (
      SELECT 'pg_class'::regclass::oid, unnest('{${tables.map(({ oid }) => oid)}}'::oid[])
      UNION SELECT d.classid, d.objid FROM m JOIN pg_depend d ON (d.refclassid, d.refobjid) = (m.classid, m.objid)
        WHERE d.classid <> 'pg_publication_rel'::regclass
          AND (deptype IN ('a', 'i', 'P', 'S') OR (d.objid, d.refobjid) IN (SELECT inhrelid, inhparent FROM pg_inherits)))
    SELECT classid || ' ' || objid AS key, objid AS oid, nspname AS schema, coalesce(relname, stxname) AS name,
      CASE WHEN s.oid IS NULL THEN relkind::text ELSE 'statistics' END AS kind, coalesce(pg_relation_size(c.oid), 0) AS bytes
    FROM m LEFT JOIN pg_class c ON (c.tableoid, c.oid) = (classid, objid)
      LEFT JOIN pg_statistic_ext s ON (s.tableoid, s.oid) = (classid, objid)
      LEFT JOIN pg_namespace n ON n.oid = coalesce(relnamespace, stxnamespace) ORDER BY objid`;
  return runStatements(earlier, ['SET jit = off', sql], signal);
}

export const isTable = ({ kind }: Member): boolean => kind === 'r' || kind === 'p';

export const quoteMember = ({ schema, name }: Member): string =>
  `${escapeIdentifier(schema)}.${escapeIdentifier(name)}`;

/**
 * Gives each member a name that is free in the running database, and returns the OIDs of those that it has renamed. A
 * renamed table leaves a parent that is not extracted, whose queries would otherwise return its rows twice.
 *
 * @param chosen The name that the operator has given to a table. Throws `extract-refused` if it is taken.
 */
export async function renameMembers(
  { earlier, primary, signal }: Extraction,
  members: readonly Member[],
  chosen: { readonly oid: string; readonly name: string } | null,
): Promise<ReadonlySet<string>> {
  const named = members.filter(({ kind, schema }) => kind !== null && schema !== 'pg_toast');
  const toKey = (schema: string, name: string): string => `${schema}\0${name}`;
  const listNames = async (endpoint: Endpoint): Promise<Set<string>> => {
    const sql = `SELECT nspname AS schema, name FROM pg_namespace n JOIN (
        SELECT relnamespace, relname FROM pg_class UNION ALL SELECT stxnamespace, stxname FROM pg_statistic_ext
        UNION ALL SELECT typnamespace, typname FROM pg_type WHERE typcategory <> 'A') o (oid, name) USING (oid)
      WHERE nspname IN (${[...new Set(named.map(({ schema }) => escapeLiteral(schema)))]})`;
    return new Set(
      (await runStatements<'schema' | 'name'>(endpoint, [sql], signal)).map(row => toKey(row.schema, row.name)),
    );
  };
  const present = await listNames({ ...primary, database: earlier.database });
  const taken = present.union(await listNames(earlier));
  const renamed = named.filter(
    ({ oid, schema, name }) => (oid === chosen?.oid && name !== chosen.name) || present.has(toKey(schema, name)),
  );
  const statements = renamed.map(member => {
    const isTaken = (name: string): boolean => taken.has(toKey(member.schema, name));
    const name = member.oid === chosen?.oid ? chosen.name : chooseRestoredName(member.name, isTaken);
    if (isTaken(name)) throw refuse(`the name ${name} is taken`, 'Choose another name, or leave out --as.');
    taken.add(toKey(member.schema, name));
    return `ALTER ${member['kind'] === 'statistics' ? 'STATISTICS' : 'TABLE'} ${quoteMember(member)} RENAME TO ${escapeIdentifier(name)}`;
  });
  await runStatements(earlier, statements, signal);
  const oids = renamed.map(({ oid }) => oid);
  const namedOids = `'{${named.map(({ oid }) => oid)}}'`;
  // A partition cannot leave while rows refer to it. Those keys stay with the original.
  const unlink = `SELECT format('ALTER TABLE %s DROP CONSTRAINT %I', conrelid::regclass, conname) FROM pg_constraint
    WHERE contype = 'f' AND conparentid = 0 AND conrelid <> ALL (${namedOids}) AND confrelid <> ALL (${namedOids})
      AND confrelid IN (SELECT pg_partition_ancestors(unnest('{${oids}}'::oid[])))`;
  const detach = `SELECT CASE WHEN relispartition THEN format('ALTER TABLE %s DETACH PARTITION %s', inhparent::regclass, inhrelid::regclass)
      ELSE format('ALTER TABLE %s NO INHERIT %s', inhrelid::regclass, inhparent::regclass) END
    FROM pg_inherits JOIN pg_class c ON c.oid = inhrelid
    WHERE relkind IN ('r', 'p') AND inhrelid = ANY ('{${oids}}') AND inhparent <> ALL (${namedOids})`;
  for (const sql of [unlink, detach]) await runStatements(earlier, await queryColumn(earlier, sql, signal), signal);
  return new Set(oids);
}
