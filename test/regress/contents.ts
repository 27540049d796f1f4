// Reads a database's definitions and rows with PostgreSQL's own programs, to compare two servers from outside.

import { createHash } from 'node:crypto';
import { join } from 'node:path';
import pg from 'pg';
import { expectSuccess, run } from '../support/program.ts';

/** Maps each entry of a dump, such as `VIEW public.v`, to its text, and `ROWS public.t` to a digest or an error. */
export type Contents = ReadonlyMap<string, string>;

const RELATIONS_SQL = `SELECT format('%I.%I', nspname, relname) AS quoted, nspname || '.' || relname AS name, relkind
  FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE c.oid >= 16384 AND relkind IN ('r', 'p', 'v', 'm', 'S')
  UNION ALL SELECT '(SELECT oid, lo_get(oid) FROM pg_largeobject_metadata) lo', 'of large objects', 'r'`;

export async function readContents(binDirectory: string, url: string): Promise<Contents> {
  const dump = await run(join(binDirectory, 'pg_dump'), ['--schema-only', '--create', '--quote-all-identifiers', url]);
  expectSuccess(dump);
  const contents = new Map<string, string>();
  const entries = dump.stdout.replaceAll(/^\\(un)?restrict .*/gm, '').split('\n--\n-- Name: ');
  for (const entry of entries.slice(1)) {
    const [, name, type, schema] = /^(.*); Type: (.*); Schema: (.*); Owner/.exec(entry) ?? [];
    const key = `${type} ${schema}.${name}`;
    contents.set(key, (contents.get(key) ?? '') + entry.trim());
  }
  const client = new pg.Client({ connectionString: url, types: { getTypeParser: () => String } });
  await client.connect();
  try {
    for (const { quoted, name, relkind } of (await client.query(RELATIONS_SQL)).rows) {
      const sql = `SELECT ${relkind === 'S' ? 'last_value, is_called' : '*'} FROM ${quoted}`;
      await client.query('BEGIN READ ONLY');
      contents.set(`ROWS ${name}`, await client.query(sql).then(digest, ({ code }) => `error ${code}`));
      await client.query('ROLLBACK');
    }
  } finally {
    await client.end();
  }
  return contents;
}

/** Includes the names and the order of the columns, but not the order of the rows. */
function digest({ rows, fields }: pg.QueryResult): string {
  const text = rows.map(row => JSON.stringify(row)).sort();
  return `${rows.length} rows of ${fields.map(({ name }) => name)}: ${createHash('sha256').update(text.join()).digest('hex')}`;
}
