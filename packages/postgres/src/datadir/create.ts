// Steps shared by all ways of creating a data directory: initdb, clone, restore and import.

import { dirname } from 'node:path';
import { PostgresError } from '@understudy/core/cluster';
import { exists, makePrivateDirectory, syncDirectory, syncTree } from '@understudy/os';
import { rename, rm } from '@understudy/os/fs';
import { applySavedConfiguration, removeSavedConfiguration } from '../config/member-configuration.ts';
import { ISOLATED_REPLICATION_SETTINGS } from '../config/settings.ts';
import { buildManagedConfigInputs, writeManagedSettingsFiles } from '../config/settings-files.ts';
import type { ServerSpec } from '../config/spec.ts';
import { stagingDirectoryPath } from '../formats/layout.ts';
import { killLeftoverServer } from '../instance/fence.ts';
import { moveWalToSavedLocation, removeSavedWalLocation } from './wal-location.ts';

/**
 * Creates a data directory atomically. `populate` writes a staging directory, which is synced and then renamed into
 * place, so an incomplete directory is never mistaken for a member's data. Nothing is left behind on abort or error.
 * Throws `data-directory-foreign` if the directory exists, and the errors of `populate`.
 */
export async function createDataDirectoryAtomically<T>(
  { account, paths }: Pick<ServerSpec, 'account' | 'paths'>,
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
  { account, paths }: Pick<ServerSpec, 'account' | 'paths'>,
  signal?: AbortSignal,
): Promise<void> {
  const staging = stagingDirectoryPath(paths);
  await applySavedConfiguration(account, paths, staging);
  await syncTree(staging);
  signal?.throwIfAborted();
  await moveWalToSavedLocation(account, paths, staging);
  await rename(staging, paths.dataDirectory);
  await syncDirectory(dirname(paths.dataDirectory));
  await removeSavedWalLocation(paths);
  await removeSavedConfiguration(paths);
}

/** Writes the settings files for an isolated server, which has no upstream and cannot confirm commits to clients. */
export async function writeIsolatedServerSettings(
  spec: Omit<ServerSpec, 'credentials'>,
  dataDirectory: string,
): Promise<void> {
  await writeManagedSettingsFiles(buildManagedConfigInputs(spec, ISOLATED_REPLICATION_SETTINGS, dataDirectory));
}
