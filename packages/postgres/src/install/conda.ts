// Installs PostgreSQL from conda-forge with micromamba, mamba or conda.

import { basename, delimiter, dirname, join } from 'node:path';
import { PostgresError } from '@understudy/core/cluster';
import { type CommandResult, isAccessible, type OsAccount, runCommand } from '@understudy/os';
import { mkdir, readlink, realpath, rename, rm, symlink } from '@understudy/os/fs';
import { userCacheDirectory } from './cache-directory.ts';

/** The supported installers, in order of preference. All three take the same arguments. */
const INSTALLERS = ['micromamba', 'mamba', 'conda'];
const INSTALL_TIMEOUT_MS = 600_000;

/**
 * Returns the path of the conda environment for this major version. When Understudy runs as root, the path is under
 * /var/lib, because PostgreSQL's account cannot enter root's home directory.
 */
export function condaEnvironmentPath(major: number, account: OsAccount | null): string {
  return join(account === null ? userCacheDirectory() : '/var/lib/understudy', `conda-postgres-${major}`);
}

/** Returns the first known installer that is on the PATH, or null. */
export async function findCondaInstaller(): Promise<string | null> {
  const directories = (process.env['PATH'] ?? '').split(delimiter).filter(directory => directory !== '');
  for (const name of INSTALLERS)
    for (const directory of directories) if (await isAccessible(join(directory, name))) return name;
  return null;
}

/**
 * Returns the bin directory of conda-forge's PostgreSQL for this major version, installing the newest release on first
 * use. An existing installation is never updated automatically. Throws `binaries-not-found`.
 */
export async function ensureCondaBinaries(major: number, account: OsAccount | null): Promise<string> {
  const environment = condaEnvironmentPath(major, account);
  const binDirectory = join(environment, 'bin');
  if (!(await isAccessible(join(binDirectory, 'postgres')))) await installInto(environment, `postgresql=${major}`);
  return binDirectory;
}

/**
 * Installs into a uniquely named directory and, once the installation is complete, makes `environment` a symbolic link
 * to that directory. The directory itself cannot be renamed into place, because a conda environment embeds its own
 * path.
 */
async function installInto(environment: string, packageSpec: string): Promise<void> {
  const prefix = `${environment}.${process.pid}`;
  const link = `${prefix}.link`;
  try {
    await mkdir(dirname(environment), { recursive: true });
    await rm(prefix, { recursive: true, force: true });
    await runInstaller(['create'], prefix, packageSpec);
    await symlink(basename(prefix), link);
    // Remove a dangling link to an installation that was deleted.
    await rm(environment, { force: true });
    await rename(link, environment);
  } finally {
    await rm(link, { force: true });
    const linkTarget = await readlink(environment).catch(() => null);
    if (linkTarget !== basename(prefix)) await rm(prefix, { recursive: true, force: true });
  }
}

/** Returns the conda environment that this bin directory belongs to, if Understudy has installed it. Otherwise null. */
export function findOwnCondaEnvironment(binDirectory: string, major: number, account: OsAccount | null): string | null {
  const environment = condaEnvironmentPath(major, account);
  return binDirectory === join(environment, 'bin') ? environment : null;
}

/** Adds a package without changing those that running servers use. Throws `binaries-not-found`. */
export async function installCondaPackage(environment: string, name: string): Promise<void> {
  await runInstaller(['install', '--freeze-installed'], await realpath(environment), name);
}

async function runInstaller(command: readonly string[], directory: string, packageSpec: string): Promise<void> {
  const installer = await findCondaInstaller();
  if (installer === null) {
    const reason = `none of ${INSTALLERS.join(', ')} is installed, and one of them is needed for --provider conda`;
    throw new PostgresError('binaries-not-found', reason);
  }
  const args = [
    ...command,
    '--yes',
    '--prefix',
    directory,
    '--override-channels',
    '--channel',
    'conda-forge',
    packageSpec,
  ];
  const result = await runCommand(null, installer, args, { timeoutMs: INSTALL_TIMEOUT_MS, env: process.env });
  if (result.exitCode !== 0) {
    throw new PostgresError(
      'binaries-not-found',
      `${installer} could not install ${packageSpec} from conda-forge: ${extractFailureReason(result)}`,
    );
  }
}

/** Returns the first error line of the installer's output, plus the two lines that explain it. */
function extractFailureReason({ stderr, timedOut }: CommandResult): string {
  if (timedOut) return `it took more than ${INSTALL_TIMEOUT_MS / 1000} s`;
  const lines = stderr.split('\n').map(line => line.replace(/^[\s\u2500-\u257f]+/, '').trim());
  const start = lines.findIndex(line => /error|critical/i.test(line));
  const [first = '', ...others] = lines.slice(Math.max(0, start)).filter(line => line !== '');
  const reason = [first.replace(/^(?:error|critical)\s+(?:libmamba\s+)?/i, ''), ...others.slice(0, 2)].join(' ');
  return reason.replace(/[.:\s]+$/, '') || 'it gave no reason';
}
