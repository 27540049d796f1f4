// Imports a running external server (the "source") into a new cluster (`up --from postgres://…`): inspects the source,
// chooses a physical or logical copy, and reports progress. With `followsSource`, the import keeps replicating from the
// source after the initial copy, until the user runs `understudy switch` to cut over.

import { formatBytes, formatSourceAddress, UnderstudyError } from '@understudy/core/cluster';
import {
  type ImportCutoverPaths,
  readImportCutoverRequest,
  removeImportCutoverFiles,
  writeImportCutoverFile,
} from '../cluster-dir/import-cutover-file.ts';
import type { ProgressEvent, ProgressListener } from '../cluster-dir/progress.ts';
import type { Endpoint } from '../postgres/client/connection.ts';
import type { ServerSpec } from '../postgres/config/spec.ts';
import type { CloneProgress } from '../postgres/datadir/clone.ts';
import type { ImportStreamingOptions } from '../postgres/datadir/import-streaming.ts';
import { findPgDumpDirectory } from '../postgres/import/logical/dump-programs.ts';
import {
  assertCanConnectToAllDatabases,
  assertReadyForLogicalReplication,
  runLogicalImport,
} from '../postgres/import/logical/import.ts';
import {
  assertCanTakeBaseBackup,
  type ExternalServerInfo,
  inspectExternalServer,
  runPhysicalImport,
} from '../postgres/import/physical.ts';
import { findMissingLocales, readLibcVersion } from '../postgres/install/locales.ts';
import { PostgresError } from '../postgres/os/errors.ts';

/** The inspected server that a new cluster is copied from. */
export interface ImportSource extends ExternalServerInfo {
  readonly endpoint: Endpoint;
  /** The address for messages, such as `127.0.0.1:5432`. */
  readonly displayAddress: string;
  /** Present only for a logical copy. `reason` explains why a physical copy is not possible. */
  readonly logicalCopy?: { readonly reason: string; readonly pgDumpDirectory: string };
}

/**
 * Checks, before anything is created, that the server responds and that this machine has all the locales that the
 * server uses. Throws `server-uncopyable`.
 */
export async function inspectImportSource(endpoint: Endpoint): Promise<ImportSource> {
  const displayAddress = formatSourceAddress(endpoint);
  const server = await withImportErrors(displayAddress, () => inspectExternalServer(endpoint));
  const missingLocales = await findMissingLocales(server.locales);
  if (missingLocales.length > 0) {
    const reason = `its databases use the locale ${missingLocales.join(', ')}, which this machine does not have. Install it (on Debian: the package locales, or locales-all)`;
    throw new UnderstudyError('server-uncopyable', { server: displayAddress, why: reason });
  }
  return { ...server, endpoint, displayAddress };
}

/**
 * Chooses a physical copy if versions and privileges allow it, and a logical copy otherwise. Changes nothing. Throws
 * `server-uncopyable`.
 */
export async function chooseImportMethod(
  server: ImportSource,
  followsSource: boolean,
  { provider, account }: Pick<ServerSpec, 'provider' | 'account'>,
): Promise<ImportSource> {
  const { endpoint, major, displayAddress } = server;
  if (followsSource && server.hasWildcardSynchronousStandby) {
    const reason =
      'its synchronous_standby_names has a *, so the copy would acknowledge commits in place of a real standby. Name the standbys there first';
    throw new UnderstudyError('server-uncopyable', { server: displayAddress, why: reason });
  }
  const versionMismatchText = `it is PostgreSQL ${major}, and the programs here are PostgreSQL ${provider.version.major}`;
  if (major > provider.version.major)
    throw new UnderstudyError('server-uncopyable', {
      server: displayAddress,
      why: `${versionMismatchText}. Leave out --postgres, or name the programs with --bin-dir`,
    });
  const physicalCopyError =
    major < provider.version.major
      ? versionMismatchText
      : await assertCanTakeBaseBackup(endpoint, followsSource).then(
          () => null,
          (error: Error) => error.message,
        );
  if (physicalCopyError === null) return server;
  try {
    await assertCanConnectToAllDatabases(endpoint);
    if (followsSource) await assertReadyForLogicalReplication(endpoint);
    return {
      ...server,
      logicalCopy: { reason: physicalCopyError, pgDumpDirectory: await findPgDumpDirectory(major, provider, account) },
    };
  } catch (error) {
    const reason = `its files cannot be used (${physicalCopyError}), and a logical copy is not possible either (${(error as Error).message})`;
    throw new UnderstudyError('server-uncopyable', { server: displayAddress, why: reason }, { cause: error });
  }
}

const PROGRESS_INTERVAL_MS = 10_000;

interface ImportContext {
  readonly progress: ProgressListener;
  readonly paths: ImportCutoverPaths;
  readonly followsSource: boolean;
  readonly signal?: AbortSignal;
}

/**
 * Creates the member's data directory by copying the external server. Throws `server-uncopyable`, or the abort reason
 * if the signal is aborted.
 */
