// Finds the members' directories that an operator has put on other disks. A restore and a major upgrade build the new
// data in the cluster's directory, and keep the previous data intact, so only a linked pg_wal passes to the new data.

import { existsSync, lstatSync, readdirSync, readlinkSync, statSync } from 'node:fs';
import { basename, dirname, join } from 'node:path';
import { transferWalLocation } from '../postgres/datadir/wal-location.ts';
import { memberPaths } from '../postgres/formats/layout.ts';
import { choosePostgresOsAccount } from '../postgres/os/account.ts';
import type { ClusterPaths } from './paths.ts';

export interface DirectoryOnOtherDisk {
  readonly path: string;
  /** The target of a symbolic link, or null for a mount point. */
  readonly linkTarget: string | null;
}

/** Returns the links and mount points among the members' directories, their data directories and their pg_wal. */
export function listDirectoriesOnOtherDisks({ members }: ClusterPaths): readonly DirectoryOnOtherDisk[] {
  const ids = statSync(members, { throwIfNoEntry: false }) ? readdirSync(members) : [];
  const candidates = ids
    .map(id => memberPaths(join(members, id)))
    .filter(({ memberDirectory }) => statSync(memberDirectory, { throwIfNoEntry: false })?.isDirectory())
    .flatMap(({ memberDirectory, dataDirectory }) => [memberDirectory, dataDirectory, join(dataDirectory, 'pg_wal')]);
  return [members, ...candidates].flatMap((path): DirectoryOnOtherDisk[] => {
    const stats = lstatSync(path, { throwIfNoEntry: false });
    if (stats?.isSymbolicLink()) return [{ path, linkTarget: readlinkSync(path) }];
    return stats && stats.dev !== statSync(dirname(path)).dev ? [{ path, linkTarget: null }] : [];
  });
}

const isLinkedWal = ({ path, linkTarget }: DirectoryOnOtherDisk): boolean =>
  linkTarget !== null && basename(path) === 'pg_wal';

/** Returns the bytes that `transferWalLocations` would copy into the cluster's directory. */
export function measureLinkedWal(paths: ClusterPaths): number {
  return listDirectoriesOnOtherDisks(paths)
    .filter(directory => isLinkedWal(directory) && existsSync(directory.path))
    .flatMap(({ path }) => readdirSync(path).map(name => statSync(join(path, name), { throwIfNoEntry: false })))
    .reduce((sum, stats) => sum + (stats?.size ?? 0), 0);
}

/** Calls `transferWalLocation` for each member, after the members' directories were moved to `previousMembers`. */
export async function transferWalLocations(previousMembers: string, members: string): Promise<void> {
  if (!existsSync(previousMembers)) return;
  const account = await choosePostgresOsAccount();
  for (const id of readdirSync(previousMembers))
    if (statSync(join(previousMembers, id), { throwIfNoEntry: false })?.isDirectory())
      await transferWalLocation(account, memberPaths(join(previousMembers, id)), memberPaths(join(members, id)));
}

/** Returns one warning for each directory that stays with the previous data, to be shown before that is replaced. */
export function describeDirectoriesOnOtherDisks(paths: ClusterPaths): readonly string[] {
  return listDirectoriesOnOtherDisks(paths)
    .filter(directory => !isLinkedWal(directory))
    .map(
      ({ path, linkTarget }) =>
        `Warning: ${path} is ${linkTarget === null ? 'a mount point' : `a link to ${linkTarget}`}, which stays with the previous data. The new data is on the disk of ${paths.root}.`,
    );
}
