// Takes a database or some of its tables from an earlier moment, while the cluster keeps serving. The moment is
// recovered once, into a temporary copy beside the members.

import { hash } from 'node:crypto';
import { hostname } from 'node:os';
import { estimateRestoreBytes } from '@understudy/archive';
import { chooseRestoredName, type ObjectName, type Removal, type RemovalStatement } from '@understudy/core/archive';
import { formatBytes, type PostgresSettings, UnderstudyError } from '@understudy/core/cluster';
import { makePrivateDirectory } from '@understudy/os';
import { readdir } from '@understudy/os/fs';
import type { Credentials, Endpoint } from '@understudy/postgres/client';
import { DEFAULT_SETTINGS } from '@understudy/postgres/config';
import {
  addReferencingTables,
  dumpToFile,
  type Extraction,
  type ExtractionResult,
  extractDatabase,
  extractTables,
  findPgDumpDirectory,
  findTables,
  listTablesOfSchemas,
  queryColumn,
  refuseExtraction as refuse,
  runUserScript,
  withEarlierServer,
} from '@understudy/postgres/external';
import { memberPaths } from '@understudy/postgres/formats';
import { removeMemberDirectory } from '@understudy/postgres/instance';
import { requireDiskSpace } from '../cluster-dir/directory.ts';
import { lockDirectory } from '../cluster-dir/lock.ts';
import type { ProgressListener } from '../cluster-dir/progress.ts';
import { findBinarySettingsFor, findOrInstallPostgres } from './binaries.ts';
import { buildRemovalCheck, toNotFoundError, WRONG_OBJECT } from './find-removal.ts';
import { describeRecoveredData, restoreFromOrigin } from './origin.ts';
import type { RestorePlan } from './restore.ts';

export interface ExtractRequest {
  readonly plan: RestorePlan;
  readonly before: { readonly statement: RemovalStatement; readonly removal: Removal } | null;
  /** May be absent with `before`. */
  readonly database: string | undefined;
  /** Empty for what `before` has removed, or else for the whole database. */
  readonly tables: readonly ObjectName[];
  /** The name of the only table in `tables`, or else of the database. */
  readonly name: string | undefined;
  readonly script: Buffer | undefined;
  readonly dumpPath: string | undefined;
  readonly trustsOwners: boolean;
  /** True if publications may send the loaded rows to their subscribers. */
  readonly mayPublish: boolean;
}

export interface ExtractEnvironment {
  readonly primary: Endpoint;
  readonly credentials: Credentials;
  readonly postgresSettings: PostgresSettings;
  readonly progress: ProgressListener;
  readonly signal: AbortSignal;
}

/** `restoredAs` is set if a whole database has come back. */
export type ExtractOutcome = ExtractionResult & { readonly database: string; readonly restoredAs: string | null };

/** True if tables go into the database that they came from. */
export function bringsTablesBack({ tables, before, name, dumpPath }: ExtractRequest): boolean {
  if (dumpPath !== undefined) return false;
  return tables.length > 0 || (name === undefined && before !== null && before.statement.kind !== 'database');
}

/** Selects the publications of all tables, or of a schema (from PostgreSQL 15 on), if a slot may read them. */
const OPEN_PUBLICATIONS_SQL = `SELECT pubname FROM pg_publication p
  WHERE EXISTS (SELECT FROM pg_replication_slots WHERE database = current_database())
    AND (puballtables OR EXISTS (SELECT FROM pg_depend
      WHERE (refclassid, refobjid, classid) = (p.tableoid, p.oid, to_regclass('pg_publication_namespace'))))`;

/** Refuses whatever would fail after the recovery, as far as that is known before it. Changes nothing. */
export async function checkExtraction(
  request: ExtractRequest,
  { primary }: Pick<ExtractEnvironment, 'primary'>,
): Promise<void> {
  const { plan, database = request.before?.removal.database, name, dumpPath } = request;
  await requireDiskSpace(plan.paths.root, 1, await estimateRestoreBytes(plan.origin.archive, plan.origin.plan));
  if (dumpPath !== undefined) return;
  const databases = await listDatabases(primary).catch((error: Error) => {
    throw refuse(`the primary does not answer (${error.message})`, 'Start the cluster, or use --dump.');
  });
  if (databases.length === 0)
    throw refuse('the cluster takes no writes', 'Run the command on the cluster that does, or use --dump.');
  if (bringsTablesBack(request) && !databases.includes(database ?? ''))
    throw refuse(
      `the cluster has no database ${database ?? 'from which they were dropped'}`,
      'Use --as without --table for the whole database.',
    );
  const publications =
    bringsTablesBack(request) && !request.mayPublish
      ? await queryColumn({ ...primary, database: database! }, OPEN_PUBLICATIONS_SQL)
      : [];
  if (publications.length > 0)
    throw refuse(
      `the publication ${publications.join(', ')} takes in new tables, and their rows stop a subscriber that lacks the table or has them already`,
      'Give each subscriber an empty table of the new name, and add --publish. Or use --as without --table, or --dump.',
    );
  if (!bringsTablesBack(request) && name !== undefined && databases.includes(name))
    throw refuse(`the database ${name} exists`, 'Choose another name.');
}

const listDatabases = (primary: Endpoint): Promise<readonly string[]> =>
  queryColumn(primary, 'SELECT datname FROM pg_database WHERE NOT pg_is_in_recovery()');

