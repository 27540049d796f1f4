// Imports a running external server into a new cluster (`up --from postgres://…`): inspects the server, chooses a physical or logical copy, and reports progress. An import can also follow its source, which means that it keeps replicating after the copy until the user runs `understudy switch`.

import { formatBytes, formatSourceAddress, UnderstudyError } from '@understudy/core/cluster';
import {
  type FollowFilePaths,
  readFollowRequest,
  removeFollowFiles,
  writeFollowFile,
} from '../cluster-dir/follow-file.ts';
import type { ProgressEvent, ProgressListener } from '../cluster-dir/progress.ts';
import type { Endpoint } from '../postgres/client/connection.ts';
import type { ServerSpec } from '../postgres/config/spec.ts';
import type { CloneProgress } from '../postgres/datadir/clone.ts';
import type { FollowOptions } from '../postgres/datadir/follow-source.ts';
import { findDumpPrograms } from '../postgres/import/logical/dump-programs.ts';
import { assertCanPublish, assertDatabasesReadable, importLogically } from '../postgres/import/logical/import.ts';
import {
  assertCanBaseBackup,
  type ExternalServerInfo,
  importPhysically,
  inspectExternalServer,
} from '../postgres/import/physical.ts';
import { findMissingLocales, libcVersion } from '../postgres/install/locales.ts';
import { PostgresError } from '../postgres/os/errors.ts';

/** The inspected server that a new cluster is copied from. */
export interface ImportSource extends ExternalServerInfo {
  readonly endpoint: Endpoint;
  /** The address for messages, such as `127.0.0.1:5432`. */
  readonly title: string;
  /** Present only for a logical copy. Holds the reason why a physical copy is not possible, and the directory of pg_dump. */
  readonly logical?: { readonly because: string; readonly dumpPrograms: string };
}

/**
 * Checks, before anything is created, that the server responds and that this machine has its locales. Throws
 * `server-uncopyable`.
 */
export async function inspectImportSource(endpoint: Endpoint): Promise<ImportSource> {
  const title = formatSourceAddress(endpoint);
  const server = await withImportErrors(title, () => inspectExternalServer(endpoint));
  const missing = await findMissingLocales(server.locales);
  if (missing.length > 0) {
    const why = `its databases use the locale ${missing.join(', ')}, which this machine does not have. Install it (on Debian: the package locales, or locales-all)`;
    throw new UnderstudyError('server-uncopyable', { server: title, why });
  }
  return { ...server, endpoint, title };
}

/**
 * Chooses a physical copy if versions and privileges allow it, and a logical copy otherwise. Changes nothing. Throws
 * `server-uncopyable`.
 */
export async function chooseImportMethod(
  server: ImportSource,
  isFollowed: boolean,
  { provider, account }: Pick<ServerSpec, 'provider' | 'account'>,
): Promise<ImportSource> {
  const { endpoint, major, title } = server;
  if (isFollowed && server.countsAnyStandby) {
    const why =
      'its synchronous_standby_names has a *, so the copy would acknowledge commits in place of a real standby. Name the standbys there first';
    throw new UnderstudyError('server-uncopyable', { server: title, why });
  }
  const versions = `it is PostgreSQL ${major}, and the programs here are PostgreSQL ${provider.version.major}`;
  if (major > provider.version.major)
    throw new UnderstudyError('server-uncopyable', {
      server: title,
      why: `${versions}. Leave out --postgres, or name the programs with --bin-dir`,
    });
  const because =
    major < provider.version.major
      ? versions
      : await assertCanBaseBackup(endpoint, isFollowed).then(
          () => null,
          (error: Error) => error.message,
        );
  if (because === null) return server;
  try {
    await assertDatabasesReadable(endpoint);
    if (isFollowed) await assertCanPublish(endpoint);
    return { ...server, logical: { because, dumpPrograms: await findDumpPrograms(major, provider, account) } };
  } catch (error) {
    const why = `its files cannot be used (${because}), and a logical copy is not possible either (${(error as Error).message})`;
    throw new UnderstudyError('server-uncopyable', { server: title, why }, { cause: error });
  }
}

const HEARTBEAT_MS = 10_000;

interface ImportContext {
  readonly progress: ProgressListener;
  readonly paths: FollowFilePaths;
  readonly isFollowed: boolean;
  readonly signal?: AbortSignal;
}

