// Copies tables from the earlier data into the running database, in one transaction.

import { join } from 'node:path';
import { type DumpEntry, parseDumpEntries, planExtraction } from '@understudy/core/archive';
import { UnderstudyError } from '@understudy/core/cluster';
import { writeFile } from '@understudy/os/fs';
import pg from 'pg';
import { type Connection, withConnection } from '../../client/connection.ts';
import { queryColumn, runStatements } from '../logical/catalog.ts';
import {
  type Extraction,
  formatCreateRole,
  listMissingRoles,
  listUnloggedTables,
  refuse,
  requireSafeDefinitions,
} from './earlier-server.ts';
import { listMembers, quoteMember, renameMembers, type Table } from './table-selection.ts';

/** Objects that did not come back, for one reason. */
export interface Omission {
  readonly objects: readonly string[];
  readonly why: string;
  readonly sql: string;
}

export interface ExtractionResult {
  readonly tables: readonly { readonly name: string; readonly restoredAs: string }[];
  /** The schemas, types, functions and sequences that the tables need, and that were gone too. */
  readonly alsoRestored: readonly string[];
  /** Roles that had been dropped. They cannot log in. */
  readonly createdRoles: readonly string[];
  /** Unlogged tables, whose rows are in no archive. */
  readonly emptyTables: readonly string[];
  readonly omitted: readonly Omission[];
}

export interface TableOptions {
  /** The name for the only table. */
  readonly name: string | undefined;
  /** Called before the load with the size of the tables and their indexes. If it throws, nothing is loaded. */
  readonly beforeLoad: (bytes: number) => Promise<void>;
}

const PG_CLASS = 1259;
/** A link waits this long for a lock on another table, whose writers wait behind it. */
const LINK_LOCK_TIMEOUT = '5s';
const LINK_MARK = 'link failed: ';
const LINK_FUNCTION_SQL = `CREATE FUNCTION pg_temp.link(number int, statement text) RETURNS text LANGUAGE plpgsql
  SET lock_timeout = '${LINK_LOCK_TIMEOUT}' AS $$ BEGIN EXECUTE statement; RETURN NULL;
  EXCEPTION WHEN OTHERS THEN RETURN '${LINK_MARK}' || json_build_array(number, SQLERRM); END $$`;

