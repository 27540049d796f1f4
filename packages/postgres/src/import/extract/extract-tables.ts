// Copies tables from the earlier data into the running database, in one transaction.

import { type DumpEntry, planExtraction } from '@understudy/core/archive';
import { UnderstudyError } from '@understudy/core/cluster';
import pg from 'pg';
import { queryColumn, runStatements } from '../logical/catalog.ts';
import {
  type Extraction,
  formatCreateRole,
  listMissingRoles,
  listUnloggedTables,
  refuse,
  requireSafeDefinitions,
} from './earlier-server.ts';
import { defineWithContents, findLostTableParts, type Omission, withPresenceCheck } from './omissions.ts';
import { type Definitions, describeEntries, dumpSchema, listKeys, PG_CLASS, toRelationOids } from './schema-dump.ts';
import { buildSelectionArgs, isTable, listMembers, quoteMember, renameMembers, type Table } from './table-selection.ts';

export interface ExtractionResult {
  readonly tables: readonly { readonly name: string; readonly restoredAs: string }[];
  /** The schemas, extensions, types, functions and sequences that the tables need, and that were gone too. */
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
  const { earlier, programs, signal } = extraction;
  const chosen = options.name === undefined ? null : { oid: tables[0]!.oid, name: options.name };
  const renamed = await renameMembers(extraction, await listMembers(extraction, tables), chosen);
  const members = await listMembers(extraction, tables);
  const memberKeys = new Set(members.map(({ key }) => key));
  const oids = members.filter(isTable).map(({ oid }) => oid);
  const dump = await dumpSchema(extraction);
  const absent = tables.find(({ oid }) => !dump.entries.some(({ key }) => key === `${PG_CLASS} ${oid}`));
  if (absent) throw refuse(`${absent.name} belongs to an extension`, 'Use --as or --dump for the whole database.');
  const plan = await withPresenceCheck(extraction, isPresent => planExtraction(dump.entries, memberKeys, isPresent));
  const keys = memberKeys.union(new Set(listKeys(plan.required)));
  const parents = await queryColumn(
    earlier,
    `SELECT '${PG_CLASS} ' || pg_partition_ancestors(unnest('{${oids}}'::oid[]))::oid`,
    signal,
  );
  await requireSafeDefinitions(extraction, keys.union(new Set(parents)));

  const skipped = await findLinksOfCopies(extraction, plan.links, renamed, oids);
  const links: Definitions[] = [];
  for (const entry of plan.links.filter(each => !skipped.includes(each))) links.push(await dump.define([entry]));
  // Nothing may fail after the commit, so the result is read now.
  const omitted: Omission[] = [];
  for (const [entries, why] of [
    [skipped, 'a copy beside its original must not restrict other tables'],
    [plan.dependents, 'gone too, but not part of the extracted tables'],
  ] as const)
    if (entries.length > 0) omitted.push({ ...(await defineWithContents(extraction, dump, entries)), why });
  omitted.push(...(await findLostTableParts(extraction, [...plan.required, ...plan.dependents])));
  const restoredNames = await queryColumn(
    earlier,
    `SELECT oid::regclass FROM unnest('{${tables.map(({ oid }) => oid)}}'::oid[]) WITH ORDINALITY t (oid, place) ORDER BY place`,
    signal,
  );
  const result = {
    tables: tables.map(({ name }, index) => ({ name, restoredAs: restoredNames[index]! })),
    alsoRestored: await describeEntries(
      extraction,
      plan.required.filter(({ key }) => key !== null && !memberKeys.has(key)),
    ),
    createdRoles: await listMissingRoles(extraction, keys),
    emptyTables: await listUnloggedTables(extraction, oids),
  };

  const selection = await buildSelectionArgs(extraction, toRelationOids(keys));
  const before = await dump.toScript(plan.required, '--section=pre-data');
  const after = await dump.toScript(plan.required, '--section=post-data');
  async function* produceScript(): AsyncGenerator<string | Buffer> {
    yield [...result.createdRoles.map(formatCreateRole), before].join(';\n');
    yield* programs.streamDump(earlier, ['--data-only', '--strict-names', '--quote-all-identifiers', ...selection]);
    yield `${after}ANALYZE ${members.filter(isTable).map(quoteMember)};\n`;
  }
  await options.beforeLoad(members.reduce((sum, { bytes }) => sum + Number(bytes), 0));
  const failures = await loadInOneTransaction(extraction, produceScript(), links, restoredNames[0]!);
  return { ...result, omitted: [...failures, ...omitted] };
}

/** Returns the foreign keys from renamed tables to other tables, whose rows they would keep from being deleted. */
async function findLinksOfCopies(
  { earlier, signal }: Extraction,
  links: readonly DumpEntry[],
  renamed: ReadonlySet<string>,
  tableOids: readonly string[],
): Promise<readonly DumpEntry[]> {
  const keys = await queryColumn(
    earlier,
    `SELECT tableoid || ' ' || oid FROM pg_constraint WHERE contype = 'f' AND conrelid = ANY ('{${[...renamed]}}')
       AND confrelid <> ALL ('{${tableOids}}')`,
    signal,
  );
  const ids = new Set(links.filter(({ key }) => keys.includes(key ?? '')).map(({ id }) => id));
  return links.filter(({ id, dependencies }) => [id, ...dependencies].some(each => ids.has(each)));
}

/** Runs the script, which creates `table`, and then each link. Returns the links that have failed. */
async function loadInOneTransaction(
  { earlier, primary, programs }: Extraction,
  script: AsyncIterable<string | Buffer>,
  links: readonly Definitions[],
  table: string,
): Promise<readonly Omission[]> {
  const live = { ...primary, database: earlier.database };
  // psql's own --single-transaction would commit whatever has arrived when its input breaks off.
  let mayHaveCommitted = false;
  async function* produceTransaction(): AsyncGenerator<string | Buffer> {
    yield "BEGIN; SET client_encoding = 'UTF8';\n";
    yield* script;
    yield `${LINK_FUNCTION_SQL};\n`;
    for (const [index, { sql }] of links.entries()) yield `SELECT pg_temp.link(${index}, ${pg.escapeLiteral(sql)});\n`;
    mayHaveCommitted = true;
    yield 'COMMIT;\n';
  }
  const output = await programs.runStream(live, produceTransaction()).catch(async (error: Error) => {
    // A commit that waits for a standby is not visible yet.
    const sql = `SELECT WHERE EXISTS (SELECT FROM pg_stat_activity WHERE application_name = 'understudy_copy' AND query = 'COMMIT;')
      OR to_regclass(${pg.escapeLiteral(table)}) IS NOT NULL`;
    // The server reports an error of a statement, but a lost connection or a signal leaves the COMMIT open.
    if (!mayHaveCommitted || /\bERROR: /.test(error.message)) throw error;
    if ((await runStatements(live, [sql], undefined, 5000).catch(() => null))?.length === 0) throw error;
    const outcome = `Either everything has arrived or nothing. Look whether ${table} exists.`;
    throw new UnderstudyError('extract-failed', { why: 'the commit was not confirmed', outcome }, { cause: error });
  });
  return output
    .split('\n')
    .filter(line => line.startsWith(LINK_MARK))
    .map(line => {
      const [index, why] = JSON.parse(line.slice(LINK_MARK.length)) as [number, string];
      return { ...links[index]!, why };
    });
}
