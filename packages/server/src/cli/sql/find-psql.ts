// Finds the psql that suits a cluster. In a psql that is older than the server, commands such as `\l` may fail.

import { spawnSync } from 'node:child_process';
import { delimiter, join } from 'node:path';
import { choosePostgresOsAccount } from '@understudy/os';
import { existsSync, readdirSync } from '@understudy/os/fs';
import { condaEnvironmentPath } from '@understudy/postgres/install';
import type { MarkerFileContent } from '../../cluster-dir/directory.ts';

/** Directories in which Debian and Homebrew install the binaries of each major version. */
const VERSIONED_DIRECTORIES = ['/usr/lib/postgresql', '/opt/homebrew/opt', '/usr/local/opt'];
const NAME = 'psql';

export interface FoundPsql {
  readonly path: string;
  readonly major: number;
}

/**
 * Returns the psql of the cluster's provider, else the first installed one that is not older than the server, else the
 * newest. Returns null if none works. `marker` is null for a cluster on other machines.
 */
export async function findPsql(
  marker: MarkerFileContent | null,
  serverMajor: number,
  searchPath: string,
): Promise<FoundPsql | null> {
  const ownDirectory =
    marker?.provider === 'conda'
      ? join(condaEnvironmentPath(marker.major, await choosePostgresOsAccount()), 'bin')
      : marker?.binDir;
  const installed = VERSIONED_DIRECTORIES.filter(existsSync).flatMap(parent =>
    readdirSync(parent).map(version => join(parent, version, 'bin')),
  );
  const directories = [ownDirectory ?? '', ...searchPath.split(delimiter), ...installed].filter(Boolean);
  let newest: FoundPsql | null = null;
  for (const path of directories.map(directory => join(directory, NAME)).filter(existsSync)) {
    const { stdout } = spawnSync(path, ['--version'], { encoding: 'utf8', timeout: 5000 });
    const major = Number(/\) (\d+)/.exec(stdout ?? '')?.[1]);
    if (major >= serverMajor) return { path, major };
    if (major > (newest?.major ?? 0)) newest = { path, major };
  }
  return newest;
}
