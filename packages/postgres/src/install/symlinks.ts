// Creates the symbolic links of the embedded PostgreSQL package. This is needed if the package's npm install script did
// not run.

import { dirname, join, relative } from 'node:path';
import { errnoOf, nullIfMissing } from '@understudy/os';
import { lstat, readFile, symlink } from '@understudy/os/fs';

/**
 * One entry of native/pg-symlinks.json. That file lists the package's symbolic links, because an npm package cannot
 * contain links.
 */
interface SymlinkEntry {
  /** The existing file that the link points to, relative to the package. */
  readonly source: string;
  /** The path of the link itself, relative to the package. */
  readonly target: string;
}

async function readEntries(packageDirectory: string): Promise<readonly SymlinkEntry[]> {
  const text = await readFile(join(packageDirectory, 'native', 'pg-symlinks.json'), 'utf8').catch(nullIfMissing);
  // A package that needs no links has no list.
  return JSON.parse(text ?? '[]') as SymlinkEntry[];
}

/** Returns the links of the embedded package that do not exist yet. */
export async function findMissingSymlinks(packageDirectory: string): Promise<readonly SymlinkEntry[]> {
  const missing: SymlinkEntry[] = [];
  for (const entry of await readEntries(packageDirectory)) {
    const found = await lstat(join(packageDirectory, entry.target)).catch(() => null);
    if (!found) missing.push(entry);
  }
  return missing;
}

/**
 * Creates the missing links. Safe to run in two processes at once. Throws the system error if the package is not
 * writable.
 */
export async function createMissingSymlinks(packageDirectory: string): Promise<void> {
  for (const { source, target } of await findMissingSymlinks(packageDirectory)) {
    const link = join(packageDirectory, target);
    try {
      await symlink(relative(dirname(link), join(packageDirectory, source)), link);
    } catch (error) {
      if (errnoOf(error) !== 'EEXIST') throw error;
    }
  }
}
