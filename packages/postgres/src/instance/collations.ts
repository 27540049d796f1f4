// Lists the collations that a server's data uses, with their versions. Another build of PostgreSQL or another release
// of the operating system may sort text differently, and an index then misses rows without any error.

import { type CollationLibrary, type CollationVersions } from '@understudy/core/cluster';
import type { UsedCollation } from '@understudy/core/import';
import { type Connection, type Endpoint, type QueryRow, queryOnce, withConnection } from '../client/connection.ts';

/** The most collations, and the most indexes of each, that a message names. */
const MAX_NAMES = 10;
const INSPECTION_TIMEOUT_MS = 30_000;
const REBUILD_TIMEOUT_MS = 7 * 86_400_000;

export interface DatabaseCollation extends UsedCollation {
  readonly database: string;
  /** Null for the database's default collation. */
  readonly name: string | null;
}

/** The version of the C library, for PostgreSQL 14, which reports no version for a database's default collation. */
const LIBC_VERSION_SQL = `CASE WHEN datcollate !~* '^(C|POSIX|C[.].*)$' THEN (SELECT max(pg_collation_actual_version(oid))
  FROM (SELECT oid FROM pg_collation WHERE collprovider = 'c' AND collversion IS NOT NULL LIMIT 1) c) END`;

/** The names of the locale columns differ between major versions, so the queries read them from JSON. */
const buildDatabasesQuery = (
  major: number,
): string => `SELECT d.oid, datname AS name, datallowconn AS is_open, datistemplate AS is_template,
    datcollate AS collate, datctype AS ctype,
    coalesce(j->>'datlocprovider', 'c') AS provider, coalesce(j->>'datlocale', j->>'daticulocale', datcollate) AS locale,
    j->>'datcollversion' AS recorded, ${major >= 15 ? 'pg_database_collation_actual_version(d.oid)' : LIBC_VERSION_SQL} AS actual
  FROM pg_database d, to_jsonb(d) j WHERE datconnlimit <> -2 ORDER BY d.oid`;

/**
 * Lists the collations in use, with the indexes and partitioned tables that depend on their order. pg_depend alone is
 * not enough, because it omits built-in collations. Provider `d` stands for the database's default collation
 * (OID 100), by which jsonb sorts its strings.
 */
export const COLLATIONS_SQL = `WITH uses (coll, dependent) AS (
    SELECT unnest(indcollation::oid[]), indexrelid FROM pg_index WHERE indexrelid >= 16384
    UNION SELECT unnest(partcollation::oid[]), partrelid FROM pg_partitioned_table WHERE partstrat = 'r'
    UNION SELECT coalesce(field.attcollation, rngcollation), indexrelid
      FROM pg_index JOIN pg_attribute key ON key.attrelid = indexrelid JOIN pg_type t ON t.oid = key.atttypid
      LEFT JOIN pg_attribute field ON field.attrelid = t.typrelid LEFT JOIN pg_range ON rngtypid = t.oid WHERE indexrelid >= 16384
    UNION SELECT refobjid, indexrelid FROM pg_depend LEFT JOIN pg_index ON classid = 'pg_class'::regclass AND indexrelid = objid
      WHERE refclassid = 'pg_collation'::regclass
    UNION SELECT found[1]::oid, indexrelid
      FROM pg_index, regexp_matches(concat(indexprs, indpred), ':inputcollid ([0-9]+)', 'g') found
    UNION SELECT 100, indexrelid FROM pg_index JOIN pg_opclass class ON class.oid = ANY (indclass::oid[])
      WHERE opcintype = 'jsonb'::regtype AND opcmethod = (SELECT oid FROM pg_am WHERE amname = 'btree')
    UNION SELECT attcollation, NULL FROM pg_attribute WHERE attrelid >= 16384
    UNION SELECT oid, NULL FROM pg_collation WHERE oid >= 16384)
  SELECT c.oid::regcollation AS name, collprovider AS provider, collcollate AS collate, collctype AS ctype, collversion AS recorded,
    coalesce(j->>'colllocale', j->>'colliculocale', collcollate) AS locale,
    CASE WHEN collprovider <> 'd' THEN pg_collation_actual_version(c.oid) END AS actual, dependents
  FROM pg_collation c JOIN (SELECT coll, json_agg(dependent::regclass::text ORDER BY dependent) FILTER (WHERE dependent IS NOT NULL) AS dependents
    FROM uses GROUP BY coll) u ON coll = c.oid, to_jsonb(c) j ORDER BY c.oid`;

/**
 * Returns the versions of the server's libraries, without visiting databases. Any locale of the C library has that
 * library's version. ICU adds the version of its data only for a language with rules of its own, such as Swedish.
 */
export async function readCollationVersions(connection: Connection, major: number): Promise<CollationVersions> {
  const versionOf = (condition: string): string => `(SELECT coalesce(pg_collation_actual_version(oid), 'none')
    FROM (SELECT oid FROM pg_collation WHERE collversion IS NOT NULL AND ${condition} LIMIT 1) c)`;
  const { libc, icu } = await connection.queryRow(`SELECT ${versionOf("collname = 'sv-x-icu'")} AS icu,
    coalesce(${versionOf("collprovider = 'c'")}, (SELECT coalesce(actual, 'none') FROM (${buildDatabasesQuery(major)}) d
      WHERE provider = 'c' AND recorded IS NOT NULL LIMIT 1)) AS libc`);
  return { ...(libc && { libc }), ...(icu && { icu }) };
}

export const listDatabases = async (connection: Connection, major: number): Promise<readonly QueryRow<'name'>[]> =>
  await connection.queryRows(buildDatabasesQuery(major));

