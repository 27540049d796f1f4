// Keeps a directory with secrets or data out of the git repository that it may lie in.

import { join } from 'node:path';
import { isAccessible } from './files.ts';
import { appendFile, readFile, rm, writeFile } from './fs.ts';

export const GIT_IGNORE_FILE = '.gitignore';
const CONTENT = '# Written by Understudy: this directory holds passwords and data.\n*\n';

/** Adds the rule to the directory's own .gitignore, unless it is there already. */
export async function ensureIgnoredByGit(directory: string): Promise<void> {
  const path = join(directory, GIT_IGNORE_FILE);
  const existing = (await isAccessible(path)) ? await readFile(path, 'utf8') : '';
  if (!/^\*$/m.test(existing)) await appendFile(path, `${existing === '' ? '' : '\n'}${CONTENT}`, { mode: 0o644 });
}

/** Removes the rule, and the file too unless a user has written to it. */
export async function removeGitIgnoreFile(directory: string): Promise<void> {
  const path = join(directory, GIT_IGNORE_FILE);
  const existing = (await isAccessible(path)) ? await readFile(path, 'utf8') : '';
  if (existing === CONTENT) await rm(path);
  else if (existing.endsWith(`\n${CONTENT}`)) await writeFile(path, existing.slice(0, -CONTENT.length - 1));
}