/** Leaves no temporary copy, whatever the outcome. Throws UnderstudyError, PostgresError, or the signal's reason. */
export async function runExtraction(request: ExtractRequest, environment: ExtractEnvironment): Promise<ExtractOutcome> {
  const { paths, origin } = request.plan;
  const { primary, credentials, postgresSettings, progress, signal } = environment;
  const lock = await lockDirectory(paths.extractionLock).catch((error: unknown) => {
    if (!(error instanceof UnderstudyError && error.code === 'already-running')) throw error;
    throw refuse(
      `another extraction is running (process ${error.details['pid']})`,
      'Wait until it is done, or stop it.',
    );
  });
  try {
    // This also ends the server that a killed extraction has left.
    await removeMemberDirectory(paths.extraction);
    await checkExtraction(request, environment);
    const { provider, account } = await findOrInstallPostgres(await findBinarySettingsFor(paths, origin.major));
    const programDirectory = await findPgDumpDirectory(provider.version.major, provider, account);
    await makePrivateDirectory(account, paths.extraction);
    const settings = { ...DEFAULT_SETTINGS, port: 5432, operatorSettings: postgresSettings };
    const spec = { provider, account, paths: memberPaths(paths.extraction), settings, credentials };
    // What a new cluster would say about its settings does not concern an extraction.
    const whileRestoring: ProgressListener = event =>
      event.state === 'done' || event.state === 'warning' ? undefined : progress(event);
    const context = { minTimeline: null, progress: whileRestoring, paths, signal };
    const recovered = await restoreFromOrigin(spec, { ...origin, purpose: { kind: 'fork' } }, context);
    progress({
      kind: 'step',
      step: 'restore',
      state: 'done',
      message: `temporary copy restored: ${describeRecoveredData(recovered!)}`,
    });
    return await withEarlierServer(spec, programDirectory, signal, async (server, endpoint) => {
      const earlier = { ...endpoint, database: await findDatabase(request, endpoint) };
      return await extractFrom({ ...server, earlier, primary, trustsOwners: request.trustsOwners }, request, progress);
    });
  } finally {
    await removeMemberDirectory(paths.extraction);
    await lock.release();
  }
}

/** Returns the name that the wanted database has in the earlier data. */
async function findDatabase({ database, before }: ExtractRequest, server: Endpoint): Promise<string> {
  const list = (condition: string) =>
    queryColumn(
      server,
      `SELECT datname FROM pg_database WHERE datallowconn AND datconnlimit <> -2 AND ${condition} ORDER BY 1`,
    );
  if (before === null) {
    const names = await list("datname <> ALL ('{template1,understudy_agent}')");
    if (names.includes(database!)) return database!;
    throw refuse(`the cluster had no database ${database} at that moment`, `It had: ${names.join(', ')}.`);
  }
  const { statement, removal } = before;
  const [name] = await list(`oid = ${removal.databaseOid}`);
  if (
    name === undefined ||
    (await queryColumn({ ...server, database: name }, buildRemovalCheck(statement, removal))).length === 0
  )
    throw toNotFoundError(statement, WRONG_OBJECT);
  if (database !== undefined && database !== name)
    throw toNotFoundError(statement, `the only such change was in ${name}`);
  return name;
}

async function extractFrom(
  extraction: Extraction,
  request: ExtractRequest,
  progress: ProgressListener,
): Promise<ExtractOutcome> {
  const { plan, before, name, script, dumpPath } = request;
  const { database } = extraction.earlier;
  const report = (state: 'begin' | 'done', message: string): void =>
    progress({ kind: 'step', step: 'extract', state, message });
  if (script !== undefined) {
    report('begin', 'running the script on the temporary copy');
    await runUserScript(extraction, script);
    report('done', 'the script has run');
  }
  const beforeLoad = async (bytes: number): Promise<void> => {
    await requireDiskSpace(plan.paths.root, (await readdir(plan.paths.members)).length, bytes);
    report('begin', `loading ${formatBytes(bytes)} of tables and indexes`);
  };
  const removed = bringsTablesBack(request) && request.tables.length === 0 ? before!.statement : null;
  const named =
    removed?.kind === 'schema'
      ? await listTablesOfSchemas(
          extraction,
          removed.names.map(each => each.name),
        )
      : await findTables(extraction, removed?.names ?? request.tables, before?.removal.oid ?? 0);
  const tables = removed?.kind === 'truncate' ? await addReferencingTables(extraction, named) : named;
  if (dumpPath !== undefined) {
    report('begin', `writing ${dumpPath}`);
    return { database, restoredAs: null, ...(await dumpToFile(extraction, tables, dumpPath)) };
  }
  if (tables.length > 0)
    return { database, restoredAs: null, ...(await extractTables(extraction, tables, { name, beforeLoad })) };
  const taken = await listDatabases(extraction.primary);
  const restoredAs =
    name ?? (taken.includes(database) ? chooseRestoredName(database, each => taken.includes(each)) : database);
  // The lock keeps a second extraction from this directory out, so no other one uses this name.
  const temporaryName = `understudy_extract_${hash('sha256', `${hostname()} ${plan.paths.root}`).slice(0, 12)}`;
  return {
    database,
    restoredAs,
    ...(await extractDatabase(extraction, { name: restoredAs, temporaryName, beforeLoad })),
  };
}