export async function importExternalServer(
  spec: ServerSpec,
  server: ImportSource,
  context: ImportContext,
): Promise<void> {
  const { endpoint, logicalCopy, maxPreparedTransactions, displayAddress } = server;
  const { progress, paths, followsSource, signal = new AbortController().signal } = context;
  let step: Pick<ProgressEvent, 'step' | 'message'> = { step: 'restore', message: `copying ${displayAddress}` };
  const reportStep = (state: ProgressEvent['state'], extraFields: Partial<ProgressEvent> = {}): void =>
    progress({ kind: 'step', ...step, state, ...extraFields });
  const beginFollowing = (refusal = ''): void => {
    writeImportCutoverFile(paths, displayAddress, refusal);
    step = { step: 'follow', message: `following ${displayAddress}` };
    reportStep('begin');
  };
  const followOptions: ImportStreamingOptions = {
    onBegin: () => {
      reportStep('done', {
        message: `${displayAddress} is copied. When no application writes there any more, run \`understudy switch\``,
      });
      beginFollowing();
    },
    onLag: lagBytes =>
      reportStep('progress', {
        message: `${step.message}: ${lagBytes === null ? 'no WAL arrives' : `${formatBytes(lagBytes)} behind`}`,
      }),
    getCommand: () => readImportCutoverRequest(paths),
    onCutoverRefused: refusalReason => {
      reportStep('failed', { message: `there was no switch: ${displayAddress} ${refusalReason}` });
      beginFollowing(refusalReason);
    },
    signal,
  };
  const onProgress = ({ bytesDone, bytesTotal }: CloneProgress): void =>
    reportStep('progress', { bytesDone, ...(bytesTotal !== null && { bytesTotal: Math.max(bytesTotal, bytesDone) }) });
  const onNote = (message: string): void => {
    reportStep('done', { message });
    reportStep('begin');
  };
  const copy = (): Promise<number | null> => {
    const common = { followOptions: followsSource ? followOptions : null, signal };
    if (!logicalCopy) return runPhysicalImport(spec, endpoint, { ...common, onProgress, maxPreparedTransactions });
    onNote(`${displayAddress} is copied logically: ${logicalCopy.reason}`);
    const onCopySize = (bytesDone: number): void => onProgress({ bytesDone, bytesTotal: server.bytes });
    return runLogicalImport(spec, endpoint, {
      ...common,
      pgDumpDirectory: logicalCopy.pgDumpDirectory,
      onCopySize,
      onNote,
    });
  };
  reportStep('begin');
  // Report progress periodically, so that the waiting command sees activity even during a long fsync.
  const progressTimer = setInterval(() => reportStep('progress'), PROGRESS_INTERVAL_MS);
  try {
    const remainingSessions = await withImportErrors(displayAddress, copy);
    // A logical copy rebuilds its indexes on this machine, so different collation rules cannot corrupt them.
    const collationWarning = logicalCopy ? null : describeCollationRisk(server, await readLibcVersion());
    reportStep('done', {
      message: [describeImportResult(displayAddress, remainingSessions), collationWarning]
        .filter(text => text !== null)
        .join('. '),
    });
  } catch (error) {
    reportStep('failed');
    throw error;
  } finally {
    clearInterval(progressTimer);
    removeImportCutoverFiles(paths);
  }
}

/**
 * Describes the finished import. `remainingSessions` is the number of sessions still connected to the source at the
 * cutover, or null if the import was a one-time copy.
 */
export function describeImportResult(displayAddress: string, remainingSessions: number | null): string {
  if (remainingSessions === null)
    return `${displayAddress} is copied. What is written there from now on is not in this cluster`;
  const completeMessage = `everything that was written to ${displayAddress} is here`;
  if (remainingSessions === 0) return completeMessage;
  const sessions = remainingSessions === 1 ? '1 session is' : `${remainingSessions} sessions are`;
  return `${completeMessage}. ${sessions} still connected to it: what they write from now on is not in this cluster`;
}

/**
 * Returns a warning if the source and this machine sort text with different C libraries, and null otherwise. An index
 * that was built under other collation rules can miss rows. `localVersion` is this machine's glibc version, or null if
 * this machine has no glibc.
 */
export function describeCollationRisk(
  { usesLibcCollation, libcVersion: sourceVersion }: Pick<ImportSource, 'usesLibcCollation' | 'libcVersion'>,
  localVersion: string | null,
): string | null {
  if (!usesLibcCollation || (sourceVersion !== null && sourceVersion === localVersion)) return null;
  const describeLibc = (version: string | null): string =>
    version === null ? 'another C library' : `glibc ${version}`;
  return `Its machine sorts text by ${describeLibc(sourceVersion)}, this one by ${describeLibc(localVersion)}: rebuild the indexes of each database now (REINDEX DATABASE name), because they may miss rows`;
}

async function withImportErrors<T>(server: string, work: () => Promise<T>): Promise<T> {
  try {
    return await work();
  } catch (error) {
    if (!(error instanceof PostgresError)) throw error;
    const detail = error.detail ? ` (${error.detail.trim().split('\n').slice(-3).join('; ')})` : '';
    throw new UnderstudyError('server-uncopyable', { server, why: `${error.message}${detail}` }, { cause: error });
  }
}
