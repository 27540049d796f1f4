// Copies the embedded PostgreSQL binaries to another directory, for when they cannot be run from where npm installed
// them.

import { createHash, randomBytes } from 'node:crypto';
import { extname, join } from 'node:path';
import { PostgresError } from '@understudy/core/cluster';
import { errnoOf, exists } from '@understudy/os';
import { cp, lstat, mkdir, readdir, readFile, rename, rm } from '@understudy/os/fs';
import { createMissingSymlinks } from './symlinks.ts';

/** Static libraries and build files are a third of the package and of no use to a running server. */
function isNeededAtRuntime(path: string): boolean {
  return extname(path) !== '.a' && !path.endsWith('/pkgconfig');
}

/**
 * Copies the `native` folder of an embedded package into `<copyDirectory>/<version>-<hash>`, and returns the copied
 * folder. The copy is staged and then renamed into place, so a partial copy is never used. The hash covers file names
 * and sizes, so a different build never reuses an old copy. Throws `binaries-unusable`.
 */
export async function copyBinaries(packageDirectory: string, copyDirectory: string): Promise<string> {
  const manifest = JSON.parse(await readFile(join(packageDirectory, 'package.json'), 'utf8')) as { version: string };
  const fingerprint = await fingerprintTree(join(packageDirectory, 'native'));
  const destination = join(copyDirectory, `${manifest.version}-${fingerprint.slice(0, 16)}`);
  if ((await exists(destination)) && (await fingerprintTree(join(destination, 'native'))) === fingerprint)
    return join(destination, 'native');

  const staging = `${destination}.${randomBytes(4).toString('hex')}.tmp`;
  try {
    await mkdir(staging, { recursive: true, mode: 0o755 });
    await cp(join(packageDirectory, 'native'), join(staging, 'native'), {
      recursive: true,
      verbatimSymlinks: true,
      filter: isNeededAtRuntime,
    });
    await createMissingSymlinks(staging);
    if ((await fingerprintTree(join(staging, 'native'))) !== fingerprint) {
      throw new PostgresError('binaries-unusable', `the copy of the PostgreSQL binaries in ${staging} is not complete`);
    }
    await replaceDirectory(staging, destination);
  } finally {
    await rm(staging, { recursive: true, force: true });
  }
  return join(destination, 'native');
}

/**
 * Renames `staging` to `destination`. An existing `destination` is moved away first: it is either a damaged copy, or a
 * copy that another process has just created.
 */
async function replaceDirectory(staging: string, destination: string): Promise<void> {
  try {
    await rename(staging, destination);
  } catch (error) {
    if (errnoOf(error) !== 'ENOTEMPTY' && errnoOf(error) !== 'EEXIST') throw error;
    const displaced = `${staging}.old`;
    await rename(destination, displaced);
    await rename(staging, destination);
    await rm(displaced, { recursive: true, force: true });
  }
}

/**
 * Hashes the names and sizes of all regular files that a copy must contain. Symlinks are left out, because they are
 * recreated from the package's pg-symlinks.json.
 */
async function fingerprintTree(root: string): Promise<string> {
  const hash = createHash('sha256');
  const entries = await readdir(root, { recursive: true, withFileTypes: true });
  const files = entries.filter(entry => entry.isFile()).map(entry => join(entry.parentPath, entry.name));
  for (const file of files.sort()) {
    if (!isNeededAtRuntime(file) || file.includes('/pkgconfig/')) continue;
    hash.update(`${file.slice(root.length)}\0${(await lstat(file)).size}\n`);
  }
  return hash.digest('hex');
}