/**
 * Creates the member's data directory from the server. Throws `server-uncopyable`, or the signal's reason if it is
 * aborted.
 */
export async function importServer(spec: ServerSpec, server: ImportSource, context: ImportContext): Promise<void> {
  const { endpoint, logical, preparedTransactions, title } = server;
  const { progress, paths, isFollowed, signal = new AbortController().signal } = context;
  let step: Pick<ProgressEvent, 'step' | 'message'> = { step: 'restore', message: `copying ${title}` };
  const report = (state: ProgressEvent['state'], more: Partial<ProgressEvent> = {}): void =>
    progress({ kind: 'step', ...step, state, ...more });
  const beginFollowing = (refusal = ''): void => {
    writeFollowFile(paths, title, refusal);
    step = { step: 'follow', message: `following ${title}` };
    report('begin');
  };
  const following: FollowOptions = {
    onBegin: () => {
      report('done', {
        message: `${title} is copied. When no application writes there any more, run \`understudy switch\``,
      });
      beginFollowing();
    },
    onLag: lagBytes =>
      report('progress', {
        message: `${step.message}: ${lagBytes === null ? 'no WAL arrives' : `${formatBytes(lagBytes)} behind`}`,
      }),
    getCommand: () => readFollowRequest(paths),
    onRefused: why => {
      report('failed', { message: `there was no switch: ${title} ${why}` });
      beginFollowing(why);
    },
    signal,
  };
  const onProgress = ({ bytesDone, bytesTotal }: CloneProgress): void =>
    report('progress', { bytesDone, ...(bytesTotal !== null && { bytesTotal: Math.max(bytesTotal, bytesDone) }) });
  const onNote = (message: string): void => {
    report('done', { message });
    report('begin');
  };
  const copy = (): Promise<number | null> => {
    const common = { following: isFollowed ? following : null, signal };
    if (!logical) return importPhysically(spec, endpoint, { ...common, onProgress, preparedTransactions });
    onNote(`${title} is copied logically: ${logical.because}`);
    const onBytes = (bytesDone: number): void => onProgress({ bytesDone, bytesTotal: server.bytes });
    return importLogically(spec, endpoint, { ...common, dumpPrograms: logical.dumpPrograms, onBytes, onNote });
  };
  report('begin');
  // Report progress periodically, so that the waiting command sees activity even during a long fsync.
  const heartbeat = setInterval(() => report('progress'), HEARTBEAT_MS);
  try {
    const sessionsLeft = await withImportErrors(title, copy);
    // A logical copy rebuilds its indexes on this machine, so different collation rules cannot corrupt them.
    const collationWarning = logical ? null : describeCollationRisk(server, await libcVersion());
    report('done', {
      message: [describeImportResult(title, sessionsLeft), collationWarning].filter(text => text !== null).join('. '),
    });
  } catch (error) {
    report('failed');
    throw error;
  } finally {
    clearInterval(heartbeat);
    removeFollowFiles(paths);
  }
}

/** Describes the finished import. `remainingSessions` is the number of sessions still connected to the source at the switch, or null if the import did not follow the source. */
export function describeImportResult(title: string, sessionsLeft: number | null): string {
  if (sessionsLeft === null) return `${title} is copied. What is written there from now on is not in this cluster`;
  const everything = `everything that was written to ${title} is here`;
  if (sessionsLeft === 0) return everything;
  const sessions = sessionsLeft === 1 ? '1 session is' : `${sessionsLeft} sessions are`;
  return `${everything}. ${sessions} still connected to it: what they write from now on is not in this cluster`;
}

/**
 * Returns a warning if the source sorts text with a different C library, because indexes built under other collation
 * rules can miss rows; otherwise null. `localVersion` is this machine's glibc version, or null without glibc.
 */
export function describeCollationRisk(
  { sortsByLibc, libcVersion: sourceVersion }: Pick<ImportSource, 'sortsByLibc' | 'libcVersion'>,
  localVersion: string | null,
): string | null {
  if (!sortsByLibc || (sourceVersion !== null && sourceVersion === localVersion)) return null;
  const name = (version: string | null): string => (version === null ? 'another C library' : `glibc ${version}`);
  return `Its machine sorts text by ${name(sourceVersion)}, this one by ${name(localVersion)}: rebuild the indexes of each database now (REINDEX DATABASE name), because they may miss rows`;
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
