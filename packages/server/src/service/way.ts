// Makes a member's directory reachable for the account that runs PostgreSQL.

import { chmodSync, readdirSync, statSync } from 'node:fs';
import { dirname } from 'node:path';
import { UnderstudyError } from '@understudy/core/cluster';
import { type Account, canReach } from '../postgres/account.ts';

/** The entries of a directory that only Understudy uses: data directories as `understudy init` names them, the binaries, and a file system's lost+found. */
const OURS = /^([enp]\d+|bin|lost\+found)$/;
/** Execute permission for all: the directory can be traversed but not listed. */
const PASS = 0o111;

/** Lets PostgreSQL's account traverse to the cluster directory `root`; etcd may have created the parent directory with private permissions. Returns the directories whose mode was changed. Throws `data-unreachable` if a directory that Understudy does not own blocks the path. */
export async function openWay(account: Account | null, root: string): Promise<readonly string[]> {
  if (account === null) return [];
  const opened: string[] = [];
  for (const directory of wayTo(root)) {
    if (await canReach(account, directory, 'enter')) continue;
    const isOurs = directory === root || (directory === dirname(root) && readdirSync(directory).every(name => OURS.test(name)));
    if (!isOurs) throw new UnderstudyError('data-unreachable', { account: account.name, path: directory });
    chmodSync(directory, (statSync(directory).mode & 0o7777) | PASS);
    opened.push(directory);
  }
  return opened;
}

/** Returns the path and all its ancestors, starting at the file system root. */
function wayTo(path: string): readonly string[] {
  return dirname(path) === path ? [path] : [...wayTo(dirname(path)), path];
}
