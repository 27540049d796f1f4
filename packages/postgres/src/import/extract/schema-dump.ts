// The definitions of the earlier database, from which an extraction picks single entries.

import { join } from 'node:path';
import { type DumpEntry, parseDumpEntries } from '@understudy/core/archive';
import { writeFile } from '@understudy/os/fs';
import pg from 'pg';
import { queryColumn } from '../logical/catalog.ts';
import type { Extraction } from './earlier-server.ts';

export const PG_CLASS = 1259;

/** SQL that creates some objects, and their descriptions. */
export interface Definitions {
  readonly objects: readonly string[];
  readonly sql: string;
}

export interface SchemaDump {
  readonly entries: readonly DumpEntry[];
  /** Returns pg_restore's script, with its session settings. */
  toScript(selected: readonly DumpEntry[], ...args: readonly string[]): Promise<string>;
  define(selected: readonly DumpEntry[]): Promise<Definitions>;
}

export async function dumpSchema(extraction: Extraction): Promise<SchemaDump> {
  const { earlier, programs, scratchDirectory } = extraction;
  const dumpArgs = ['--format=custom', '--schema-only', '--encoding=UTF8', '--quote-all-identifiers'];
  const dump = await programs.dumpBytes('pg_dump', earlier, dumpArgs);
  const toScript: SchemaDump['toScript'] = async (selected, ...args) => {
    const list = join(scratchDirectory, 'entries');
    await writeFile(list, selected.map(({ id }) => `${id};\n`).join(''));
    return await programs.readDump(dump, ['--use-list', list, ...args]);
  };
  return {
    entries: parseDumpEntries(await programs.readDump(dump, ['--list', '--verbose'])),
    toScript,
    define: async selected => ({
      objects: await describeEntries(extraction, selected),
      sql: toStatements(await toScript(selected)),
    }),
  };
}

export const listKeys = (entries: readonly DumpEntry[]): readonly string[] => entries.flatMap(({ key }) => key ?? []);

export const toRelationOids = (keys: Iterable<string>): readonly string[] =>
  [...keys].filter(key => key.startsWith(`${PG_CLASS} `)).map(key => key.split(' ')[1]!);

/** Removes pg_restore's session settings before the first entry, its comments and its last lines. */
function toStatements(script: string): string {
  const start = script.indexOf('--\n-- Name: ');
  const entries = script.slice(start, script.lastIndexOf('--\n-- PostgreSQL database dump complete'));
  return entries
    .replace(/^--\n-- Name: .*\n--\n\n/gm, '')
    .replace(/\n{3,}/g, '\n\n')
    .trim();
}

/** A part of another entry is described only if it stands alone. */
export async function describeEntries(
  { earlier, signal }: Extraction,
  entries: readonly DumpEntry[],
): Promise<readonly string[]> {
  const ids = new Set(entries.map(({ id }) => id));
  const rows = entries
    .filter(({ key, dependencies }) => key !== null || !dependencies.some(id => ids.has(id)))
    .map(({ key, title }) =>
      key === null ? pg.escapeLiteral(title) : `pg_describe_object(${key.replace(' ', ', ')}, 0)`,
    );
  return await queryColumn(earlier, `SELECT unnest(ARRAY[${rows}]::text[])`, signal);
}
