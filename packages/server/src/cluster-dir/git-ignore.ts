// Keeps a cluster's directory, with its secrets and data, out of the git repository that it may lie in.

import { appendFileSync, existsSync, readFileSync, rmSync } from 'node:fs';
import { join } from 'node:path';

export const GIT_IGNORE_FILE = '.gitignore';
const CONTENT = '# Written by Understudy: this directory holds passwords and data.\n*\n';

/** Adds the rule to the directory's own .gitignore, unless it is there already. */
export function ensureIgnoredByGit(directory: string): void {
  const path = join(directory, GIT_IGNORE_FILE);
  const existing = existsSync(path) ? readFileSync(path, 'utf8') : '';
  if (!/^\*$/m.test(existing)) appendFileSync(path, `${existing === '' ? '' : '\n'}${CONTENT}`, { mode: 0o644 });
}

/** Removes the file, unless a user has written to it. */
export function removeGitIgnoreFile(directory: string): void {
  const path = join(directory, GIT_IGNORE_FILE);
  if (existsSync(path) && readFileSync(path, 'utf8') === CONTENT) rmSync(path);
}
