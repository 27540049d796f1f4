// Verifies an archive by a test restore.

import { rm, statfs } from 'node:fs/promises';
import { join } from 'node:path';
import { formatBytes, type PostgresSettings } from '@understudy/core/cluster';
import type { Credentials } from '../postgres/client/credentials.ts';
import { DEFAULT_SETTINGS } from '../postgres/config/settings.ts';
import { memberPaths } from '../postgres/formats/layout.ts';
import {
  inspectSystemInstallation,
  type PostgresProvider,
  prepareEmbeddedInstallation,
} from '../postgres/install/provider.ts';
import { removeMemberDirectory } from '../postgres/instance/fence.ts';
import { choosePostgresOsAccount, chownToAccount } from '../postgres/os/account.ts';
import { makePrivateDirectory } from '../postgres/os/files.ts';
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

/**
 * Restores the latest state of the archive into a temporary directory, then deletes the directory. Every file is
 * checked against the manifest, and PostgreSQL replays all WAL, opens the database and writes to it. Throws if any step
 * fails.
 */
export async function verifyRestore(
  archive: Archive,
  credentials: Credentials,
  options: VerifyRestoreOptions,
): Promise<void> {
  const result = await archive.planRecovery({ kind: 'newest' });
  if (!result.ok) throw new Error('the archive does not have a complete base backup yet');
  // The last backup is tested, without a fallback. If it came from a replica, it may end before one that it replaces.
  const lastId = (await archive.listBackups()).at(-1)?.id;
  const source = result.plan.sources.find(({ backup }) => backup.id === lastId);
  const plan = { ...result.plan, ...source, isBackupFixed: true };
  if (plan.endsAtGap) throw new Error(formatWalGapError(plan));
  const requiredBytes = (await estimateRestoreBytes(archive, plan)) * DISK_SPACE_FACTOR;
  const account = await choosePostgresOsAccount();
  const memberDirectory = join(options.directory, 'member');
  // Remove what a killed archiver may have left behind.
  await removeMemberDirectory(memberDirectory);
  await rm(options.directory, { recursive: true, force: true });
  await makePrivateDirectory(account, options.directory);
  try {
    const { bavail, bsize } = await statfs(options.directory);
    if (bavail * bsize < requiredBytes)
      throw new Error(
        `${options.directory} does not have enough space for a copy: ${formatBytes(requiredBytes)} needed`,
      );
    const provider = await resolveProvider(options, account);
    await makePrivateDirectory(account, memberDirectory);
    await chownToAccount(account, memberDirectory);
    const settings = { ...DEFAULT_SETTINGS, port: 1, operatorSettings: options.postgresSettings ?? {} };
    const spec = { provider, account, paths: memberPaths(memberDirectory), settings, credentials };
    await restoreToPointInTime(spec, archive, {
      plan,
      recoveryTarget: { kind: 'newest' },
      minTimeline: null,
      onProgress: () => undefined,
    });
  } finally {
    await rm(options.directory, { recursive: true, force: true });
  }
}

async function resolveProvider(
  { provider, binaryCopyDirectory }: VerifyRestoreOptions,
  account: Awaited<ReturnType<typeof choosePostgresOsAccount>>,
): Promise<PostgresProvider> {
  return provider.kind === 'embedded'
    ? await prepareEmbeddedInstallation({ account, copyDirectory: binaryCopyDirectory, major: provider.major })
    : await inspectSystemInstallation(provider.binDirectory, account);
}
