// Catalog queries and query helpers for a logical import.

import pg from 'pg';
import { type Endpoint, type QueryRow, withConnection } from '../../client/connection.ts';
import { SYSTEM_DATABASES } from '../../inspection/server-contents.ts';

const QUERY_TIMEOUT_MS = 60_000;

/**
 * Runs statements one at a time in an ordinary session, and returns the rows of the last statement. If a signal is
 * given, there is no default timeout. Throws the same errors as withConnection.
 */
export async function runStatements<NotNull extends string = never>(
  endpoint: Endpoint,
  statements: readonly string[],
  signal?: AbortSignal,
  timeoutMs: number | null = signal ? null : QUERY_TIMEOUT_MS,
): Promise<readonly QueryRow<NotNull>[]> {
  return await withConnection(
    { ...endpoint, protocol: 'sql' },
    { applicationName: 'understudy_copy', timeoutMs, signal },
    async connection => {
      let rows: readonly QueryRow<NotNull>[] = [];
      for (const statement of statements) [rows = []] = await connection.query<NotNull>(statement);
      return rows;
    },
  );
}

/** Runs a query and returns the values of its first column. */
export async function queryColumn(endpoint: Endpoint, sql: string, signal?: AbortSignal): Promise<readonly string[]> {
  return (await runStatements(endpoint, [sql], signal)).map(row => Object.values(row)[0] ?? '');
}

/**
 * Runs a large catalog query whose names are only compared and shown. Those in a SQL_ASCII database need not be UTF-8,
 * and then get replacement characters.
 */
export function describeObjects<NotNull extends string = never>(
  endpoint: Endpoint,
  sql: string,
  signal: AbortSignal,
): Promise<readonly QueryRow<NotNull>[]> {
  const encoding = "SELECT set_config('client_encoding', 'SQL_ASCII', false) WHERE getdatabaseencoding() = 'SQL_ASCII'";
  return runStatements(endpoint, ['SET jit = off', encoding, sql], signal);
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
 * Selects the `name` and the `version` (a TableVersion as JSON) of each user table, without locking any. A table is
 * unpublished if the publication exists, and has not contained the table ever since.
 */
export const tableVersionsSql = (publication: string): string => `SELECT c.oid::regclass AS name, json_build_object(
    'identity', (SELECT concat(c.oid, ' ', xmin) FROM pg_type WHERE oid = reltype), 'file', relfilenode,
    'columns', ARRAY(SELECT json_build_object('name', attname, 'xmin', xmin, 'hasMissing', atthasmissing)
      FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 ORDER BY attnum),
    'horizon', pg_snapshot_xmin(pg_current_snapshot())::xid,
    'isUnpublished', EXISTS (SELECT FROM pg_publication p WHERE pubname = '${publication}'
      AND NOT EXISTS (SELECT FROM pg_publication_rel r WHERE prrelid = c.oid AND prpubid = p.oid AND r.xmin = p.xmin))
  ) AS version FROM ${USER_TABLES_FROM_CLAUSE}`;

/** The catalogs with definitions, each with the column that shows whether a row belongs to a temporary object. */
const DEFINITION_CATALOGS =
  `attribute.attrelid attrdef.adrelid index.indrelid trigger.tgrelid rewrite.ev_class policy.polrelid
  sequence.seqrelid inherits.inhrelid description.objoid seclabel.objoid statistic_ext.stxrelid foreign_table.ftrelid
  proc.pronamespace type.typnamespace constraint.connamespace namespace enum extension event_trigger default_acl cast am
  operator opclass opfamily amop amproc collation conversion language transform foreign_server foreign_data_wrapper
  ts_config ts_config_map.mapcfg ts_dict ts_parser ts_template`
    .split(/\s+/)
    .map(entry => entry.split('.'));

/** Computes a number that changes with the schema, but not with temporary tables or TRUNCATE. Locks no table. */
export const SCHEMA_FINGERPRINT_SQL: string = `WITH temporary (id) AS (SELECT oid FROM pg_class WHERE relpersistence = 't'
    OR relnamespace = 'pg_toast'::regnamespace UNION ALL SELECT oid FROM pg_namespace WHERE nspname ~ '^pg_(toast_)?temp_')
  SELECT sum(hashtextextended(version, 0)) FROM (
    SELECT oid, (relname, relnamespace, relowner, relacl, reloptions, relam, relpersistence, relreplident, relrowsecurity, relforcerowsecurity)::text FROM pg_class
    UNION ALL SELECT umid, m::text FROM pg_user_mappings m
    UNION ALL SELECT subdbid, (subname, subowner, subpublications)::text FROM pg_subscription
    ${DEFINITION_CATALOGS.map(([name, column = 'oid']) => `UNION ALL SELECT ${column}, xmin::text FROM pg_${name}`).join(' ')}
  ) versions (id, version) WHERE NOT EXISTS (SELECT FROM temporary WHERE id = versions.id)`;

/**
 * Selects the `name` and the `value` of each setting of a database, of a role in a database, or of all roles. Omits the
 * setting with which operators stop the writers for the cutover.
 */
export const DATABASE_SETTINGS_SQL: string = `SELECT concat('setting ', lower(split_part(value, '=', 1)), ' of ', 'role ' || rolname || ' in ', coalesce('database ' || datname, 'all roles')) AS name, value
  FROM pg_db_role_setting LEFT JOIN pg_database d ON d.oid = setdatabase LEFT JOIN pg_roles r ON r.oid = setrole, unnest(setconfig) value
  WHERE (datname IN (${USER_DATABASES_SQL}) OR (setdatabase, setrole) = (0, 0)) AND value !~ '^default_transaction_read_only='`;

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