/**
 * Combines a row of {@link listDatabases} with that database's rows of {@link COLLATIONS_SQL}. Leaves out the
 * built-in provider, which sorts alike everywhere.
 */
export function toUsedCollations(database: QueryRow<'name'>, used: readonly QueryRow[]): readonly DatabaseCollation[] {
  const dependents = used.find(({ provider }) => provider === 'd')?.['dependents'] ?? null;
  const rows: readonly QueryRow[] = [{ ...database, name: null, dependents }, ...used];
  return rows
    .filter(({ provider }) => provider === 'c' || provider === 'i')
    .map(row => ({
      database: database.name,
      name: row['name'] ?? null,
      provider: row['provider'] === 'c' ? 'libc' : 'icu',
      locale: row['locale']!,
      recordedVersion: row['recorded'] ?? null,
      actualVersion: row['actual'] ?? null,
      dependents: JSON.parse(row['dependents'] ?? '[]') as string[],
    }));
}

/**
 * Returns the versioned collations that the database of a row of {@link listDatabases} uses. Unless `connects`, only
 * its default is known. Throws connection errors and `query-failed`.
 */
export async function inspectCollations(
  endpoint: Endpoint,
  database: QueryRow<'name'>,
  connects: boolean,
): Promise<readonly DatabaseCollation[]> {
  const target = { ...endpoint, database: database.name };
  const sql = `SET jit = off; ${COLLATIONS_SQL}`;
  const [, used = []] = connects ? await queryOnce(target, { timeoutMs: INSPECTION_TIMEOUT_MS }, sql) : [];
  return toUsedCollations(database, used).filter(each => each.actualVersion ?? each.recordedVersion);
}

/** Yields a statement for each index, and for each partition a query for a row that no longer belongs there. */
const REBUILD_STATEMENTS_SQL = `SELECT format('REINDEX INDEX %s', oid::regclass) AS statement
    FROM pg_class JOIN pg_index ON indexrelid = oid
    WHERE oid::regclass::text = ANY ($1) AND relkind = 'i' AND relpersistence <> 't' AND indisvalid
  UNION SELECT format('SELECT FROM %s WHERE NOT (%s) LIMIT 1', relid, coalesce(pg_get_partition_constraintdef(relid), 'true'))
    FROM pg_class parent, pg_partition_tree(parent.oid) JOIN pg_class leaf ON leaf.oid = relid
    WHERE parent.oid::regclass::text = ANY ($1) AND parent.relkind = 'p' AND leaf.relkind = 'r' AND leaf.relpersistence <> 't'`;

/**
 * Rebuilds the `dependents` in the endpoint's database, and records the libraries' current versions in its catalog.
 * Skips the statements in `done`, and adds those that succeed. Throws an Error that names the statement.
 */
export async function rebuildCollationDependents(
  endpoint: Endpoint,
  major: number,
  libraries: readonly CollationLibrary[],
  dependents: readonly string[],
  done: Set<string>,
): Promise<void> {
  await withConnection({ ...endpoint, protocol: 'sql' }, { timeoutMs: REBUILD_TIMEOUT_MS }, async ({ client }) => {
    await client.query(
      `SET lock_timeout = ${INSPECTION_TIMEOUT_MS}; SET constraint_exclusion = off; SET synchronous_commit = local`,
    );
    const { rows } = await client.query(REBUILD_STATEMENTS_SQL, [dependents]);
    // REINDEX sorts before SELECT, which could miss a row through an index of the old order.
    for (const statement of rows.map(row => row.statement as string).sort()) {
      const name = `${statement} in database ${endpoint.database}`;
      if (done.has(name)) continue;
      const { rowCount } = await client.query(statement).catch((error: Error) => {
        throw new Error(`${name} failed: ${error.message}`);
      });
      if (rowCount) throw new Error(`${name} found a row that now belongs into another partition`);
      done.add(name);
    }
    // REFRESH VERSION makes the same updates, but would run event triggers for each of hundreds of collations.
    const providers = [libraries.map(library => (library === 'libc' ? 'c' : 'i'))];
    await client.query(
      `UPDATE pg_collation SET collversion = pg_collation_actual_version(oid)
        WHERE collprovider::text = ANY ($1) AND collversion <> coalesce(pg_collation_actual_version(oid), '')`,
      providers,
    );
    if (major < 15) return;
    await client.query(
      `UPDATE pg_database SET datcollversion = pg_database_collation_actual_version(oid)
        WHERE datname = current_database() AND datlocprovider::text = ANY ($1) AND datcollversion IS NOT NULL`,
      providers,
    );
  });
}

export const hasChangedVersion = ({ recordedVersion, actualVersion }: UsedCollation): boolean =>
  Boolean(recordedVersion && actualVersion) && recordedVersion !== actualVersion;

/** Names the collations whose actual version is not the recorded one, and their indexes. Null if there are none. */
export function describeCollationMismatches(collations: readonly DatabaseCollation[]): string | null {
  const list = (items: readonly string[], separator: string): string =>
    items.slice(0, MAX_NAMES).join(separator) +
    (items.length > MAX_NAMES ? ` and ${items.length - MAX_NAMES} more` : '');
  const descriptions = collations
    .filter(hasChangedVersion)
    .map(
      ({ database, name, recordedVersion, actualVersion, dependents }) =>
        `in database ${database}, ${name === null ? 'the default collation' : `the collation ${name}`} has version ${actualVersion} instead of ${recordedVersion} (indexes: ${list(dependents, ', ') || 'none'})`,
    );
  return list(descriptions, '; ') || null;
}
