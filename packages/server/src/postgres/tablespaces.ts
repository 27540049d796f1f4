import { randomBytes } from 'node:crypto';
import { lchown, mkdir, readdir, readlink, rename, rm, symlink } from 'node:fs/promises';
import { basename, dirname, isAbsolute, join, sep } from 'node:path';
import { type Account, giveTo } from './account.ts';
import { dataDirectoryOf } from './adoption/record.ts';
import { errnoOf } from './errors.ts';
import { makePrivateDirectory } from './files.ts';
import type { MemberPaths } from './layout.ts';

/** A tablespace of a server. */
export interface Tablespace {
  readonly oid: string;
  /** Where it was made, as a path of that server's machine; relative: within its data directory. */
  readonly location: string;
}

const LINKS = 'pg_tblspc';
const REPLACED = '.replaced';

/** Tablespaces of a data directory that lie outside of it, by the links that PostgreSQL finds them by. */
export async function linkedTablespaces(dataDirectory: string): Promise<readonly Tablespace[]> {
  const directory = join(dataDirectory, LINKS);
  const names = await readdir(directory).catch(() => []);
  const found = await Promise.all(names.map(async oid => ({ oid, location: await readlink(join(directory, oid)).catch(() => null) })));
  return found.filter((each): each is Tablespace => each.location !== null);
}

/**
 * Makes room for this member's copy of a tablespace, and returns where: the directory that its location names when nobody keeps one there (another machine's disk of the same name), else one
 * beside the member's data. `version`: name of the directory that PostgreSQL keeps the files of one release in.
 */
export async function placeFor(
  account: Account | null,
  paths: Pick<MemberPaths, 'memberDirectory'>,
  { oid, location }: Tablespace,
  version: string,
): Promise<string> {
  if (isAbsolute(location) && (await claim(account, location, version))) return location;
  const own = ownPlace(paths, oid);
  await makePrivateDirectory(account, own);
  await claim(account, own, version);
  return own;
}

/** One of its own each time: what an earlier copy has left may still be wanted. */
function ownPlace({ memberDirectory }: Pick<MemberPaths, 'memberDirectory'>, oid: string): string {
  return join(memberDirectory, 'tablespaces', `${oid}-${randomBytes(3).toString('hex')}`);
}

/** Of several that come at once, one gets it. */
async function claim(account: Account | null, location: string, version: string): Promise<boolean> {
  const path = join(location, version);
  try {
    await mkdir(path, { mode: 0o700 });
    await giveTo(account, path);
    return true;
  } catch (error) {
    if (['EEXIST', 'ENOENT', 'ENOTDIR', 'EACCES', 'EROFS', 'EPERM'].includes(errnoOf(error) ?? '')) return false;
    throw error;
  }
}

/** The link by which a data directory finds a tablespace leads there from now on; a reader sees the old one or the new. */
async function linkTablespace(account: Account | null, dataDirectory: string, oid: string, place: string): Promise<void> {
  const side = `${dataDirectory}.link-${oid}`;
  await rm(side, { force: true });
  await symlink(place, side);
  if (account) await lchown(side, account.uid, account.gid);
  await rename(side, join(dataDirectory, LINKS, oid));
}

/** Where the other members whose directories lie beside this one have their tablespaces; null: there are none beside it. */
async function placesOfOthers({ memberDirectory }: Pick<MemberPaths, 'memberDirectory'>): Promise<ReadonlySet<string> | null> {
  const parent = dirname(memberDirectory);
  const names = (await readdir(parent).catch(() => [])).filter(name => name !== basename(memberDirectory));
  const found = await Promise.all(names.map(async name => linkedTablespaces(await dataDirectoryOf(join(parent, name)))));
  return names.length === 0 ? null : new Set(found.flat().map(({ location }) => location));
}

/**
 * The files of tablespaces that a member keeps for itself go out of the way of a new copy, under another name. `isAlone`: no other member is on this machine, so that what lies outside of
 * the member's directory is its own, too.
 */
export async function putTablespacesAside(paths: MemberPaths, isAlone: boolean): Promise<void> {
  for (const path of await versionDirectories(paths, paths.dataDirectory, isAlone)) {
    await rm(`${path}${REPLACED}`, { recursive: true, force: true });
    await rename(path, `${path}${REPLACED}`);
  }
}

/** After the new copy is complete, what was put aside for the data directory `replaced` is removed. */
export async function removeReplacedTablespaces(paths: MemberPaths, replaced: string, isAlone: boolean): Promise<void> {
  for (const path of await versionDirectories(paths, replaced, isAlone, REPLACED)) {
    await rm(path, { recursive: true, force: true });
    if (dirname(dirname(path)) === join(paths.memberDirectory, 'tablespaces')) await rm(dirname(path), { recursive: true, force: true });
  }
}

async function versionDirectories(
  paths: MemberPaths,
  dataDirectory: string,
  isAlone: boolean,
  suffix: string = '',
): Promise<readonly string[]> {
  const others = isAlone ? new Set<string>() : await placesOfOthers(paths);
  const isOwn = (location: string): boolean => location.startsWith(`${paths.memberDirectory}${sep}`) || others?.has(location) === false;
  const own = (await linkedTablespaces(dataDirectory)).filter(({ location }) => isOwn(location));
  const found = await Promise.all(
    own.map(async ({ location }) => {
      const names = await readdir(location).catch(() => []);
      return names
        .filter(name => name.startsWith('PG_') && (suffix === '' ? !name.endsWith(REPLACED) : name.endsWith(suffix)))
        .map(name => join(location, name));
    }),
  );
  return found.flat();
}

/** What became of a tablespace that a replica has just been told of. */
export type Separation = 'own-already' | 'separated' | 'shared-files';

/**
 * A replica replays CREATE TABLESPACE with the path that its primary was told. Where both are on one machine they would write the same files: the link is led to a place of the replica's own before
 * anything is written there. `shared-files`: it may have come too late, and only a new copy is right.
 */
export async function separateTablespace(
  account: Account | null,
  paths: MemberPaths,
  { oid, location }: Tablespace,
  isOpen: (location: string) => Promise<boolean>,
): Promise<Separation> {
  if (!(await placesOfOthers(paths))?.has(location)) return 'own-already';
  const versions = (await readdir(location).catch(() => [])).filter(name => name.startsWith('PG_') && !name.endsWith(REPLACED));
  const own = ownPlace(paths, oid);
  await makePrivateDirectory(account, own);
  for (const version of versions) await claim(account, own, version);
  await linkTablespace(account, paths.dataDirectory, oid, own);
  const isEmpty = (await Promise.all(versions.map(version => readdir(join(location, version))))).flat().length === 0;
  return isEmpty || !(await isOpen(location)) ? 'separated' : 'shared-files';
}
