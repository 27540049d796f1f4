// Logical import: fills a new cluster from an external server (the "source") by dump and restore, and can keep the
// cluster up to date by logical replication until the cutover. Logical import is used across major versions, and for
// hosted servers that allow no base backup.

import { createHash } from 'node:crypto';
import { hostname } from 'node:os';
import { join } from 'node:path';
import { formatBytes, type PostgresSettings } from '@understudy/core/cluster';
import { type CopyDifference, formatNameList } from '@understudy/core/import';
import { pollUntil, syncTree, writeFileAtomically } from '@understudy/os';
import type { Endpoint } from '../../client/connection.ts';
import { AGENT_DATABASE } from '../../client/credentials.ts';
import { passfilePath, removePassfiles, writePassfile } from '../../config/passfile.ts';
import { CONFIG_INCLUDE_LINES, writeInheritedSettingsFile } from '../../config/settings-files.ts';
import type { ServerSpec } from '../../config/spec.ts';
import type { ImportStreamingOptions } from '../../datadir/import-streaming.ts';
import { initializeDataDirectory } from '../../datadir/initdb.ts';
import { supportsLz4 } from '../../inspection/installation-support.ts';
import { removeMemberDirectory } from '../../instance/fence.ts';
import { withLocalServer } from '../local-server.ts';
import type { ImportResult } from '../result.ts';
import {
  listSubscriptions,
  readSubscriptionProgress,
  restoreSubscriptionProgress,
  type SubscriptionProgress,
} from '../source-subscriptions.ts';
import { queryColumn, runStatements, USER_DATABASES_SQL } from './catalog.ts';
import { CopyComparison } from './copy-comparison.ts';
import { DumpProgramRunner, PORTABLE_DUMP_ARGS } from './dump-programs.ts';
import { WITHOUT_ROWS_ARG, withSourceData } from './load-data.ts';
import { areDumpsEquivalent, canReadRolePasswords, dumpRoles } from './roles.ts';
import { createChangedDuringImportError, DatabaseSubscription } from './subscription.ts';
import { countClientSessions, replicateUntilCutover, waitForInitialSync } from './sync-monitor.ts';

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
  /** The source's settings that the copy keeps. */
  readonly inheritedSettings: PostgresSettings;
  /** Reports the current size of the copy. */
  readonly onCopySize: (bytes: number) => void;
  /** Reports something that the operator must know, as a sentence without the final period. */
  readonly onNote: (note: string) => void;
  /**
   * Reports how the copy's roles, rights and objects differ from the source's: when the copy is complete. A copy that
   * follows the source reports before it copies rows, and at the cutover only the new differences.
   */
  readonly onDifferences: (differences: readonly CopyDifference[]) => Promise<void>;
  readonly signal: AbortSignal;
}

interface ImportContext extends LogicalImportOptions {
  readonly spec: ServerSpec;
  readonly source: Endpoint;
  readonly target: Endpoint;
  readonly databases: readonly string[];
  readonly programs: DumpProgramRunner;
  readonly comparison: CopyComparison;
}

/**
 * Creates a member's data directory by dump and restore and, if `followOptions` is set, by logical replication until
 * the cutover. On error, the member's directory is removed.
 *
 * @throws PostgresError, or the signal's reason if aborted.
 */
export async function runLogicalImport(
  spec: ServerSpec,
  source: Endpoint,
  options: LogicalImportOptions,
): Promise<ImportResult> {
  const { account, paths, provider } = spec;
  const { signal } = options;
  const databases = await queryColumn(source, USER_DATABASES_SQL);
  const settings = bulkLoadSettings(
    databases.length + (await listSubscriptions(source)).length,
    provider.version.major,
  );
  try {
    await initializeDataDirectory({ ...spec, signal });
    // initdb chooses a time zone and more for this machine, but the source may have the built-in defaults.
    await writeFileAtomically(account, join(paths.dataDirectory, 'postgresql.conf'), CONFIG_INCLUDE_LINES);
    await writeInheritedSettingsFile(account, paths.dataDirectory, options.inheritedSettings);
    const result = await withLocalServer(spec, settings, signal, (endpoint, workSignal) => {
      // The import replaces the database `postgres`, so it must not be connected to it.
      const target = { ...endpoint, database: AGENT_DATABASE };
      const programs = new DumpProgramRunner(options.pgDumpDirectory, workSignal);
      const comparison = new CopyComparison(source, target, workSignal);
      return importDatabases({ ...options, spec, source, target, databases, programs, comparison, signal: workSignal });
    });
    await syncTree(paths.dataDirectory);
    return result;
  } catch (error) {
    await removeMemberDirectory(paths.memberDirectory);
    throw signal.aborted ? signal.reason : error;
  }
}

/**
 * Returns the server's settings during the import. The limits allow one worker and one replication origin for each
 * subscription, plus spare ones for the initial table sync.
 */
function bulkLoadSettings(subscriptionCount: number, major: number): readonly string[] {
  const limitSettings = [
    'max_logical_replication_workers',
    major >= 18 ? 'max_active_replication_origins' : 'max_replication_slots',
  ];
  return [
    'wal_receiver_timeout=10min',
    'wal_retrieve_retry_interval=1s',
    `max_worker_processes=${subscriptionCount + 16}`,
    ...limitSettings.map(name => `${name}=${subscriptionCount + 8}`),
  ];
}

