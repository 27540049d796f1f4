// Refuses to start a cluster's members with binaries that lack earlier fixes.

import { readLastRunVersion } from '@understudy/agent';
import { type Settings, UnderstudyError } from '@understudy/core/cluster';
import { isAccessible } from '@understudy/os';
import { readdir } from '@understudy/os/fs';
import { memberPaths } from '@understudy/postgres/formats';
import { toServerVersionNum } from '@understudy/postgres/install';
import { findPostmaster } from '@understudy/postgres/instance';
import { type ClusterPaths, memberDirectory } from '../cluster-dir/paths.ts';
import type { PostgresInstallation } from './binaries.ts';

/** Throws `binaries-refused`, unless a server is still running: a refusal would leave it without its agent. */
export async function requireSafeBinaries(
  paths: ClusterPaths,
  installation: PostgresInstallation,
  { binaryCheck }: Pick<Settings, 'binaryCheck'>,
): Promise<void> {
  if (binaryCheck === 'off' || !(await isAccessible(paths.members))) return;
  const entries = await readdir(paths.members, { withFileTypes: true });
  const directories = entries.filter(entry => !entry.isFile()).map(({ name }) => memberDirectory(paths, name));
  for (const directory of directories) {
    const { dataDirectory } = memberPaths(directory);
    // One member's unreadable directory must not keep the others from starting.
    if (await findPostmaster(dataDirectory).catch(() => null)) return;
  }
  const { version, binDirectory } = installation.provider;
  const versions = await Promise.all(directories.map(readLastRunVersion));
  const newest = Math.max(...versions.filter(each => Math.floor(each / 10_000) === version.major));
  if (toServerVersionNum(version) >= newest) return;
  throw new UnderstudyError('binaries-refused', {
    version: version.text,
    path: binDirectory,
    why: `it is older than ${version.major}.${newest % 10_000}, which has run on this data`,
  });
}
