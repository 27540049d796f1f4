// Keeps a member's WAL on its own disk when the member's data directory is replaced. Such a member has a symbolic link
// as pg_wal, and a base backup always contains a plain directory there.

import { join, resolve, sep } from 'node:path';
import {
  chownToAccount,
  exists,
  makePrivateDirectory,
  type OsAccount,
  syncDirectory,
  syncFile,
  syncTree,
} from '@understudy/os';
import { cp, lchown, readdir, readlink, realpath, rename, rm, stat, symlink } from '@understudy/os/fs';
import { type MemberPaths, stagingDirectoryPath } from '../formats/layout.ts';

/** The entries that PostgreSQL creates in pg_wal. A mount point has others, such as lost+found. */
const WAL_ENTRY = /^([0-9A-F]{8}|archive_status$|summaries$|xlogtemp|RECOVERY)/;

/** The link that holds the location from the removal of the old data directory until the new one is complete. */
const savedLinkPath = ({ memberDirectory }: MemberPaths): string => join(memberDirectory, 'wal-location');

/**
 * Saves where the member's pg_wal points. Call it before the data directory is moved aside. Returns the link's target
 * if that no longer exists, as after the loss of the disk; the new data directory then holds the WAL itself.
 */
export async function saveWalLocation(paths: MemberPaths): Promise<{ readonly missingLocation: string | null }> {
  // An interrupted rewind leaves the data directory at the staging path.
  const directory = (await exists(paths.dataDirectory)) ? paths.dataDirectory : stagingDirectoryPath(paths);
  const link = join(directory, 'pg_wal');
  const target = await readlink(link).catch(() => null);
  if (target === null) return { missingLocation: null };
  const location = await realpath(link).catch(() => null);
  await rm(savedLinkPath(paths), { force: true });
  if (location === null) return { missingLocation: target };
  if (!location.startsWith(`${await realpath(directory)}${sep}`)) await symlink(location, savedLinkPath(paths));
  await syncDirectory(paths.memberDirectory);
  return { missingLocation: null };
}

/**
 * Moves the WAL of a complete new data directory to the saved location, if there is one, and links pg_wal to it. This
 * deletes the WAL of the replaced data directory. After an interruption, calling this again completes the move.
 */
export async function moveWalToSavedLocation(
  account: OsAccount | null,
  paths: MemberPaths,
  directory: string,
): Promise<void> {
  const location = await realpath(savedLinkPath(paths)).catch(() => null);
  if (location === null) return;
  const walDirectory = join(directory, 'pg_wal');
  const movedDirectory = `${walDirectory}.moved`;
  // A backup tool may have restored the link itself.
  if ((await exists(walDirectory)) && (await realpath(walDirectory)) !== location) {
    // Through the link, root has only the rights of the account that chose the location.
    const link = savedLinkPath(paths);
    for (const name of await listWalEntries(link)) await rm(join(link, name), { recursive: true, force: true });
    await copyWal(account, walDirectory, link);
    await rename(walDirectory, movedDirectory);
  }
  if (!(await exists(walDirectory))) await symlink(location, walDirectory);
  if (account) await lchown(walDirectory, account.uid, account.gid);
  await syncDirectory(directory);
  await rm(movedDirectory, { recursive: true, force: true });
}

/**
 * Passes the WAL location of data that was set aside to the member's new data in `directory`, or to its next clone if
 * there is no such directory. The previous data stays complete, with its WAL in a plain pg_wal. No server may run on
 * either. After an interruption, this must be called again before one starts.
 */
export async function transferWalLocation(
  account: OsAccount | null,
  previous: MemberPaths,
  paths: MemberPaths,
  directory: string = paths.dataDirectory,
): Promise<void> {
  const link = join(previous.dataDirectory, 'pg_wal');
  const copy = `${link}.copy`;
  const linkTarget = await readlink(link).catch(() => null);
  // A member that was still being cloned has only the saved link.
  const target = linkTarget ?? (await readlink(savedLinkPath(previous)).catch(() => null));
  // A relative link was made for the place from which the data has been moved.
  const location = target === null ? null : resolve(paths.dataDirectory, target);
  // A location inside the data directory has been moved with the previous data.
  if (location !== null && !location.startsWith(`${paths.dataDirectory}${sep}`) && (await exists(location))) {
    await makePrivateDirectory(account, paths.memberDirectory);
    if ((await readlink(savedLinkPath(paths)).catch(() => null)) !== location) {
      await removeSavedWalLocation(paths);
      await symlink(location, savedLinkPath(paths));
    }
    await syncDirectory(paths.memberDirectory);
    if (linkTarget !== null) {
      await makePrivateDirectory(account, copy);
      await copyWal(account, location, copy);
      await rm(link);
    }
  }
  if (await exists(copy)) {
    await rename(copy, link);
    await syncDirectory(previous.dataDirectory);
  }
  if (!(await exists(directory))) return;
  await moveWalToSavedLocation(account, paths, directory);
  await removeSavedWalLocation(paths);
}

async function listWalEntries(directory: string): Promise<readonly string[]> {
  return (await readdir(directory)).filter(name => WAL_ENTRY.test(name));
}

async function copyWal(account: OsAccount | null, from: string, to: string): Promise<void> {
  for (const name of await listWalEntries(from)) {
    const path = join(to, name);
    await cp(join(from, name), path, { recursive: true, dereference: true });
    const isDirectory = (await stat(path)).isDirectory();
    for (const entry of ['', ...(isDirectory ? await readdir(path) : [])])
      await chownToAccount(account, join(path, entry));
    await (isDirectory ? syncTree(path) : syncFile(path));
  }
  await syncDirectory(to);
}

/** Call this once the new data directory is in place. */
export async function removeSavedWalLocation(paths: MemberPaths): Promise<void> {
  await rm(savedLinkPath(paths), { force: true });
}
