// Keeps a cluster's directory, with its secrets and data, out of the git repository that it may lie in.

import { join } from 'node:path';
import { isAccessible } from './files.ts';
import { appendFile, readFile, rm } from './fs.ts';

export const GIT_IGNORE_FILE = '.gitignore';
const CONTENT = '# Written by Understudy: this directory holds passwords and data.\n*\n';

/** Adds the rule to the directory's own .gitignore, unless it is there already. */
export async function ensureIgnoredByGit(directory: string): Promise<void> {
  const path = join(directory, GIT_IGNORE_FILE);
  const existing = (await isAccessible(path)) ? await readFile(path, 'utf8') : '';
  if (!/^\*$/m.test(existing)) await appendFile(path, `${existing === '' ? '' : '\n'}${CONTENT}`, { mode: 0o644 });
}

/** Removes the file, unless a user has written to it. */
export async function removeGitIgnoreFile(directory: string): Promise<void> {
  const path = join(directory, GIT_IGNORE_FILE);
  if ((await isAccessible(path)) && (await readFile(path, 'utf8')) === CONTENT) await rm(path);
}
