// Decides whether an account controls where a path leads. It does if the path passes through one of its directories,
// because it can put a symbolic link there at any moment. The answer depends only on the part of the path before that
// directory, so the account cannot change it.

import { lstatSync, readlinkSync, type Stats } from 'node:fs';
import { lstat, readlink } from 'node:fs/promises';
import { isAbsolute, join } from 'node:path';
import type { OsAccount } from '../account.ts';
import { nullIfNoSuchPath } from '../errno.ts';

/** Linux's limit (path_resolution(7)). */
const MAX_LINKS = 40;
const ENTER_BY_GROUP_OR_OTHERS = 0o011;
const WRITE_BY_GROUP = 0o020;

/** Unlike `resolve`, this keeps each `..`, whose meaning depends on the links before it. */
export const toAbsolutePath = (path: string): string =>
  isAbsolute(path) || path === '' ? path : `${process.cwd()}/${path}`;

const canChange = ({ uid, gid }: OsAccount, stats: Stats): boolean =>
  stats.uid === uid || (stats.isDirectory() && stats.gid === gid && (stats.mode & WRITE_BY_GROUP) !== 0);

/** Yields each path to inspect. Expects its `lstat` and the target if it is a link, or null if it does not exist. */
function* walk(
  accounts: readonly OsAccount[],
  path: string,
): Generator<string, OsAccount | null, readonly [Stats, string | null] | null> {
  const names = toAbsolutePath(path).split('/').slice(1);
  // An account owns the directories of its processes, but cannot write there.
  if (names[0] === 'proc') return null;
  for (let directory = '/', links = 0; names.length > 0;) {
    const current = join(directory, names.shift()!);
    const entry = yield current;
    if (entry === null) return null;
    const [stats, target] = entry;
    const account = accounts.find(candidate => canChange(candidate, stats) || links > MAX_LINKS);
    if (account) return account;
    if (target === null) {
      if ((stats.mode & ENTER_BY_GROUP_OR_OTHERS) === 0) return null;
      directory = current;
    } else {
      names.unshift(...target.split('/'));
      if (target.startsWith('/')) directory = '/';
      links += 1;
    }
  }
  return null;
}

/** Returns the first account on the path that can reach and change a part of it, or null. Throws errors of `lstat`. */
export async function findControllingAccount(accounts: readonly OsAccount[], path: string): Promise<OsAccount | null> {
  const steps = walk(accounts, path);
  let step = steps.next();
  while (!step.done) {
    const stats = await lstat(step.value).catch(nullIfNoSuchPath);
    step = steps.next(stats && [stats, stats.isSymbolicLink() ? await readlink(step.value) : null]);
  }
  return step.value;
}

/** Like `findControllingAccount`. */
export function findControllingAccountSync(accounts: readonly OsAccount[], path: string): OsAccount | null {
  const steps = walk(accounts, path);
  let step = steps.next();
  while (!step.done) {
    const stats = lstatSync(step.value, { throwIfNoEntry: false });
    step = steps.next(stats ? [stats, stats.isSymbolicLink() ? readlinkSync(step.value) : null] : null);
  }
  return step.value;
}
