// Lists the shared libraries that a server's databases need. All functions need a superuser, and throw connection
// errors and `query-failed`.

import type { DatabaseActivity } from '@understudy/core/cluster';
import { listPreloadedLibraries } from '@understudy/core/import';
import { type Connection, type Endpoint, queryOnce } from '../client/connection.ts';
import { findMissingLibraries } from '../config/libraries.ts';

export interface ListedDatabase extends DatabaseActivity {
  readonly name: string;
  /** True while a session waits for a lock on one of the database's catalogs. */
  readonly isBlocked: boolean;
}

/** The row counters include the catalogs. They stand still in recovery, where any WAL counts as a change. */
const DATABASES_SQL = `SELECT oid, datname AS name, CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn()::text
    ELSE concat_ws(' ', pg_stat_get_db_tuples_inserted(oid), pg_stat_get_db_tuples_updated(oid),
      pg_stat_get_db_tuples_deleted(oid)) END AS activity,
    oid IN (SELECT database FROM pg_locks WHERE NOT granted AND relation < 16384) AS is_blocked
  FROM pg_database WHERE datallowconn AND datconnlimit <> -2 ORDER BY oid`;

/** 13 is the OID of the language C. Only a superuser can choose the library of a function. */
const FUNCTION_LIBRARIES_SQL = 'SELECT DISTINCT probin AS name FROM pg_proc WHERE oid >= 16384 AND prolang = 13';

/** The values that the files, roles and databases give to settings. This session has overridden some of them. */
const SETTINGS_SQL = `WITH settings (name, value) AS (
    (SELECT DISTINCT ON (lower(name)) lower(name), setting FROM pg_file_settings ORDER BY lower(name), seqno DESC)
    UNION ALL SELECT split_part(entry, '=', 1), substr(entry, strpos(entry, '=') + 1)
      FROM pg_db_role_setting, unnest(setconfig) entry)`;

/** Any user can put any text into local_preload_libraries, so only the names of installed plugins count. */
const PRELOADS_SQL = `${SETTINGS_SQL}
  SELECT name, value FROM settings WHERE name = 'session_preload_libraries'
  UNION SELECT 'shared_preload_libraries', current_setting('shared_preload_libraries')
  UNION SELECT 'local_preload_libraries', split_part(file, '.', 1)
    FROM pg_config, pg_ls_dir(setting || '/plugins', true, false) file
    WHERE name = 'PKGLIBDIR' AND EXISTS (SELECT FROM settings WHERE name = 'local_preload_libraries'
      AND split_part(file, '.', 1) = ANY (regexp_split_to_array(value, '[[:space:],"/.]+')))`;

/** Returns the databases that accept connections. */
export async function listOpenDatabases(connection: Connection): Promise<readonly ListedDatabase[]> {
  const rows = await connection.queryRows<'oid' | 'name'>(DATABASES_SQL);
  return rows.map(({ oid, name, activity, is_blocked }) => ({
    oid,
    name,
    activity: activity ?? '',
    isBlocked: is_blocked === 't',
  }));
}

/** Returns the libraries that the server, a role or a database preloads. */
export const readPreloadedLibraries = async (connection: Connection): Promise<readonly string[]> =>
  listPreloadedLibraries(await connection.queryRows<'name' | 'value'>(PRELOADS_SQL));

/** Returns the libraries of the database's C functions. Throws an Error that names the database. */
export async function readFunctionLibraries(
  endpoint: Endpoint,
  { name, isBlocked }: ListedDatabase,
  timeoutMs: number,
): Promise<readonly string[]> {
  try {
    // A backend that waits for a lock during its login outlasts the timeout, and each attempt would add one.
    if (isBlocked) throw new Error('a catalog is locked');
    const sql = `SET jit = off; SET statement_timeout = ${timeoutMs}; ${FUNCTION_LIBRARIES_SQL}`;
    const results = await queryOnce<'name'>({ ...endpoint, database: name, protocol: 'sql' }, { timeoutMs }, sql);
    return results.flat().map(row => row.name);
  } catch (error) {
    throw new Error(`database ${name}: ${(error as Error).message}`, { cause: error });
  }
}

/** Like `findMissingLibraries`, but also searches the dynamic_library_path of each role and database. */
export async function findMissingNeededLibraries(
  connection: Connection,
  names: readonly string[],
): Promise<readonly string[]> {
  const missing = await findMissingLibraries(connection, names);
  if (missing.length === 0) return missing;
  const paths = await connection.queryRows<'value'>(
    `${SETTINGS_SQL} SELECT DISTINCT value FROM settings WHERE name = 'dynamic_library_path'`,
  );
  const otherPaths = paths.map(({ value }) => value);
  return otherPaths.length === 0 ? missing : await findMissingLibraries(connection, missing, otherPaths);
}
