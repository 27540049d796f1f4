// Steps shared by all ways of creating a data directory: initdb, clone, restore and import.

import { dirname } from 'node:path';
import { PostgresError } from '@understudy/core/cluster';
import { exists, makePrivateDirectory, type OsAccount, syncDirectory, syncTree } from '@understudy/os';
import { rename, rm } from '@understudy/os/fs';
import { passfilePath } from '../config/passfile.ts';
import { ISOLATED_REPLICATION_SETTINGS, type ServerSettings } from '../config/settings.ts';
import { writeManagedSettingsFiles } from '../config/settings-files.ts';
import { type MemberPaths, stagingDirectoryPath } from '../formats/layout.ts';
import type { PostgresProvider } from '../install/provider.ts';
import { killLeftoverServer } from '../instance/fence.ts';
import { moveWalToSavedLocation, removeSavedWalLocation } from './wal-location.ts';

interface MemberAccountAndPaths {
  readonly account: OsAccount | null;
  readonly paths: MemberPaths;
}

/**
 * Creates a data directory atomically. `populate` writes a staging directory, which is synced and then renamed into
 * place, so an incomplete directory is never mistaken for a member's data. Nothing is left behind on abort or error.
 * Throws `data-directory-foreign` if the directory exists, and the errors of `populate`.
 */
export async function createDataDirectoryAtomically<T>(
  { account, paths }: MemberAccountAndPaths,
  populate: (staging: string) => Promise<T>,
  signal?: AbortSignal,
): Promise<T> {
  if (await exists(paths.dataDirectory))
    throw new PostgresError('data-directory-foreign', `${paths.dataDirectory} exists already`);
  await makePrivateDirectory(account, paths.memberDirectory);
  const staging = stagingDirectoryPath(paths);
  await killLeftoverServer(staging);
  await rm(staging, { recursive: true, force: true });
  try {
    const result = await populate(staging);
    await installStagingDirectory({ account, paths }, signal);
    return result;
  } catch (error) {
    await rm(staging, { recursive: true, force: true });
    throw error;
  }
}

/** Syncs the complete staging directory, and renames it to the data directory. Throws the signal's reason. */
export async function installStagingDirectory(
  { account, paths }: MemberAccountAndPaths,
  signal?: AbortSignal,
): Promise<void> {
  const staging = stagingDirectoryPath(paths);
  await syncTree(staging);
  signal?.throwIfAborted();
  await moveWalToSavedLocation(account, paths, staging);
  await rename(staging, paths.dataDirectory);
  await syncDirectory(dirname(paths.dataDirectory));
  await removeSavedWalLocation(paths);
}

/** Writes the settings files for an isolated server, which has no upstream and cannot confirm commits to clients. */
export async function writeIsolatedServerSettings(
  {
    account,
    paths,
    provider,
    settings,
  }: MemberAccountAndPaths & { readonly provider: PostgresProvider; readonly settings: ServerSettings },
  dataDirectory: string,
): Promise<void> {
  const passfile = passfilePath(paths.passfileDirectory, 'none');
  await writeManagedSettingsFiles({
    account,
    dataDirectory,
    major: provider.version.major,
    settings,
    replication: ISOLATED_REPLICATION_SETTINGS,
    passfile,
  });
}