/** Throws `extract-refused`, `extract-failed`, `clone-failed` and the errors of withConnection. */
export async function extractTables(
  extraction: Extraction,
  tables: readonly Table[],
  options: TableOptions,
): Promise<ExtractionResult> {
  const { earlier, programs, scratchDirectory, signal } = extraction;
  const live = { ...extraction.primary, database: earlier.database };
  const chosen = options.name === undefined ? null : { oid: tables[0]!.oid, name: options.name };
  const renamed = await renameMembers(extraction, await listMembers(extraction, tables), chosen);
  const members = await listMembers(extraction, tables);
  const dump = await programs.dumpBytes('pg_dump', earlier, [
    '--format=custom',
    '--schema-only',
    '--encoding=UTF8',
    '--quote-all-identifiers',
  ]);
  const entries = parseDumpEntries(await programs.readDump(dump, ['--list', '--verbose']));
  const absent = tables.find(({ oid }) => !entries.some(({ key }) => key === `${PG_CLASS} ${oid}`));
  if (absent) throw refuse(`${absent.name} belongs to an extension`, 'Use --as or --dump for the whole database.');
  const memberKeys = new Set(members.map(({ key }) => key));
  const connectionOptions = { timeoutMs: null, signal, applicationName: 'understudy_copy' };
  const plan = await withConnection({ ...earlier, protocol: 'sql' }, connectionOptions, before =>
    withConnection({ ...live, protocol: 'sql' }, connectionOptions, now =>
      planExtraction(entries, memberKeys, key => isPresent(before, now, key)),
    ),
  );
  const toSql = async (selected: readonly DumpEntry[], ...args: readonly string[]): Promise<string> => {
    const list = join(scratchDirectory, 'entries');
    await writeFile(list, selected.map(({ id }) => `${id};\n`).join(''));
    return await programs.readDump(dump, ['--use-list', list, ...args]);
  };
  const describe = (selected: readonly DumpEntry[]): Promise<readonly string[]> =>
    describeEntries(extraction, selected);

  // A copy beside its original gets no foreign key to other tables, which would keep their rows from being deleted.
  const unlinked = await queryColumn(
    earlier,
    `SELECT tableoid || ' ' || oid FROM pg_constraint WHERE contype = 'f' AND conrelid = ANY ('{${[...renamed]}}')
       AND confrelid <> ALL ('{${members.map(({ oid }) => oid)}}')`,
    signal,
  );
  const skipped = new Set(plan.links.filter(({ key }) => unlinked.includes(key ?? '')).map(({ id }) => id));
  const isSkipped = ({ id, dependencies }: DumpEntry): boolean => [id, ...dependencies].some(each => skipped.has(each));
  const links: Omit<Omission, 'why'>[] = [];
  for (const entry of plan.links.filter(each => !isSkipped(each)))
    links.push({ objects: await describe([entry]), sql: toStatements(await toSql([entry])) });

  const keys = memberKeys.union(new Set(plan.required.flatMap(({ key }) => key ?? [])));
  const oids = members.filter(({ kind }) => kind === 'r' || kind === 'p').map(({ oid }) => oid);
  const parents = await queryColumn(
    earlier,
    `SELECT '${PG_CLASS} ' || pg_partition_ancestors(unnest('{${oids}}'::oid[]))::oid`,
    signal,
  );
  await requireSafeDefinitions(extraction, keys.union(new Set(parents)));
  const createdRoles = await listMissingRoles(extraction, keys);
  const relations = [...keys].filter(key => key.startsWith(`${PG_CLASS} `)).map(key => key.split(' ')[1]);
  const withData = await queryColumn(
    earlier,
    `SELECT format('--table="%s"."%s"', replace(nspname, '"', '""'), replace(relname, '"', '""'))
     FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE relkind IN ('r', 'p', 'S') AND c.oid = ANY ('{${relations}}')`,
    signal,
  );
  const restoredNames = await queryColumn(
    earlier,
    `SELECT oid::regclass FROM unnest('{${tables.map(({ oid }) => oid)}}'::oid[]) WITH ORDINALITY t (oid, place) ORDER BY place`,
    signal,
  );
  const omitted: Omission[] = [];
  const omit = async (selected: readonly DumpEntry[], why: string): Promise<void> => {
    if (selected.length > 0)
      omitted.push({ objects: await describe(selected), why, sql: toStatements(await toSql(selected)) });
  };
  await omit(plan.links.filter(isSkipped), 'a copy beside its original must not restrict other tables');
  await omit(plan.dependents, 'gone too, but not part of the extracted tables');
  // Nothing may fail after the commit, so the rest of the result is also read now.
  const result = {
    tables: tables.map(({ name }, index) => ({ name, restoredAs: restoredNames[index]! })),
    alsoRestored: await describe(plan.required.filter(({ key }) => key !== null && !memberKeys.has(key))),
    createdRoles,
    emptyTables: await listUnloggedTables(extraction, oids),
  };
  const [before, after] = [
    await toSql(plan.required, '--section=pre-data'),
    await toSql(plan.required, '--section=post-data'),
  ];

  await options.beforeLoad(members.reduce((sum, { bytes }) => sum + Number(bytes), 0));
  // psql's own --single-transaction would commit whatever has arrived when its input breaks off.
  let mayHaveCommitted = false;
  async function* produceScript(): AsyncGenerator<string | Buffer> {
    yield ['BEGIN', "SET client_encoding = 'UTF8'", ...createdRoles.map(formatCreateRole), before].join(';\n');
    yield* programs.streamDump(earlier, ['--data-only', '--strict-names', '--quote-all-identifiers', ...withData]);
    yield after;
    yield `ANALYZE ${members.filter(({ oid }) => oids.includes(oid)).map(quoteMember)};\n${LINK_FUNCTION_SQL};\n`;
    for (const [index, { sql }] of links.entries()) yield `SELECT pg_temp.link(${index}, ${pg.escapeLiteral(sql)});\n`;
    mayHaveCommitted = true;
    yield 'COMMIT;\n';
  }
  const output = await programs.runStream(live, produceScript()).catch(async (error: Error) => {
    const sql = `SELECT WHERE to_regclass(${pg.escapeLiteral(restoredNames[0]!)}) IS NOT NULL`;
    // The server reports an error of a statement, but a lost connection or a signal leaves the COMMIT open.
    if (!mayHaveCommitted || /\bERROR: /.test(error.message)) throw error;
    if ((await runStatements(live, [sql], undefined, 5000).catch(() => null))?.length === 0) throw error;
    const outcome = `Either everything has arrived or nothing. Look whether ${restoredNames[0]} exists.`;
    throw new UnderstudyError('extract-failed', { why: 'the commit was not confirmed', outcome }, { cause: error });
  });
  const failures = output
    .split('\n')
    .filter(line => line.startsWith(LINK_MARK))
    .map(line => {
      const [index, why] = JSON.parse(line.slice(LINK_MARK.length)) as [number, string];
      return { ...links[index]!, why };
    });
  return { ...result, omitted: [...failures, ...omitted] };
}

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
async function describeEntries(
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

/** Undefined objects have the SQLSTATE class 42, and undefined schemas 3F000. */
async function isPresent(before: Connection, now: Connection, key: string): Promise<boolean> {
  const { call } = await before.queryRow<'call'>(
    `SELECT format('SELECT pg_get_object_address(%L, %L, %L)', type, object_names, object_args) AS call
     FROM pg_identify_object_as_address(${key.replace(' ', ', ')}, 0)`,
  );
  try {
    await now.query(call);
    return true;
  } catch (error) {
    if (error instanceof pg.DatabaseError && /^(42|3F)/.test(error.code ?? '')) return false;
    throw error;
  }
}
