// Finds the members' directories that an operator has put on other disks. A restore builds the new data in the
// cluster's directory, and keeps the previous data intact, so only a linked pg_wal passes to the new data.

import { basename, dirname, join } from 'node:path';
import { choosePostgresOsAccount, isAccessible, nullIfNoSuchPath } from '@understudy/os';
import { lstat, readdir, readlink, stat } from '@understudy/os/fs';
import { transferWalLocation } from '@understudy/postgres/datadir';
import { memberPaths } from '@understudy/postgres/formats';
import type { ClusterPaths } from './paths.ts';

export interface DirectoryOnOtherDisk {
  readonly path: string;
  /** The target of a symbolic link, or null for a mount point. */
  readonly linkTarget: string | null;
}

/** Returns the links and mount points among the members' directories, their data directories and their pg_wal. */
export async function listDirectoriesOnOtherDisks({ members }: ClusterPaths): Promise<readonly DirectoryOnOtherDisk[]> {
  const candidates = (await listMemberIds(members))
    .map(id => memberPaths(join(members, id)))
    .flatMap(({ memberDirectory, dataDirectory }) => [memberDirectory, dataDirectory, join(dataDirectory, 'pg_wal')]);
  const found: DirectoryOnOtherDisk[] = [];
  for (const path of [members, ...candidates]) {
    const stats = await lstat(path).catch(nullIfNoSuchPath);
    if (stats?.isSymbolicLink()) found.push({ path, linkTarget: await readlink(path) });
    else if (stats && stats.dev !== (await stat(dirname(path))).dev) found.push({ path, linkTarget: null });
  }
  return found;
}

async function listMemberIds(members: string): Promise<readonly string[]> {
  const ids: string[] = [];
  for (const id of (await readdir(members).catch(nullIfNoSuchPath)) ?? [])
    if ((await stat(join(members, id)).catch(nullIfNoSuchPath))?.isDirectory()) ids.push(id);
  return ids;
}

const isLinkedWal = ({ path, linkTarget }: DirectoryOnOtherDisk): boolean =>
  linkTarget !== null && basename(path) === 'pg_wal';

/** Returns the bytes that `transferWalLocations` would copy into the cluster's directory. */
export async function measureLinkedWal(paths: ClusterPaths): Promise<number> {
  let bytes = 0;
  for (const { path } of (await listDirectoriesOnOtherDisks(paths)).filter(isLinkedWal))
    for (const name of (await isAccessible(path)) ? await readdir(path) : []) {
      const stats = await stat(join(path, name)).catch(nullIfNoSuchPath);
      bytes += stats?.size ?? 0;
    }
  return bytes;
}

/** Calls `transferWalLocation` for each member, after the members' directories were moved to `previousMembers`. */
export async function transferWalLocations(previousMembers: string, members: string): Promise<void> {
  if (!(await isAccessible(previousMembers))) return;
  const account = await choosePostgresOsAccount();
  for (const id of await listMemberIds(previousMembers))
    await transferWalLocation(account, memberPaths(join(previousMembers, id)), memberPaths(join(members, id)));
}

/** Returns one warning for each directory that stays with the previous data, to be shown before that is replaced. */
export async function describeDirectoriesOnOtherDisks(paths: ClusterPaths): Promise<readonly string[]> {
  return (await listDirectoriesOnOtherDisks(paths))
    .filter(directory => !isLinkedWal(directory))
    .map(
      ({ path, linkTarget }) =>
        `Warning: ${path} is ${linkTarget === null ? 'a mount point' : `a link to ${linkTarget}`}, which stays with the previous data. The new data is on the disk of ${paths.root}.`,
    );
}
