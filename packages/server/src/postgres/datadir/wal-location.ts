// Keeps a member's WAL on its own disk when the member's data directory is replaced. Such a member has a symbolic link
// as pg_wal, and a base backup always contains a plain directory there.

import { cp, lchown, readdir, readlink, realpath, rm, symlink } from 'node:fs/promises';
import { dirname, join, sep } from 'node:path';
import { type MemberPaths, stagingDirectoryPath } from '../formats/layout.ts';
import { chownToAccount, type OsAccount } from '../os/account.ts';
import { exists, syncDirectory, syncTree } from '../os/files.ts';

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
 * deletes the WAL of the replaced data directory.
 */
export async function moveWalToSavedLocation(
  account: OsAccount | null,
  paths: MemberPaths,
  directory: string,
): Promise<void> {
  const location = await realpath(savedLinkPath(paths)).catch(() => null);
  if (location === null) return;
  const walDirectory = join(directory, 'pg_wal');
  // A backup tool may have restored the link itself.
  if ((await realpath(walDirectory)) === location) return;
  for (const name of await readdir(location))
    if (WAL_ENTRY.test(name)) await rm(join(location, name), { recursive: true, force: true });
  await cp(walDirectory, location, { recursive: true, dereference: true });
  for (const name of await readdir(walDirectory, { recursive: true }))
    await chownToAccount(account, join(location, name));
  await syncTree(location);
  await rm(walDirectory, { recursive: true });
  await symlink(location, walDirectory);
  if (account) await lchown(walDirectory, account.uid, account.gid);
  await syncDirectory(dirname(walDirectory));
}

/** Call this once the new data directory is in place. */
export async function removeSavedWalLocation(paths: MemberPaths): Promise<void> {
  await rm(savedLinkPath(paths), { force: true });
}
