// Decides whether an account controls where a path leads. It does if the path passes through one of its directories,
// because it can put a symbolic link there at any moment. The answer depends only on the part of the path before that
// directory, so the account cannot change it.

import { lstatSync, readlinkSync, type Stats } from 'node:fs';
import { lstat, readlink } from 'node:fs/promises';
import { join, resolve } from 'node:path';
import { errnoOf } from '../errors.ts';

/** Linux's limit (path_resolution(7)). */
const MAX_LINKS = 40;
const ENTER_BY_GROUP_OR_OTHERS = 0o011;

/** Yields each path to inspect. Expects its `lstat` and the target if it is a link, or null if it does not exist. */
function* walk(uid: number, path: string): Generator<string, boolean, readonly [Stats, string | null] | null> {
  const names = resolve(path).split('/').slice(1);
  // An account owns the directories of its processes, but cannot write there.
  if (names[0] === 'proc') return false;
  for (let directory = '/', links = 0; names.length > 0; ) {
    const current = join(directory, names.shift()!);
    const entry = yield current;
    if (entry === null) return false;
    const [stats, target] = entry;
    if (stats.uid === uid || links > MAX_LINKS) return true;
    if (target === null) {
      if ((stats.mode & ENTER_BY_GROUP_OR_OTHERS) === 0) return false;
      directory = current;
    } else {
      names.unshift(...target.split('/'));
      if (target.startsWith('/')) directory = '/';
      links += 1;
    }
  }
  return false;
}

/** True if the path leads to or through something that this user owns and can reach. Throws errors of `lstat`. */
export async function isControlledBy(uid: number, path: string): Promise<boolean> {
  const steps = walk(uid, path);
  let step = steps.next();
  while (!step.done) {
    const stats = await lstat(step.value).catch(nullIfMissing);
    step = steps.next(stats && [stats, stats.isSymbolicLink() ? await readlink(step.value) : null]);
  }
  return step.value;
}

/** Like `isControlledBy`. */
export function isControlledBySync(uid: number, path: string): boolean {
  const steps = walk(uid, path);
  let step = steps.next();
  while (!step.done) {
    const stats = lstatSync(step.value, { throwIfNoEntry: false });
    step = steps.next(stats ? [stats, stats.isSymbolicLink() ? readlinkSync(step.value) : null] : null);
  }
  return step.value;
}

export function nullIfMissing(error: unknown): null {
  if (errnoOf(error) === 'ENOENT' || errnoOf(error) === 'ENOTDIR') return null;
  throw error;
}