async function importDatabases(context: ImportContext): Promise<ImportResult> {
  const { source, target, databases, programs, followOptions, onNote } = context;
  const { superuserRole } = context.spec.credentials;
  const rolesScript = await dumpRoles(programs, source, superuserRole);
  await programs.runScript(target, rolesScript);
  if (!(await canReadRolePasswords(source))) {
    const logins = await queryColumn(target, 'SELECT rolname FROM pg_authid WHERE rolcanlogin AND rolpassword IS NULL');
    if (logins.length > 0)
      onNote(
        `These roles are copied without their passwords, which the server does not show: ${formatNameList(logins)}. Set them with ALTER ROLE name PASSWORD`,
      );
  }
  const progress = new Map<string, SubscriptionProgress>();
  const recordProgress = async (database: string): Promise<void> => {
    progress.set(database, await readSubscriptionProgress({ ...source, database }));
  };
  const detachedSubscriptions: string[] = [];
  const restoreProgress = async (database: string): Promise<void> => {
    const before = progress.get(database) ?? [];
    detachedSubscriptions.push(
      ...(await restoreSubscriptionProgress({ ...source, database }, { ...target, database }, before)),
    );
  };
  if (followOptions === null) {
    for (const database of databases)
      await populateAndAnalyzeDatabase(context, database, async () => {
        await recordProgress(database);
        await copyDatabase(context, database);
        await restoreProgress(database);
      });
    await compareCompleteCopy(context);
    return { remainingSessions: null, uncopiedRelations: [], detachedSubscriptions };
  }
  const remainingSessions = await replicateDatabases(context, {
    ...followOptions,
    beforeCutover: async () => {
      await followOptions.beforeCutover();
      // If the source does not answer, the cutover is refused afterwards.
      for (const database of databases) await recordProgress(database).catch(() => progress.delete(database));
    },
  });
  if ((await queryColumn(source, USER_DATABASES_SQL)).join() !== databases.join())
    throw createChangedDuringImportError('the list of databases');
  if (!areDumpsEquivalent(await dumpRoles(programs, source, superuserRole), rolesScript))
    throw createChangedDuringImportError('a role');
  for (const database of databases) await restoreProgress(database);
  await compareCompleteCopy(context);
  return { remainingSessions, uncopiedRelations: [], detachedSubscriptions };
}

async function compareCompleteCopy({ comparison, databases, onDifferences }: ImportContext): Promise<void> {
  await comparison.compareServer();
  for (const database of databases) await comparison.compareDatabase(database, 'schema-and-data');
  await onDifferences(comparison.takeDifferences());
}

async function copyDatabase(context: ImportContext, database: string): Promise<void> {
  const [source, target] = [
    { ...context.source, database },
    { ...context.target, database },
  ];
  const { programs, signal } = context;
  let postData: Buffer = Buffer.alloc(0);
  await withSourceData(source, target, new Set(), signal, async (snapshotArgs, loadRows) => {
    // Both dumps take their locks before the long part of the copy, during which a migration may begin to wait.
    postData = await programs.dumpBytes('pg_dump', source, [
      ...snapshotArgs,
      ...PORTABLE_DUMP_ARGS,
      '--section=post-data',
    ]);
    const sections = ['--section=pre-data', '--section=data'];
    await dumpAndRestoreDatabase(context, database, [...snapshotArgs, ...sections, WITHOUT_ROWS_ARG]);
    await loadRows();
  });
  await programs.runScript(target, postData);
}

async function dumpAndRestoreDatabase(
  { spec, source, target, programs }: ImportContext,
  database: string,
  dumpArgs: readonly string[],
): Promise<void> {
  // `postgres` is the only database that already exists on the target.
  await programs.dumpAndRestore({ ...source, database }, target, [
    '--create',
    ...(database === 'postgres' ? ['--clean'] : []),
    ...((await supportsLz4(spec)) ? [] : ['--no-toast-compression']),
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
  const { spec, source, target, programs, comparison, onNote, signal } = context;
  const { account, paths } = spec;
  const subscriptions = new Map<string, DatabaseSubscription>();
  await writePassfile(account, paths.passfileDirectory, 'source', source.password);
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
      await dumpAndRestoreDatabase(context, database, ['--schema-only']);
      await comparison.compareDatabase(database, 'schema');
    }
    // The subscriptions change rights and constraints until the cutover, so the comparison comes first.
    await comparison.compareServer();
    await context.onDifferences(comparison.takeDifferences());
    for (const subscription of subscriptions.values()) {
      await populateAndAnalyzeDatabase(context, subscription.database, async () => {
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
    await removePassfiles(paths.passfileDirectory);
  }
}

function formatDeferredTables(tables: readonly { readonly name: string; readonly bytes: number }[]): string {
  const names = tables.slice(0, MAX_LISTED_TABLES).map(({ name }) => name);
  const more = tables.length > names.length ? ` and ${tables.length - names.length} more` : '';
  const size = formatBytes(tables.reduce((sum, { bytes }) => sum + bytes, 0));
  return `These tables are unlogged or have no usable primary key, and are copied during the cutover (${size}): ${names.join(', ')}${more}`;
}
