// Verifies an archive by a test restore.

import { dirname, join } from 'node:path';
import { formatBytes, type PostgresSettings } from '@understudy/core/cluster';
import {
  choosePostgresOsAccount,
  ensureIgnoredByGit,
  freeBytesAt,
  isAccessible,
  makePrivateDirectory,
  type OsAccount,
  runCommand,
} from '@understudy/os';
import { rm } from '@understudy/os/fs';
import type { Credentials } from '@understudy/postgres/client';
import { DEFAULT_SETTINGS } from '@understudy/postgres/config';
import { memberPaths } from '@understudy/postgres/formats';
import {
  inspectSystemInstallation,
  type PostgresProvider,
  prepareEmbeddedInstallation,
} from '@understudy/postgres/install';
import { removeMemberDirectory } from '@understudy/postgres/instance';
import type { Archive } from './archive.ts';
import { restoreToPointInTime } from './point-in-time-recovery.ts';
import { estimateRestoreBytes, formatWalGapError } from './recovery-plan.ts';

/** Options for a test restore. */
export interface VerifyRestoreOptions {
  /** A local directory that is created for each test restore and removed afterwards. */
  readonly directory: string;
  readonly provider:
    | { readonly kind: 'embedded'; readonly major?: number }
    | { readonly kind: 'system'; readonly binDirectory: string };
  /**
   * Directory into which the embedded PostgreSQL binaries are copied, so that the operating system account that runs
   * PostgreSQL can access them.
   */
  readonly binaryCopyDirectory: string;
  /** The cluster's settings. Replay needs the libraries of extensions that write their own WAL records. */
  readonly postgresSettings?: PostgresSettings;
}

/**
 * A test restore starts only if the free disk space is at least this factor times the restore's estimated size. Test
 * restores run unattended, so they must never fill the disk.
 */
const DISK_SPACE_FACTOR = 1.5;
/** Replay may add more data than was estimated. A test restore ends if only this share of the free space is left. */
const MIN_FREE_SHARE = 1 / 5;
const DISK_CHECK_INTERVAL_MS = 500;

/** This machine cannot run the test restore, which says nothing about the archive. */
export class TestRestoreSkipped extends Error {}

/**
 * Restores the latest state of the archive into a temporary directory, then deletes the directory. Every file is
 * checked against the manifest, and PostgreSQL replays all WAL, opens the database and writes to it. Throws
 * `TestRestoreSkipped`, or the error of the step that failed.
 */
export async function verifyRestore(
  archive: Archive,
  credentials: Credentials,
  options: VerifyRestoreOptions,
  signal: AbortSignal = new AbortController().signal,
): Promise<void> {
  const result = await archive.planRecovery({ kind: 'newest' });
  if (!result.ok) throw new Error('the archive does not have a complete base backup yet');
  // The last backup is tested, without a fallback. If it came from a replica, it may end before one that it replaces.
  const usable = result.plan.sources.filter(({ backup }) => !backup.trouble);
  const lastId = (await archive.listBackups()).findLast(({ id }) => usable.some(({ backup }) => backup.id === id))?.id;
  const source = usable.find(({ backup }) => backup.id === lastId);
  const plan = { ...result.plan, ...source, isBackupFixed: true };
  if (plan.endsAtGap) throw new Error(formatWalGapError(plan));
  const requiredBytes = (await estimateRestoreBytes(archive, plan)) * DISK_SPACE_FACTOR;
  const account = await choosePostgresOsAccount();
  const memberDirectory = join(options.directory, 'member');
  const lowSpace = new AbortController();
  let diskCheck: NodeJS.Timeout | undefined;
  try {
    const provider = await resolveProvider(options, account);
    const freeBytes = await prepareDirectory(memberDirectory, requiredBytes, account).catch((error: Error) => {
      throw new TestRestoreSkipped(error.message, { cause: error });
    });
    const checkDisk = async (): Promise<void> => {
      if ((await freeBytesAt(options.directory).catch(() => freeBytes)) < freeBytes * MIN_FREE_SHARE)
        lowSpace.abort(new TestRestoreSkipped(`it was stopped before it filled the disk of ${options.directory}`));
    };
    diskCheck = setInterval(() => void checkDisk(), DISK_CHECK_INTERVAL_MS);
    const settings = { ...DEFAULT_SETTINGS, port: 1, operatorSettings: options.postgresSettings ?? {} };
    const spec = { provider, account, paths: memberPaths(memberDirectory), settings, credentials };
    await restoreToPointInTime(spec, archive, {
      plan,
      recoveryTarget: { kind: 'newest' },
      minTimeline: null,
      onProgress: () => undefined,
      signal: AbortSignal.any([signal, lowSpace.signal]),
    });
  } finally {
    clearInterval(diskCheck);
    if (await isAccessible(options.directory)) await rm(options.directory, { recursive: true, force: true });
  }
}

/** Creates an empty directory, and returns its free bytes. Throws if PostgreSQL cannot restore a copy there. */
async function prepareDirectory(
  memberDirectory: string,
  requiredBytes: number,
  account: OsAccount | null,
): Promise<number> {
  const directory = dirname(memberDirectory);
  // Remove what a killed archiver may have left behind.
  await removeMemberDirectory(memberDirectory);
  for (const path of [directory, memberDirectory]) await makePrivateDirectory(account, path);
  await ensureIgnoredByGit(memberDirectory);
  const { exitCode } = await runCommand(account, '/bin/sh', ['-c', 'cd "$0"', memberDirectory], { timeoutMs: 60_000 });
  if (exitCode !== 0) throw new Error(`the account that runs PostgreSQL cannot enter ${directory}`);
  const freeBytes = await freeBytesAt(directory);
  if (freeBytes >= requiredBytes) return freeBytes;
  throw new Error(`${directory} has ${formatBytes(freeBytes)} free, and a copy needs ${formatBytes(requiredBytes)}`);
}

async function resolveProvider(
  { provider, binaryCopyDirectory }: VerifyRestoreOptions,
  account: Awaited<ReturnType<typeof choosePostgresOsAccount>>,
): Promise<PostgresProvider> {
  return provider.kind === 'embedded'
    ? await prepareEmbeddedInstallation({ account, copyDirectory: binaryCopyDirectory, major: provider.major })
    : await inspectSystemInstallation(provider.binDirectory, account);
}
