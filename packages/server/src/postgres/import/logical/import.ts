// Logical import: fills a new cluster from an external server (the "source") by dump and restore, and can keep the
// cluster up to date by logical replication until the cutover. Logical import is used across major versions, and for
// hosted servers that allow no base backup.

import { createHash } from 'node:crypto';
import { hostname } from 'node:os';
import { formatBytes } from '@understudy/core/cluster';
import type { Endpoint } from '../../client/connection.ts';
import { AGENT_DATABASE } from '../../client/credentials.ts';
import { passfilePath, removePassfiles, writePassfile } from '../../config/passfile.ts';
import type { ServerSpec } from '../../config/spec.ts';
import { type ImportStreamingOptions, shutDownPostmaster } from '../../datadir/import-streaming.ts';
import { initializeDataDirectory } from '../../datadir/initdb.ts';
import { removeMemberDirectory } from '../../instance/fence.ts';
import { readLogTail } from '../../instance/log-file.ts';
import { spawnPostmaster } from '../../instance/postmaster.ts';
import { PostgresError } from '../../os/errors.ts';
import { syncTree } from '../../os/files.ts';
import { pollUntil } from '../../os/wait.ts';
import { queryColumn, runStatements, USER_DATABASES_SQL } from './catalog.ts';
import { DumpProgramRunner } from './dump-programs.ts';
import { areDumpsEquivalent, canReadRolePasswords, dumpRoles } from './roles.ts';
import { createChangedDuringImportError, DatabaseSubscription } from './subscription.ts';
import { countClientSessions, replicateUntilCutover, waitForInitialSync } from './sync-monitor.ts';

const START_TIMEOUT_MS = 120_000;
const PROGRESS_INTERVAL_MS = 2000;
const MAX_LISTED_TABLES = 10;

interface LogicalImportOptions {
  /** The directory that contains pg_dump, as returned by findPgDumpDirectory. */
  readonly pgDumpDirectory: string;
  /**
   * Options for replicating from the source until the cutover. If null, there is no replication, and each database is
   * copied as of the start of its dump.
   */
  readonly followOptions: ImportStreamingOptions | null;
  /** Reports the current size of the copy. */
  readonly onCopySize: (bytes: number) => void;
  /** Reports something that the operator must know, as a sentence without the final period. */
  readonly onNote: (note: string) => void;
  readonly signal: AbortSignal;
}

interface ImportContext extends LogicalImportOptions {
  readonly spec: ServerSpec;
  readonly source: Endpoint;
  readonly target: Endpoint;
  readonly databases: readonly string[];
  readonly programs: DumpProgramRunner;
}

/**
 * Checks that the source's login role can connect to every database to be imported. Throws the errors of
 * withConnection.
 */
export async function assertCanConnectToAllDatabases(source: Endpoint): Promise<void> {
  for (const database of await queryColumn(source, USER_DATABASES_SQL))
    await runStatements({ ...source, database }, []);
}

/**
 * Checks that the source is a primary that is configured for logical replication. Throws `clone-failed`, and the errors
 * of withConnection.
 */
export async function assertReadyForLogicalReplication(source: Endpoint): Promise<void> {
  const [row] = await runStatements(source, [
    `SELECT current_setting('wal_level') AS level, pg_is_in_recovery() AS replica,
    least(current_setting('max_replication_slots')::int, current_setting('max_wal_senders')::int) AS room`,
  ]);
  const neededSlots = (await queryColumn(source, USER_DATABASES_SQL)).length + 1;
  if (Number(row?.['room']) < neededSlots)
    throw new PostgresError('clone-failed', `it needs ${neededSlots} free max_replication_slots and max_wal_senders`);
  if (row?.['replica'] === 't') throw new PostgresError('clone-failed', 'it is a replica: name its primary');
  if (row?.['level'] !== 'logical')
    throw new PostgresError('clone-failed', 'to be followed it needs wal_level = logical, and a restart for that');
}

