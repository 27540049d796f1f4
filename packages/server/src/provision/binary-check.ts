// Refuses to start a cluster's members with binaries that could damage their indexes, or that lack earlier fixes.

import { type Settings, UnderstudyError } from '@understudy/core/cluster';
import { isAccessible } from '@understudy/os';
import { readdir } from '@understudy/os/fs';
import { readAdoptionRecord } from '@understudy/postgres/config';
import { findBinaryChangeObstacles, getAdoptedServerPaths } from '@understudy/postgres/external';
import { memberPaths } from '@understudy/postgres/formats';
import { findPostmaster } from '@understudy/postgres/instance';
import { type ClusterPaths, memberDirectory } from '../cluster-dir/paths.ts';
import type { ProgressListener } from '../cluster-dir/progress.ts';
import type { PostgresInstallation } from './binaries.ts';

/** Throws `binaries-refused`, unless a server is still running: a refusal would leave it without its agent. */
export async function requireSafeBinaries(
  paths: ClusterPaths,
  installation: PostgresInstallation,
  { binaryCheck }: Pick<Settings, 'binaryCheck'>,
  progress: ProgressListener,
): Promise<void> {
  if (binaryCheck === 'off' || !(await isAccessible(paths.members))) return;
  const entries = await readdir(paths.members, { withFileTypes: true });
  const directories = entries.filter(entry => !entry.isFile()).map(({ name }) => memberDirectory(paths, name));
  for (const directory of directories) {
    const adoption = await readAdoptionRecord(directory);
    const { dataDirectory } = memberPaths(directory, adoption && getAdoptedServerPaths(adoption));
    // One member's unreadable directory must not keep the others from starting.
    if (await findPostmaster(dataDirectory).catch(() => null)) return;
  }
  const obstacles = await findBinaryChangeObstacles(installation, directories, message =>
    progress({ kind: 'step', step: 'install', state: 'warning', message }),
  );
  if (obstacles.length === 0) return;
  const { version, binDirectory } = installation.provider;
  throw new UnderstudyError('binaries-refused', {
    version: version.text,
    path: binDirectory,
    why: obstacles.join(', and '),
  });
}
