// Checks on one server that an extension works. All functions need a superuser's connection to the extension's
// database, and throw connection errors.

import type { Connection } from '@understudy/postgres/client';
import { listLibraryFiles } from '@understudy/postgres/config';
import pg from 'pg';

/** An extension's own script often loads no library, so CREATE EXTENSION succeeds with one that cannot be used. */
const librariesSql = (name: string): string => `SELECT DISTINCT probin AS name FROM pg_proc p
  JOIN pg_depend ON classid = p.tableoid AND objid = p.oid AND deptype = 'e' JOIN pg_extension e ON e.oid = refobjid
  WHERE extname = ${pg.escapeLiteral(name)} AND prolang = 13`;

/** A library that names one of these symbols of PostgreSQL changes statements or logins, or expects to be preloaded. */
const PRELOAD_SYMBOLS = ['_hook', 'process_shared_preload_libraries_in_progress'];

/** Returns true if the server has the extension in its catalog. */
export async function hasExtension(connection: Connection, name: string): Promise<boolean> {
  return (await connection.queryRows(`SELECT FROM pg_extension WHERE extname = ${pg.escapeLiteral(name)}`)).length > 0;
}

/**
 * Loads the extension's libraries, and returns those of them that may have to be preloaded. Throws `query-failed` if
 * one cannot be loaded.
 */
export async function loadLibraries(connection: Connection, name: string): Promise<readonly string[]> {
  const { directory, path } = await connection.queryRow<'directory' | 'path'>(
    "SELECT setting AS directory, current_setting('dynamic_library_path') AS path FROM pg_config WHERE name = 'PKGLIBDIR'",
  );
  const ofFunctions = (await connection.queryRows<'name'>(librariesSql(name))).map(row => row.name);
  const hasSymbol = PRELOAD_SYMBOLS.map(symbol => `position('${symbol}'::bytea || '\\x00'::bytea IN content) > 0`);
  const withHooks: string[] = [];
  // A library that consists of hooks has no functions, but usually the extension's name.
  for (const library of ofFunctions.length > 0 ? ofFunctions : [name]) {
    const files = listLibraryFiles(library, directory, path).map(file => pg.escapeLiteral(file));
    const [file] = await connection.queryRows(`SELECT ${hasSymbol.join(' OR ')} AS has_hooks
      FROM unnest(ARRAY[${files}]::text[]) file, pg_read_binary_file(CASE WHEN NOT (pg_stat_file(file, true)).isdir THEN file END) content
      WHERE content IS NOT NULL LIMIT 1`);
    if (file?.['has_hooks'] === 't') withHooks.push(library);
    if (file !== undefined || ofFunctions.length > 0) await connection.query(`LOAD ${pg.escapeLiteral(library)}`);
  }
  return withHooks;
}

/** Returns the values of the settings that preload libraries into the database's sessions, by name. */
export async function readPreloadSettings(connection: Connection): Promise<Readonly<Record<string, string>>> {
  return await connection.queryRow<string>(`SELECT current_setting('shared_preload_libraries') AS shared_preload_libraries,
    current_setting('session_preload_libraries') AS session_preload_libraries`);
}
