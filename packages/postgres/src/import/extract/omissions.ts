// Finds what a drop has taken besides the extracted tables, and writes the SQL that brings it back.

import type { DumpEntry } from '@understudy/core/archive';
import pg from 'pg';
import { withConnection } from '../../client/connection.ts';
import { queryColumn, runStatements } from '../logical/catalog.ts';
import type { Extraction } from './earlier-server.ts';
import { type Definitions, listKeys, PG_CLASS, type SchemaDump, toRelationOids } from './schema-dump.ts';

/** Objects that did not come back, for one reason. */
export interface Omission extends Definitions {
  readonly why: string;
}

/** Says whether the running database has an object with the name of an earlier one. `column` is a column's number. */
type PresenceCheck = (key: string, column?: string) => Promise<boolean>;

export function withPresenceCheck<T>(
  { earlier, primary, signal }: Extraction,
  use: (isPresent: PresenceCheck) => Promise<T>,
): Promise<T> {
  const options = { timeoutMs: null, signal, applicationName: 'understudy_copy' };
  return withConnection({ ...earlier, protocol: 'sql' }, options, before =>
    withConnection({ ...primary, database: earlier.database, protocol: 'sql' }, options, now =>
      use(async (key, column = '0') => {
        const { call } = await before.queryRow<'call'>(
          `SELECT format('SELECT pg_get_object_address(%L, %L, %L)', type, object_names, object_args) AS call
           FROM pg_identify_object_as_address(${key.replace(' ', ', ')}, ${column})`,
        );
        try {
          await now.query(call);
          return true;
        } catch (error) {
          // Undefined objects have the SQLSTATE class 42, and undefined schemas 3F000.
          if (error instanceof pg.DatabaseError && /^(42|3F)/.test(error.code ?? '')) return false;
          throw error;
        }
      }),
    ),
  );
}

/** Adds the values of sequences and the rows of materialized views, which are no part of their definitions. */
export async function defineWithContents(
  { earlier, signal }: Extraction,
  dump: SchemaDump,
  entries: readonly DumpEntry[],
): Promise<Definitions> {
  const { objects, sql } = await dump.define(entries);
  const contents = await queryColumn(
    earlier,
    `SELECT CASE relkind WHEN 'm' THEN format('REFRESH MATERIALIZED VIEW %s;', oid::regclass)
       ELSE format('SELECT setval(%L, %s);', oid::regclass, pg_sequence_last_value(oid)) END
     FROM unnest('{${toRelationOids(listKeys(entries))}}'::oid[]) WITH ORDINALITY t (oid, place) JOIN pg_class USING (oid)
     WHERE CASE relkind WHEN 'S' THEN pg_sequence_last_value(oid) IS NOT NULL ELSE relkind = 'm' AND relispopulated END
     ORDER BY place`,
    signal,
  );
  return { objects, sql: [sql, ...contents].join('\n\n') };
}

/**
 * Returns the columns, defaults and checks that CASCADE has taken from tables which still exist. A dump has no entries
 * of their own for most of them.
 *
 * @param gone The objects that were dropped.
 */
export async function findLostTableParts(extraction: Extraction, gone: readonly DumpEntry[]): Promise<Omission[]> {
  const sql = `WITH gone (key) AS (SELECT unnest('{${listKeys(gone)}}'::text[])),
    users AS (
      SELECT classid, objid, objsubid FROM pg_depend WHERE deptype = 'n' AND (refclassid || ' ' || refobjid IN (TABLE gone)
        OR refclassid = 'pg_type'::regclass AND refobjid IN (SELECT unnest(ARRAY[oid, typarray]) FROM pg_type
          WHERE tableoid || ' ' || oid IN (TABLE gone) OR '${PG_CLASS} ' || typrelid IN (TABLE gone)))
    ), parts (classid, objid, objsubid, relid, action) AS (
      SELECT ${PG_CLASS}::oid, attrelid, attnum, attrelid, format('ADD COLUMN %I %s', attname, format_type(atttypid, atttypmod))
          || CASE WHEN NOT atthasdef THEN '' WHEN attgenerated = '' THEN ' DEFAULT ' || pg_get_expr(adbin, adrelid)
            ELSE format(' GENERATED ALWAYS AS (%s) %s', pg_get_expr(adbin, adrelid), CASE attgenerated WHEN 's' THEN 'STORED' END) END
        FROM pg_attribute LEFT JOIN pg_attrdef d ON (adrelid, adnum) = (attrelid, attnum) WHERE attislocal
          AND ((${PG_CLASS}, attrelid, attnum) IN (TABLE users) OR attgenerated <> '' AND (d.tableoid, d.oid, 0) IN (TABLE users))
      UNION ALL SELECT d.tableoid, d.oid, 0, adrelid, format('ALTER COLUMN %I SET DEFAULT %s', attname, pg_get_expr(adbin, adrelid))
        FROM pg_attrdef d JOIN pg_attribute ON (adrelid, adnum) = (attrelid, attnum)
        WHERE attgenerated = '' AND (d.tableoid, d.oid, 0) IN (TABLE users)
      UNION ALL SELECT tableoid, oid, 0, conrelid, format('ADD CONSTRAINT %I %s', conname, pg_get_constraintdef(oid))
        FROM pg_constraint WHERE contype = 'c' AND conislocal AND (tableoid, oid, 0) IN (TABLE users)
    )
    SELECT classid || ' ' || objid AS key, objsubid AS column, '${PG_CLASS} ' || relid AS table,
      pg_describe_object(classid, objid, objsubid) AS description, format('ALTER TABLE %s %s;', relid::regclass, action) AS sql
    FROM parts JOIN pg_class c ON c.oid = relid WHERE relkind IN ('r', 'p') AND classid || ' ' || objid NOT IN (TABLE gone)
    ORDER BY classid, objid, objsubid`;
  const { earlier, signal } = extraction;
  type Field = 'key' | 'column' | 'table' | 'description' | 'sql';
  const parts = await runStatements<Field>(earlier, ['SET jit = off', sql], signal);
  const lost: (typeof parts)[number][] = [];
  await withPresenceCheck(extraction, async isPresent => {
    for (const part of parts)
      if ((await isPresent(part.table)) && !(await isPresent(part.key, part.column))) lost.push(part);
  });
  if (lost.length === 0) return [];
  const why = "gone from other tables; a column's values come back only with its own table, by --table";
  return [{ objects: lost.map(part => part.description), why, sql: lost.map(part => part.sql).join('\n') }];
}
