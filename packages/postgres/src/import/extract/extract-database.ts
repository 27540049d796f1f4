// Copies a database from the earlier data into the running cluster, or into a dump.

import { randomUUID } from 'node:crypto';
import { UnderstudyError } from '@understudy/core/cluster';
import { rename, rm, writeFile } from '@understudy/os/fs';
import pg from 'pg';
import { AGENT_DATABASE } from '../../client/credentials.ts';
import { queryColumn, runStatements } from '../logical/catalog.ts';
import {
  type Extraction,
  formatCreateRole,
  listMissingRoles,
  listUnloggedTables,
  requireSafeDefinitions,
} from './earlier-server.ts';
import type { ExtractionResult, TableOptions } from './extract-tables.ts';
import { buildSelectionArgs, isTable, listMembers, type Table } from './table-selection.ts';

const { escapeIdentifier, escapeLiteral } = pg;
const NO_TABLES = { tables: [], alsoRestored: [], createdRoles: [], omitted: [] };

/** A subscription's connection string has a password, and its slot belongs to the original. */
async function omitSubscriptions({ earlier, signal }: Extraction): Promise<ExtractionResult['omitted']> {
  const sql = `SELECT quote_ident(subname) FROM pg_subscription WHERE subdbid = (SELECT oid FROM pg_database WHERE datname = current_database())`;
  return (await queryColumn(earlier, sql, signal)).map(name => ({
    objects: [`subscription ${name}`],
    why: 'its publisher has moved on since that moment',
    sql: `CREATE SUBSCRIPTION ${name} CONNECTION '…' PUBLICATION …;`,
  }));
}

/**
 * Builds the database under `temporaryName`, closed to ordinary roles, and renames it when it is whole. A database of
 * that name is what a killed extraction has left, and is dropped. Throws like `extractTables`.
 */
export async function extractDatabase(
  extraction: Extraction,
  {
    name,
    temporaryName,
    beforeLoad,
  }: Pick<TableOptions, 'beforeLoad'> & { readonly name: string; readonly temporaryName: string },
): Promise<ExtractionResult> {
  const { earlier, primary, programs, signal } = extraction;
  const temporary = escapeIdentifier(temporaryName);
  await requireSafeDefinitions(extraction, null);
  const createdRoles = await listMissingRoles(extraction, null);
  const result = {
    ...NO_TABLES,
    createdRoles,
    emptyTables: await listUnloggedTables(extraction, null),
    omitted: await omitSubscriptions(extraction),
  };
  // pg_cron can be in one database only, and the copy must not run the original's jobs.
  const [facts] = await runStatements<'connection_limit' | 'bytes'>(
    earlier,
    [
      'DROP EXTENSION IF EXISTS pg_cron CASCADE',
      'SELECT datconnlimit AS connection_limit, pg_database_size(oid) AS bytes FROM pg_database WHERE datname = current_database()',
    ],
    signal,
  );
  await beforeLoad(Number(facts!.bytes));
  const { database, ...server } = earlier;
  const dropTemporary = `DROP DATABASE IF EXISTS ${temporary} WITH (FORCE)`;
  await runStatements(
    server,
    [
      // The recovered moment may have such a leftover too.
      dropTemporary,
      `ALTER DATABASE ${escapeIdentifier(database)} RENAME TO ${temporary}`,
      `ALTER DATABASE ${temporary} CONNECTION LIMIT 0 IS_TEMPLATE false`,
    ],
    signal,
  );
  await runStatements(primary, [dropTemporary, createdRoles.map(formatCreateRole).join(';')], signal);
  async function* produceScript(): AsyncGenerator<string | Buffer> {
    yield* programs.streamDump({ ...server, database: temporaryName }, [
      '--create',
      '--no-subscriptions',
      '--quote-all-identifiers',
    ]);
    yield 'ANALYZE;\n';
  }
  try {
    await programs.runStream({ ...primary, database: AGENT_DATABASE }, produceScript());
    signal.throwIfAborted();
    await runStatements(primary, [
      'SET synchronous_commit = on',
      // The connection limit does not keep out a superuser, such as a monitor, and any session makes the rename fail.
      `ALTER DATABASE ${temporary} ALLOW_CONNECTIONS false`,
      `SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = ${escapeLiteral(temporaryName)}`,
      `ALTER DATABASE ${temporary} ALLOW_CONNECTIONS true CONNECTION LIMIT ${facts!.connection_limit};
       ALTER DATABASE ${temporary} RENAME TO ${escapeIdentifier(name)}`,
    ]);
    return result;
  } catch (error) {
    const dropRoles = createdRoles.map(role => `DROP ROLE ${escapeIdentifier(role)}`);
    await runStatements(primary, [dropTemporary, ...dropRoles]).catch((cause: Error) => {
      const outcome = `Look whether the database ${name} exists. If not, drop ${temporaryName}, as the next extraction would.`;
      throw new UnderstudyError('extract-failed', { why: (error as Error).message, outcome }, { cause });
    });
    throw error;
  }
}

/** Removes the options of foreign servers, their users and their tables that hold or may hold a password. */
const REMOVE_PASSWORDS = [
  ['pg_user_mapping', 'umoptions'],
  ['pg_foreign_server', 'srvoptions'],
  ['pg_foreign_table', 'ftoptions'],
].map(
  ([catalog, column]) =>
    `UPDATE ${catalog} SET ${column} = nullif(ARRAY(SELECT o FROM unnest(${column}) o
       WHERE o !~* '^[^=]*(password|passwd|pwd|secret|token|key)[^=]*=|(password|pwd) *=|://[^/@]*:[^/@]*@' OR o ~ '^password_required='), '{}')`,
);

/** Writes the tables, or else the database, as a dump in the custom format that only its owner can read. */
export async function dumpToFile(
  extraction: Extraction,
  tables: readonly Table[],
  path: string,
): Promise<ExtractionResult> {
  const { earlier, programs, signal } = extraction;
  const oids =
    tables.length === 0 ? null : (await listMembers(extraction, tables)).filter(isTable).map(({ oid }) => oid);
  const emptyTables = await listUnloggedTables(extraction, oids);
  await runStatements(earlier, REMOVE_PASSWORDS, signal);
  const partial = `${path}.${randomUUID()}.partial`;
  await writeFile(partial, '', { flag: 'wx', mode: 0o600 });
  try {
    const selection = oids === null ? [] : await buildSelectionArgs(extraction, oids);
    await programs.dumpBytes('pg_dump', earlier, [
      '--format=custom',
      '--no-subscriptions',
      `--file=${partial}`,
      ...selection,
    ]);
    await rename(partial, path);
  } finally {
    await rm(partial, { force: true });
  }
  return { ...NO_TABLES, emptyTables };
}
