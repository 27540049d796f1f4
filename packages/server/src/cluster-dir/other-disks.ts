// Finds the members' directories that an operator has put on other disks. A restore and a major upgrade build the new
// data in the cluster's directory, and keep the previous data intact, so the new data cannot take over those disks.

import { lstatSync, readdirSync, readlinkSync, statSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { memberPaths } from '../postgres/formats/layout.ts';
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

/** Returns one warning for each such directory, to be shown before the members' data is replaced. */
export function describeDirectoriesOnOtherDisks(paths: ClusterPaths): readonly string[] {
  return listDirectoriesOnOtherDisks(paths).map(
    ({ path, linkTarget }) =>
      `Warning: ${path} is ${linkTarget === null ? 'a mount point' : `a link to ${linkTarget}`}, which stays with the previous data. The new data is on the disk of ${paths.root}, with its WAL.`,
  );
}
