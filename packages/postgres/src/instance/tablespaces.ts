// Decides where a member stores its tablespaces. PostgreSQL replicates a tablespace's path to every replica, but
// members on the same machine must not share that directory.

import { randomBytes } from 'node:crypto';
import { basename, dirname, isAbsolute, join, sep } from 'node:path';
import { chownToAccount, errnoOf, exceedsPostgresRights, makePrivateDirectory, type OsAccount } from '@understudy/os';
import { lchown, mkdir, readdir, readlink, rename, rm, symlink } from '@understudy/os/fs';
import { type MemberPaths, memberPaths } from '../formats/layout.ts';

/** A tablespace of a server. */
export interface Tablespace {
  readonly oid: string;
  /** The path on the machine where the tablespace was created. A relative path is inside the data directory. */
  readonly location: string;
}

const TABLESPACE_LINKS_DIRECTORY = 'pg_tblspc';
const REPLACED_SUFFIX = '.replaced';

/** Returns the tablespaces that are stored outside the data directory, according to the links in pg_tblspc. */
export async function listLinkedTablespaces(dataDirectory: string): Promise<readonly Tablespace[]> {
  const directory = join(dataDirectory, TABLESPACE_LINKS_DIRECTORY);
  const names = await readdir(directory).catch(() => []);
  const found = await Promise.all(
    names.map(async oid => ({ oid, location: await readlink(join(directory, oid)).catch(() => null) })),
  );
  return found.filter((tablespace): tablespace is Tablespace => tablespace.location !== null);
}

/**
 * Creates and returns the directory for this member's copy of a tablespace. The original location is used if it exists
 * and is unused, as on another machine with the same mount point. Otherwise a directory inside the member directory is
 * used. `versionDirectory` is the name of PostgreSQL's subdirectory, `PG_<major>_<catalog version>`.
 */
export async function allocateTablespaceDirectory(
  account: OsAccount | null,
  paths: Pick<MemberPaths, 'memberDirectory'>,
  { oid, location }: Tablespace,
  versionDirectory: string,
): Promise<string> {
  if (isAbsolute(location) && (await tryClaimLocation(account, location, versionDirectory))) return location;
  const privateLocation = generateLocationInMemberDirectory(paths, oid);
  await makePrivateDirectory(account, privateLocation);
  await tryClaimLocation(account, privateLocation, versionDirectory);
  return privateLocation;
}

/**
 * Returns a new path for a tablespace inside the member directory. The random suffix avoids a collision with the files
 * of an earlier clone, which may still be needed.
 */
function generateLocationInMemberDirectory(
  { memberDirectory }: Pick<MemberPaths, 'memberDirectory'>,
  oid: string,
): string {
  return join(memberDirectory, 'tablespaces', `${oid}-${randomBytes(3).toString('hex')}`);
}

/** Claims a location by creating its version subdirectory. Only one of several concurrent callers succeeds. */
async function tryClaimLocation(
  account: OsAccount | null,
  location: string,
  versionDirectory: string,
): Promise<boolean> {
  const path = join(location, versionDirectory);
  try {
    // Another server has named the location.
    if (await exceedsPostgresRights(location)) return false;
    await mkdir(path, { mode: 0o700 });
    await chownToAccount(account, path);
    return true;
  } catch (error) {
    if (['EEXIST', 'ENOENT', 'ENOTDIR', 'EACCES', 'EROFS', 'EPERM'].includes(errnoOf(error) ?? '')) return false;
    throw error;
  }
}

/** Atomically points the tablespace's link in pg_tblspc to `destination`. */
async function linkTablespace(
  account: OsAccount | null,
  dataDirectory: string,
  oid: string,
  destination: string,
): Promise<void> {
  const tempPath = `${dataDirectory}.link-${oid}`;
  await rm(tempPath, { force: true });
  await symlink(destination, tempPath);
  if (account) await lchown(tempPath, account.uid, account.gid);
  await rename(tempPath, join(dataDirectory, TABLESPACE_LINKS_DIRECTORY, oid));
}

/** Returns the tablespace locations of the members in sibling directories, or null if there are no siblings. */
async function listSiblingTablespaceLocations({
  memberDirectory,
}: Pick<MemberPaths, 'memberDirectory'>): Promise<ReadonlySet<string> | null> {
  const parent = dirname(memberDirectory);
  const names = (await readdir(parent).catch(() => [])).filter(name => name !== basename(memberDirectory));
  const found = await Promise.all(
    names.map(name => listLinkedTablespaces(memberPaths(join(parent, name)).dataDirectory)),
  );
  return names.length === 0 ? null : new Set(found.flat().map(({ location }) => location));
}

