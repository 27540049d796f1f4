// Lazily loads PostgreSQL's own SQL parser (libpg-query, compiled to WebAssembly).

import type { ParseTree, SqlParser } from '@understudy/core/sql';

let parseSync: typeof import('libpg-query').parseSync | null = null;

/** Returns the parser. The first call loads it, and it is then kept for the life of the process. */
export async function loadSqlParser(): Promise<SqlParser> {
  if (parseSync === null) {
    const libpgQuery = await import('libpg-query');
    await libpgQuery.loadModule();
    parseSync = libpgQuery.parseSync;
  }
  const parse = parseSync;
  return { parse: sql => parse(sql) as unknown as ParseTree };
}
