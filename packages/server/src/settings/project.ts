// Finds the project that a command belongs to, from any of its subdirectories.

import { dirname, join } from 'node:path';
import { isAccessible } from '@understudy/os';
import { lstat, stat } from '@understudy/os/fs';
import { DEFAULT_CONFIG_FILE } from './file.ts';

const PROJECT_ENTRIES = [DEFAULT_CONFIG_FILE, 'understudy-data'];

/**
 * Returns the nearest directory, from the absolute path `cwd` upwards, that has understudy.yaml or understudy-data, or
 * else `cwd`. The search does not leave a git repository. Like git's (`safe.directory`), it also ends at the entry of a
 * stranger, who could otherwise choose the programs that we run by writing to a shared parent such as /tmp.
 */
export async function findProjectDirectory(cwd: string): Promise<string> {
  const trustedOwners = new Set([0, process.getuid?.(), (await stat(cwd).catch(() => null))?.uid]);
  for (let directory = cwd; ; directory = dirname(directory)) {
    const entries = await Promise.all(PROJECT_ENTRIES.map(name => lstat(join(directory, name)).catch(() => null)));
    if (entries.some(entry => entry !== null && !trustedOwners.has(entry.uid))) return cwd;
    if (entries.some(entry => entry !== null)) return directory;
    if (directory === dirname(directory) || (await isAccessible(join(directory, '.git')))) return cwd;
  }
}
