// Catalog queries and query helpers for a logical import.

import pg from 'pg';
import { type Endpoint, type QueryRow, withConnection } from '../../client/connection.ts';
import { SYSTEM_DATABASES } from '../../inspection/server-contents.ts';

const QUERY_TIMEOUT_MS = 60_000;

/**
 * Runs statements one at a time in an ordinary session, and returns the rows of the last statement. If a signal is
 * given, there is no timeout. Throws the same errors as withConnection.
 */
export async function runStatements(
  endpoint: Endpoint,
  statements: readonly string[],
  signal?: AbortSignal,
): Promise<readonly QueryRow[]> {
  const timeoutOptions = signal ? { timeoutMs: null, signal } : { timeoutMs: QUERY_TIMEOUT_MS };
  return await withConnection(
    { ...endpoint, protocol: 'sql' },
    { applicationName: 'understudy_copy', ...timeoutOptions },
    async connection => {
      let rows: readonly QueryRow[] = [];
      for (const statement of statements) [rows = []] = await connection.query(statement);
      return rows;
    },
  );
}

/** Runs a query and returns the values of its first column. */
export async function queryColumn(endpoint: Endpoint, sql: string): Promise<readonly string[]> {
  return (await runStatements(endpoint, [sql])).map(row => Object.values(row)[0] ?? '');
}

export const USER_DATABASES_SQL: string = `SELECT datname FROM pg_database WHERE datname <> ALL ('{template1,${SYSTEM_DATABASES.join()}}') ORDER BY oid`;

/**
 * The FROM and WHERE clauses that select user tables. These are the tables with an OID of at least FirstNormalObjectId,
 * except temporary tables and tables that belong to an extension.
 */
const USER_TABLES_FROM_CLAUSE = `pg_class c WHERE c.oid >= 16384 AND relkind = 'r' AND relpersistence <> 't'
  AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = c.oid AND deptype = 'e')`;

/**
 * Lists user tables with `oid`, `name`, `bytes`, `hidden` (the current role cannot see all rows) and `followed` (true
 * if the table can be published for logical replication). A table without a replica identity must not be published,
 * because the application's UPDATEs on it would then fail. From PostgreSQL 18 on, the same is true if the identity
 * contains a generated column (CheckCmdReplicaIdentity in execReplication.c).
 */
export const USER_TABLES_SQL: string = `SELECT c.oid::regclass::text AS name, pg_table_size(c.oid) AS bytes, c.oid,
  row_security_active(c.oid) OR NOT has_table_privilege(c.oid, 'SELECT') AS hidden, relpersistence = 'p' AND EXISTS (
    SELECT FROM pg_index WHERE indrelid = c.oid AND indimmediate AND indisvalid
      AND CASE relreplident WHEN 'i' THEN indisreplident WHEN 'n' THEN false ELSE indisprimary END
      AND NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = c.oid AND attgenerated <> '' AND (relreplident = 'f' OR attnum = ANY (indkey)))
  ) AS followed FROM ${USER_TABLES_FROM_CLAUSE} ORDER BY 2 DESC, 1`;

/**
 * Computes a hash of the catalog rows of all user columns. The hash also detects DDL that changes the data but leaves
 * the schema the same, such as dropping and recreating a table, or ALTER COLUMN … TYPE … USING.
 */
export const COLUMNS_DIGEST_SQL: string = `SELECT sha256(convert_to(string_agg(concat_ws(' ', attrelid, attnum, xmin), ',' ORDER BY attrelid, attnum), 'UTF8'))
  FROM pg_attribute WHERE attnum > 0 AND attrelid IN (SELECT c.oid FROM ${USER_TABLES_FROM_CLAUSE})`;

export const POPULATED_MATVIEWS_SQL =
  "SELECT oid::regclass::text FROM pg_class WHERE relkind = 'm' AND relispopulated ORDER BY oid";

/**
 * Returns a query that lists the constraints that would block the import. Each row has a `drop` statement, and an `add`
 * statement to restore the constraint later. There are two kinds:
 *
 * 1. NOT VALID constraints, which existing rows may violate.
 * 2. Foreign keys of `deferredTables`, the tables that stay empty until they are copied at the cutover. These keys
 *    would make a replicated TRUNCATE of the referenced table fail.
 */
export function constraintsThatBlockImportSql(deferredTables: readonly string[]): string {
  return `SELECT format('ALTER %s %s DROP CONSTRAINT %I', kind, name, conname) AS drop,
      format('ALTER %s %s ADD CONSTRAINT %I %s; COMMENT ON CONSTRAINT %3$I ON %5$s %2$s IS %6$L', kind, name, conname, pg_get_constraintdef(oid), nullif(kind, 'TABLE'), obj_description(oid, 'pg_constraint')) AS add
    FROM pg_constraint, LATERAL (SELECT 'TABLE', conrelid::regclass::text WHERE conrelid <> 0 UNION SELECT 'DOMAIN', contypid::regtype::text WHERE contypid <> 0) owner (kind, name)
    WHERE coninhcount = 0 AND conparentid = 0 AND CASE contype WHEN 'f' THEN EXISTS (
      SELECT FROM unnest(ARRAY[${deferredTables.map(name => pg.escapeLiteral(name)).join()}]::regclass[]) late WHERE conrelid = late OR conrelid IN (SELECT pg_partition_ancestors(late))
    ) ELSE NOT convalidated END`;
}