/**
 * Creates a member's data directory by dump and restore and, if `followOptions` is set, by logical replication until
 * the cutover. On error, the member's directory is removed.
 *
 * @returns The number of client sessions still open on the source at the cutover, or null if `followOptions` is null.
 * @throws PostgresError, or the signal's reason if aborted.
 */
export async function runLogicalImport(
  spec: ServerSpec,
  source: Endpoint,
  options: LogicalImportOptions,
): Promise<number | null> {
  const { account, credentials, paths, provider, settings } = spec;
  const { signal } = options;
  const databases = await queryColumn(source, USER_DATABASES_SQL);
  const target = {
    host: '127.0.0.1',
    port: settings.port,
    user: credentials.superuserRole,
    password: credentials.superuser,
    database: AGENT_DATABASE,
  };
  const postmasterExit = new AbortController();
  const workSignal = AbortSignal.any([signal, postmasterExit.signal]);
  const context = {
    ...options,
    spec,
    source,
    target,
    databases,
    signal: workSignal,
    programs: new DumpProgramRunner(options.pgDumpDirectory, workSignal),
  };
  try {
    await initializeDataDirectory({ ...spec, signal });
    const postmaster = await spawnPostmaster(
      provider,
      account,
      paths,
      [],
      bulkLoadArgs(databases.length, provider.version.major),
    );
    void postmaster.exited.then(() => postmasterExit.abort());
    const rethrowWithLog = async (error: unknown): Promise<never> => {
      if (!postmasterExit.signal.aborted) throw error;
      throw new PostgresError('clone-failed', 'the PostgreSQL of the copy has ended', {
        detail: await readLogTail(paths.logFile, 0),
      });
    };
    const sessions = await importDatabases(context)
      .catch(rethrowWithLog)
      .finally(() => shutDownPostmaster(postmaster));
    await syncTree(paths.dataDirectory);
    return sessions;
  } catch (error) {
    await removeMemberDirectory(paths.memberDirectory);
    throw signal.aborted ? signal.reason : error;
  }
}

/**
 * Returns the postmaster arguments for the import. The limits allow one worker and one replication origin per database,
 * plus spare ones for the initial table sync. fsync is off, because the data directory is synced after the import.
 */
function bulkLoadArgs(databaseCount: number, major: number): readonly string[] {
  const limitSettings = [
    'max_logical_replication_workers',
    major >= 18 ? 'max_active_replication_origins' : 'max_replication_slots',
  ];
  return [
    'listen_addresses=127.0.0.1',
    'synchronous_standby_names=',
    'fsync=off',
    'archive_mode=off',
    // The source still runs its pg_cron jobs, so they must not run on the copy as well.
    'cron.launch_active_jobs=off',
    'wal_receiver_timeout=10min',
    'wal_retrieve_retry_interval=1s',
    `max_worker_processes=${databaseCount + 16}`,
    ...limitSettings.map(name => `${name}=${databaseCount + 8}`),
  ].flatMap(setting => ['-c', setting]);
}

async function importDatabases(context: ImportContext): Promise<number | null> {
  const { spec, source, target, databases, programs, followOptions, onNote, signal } = context;
  if (
    (await pollUntil(() => runStatements(target, []).catch(() => null), {
      intervalMs: 100,
      timeoutMs: START_TIMEOUT_MS,
      signal,
    })) === null
  )
    throw new PostgresError('start-failed', 'PostgreSQL did not start for the copy', {
      detail: await readLogTail(spec.paths.logFile, 0),
    });
  const rolesScript = await dumpRoles(programs, source);
  await programs.runScript(target, rolesScript);
  if (!(await canReadRolePasswords(source)))
    onNote(
      'Roles are copied without their passwords, which the server does not show: set them with ALTER ROLE name PASSWORD',
    );
  if (followOptions === null) {
    for (const database of databases)
      await populateAndAnalyzeDatabase(context, database, () => dumpAndRestoreDatabase(context, database, []));
    return null;
  }
  const sessions = await replicateDatabases(context, followOptions);
  if ((await queryColumn(source, USER_DATABASES_SQL)).join() !== databases.join())
    throw createChangedDuringImportError('the list of databases');
  if (!areDumpsEquivalent(await dumpRoles(programs, source), rolesScript))
    throw createChangedDuringImportError('a role');
  return sessions;
}

