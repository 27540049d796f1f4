// Chooses the operating-system account that runs PostgreSQL, and checks its access to directories. In every
// package, an account of null means the user of the current process.

import { readFile, stat } from 'node:fs/promises';
import { dirname, resolve } from 'node:path';
import { PostgresError } from '@understudy/core/cluster';
import { errnoOf } from './errno.ts';

/** The operating-system account that PostgreSQL runs as. */
export interface OsAccount {
  readonly name: string;
  readonly uid: number;
  readonly gid: number;
}

/**
 * PostgreSQL refuses to run as root. When Understudy runs as root, it runs PostgreSQL as the first of these accounts
 * that exists.
 */
const UNPRIVILEGED_ACCOUNTS = ['postgres', 'nobody'];

/** The `User=` of each systemd unit. */
export const SERVICE_ACCOUNTS = { etcd: 'understudy-etcd', member: 'postgres', proxy: 'understudy-proxy' } as const;

/** Finds an account in the text of /etc/passwd. Returns null if there is none of that name. */
export function findAccount(passwd: string, name: string): OsAccount | null {
  for (const line of passwd.split('\n')) {
    const [user, , uid, gid] = line.split(':');
    if (user === name && uid !== undefined && gid !== undefined) return { name, uid: Number(uid), gid: Number(gid) };
  }
  return null;
}

/**
 * Returns the account to run PostgreSQL as. Returns null (the current user) if this process is not root. For root,
 * returns the account `postgres`, or `nobody` if `postgres` does not exist. Throws `no-unprivileged-account` if neither
 * exists.
 */
export async function choosePostgresOsAccount(): Promise<OsAccount | null> {
  if (process.getuid?.() !== 0) return null;
  const passwd = await readFile('/etc/passwd', 'utf8');
  for (const name of UNPRIVILEGED_ACCOUNTS) {
    const account = findAccount(passwd, name);
    if (account && account.uid !== 0) return account;
  }
  throw new PostgresError(
    'no-unprivileged-account',
    `PostgreSQL does not run as root, and none of the accounts ${UNPRIVILEGED_ACCOUNTS.join(', ')} exists`,
  );
}

export type AccessMode = 'enter' | 'read' | 'write';

const ACCESS_BITS: Record<AccessMode, number> = { enter: 1, read: 5, write: 7 };

/**
 * Checks the permission bits to see whether the account may use the directory `path`: it needs x on every parent, and
 * `access` on the path itself. Directories that do not exist yet are skipped, because Understudy creates them. Access
 * control lists are not read; real access is tested when the binaries first run.
 */
export async function canAccessDirectory(
  account: OsAccount | null,
  path: string,
  access: AccessMode,
): Promise<boolean> {
  const target = resolve(path);
  const directories = [target];
  for (let ancestor = target; dirname(ancestor) !== ancestor; ancestor = dirname(ancestor))
    directories.push(dirname(ancestor));
  for (const directory of directories) {
    let info: { uid: number; gid: number; mode: number };
    try {
      info = await stat(directory);
    } catch (error) {
      if (errnoOf(error) === 'ENOENT') continue;
      return false;
    }
    const requiredBits = directory === target ? ACCESS_BITS[access] : ACCESS_BITS.enter;
    if (!hasPermission(info, account ?? currentAccount(), requiredBits)) return false;
  }
  return true;
}

function currentAccount(): OsAccount {
  return { name: 'self', uid: process.getuid?.() ?? 0, gid: process.getgid?.() ?? 0 };
}

function hasPermission(info: { uid: number; gid: number; mode: number }, account: OsAccount, bits: number): boolean {
  if (account.uid === 0) return true;
  const shift = info.uid === account.uid ? 6 : info.gid === account.gid ? 3 : 0;
  return ((info.mode >> shift) & bits) === bits;
}

/** Node.js has this function, but its type declarations lack it. */
const initGroups = ({ name, gid }: OsAccount): void =>
  (process as unknown as { initgroups(user: string, group: number): void }).initgroups(name, gid);

/** Gives up root for good. Afterwards this process cannot load code from a place that only root can read. */
export function becomeAccount(account: OsAccount): void {
  process.chdir('/');
  initGroups(account);
  process.setgid!(account.gid);
  process.setuid!(account.uid);
}

/**
 * Runs a synchronous function with the account's rights instead of root's. A process that reports health must not call
 * this: the C library waits until every thread has switched (nptl(7)), including one that waits for a stalled disk.
 */
export function runAsAccountSync<Result>(account: OsAccount, work: () => Result): Result {
  const [gid, groups] = [process.getegid!(), process.getgroups!()];
  initGroups(account);
  process.setegid!(account.gid);
  process.seteuid!(account.uid);
  try {
    return work();
  } finally {
    process.seteuid!(0);
    process.setegid!(gid);
    process.setgroups!(groups);
  }
}
