// Resolves the directory of a local cluster from --data, the settings and the defaults.

import { resolve } from 'node:path';
import { PostgresError, UnderstudyError } from '@understudy/core/cluster';
import { choosePostgresOsAccount } from '@understudy/os';
import { type ChosenClusterDirectory, chooseClusterDirectory } from '@understudy/postgres/formats';
import type { LoadedSettings } from '../../settings/load.ts';

/** Returns the directory of an existing cluster. An explicitly configured directory is used without an access check. */
export async function findClusterDirectory(loadedSettings: LoadedSettings, cwd: string): Promise<string> {
  if (loadedSettings.sources.has('data')) return resolve(cwd, loadedSettings.settings.data);
  return (await chooseNewClusterDirectory(loadedSettings, cwd)).path;
}

/**
 * Chooses the directory for a new cluster. If the OS account that runs PostgreSQL cannot access the default directory,
 * /var/lib/understudy/<cluster> is used instead. Throws `data-unreachable` if that account cannot access an explicitly
 * configured directory.
 */
export async function chooseNewClusterDirectory(
  { settings, sources }: LoadedSettings,
  cwd: string,
): Promise<ChosenClusterDirectory> {
  const path = resolve(cwd, settings.data);
  const account = await choosePostgresOsAccount().catch((error: unknown) => {
    throw new UnderstudyError('no-account', {}, { cause: error });
  });
  try {
    return await chooseClusterDirectory({
      explicitDirectory: sources.has('data') ? path : null,
      defaultDirectory: path,
      cluster: settings.cluster,
      account,
    });
  } catch (error) {
    if (!(error instanceof PostgresError)) throw error;
    throw new UnderstudyError(
      'data-unreachable',
      { account: account?.name ?? 'of this process', path },
      { cause: error },
    );
  }
}
