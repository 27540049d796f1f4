// Finds shared libraries as PostgreSQL does (expand_dynamic_library_name in dfmgr.c). Loading a library would not do as
// a check, because many libraries fail unless they are preloaded.

import { delimiter, join } from 'node:path';
import pg from 'pg';
import type { Connection } from '../client/connection.ts';

/** Returns the files of which one must exist. `libraryPath` is the value of dynamic_library_path. */
export function listLibraryFiles(name: string, libraryDirectory: string, libraryPath: string): readonly string[] {
  const baseName = name.replace(/^\$libdir\/(?!.*\/)/, '');
  const searched = baseName.includes('/') ? [] : libraryPath.split(delimiter).map(folder => join(folder, baseName));
  return [...searched, ...(name.includes('/') ? [name] : [])]
    .map(path => path.replace(/^\$libdir/, () => libraryDirectory))
    .flatMap(path => ['', '.so', '.dylib', '.dll'].map(suffix => `${path}${suffix}`));
}

/**
 * Returns the libraries that a running server's machine lacks. `otherPaths` are searched after dynamic_library_path.
 * Needs a superuser. Throws connection errors.
 */
export async function findMissingLibraries(
  connection: Connection,
  names: readonly string[],
  otherPaths: readonly string[] = [],
): Promise<readonly string[]> {
  if (names.length === 0) return [];
  const { directory, path } = await connection.queryRow<'directory' | 'path'>(
    "SELECT setting AS directory, current_setting('dynamic_library_path') AS path FROM pg_config WHERE name = 'PKGLIBDIR'",
  );
  const queries = names.map(name => {
    const files = listLibraryFiles(name, directory, [path, ...otherPaths].join(delimiter)).map(file =>
      pg.escapeLiteral(file),
    );
    return `SELECT 1 FROM unnest(ARRAY[${files.join()}]::text[]) file WHERE NOT (pg_stat_file(file, true)).isdir`;
  });
  const results = await connection.query(queries.join('; '));
  return names.filter((_, i) => results[i]!.length === 0);
}
