// Defines the layout of a member's directory, and chooses where a cluster's data is stored.

import { join } from 'node:path';
import { PostgresError } from '@understudy/core/cluster';
import { canAccessDirectory, errnoOf, exists, type OsAccount } from '@understudy/os';
import { readdir, readFile } from '@understudy/os/fs';
import type { PostgresProvider } from '../install/provider.ts';

/** The paths of one member's files. All are inside the member directory, so that renames between them are atomic. */
export interface MemberPaths {
  readonly memberDirectory: string;
  readonly dataDirectory: string;
  readonly logFile: string;
  /** Holds the walreceiver's password, in one file per application_name; see passfilePath. */
  readonly passfileDirectory: string;
  /** Holds diverged WAL (WAL that a former primary wrote and no other member received), saved for the operator. */
  readonly divergedDirectory: string;
  readonly hbaFile: string;
  /** Holds links to the server's socket. Exists only if pg_cron's jobs log in there; see instance/pg-cron.ts. */
  readonly cronDirectory: string;
}

export function memberPaths(memberDirectory: string): MemberPaths {
  const dataDirectory = join(memberDirectory, 'data');
  return {
    memberDirectory,
    dataDirectory,
    hbaFile: join(dataDirectory, 'pg_hba.conf'),
    cronDirectory: join(memberDirectory, 'cron'),
    logFile: join(memberDirectory, 'postgres.log'),
    passfileDirectory: join(memberDirectory, 'pass'),
    divergedDirectory: join(memberDirectory, 'diverged'),
  };
}

/**
 * The suffix of a data directory that is still being built. If a build is interrupted, the next one removes the
 * leftover directory.
 */
const STAGING_SUFFIX = '.unfinished';

/** Returns the directory in which a data directory is built before it is renamed into place. */
export function stagingDirectoryPath(paths: MemberPaths): string {
  return `${paths.dataDirectory}${STAGING_SUFFIX}`;
}

export interface ChosenClusterDirectory {
  readonly path: string;
  /**
   * The reason why the default directory could not be used. Null if the default directory is used, or if the path was
   * given explicitly.
   */
  readonly fallbackReason: string | null;
}

/**
 * Chooses the directory for a cluster's data. An explicit directory is used as given, or rejected with
 * `data-directory-unreachable` if PostgreSQL's account cannot enter it. An inaccessible default is replaced by
 * /var/lib/understudy/<cluster>.
 */
export async function chooseClusterDirectory(options: {
  readonly explicitDirectory: string | null;
  readonly defaultDirectory: string;
  readonly cluster: string;
  readonly account: OsAccount | null;
}): Promise<ChosenClusterDirectory> {
  const { explicitDirectory, defaultDirectory, cluster, account } = options;
  const path = explicitDirectory ?? defaultDirectory;
  if (await canAccessDirectory(account, path, 'enter')) return { path, fallbackReason: null };
  const reason = `the account ${account?.name ?? 'of this process'}, which runs PostgreSQL, cannot enter ${path}`;
  if (explicitDirectory !== null) throw new PostgresError('data-directory-unreachable', reason);
  return { path: join('/var/lib/understudy', cluster), fallbackReason: reason };
}

/** The files that a server and its agent can write while, or after, their directory is emptied. None holds data. */
const LEFTOVER_FILE =
  /^((understudy[\w-]*|postgresql\.auto|pg_hba|pg_ident)\.conf|postmaster\.\w+|current_logfiles|standby\.signal|pg_stat(_tmp)?\/.*|.*\/pg_internal\.init.*)(\.\w+\.tmp)?$/;

/** Stops at the first file that may be of value, so that it does not list a whole database. */
async function isEmptied(dataDirectory: string, folder = ''): Promise<boolean> {
  for (const entry of await readdir(join(dataDirectory, folder), { withFileTypes: true })) {
    const path = join(folder, entry.name);
    if (!(entry.isDirectory() ? await isEmptied(dataDirectory, path) : LEFTOVER_FILE.test(path))) return false;
  }
  return true;
}

/**
 * True if the member has a data directory. A staging directory does not count, and neither does an emptied one. Throws
 * `data-directory-foreign` if Understudy does not manage the directory, or `data-directory-version` if it belongs to
 * another major version.
 */
export async function hasDataDirectory(paths: MemberPaths, provider: PostgresProvider): Promise<boolean> {
  const [isPresent, version, isManaged] = await Promise.all([
    exists(paths.dataDirectory),
    readFile(join(paths.dataDirectory, 'PG_VERSION'), 'utf8').catch((error: unknown) => {
      if (errnoOf(error) === 'EACCES') throw error;
      return null;
    }),
    // The next start restores a deleted file.
    exists(join(paths.dataDirectory, 'understudy.conf')).then(
      found => found || exists(join(paths.dataDirectory, 'understudy-defaults.conf')),
    ),
  ]);
  if (!isPresent || (version === null && (await isEmptied(paths.dataDirectory)))) return false;
  if (version === null || !isManaged) {
    throw new PostgresError(
      'data-directory-foreign',
      `${paths.dataDirectory} is not a data directory made by Understudy`,
    );
  }
  if (Number(version.trim()) !== provider.version.major) {
    throw new PostgresError(
      'data-directory-version',
      `${paths.dataDirectory} was made by PostgreSQL ${version.trim()}, the binaries are PostgreSQL ${provider.version.text}`,
    );
  }
  return true;
}