function dumpAndRestoreDatabase(
  { source, target, programs }: ImportContext,
  database: string,
  dumpArgs: readonly string[],
): Promise<void> {
  // `postgres` is the only database that already exists on the target.
  return programs.dumpAndRestore({ ...source, database }, target, [
    '--create',
    ...(database === 'postgres' ? ['--clean'] : []),
    ...dumpArgs,
  ]);
}

/** Reports the size of the copy while `populate` fills a database, and runs ANALYZE afterwards. */
async function populateAndAnalyzeDatabase(
  { target, onCopySize, signal }: ImportContext,
  database: string,
  populate: () => Promise<void>,
): Promise<void> {
  const stopReporting = new AbortController();
  const reportSize = async (): Promise<null> => {
    onCopySize(Number((await queryColumn(target, 'SELECT sum(pg_database_size(oid)) FROM pg_database'))[0]));
    return null;
  };
  const reporting = pollUntil(reportSize, {
    intervalMs: PROGRESS_INTERVAL_MS,
    timeoutMs: Number.POSITIVE_INFINITY,
    signal: stopReporting.signal,
  }).catch(() => null);
  try {
    await populate();
    await runStatements({ ...target, database }, ['ANALYZE'], signal);
  } finally {
    stopReporting.abort();
    await reporting;
  }
}

async function replicateDatabases(context: ImportContext, followOptions: ImportStreamingOptions): Promise<number> {
  const { spec, source, target, programs, onNote, signal } = context;
  const { account, paths } = spec;
  const subscriptions = new Map<string, DatabaseSubscription>();
  writePassfile(account, paths.passfileDirectory, 'source', source.password);
  try {
    for (const database of context.databases) {
      // The name is deterministic, so that if this import is killed, the next attempt can find and drop its slot and
      // publication.
      const name = `understudy_copy_${createHash('sha256').update([hostname(), paths.dataDirectory, database].join()).digest('hex').slice(0, 12)}`;
      const subscription = new DatabaseSubscription({
        source: { ...source, database },
        target: { ...target, database },
        name,
        programs,
        targetMajor: spec.provider.version.major,
        onNote,
        signal,
      });
      subscriptions.set(name, subscription);
      await subscription.cleanUp();
      const deferredTables = await subscription.inspectSource();
      if (deferredTables.length > 0) onNote(formatDeferredTables(deferredTables));
      await populateAndAnalyzeDatabase(context, database, async () => {
        await dumpAndRestoreDatabase(context, database, ['--schema-only']);
        await subscription.subscribe(passfilePath(paths.passfileDirectory, 'source'));
        await waitForInitialSync(subscription, paths.logFile, signal);
      });
    }
    // Checkpoint now, so that little is left to write to disk during the cutover, while the application is waiting.
    await runStatements(target, ['CHECKPOINT'], signal);
    followOptions.onBegin();
    const sessions = await replicateUntilCutover(source, [...subscriptions.values()], paths.logFile, {
      ...followOptions,
      signal,
    });
    for (const subscription of subscriptions.values()) await subscription.finish();
    return Math.max(sessions, await countClientSessions(source));
  } finally {
    for (const [name, subscription] of subscriptions)
      await subscription
        .cleanUp()
        .catch((error: Error) =>
          onNote(
            `Drop the replication slot and the publication ${name} on the old server, or the slot fills its disk. That failed here: ${error.message}`,
          ),
        );
    removePassfiles(paths.passfileDirectory);
  }
}

function formatDeferredTables(tables: readonly { readonly name: string; readonly bytes: number }[]): string {
  const names = tables.slice(0, MAX_LISTED_TABLES).map(({ name }) => name);
  const more = tables.length > names.length ? ` and ${tables.length - names.length} more` : '';
  const size = formatBytes(tables.reduce((sum, { bytes }) => sum + bytes, 0));
  return `These tables are unlogged or have no usable primary key, and are copied during the switch (${size}): ${names.join(', ')}${more}`;
}
