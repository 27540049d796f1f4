// Lists the project's own files for the checks that scan them.

import { readdirSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';

const ROOT = fileURLToPath(new URL('..', import.meta.url));
const FOLDERS = /^(bench|docs|examples|findings|packages|packaging|scripts|test)$/;

function listAll(folder: string): string[] {
  return readdirSync(join(ROOT, folder), { withFileTypes: true }).flatMap(entry => {
    const path = join(folder, entry.name);
    if (entry.isFile()) return path;
    const isOwn = folder === '.' ? FOLDERS.test(entry.name) : !/^(node_modules|dist|\..*)$/.test(entry.name);
    return isOwn && entry.isDirectory() ? listAll(path) : [];
  });
}

/**
 * Returns the matching paths below `folder`. All paths are relative to the project's root. Throws if there is none, so
 * that a check cannot pass because its files have moved.
 */
export function listProjectFiles(folder: string, pattern: RegExp): string[] {
  const files = listAll(folder).filter(path => pattern.test(path));
  if (files.length === 0) throw new Error(`no file in ${folder} matches ${pattern}`);
  return files.sort();
}