/**
 * Renames the tablespace directories that only this member uses, to make way for a new clone. If
 * `isOnlyMemberOnMachine` is true, all of the member's tablespaces are renamed, including those outside the member
 * directory.
 */
export async function moveTablespacesAside(paths: MemberPaths, isOnlyMemberOnMachine: boolean): Promise<void> {
  for (const path of await listUnsharedVersionDirectories(paths, paths.dataDirectory, isOnlyMemberOnMachine)) {
    await rm(`${path}${REPLACED_SUFFIX}`, { recursive: true, force: true });
    await rename(path, `${path}${REPLACED_SUFFIX}`);
  }
}

/**
 * Deletes the directories that moveTablespacesAside renamed for `oldDataDirectory`. Call it when the new clone is
 * complete.
 */
export async function removeReplacedTablespaces(
  paths: MemberPaths,
  oldDataDirectory: string,
  isOnlyMemberOnMachine: boolean,
): Promise<void> {
  for (const path of await listUnsharedVersionDirectories(
    paths,
    oldDataDirectory,
    isOnlyMemberOnMachine,
    REPLACED_SUFFIX,
  )) {
    await rm(path, { recursive: true, force: true });
    if (dirname(dirname(path)) === join(paths.memberDirectory, 'tablespaces'))
      await rm(dirname(path), { recursive: true, force: true });
  }
}

async function listUnsharedVersionDirectories(
  paths: MemberPaths,
  dataDirectory: string,
  isOnlyMemberOnMachine: boolean,
  suffix: string = '',
): Promise<readonly string[]> {
  const siblingLocations = isOnlyMemberOnMachine ? new Set<string>() : await listSiblingTablespaceLocations(paths);
  const isExclusive = (location: string): boolean =>
    location.startsWith(`${paths.memberDirectory}${sep}`) || siblingLocations?.has(location) === false;
  const exclusive = (await listLinkedTablespaces(dataDirectory)).filter(({ location }) => isExclusive(location));
  const found = await Promise.all(
    exclusive.map(async ({ location }) => {
      const names = await readdir(location).catch(() => []);
      return names
        .filter(
          name => name.startsWith('PG_') && (suffix === '' ? !name.endsWith(REPLACED_SUFFIX) : name.endsWith(suffix)),
        )
        .map(name => join(location, name));
    }),
  );
  return found.flat();
}

/**
 * The outcome of `relocateSharedTablespace`:
 * - `not-shared`: no other member uses the directory, so nothing was changed.
 * - `separated`: the replica now has its own directory.
 * - `shared-files`: the replica now has its own directory, but may already have written to the shared one.
 */
export type TablespaceRelocation = 'not-shared' | 'separated' | 'shared-files';

/**
 * Gives a replica a separate directory for a tablespace that it shares with another member on the same machine.
 *
 * A replica replays CREATE TABLESPACE with the primary's path, so both servers would write the same files. This
 * function repoints the replica's link in pg_tblspc, normally before anything is written. Returns `shared-files` if the
 * replica may already have written to the shared directory, in which case only a new clone is safe.
 */
export async function relocateSharedTablespace(
  account: OsAccount | null,
  paths: MemberPaths,
  { oid, location }: Tablespace,
  hasOpenFiles: (location: string) => Promise<boolean>,
): Promise<TablespaceRelocation> {
  if (!(await listSiblingTablespaceLocations(paths))?.has(location)) return 'not-shared';
  const versionDirectoryNames = (await readdir(location).catch(() => [])).filter(
    name => name.startsWith('PG_') && !name.endsWith(REPLACED_SUFFIX),
  );
  const privateLocation = generateLocationInMemberDirectory(paths, oid);
  await makePrivateDirectory(account, privateLocation);
  for (const versionDirectory of versionDirectoryNames)
    await tryClaimLocation(account, privateLocation, versionDirectory);
  await linkTablespace(account, paths.dataDirectory, oid, privateLocation);
  const isEmpty =
    (await Promise.all(versionDirectoryNames.map(versionDirectory => readdir(join(location, versionDirectory))))).flat()
      .length === 0;
  return isEmpty || !(await hasOpenFiles(location)) ? 'separated' : 'shared-files';
}
