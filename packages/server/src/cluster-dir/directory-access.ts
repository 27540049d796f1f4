// Makes a cluster's directory reachable for the account that runs PostgreSQL.

import { dirname } from 'node:path';
import { UnderstudyError } from '@understudy/core/cluster';
import { canAccessDirectory, type OsAccount } from '@understudy/os';
import { chmodSync, readdirSync, statSync } from '@understudy/os/fs';

/**
 * The parent of a cluster directory counts as Understudy's if all its entries match this pattern. The pattern matches
 * the data directories of etcd nodes, members and proxies (e1, n1, p1, …), `bin`, and the file system's lost+found.
 */
const MANAGED_ENTRY_PATTERN = /^([enp]\d+|bin|lost\+found)$/;
/** Execute permission for all: the directory can be traversed but not listed. */
const TRAVERSE_BITS = 0o111;

/**
 * Lets PostgreSQL's account traverse the path to the cluster directory `root`, by adding execute permission for all
 * users. Only `root` and its parent are ever changed; etcd may have created the parent with private permissions.
 * Returns the directories whose mode was changed. Throws `data-unreachable` if a directory that is not Understudy's
 * blocks the path.
 */
export async function grantTraverseAccess(account: OsAccount | null, root: string): Promise<readonly string[]> {
  if (account === null) return [];
  const changedDirectories: string[] = [];
  for (const directory of listPathAndAncestors(root)) {
    if (await canAccessDirectory(account, directory, 'enter')) continue;
    const isManaged =
      directory === root ||
      (directory === dirname(root) && readdirSync(directory).every(name => MANAGED_ENTRY_PATTERN.test(name)));
    if (!isManaged) throw new UnderstudyError('data-unreachable', { account: account.name, path: directory });
    chmodSync(directory, (statSync(directory).mode & 0o7777) | TRAVERSE_BITS);
    changedDirectories.push(directory);
  }
  return changedDirectories;
}

/** Returns the path and all its ancestors, starting at the file system root. */
function listPathAndAncestors(path: string): readonly string[] {
  return dirname(path) === path ? [path] : [...listPathAndAncestors(dirname(path)), path];
}
