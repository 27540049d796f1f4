// Lists the collations that a server's data uses, with their versions. Another build of PostgreSQL or another release
// of the operating system may sort text differently, and an index then misses rows without any error.

import type { UsedCollation } from '@understudy/core/adoption';
import { type Endpoint, type QueryRow, withConnection } from '../client/connection.ts';

/** The most collations, and the most indexes of each, that a message names. */
const MAX_NAMES = 10;

export interface DatabaseCollation extends UsedCollation {
  readonly database: string;
  /** Null for the database's default collation. */
  readonly name: string | null;
}

export interface DatabaseCollations {
  readonly collations: readonly DatabaseCollation[];
  /** True if a collation has another version on this server than the catalog says, even if it is not in use yet. */
  readonly mayDiffer: boolean;
}

/** The version of the C library, for PostgreSQL 14, which reports no version for a database's default collation. */
const LIBC_VERSION_SQL = `CASE WHEN datcollate !~* '^(C|POSIX|C[.].*)$' THEN (SELECT max(pg_collation_actual_version(oid))
  FROM (SELECT oid FROM pg_collation WHERE collprovider = 'c' AND collversion IS NOT NULL LIMIT 1) c) END`;

/** The names of the locale columns differ between major versions, so the queries read them from JSON. */
export const buildDatabasesQuery = (
  major: number,
): string => `SELECT d.oid, datname AS name, datallowconn AND NOT datistemplate AS is_open,
    datcollate AS collate, datctype AS ctype,
    coalesce(j->>'datlocprovider', 'c') AS provider, coalesce(j->>'datlocale', j->>'daticulocale', datcollate) AS locale,
    j->>'datcollversion' AS recorded, ${major >= 15 ? 'pg_database_collation_actual_version(d.oid)' : LIBC_VERSION_SQL} AS actual
  FROM pg_database d, to_jsonb(d) j WHERE datconnlimit <> -2 ORDER BY d.oid`;

/**
 * Lists the collations in use, with the indexes and partitioned tables that depend on their order. pg_depend alone is
 * not enough, because it omits built-in collations. Provider `d` stands for the database's default collation.
 */
export const COLLATIONS_SQL = `WITH uses (coll, dependent) AS (
    SELECT unnest(indcollation::oid[]), indexrelid FROM pg_index WHERE indexrelid >= 16384
    UNION SELECT unnest(partcollation::oid[]), partrelid FROM pg_partitioned_table WHERE partstrat = 'r'
    UNION SELECT coalesce(field.attcollation, rngcollation), indexrelid
      FROM pg_index JOIN pg_attribute key ON key.attrelid = indexrelid JOIN pg_type t ON t.oid = key.atttypid
      LEFT JOIN pg_attribute field ON field.attrelid = t.typrelid LEFT JOIN pg_range ON rngtypid = t.oid WHERE indexrelid >= 16384
    UNION SELECT refobjid, indexrelid FROM pg_depend LEFT JOIN pg_index ON classid = 'pg_class'::regclass AND indexrelid = objid
      WHERE refclassid = 'pg_collation'::regclass
    UNION SELECT attcollation, NULL FROM pg_attribute WHERE attrelid >= 16384
    UNION SELECT oid, NULL FROM pg_collation WHERE oid >= 16384)
  SELECT c.oid::regcollation AS name, collprovider AS provider, collcollate AS collate, collctype AS ctype, collversion AS recorded,
    coalesce(j->>'colllocale', j->>'colliculocale', collcollate) AS locale,
    CASE WHEN collprovider <> 'd' THEN pg_collation_actual_version(c.oid) END AS actual, dependents
  FROM pg_collation c JOIN (SELECT coll, json_agg(dependent::regclass::text ORDER BY dependent) FILTER (WHERE dependent IS NOT NULL) AS dependents
    FROM uses GROUP BY coll) u ON coll = c.oid, to_jsonb(c) j ORDER BY c.oid`;

/** One collation stands for all that come from the same library. */
const MAY_DIFFER_SQL = `SELECT FROM (SELECT DISTINCT ON (collprovider) oid, collversion FROM pg_collation
    WHERE collversion IS NOT NULL ORDER BY collprovider, oid) c WHERE collversion <> pg_collation_actual_version(oid)`;

/**
 * Combines a row of {@link buildDatabasesQuery} with that database's rows of {@link COLLATIONS_SQL}. Leaves out the
 * built-in provider, which sorts alike everywhere.
 */
export function toUsedCollations(database: QueryRow, used: readonly QueryRow[]): readonly DatabaseCollation[] {
  const dependents = used.find(({ provider }) => provider === 'd')?.['dependents'] ?? null;
  const rows: readonly QueryRow[] = [{ ...database, name: null, dependents }, ...used];
  return rows
    .filter(({ provider }) => provider === 'c' || provider === 'i')
    .map(row => ({
      database: database['name']!,
      name: row['name'] ?? null,
      provider: row['provider'] === 'c' ? 'libc' : 'icu',
      locale: row['locale']!,
      recordedVersion: row['recorded'] ?? null,
      actualVersion: row['actual'] ?? null,
      dependents: JSON.parse(row['dependents'] ?? '[]') as string[],
    }));
}

/** Connects to the database of a row of {@link buildDatabasesQuery}. Throws connection errors and `query-failed`. */
export async function inspectCollations(
  endpoint: Endpoint,
  database: QueryRow,
  timeoutMs: number,
): Promise<DatabaseCollations> {
  const [, used = [], differing = []] = await withConnection(
    { ...endpoint, database: database['name']! },
    { timeoutMs },
    connection => connection.query(`SET jit = off; ${COLLATIONS_SQL}; ${MAY_DIFFER_SQL}`),
  );
  const collations = toUsedCollations(database, used);
  return { collations, mayDiffer: differing.length > 0 || collations.some(hasChangedVersion) };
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
