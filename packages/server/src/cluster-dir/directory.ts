// Inspects and creates a cluster's directory. A marker file identifies the directory as Understudy's, so that no
// command modifies or deletes foreign data.

import { basename, dirname, join } from 'node:path';
import { type Settings, UnderstudyError } from '@understudy/core/cluster';
import {
  ensureIgnoredByGit,
  explainDeniedAccess,
  filterAccessible,
  freeBytesAt,
  GIT_IGNORE_FILE,
  isAccessible,
} from '@understudy/os';
import { chmod, mkdir, readdir, readFile } from '@understudy/os/fs';
import type { UnsupportedSetting } from '@understudy/postgres/external';
import { getTemporaryPath, writeFileDurably } from '@understudy/store';
import * as z from 'zod';
import type { ClusterPaths } from './paths.ts';

/** The content of the marker file, whose presence identifies a directory as Understudy's. */
export interface MarkerFileContent {
  readonly schema: 1;
  readonly cluster: string;
  readonly createdAtMs: number;
  readonly provider: Exclude<Settings['provider'], 'auto'>;
  /** The directory of the system's PostgreSQL binaries. Absent for the default location. */
  readonly binDir?: string | undefined;
  /** PostgreSQL's major version. */
  readonly major: number;
  /**
   * The router port and HTTP port that were used last time. They are reused if they are free. In a multi-machine
   * cluster, `port` is the member's port.
   */
  readonly port: number;
  readonly httpPort: number;
  /** The binaries of the other major versions that this machine has run, before an upgrade or its rollback. */
  readonly formerBinaries?: readonly RecordedBinaries[] | undefined;
  /** The entries of `postgres:` that are left out, because the data was restored from before a major upgrade. */
  readonly omittedSettings?: readonly UnsupportedSetting[] | undefined;
}

export type RecordedBinaries = Pick<MarkerFileContent, 'provider' | 'binDir' | 'major'>;

const binariesShape = {
  provider: z.enum(['embedded', 'system', 'conda']),
  binDir: z.string().optional(),
  major: z.number().int(),
};
/** Ignores unknown keys, which a newer release may have added. */
const schema: z.ZodType<MarkerFileContent> = z.object({
  schema: z.literal(1),
  cluster: z.string(),
  createdAtMs: z.number(),
  ...binariesShape,
  formerBinaries: z.array(z.object(binariesShape)).optional(),
  omittedSettings: z
    .array(z.object({ name: z.string(), value: z.string(), replacement: z.string().nullable(), reason: z.string() }))
    .optional(),
  port: z.number().int(),
  httpPort: z.number().int(),
});

/** The disk space that a new, empty member needs, including its first WAL segments. */
const NEW_MEMBER_DISK_BYTES = 150 * 1024 * 1024;

export type ClusterDirectoryStatus =
  { readonly kind: 'new' } | { readonly kind: 'ours'; readonly marker: MarkerFileContent };

/**
 * Returns `new` if the directory is missing or unused, and `ours` if it holds an Understudy cluster. Modifies nothing.
 * Throws `not-our-directory`, `plain-data-directory`, `state-corrupt` or `state-newer`.
 */
export async function inspectClusterDirectory(paths: ClusterPaths): Promise<ClusterDirectoryStatus> {
  if (!(await isAccessible(paths.root))) return { kind: 'new' };
  const entries = await readdir(paths.root).catch((cause: unknown) => {
    throw new UnderstudyError('not-our-directory', { path: paths.root }, { cause });
  });
  // These are created before the marker is written, so a directory that has nothing else is still new.
  const early = new Set(['log', 'run', GIT_IGNORE_FILE, basename(getTemporaryPath(paths.marker))]);
  if (entries.every(name => early.has(name))) return { kind: 'new' };
  if (entries.includes('PG_VERSION')) throw new UnderstudyError('plain-data-directory', { path: paths.root });
  if (!(await isAccessible(paths.marker))) throw new UnderstudyError('not-our-directory', { path: paths.root });
  return { kind: 'ours', marker: await readMarker(paths.marker) };
}

/** Throws `state-corrupt` or `state-newer`. */
export async function readMarker(path: string): Promise<MarkerFileContent> {
  try {
    const value = JSON.parse(await readFile(path, 'utf8')) as { schema?: unknown };
    if (typeof value.schema === 'number' && value.schema > 1)
      throw new UnderstudyError('state-newer', { path, found: value.schema });
    return schema.parse(value);
  } catch (error) {
    if (error instanceof UnderstudyError) throw error;
    throw explainDeniedAccess(
      new UnderstudyError('state-corrupt', { path, why: (error as Error).message }, { cause: error }),
      dirname(path),
    );
  }
}

/** Throws `disk-full` if the disk has no room for `memberCount` new members, each with `dataBytes` of data. */
export async function requireDiskSpace(root: string, memberCount: number, dataBytes: number = 0): Promise<void> {
  let existingAncestor = root;
  while (!(await isAccessible(existingAncestor))) existingAncestor = dirname(existingAncestor);
  const free = await freeBytesAt(existingAncestor);
  const needed = memberCount * (NEW_MEMBER_DISK_BYTES + dataBytes);
  if (free < needed)
    throw new UnderstudyError('disk-full', {
      path: root,
      free: formatMegabytes(free),
      needed: formatMegabytes(needed),
    });
}

function formatMegabytes(bytes: number): string {
  return `${Math.round(bytes / 1_048_576)} MB`;
}

/**
 * Creates a directory and its missing parents with mode 0711, regardless of the umask, so that PostgreSQL's account can
 * traverse but not list them.
 */
export async function ensureTraversableDirectory(path: string): Promise<void> {
  if (await isAccessible(path)) return;
  await ensureTraversableDirectory(dirname(path));
  await mkdir(path, { recursive: true });
  await chmod(path, 0o711);
}

export async function writeDirectoryMarker(paths: ClusterPaths, marker: MarkerFileContent): Promise<void> {
  await ensureIgnoredByGit(paths.root);
  await writeFileDurably(paths.marker, `${JSON.stringify(marker, null, 2)}\n`, 0o644);
}

/**
 * Returns true if any member has a complete PostgreSQL data directory. If such a directory exists but the state file
 * does not, the cluster is not new: its state was lost.
 */
export async function hasMemberDataDirectory(paths: ClusterPaths): Promise<boolean> {
  const ids = (await isAccessible(paths.members)) ? await readdir(paths.members) : [];
  return (await filterAccessible(ids.map(id => join(paths.members, id, 'data', 'PG_VERSION')))).length > 0;
}

/**
 * Returns true if the directory holds a cluster with data. The leftovers of an interrupted copy or restore do not
 * count.
 */
export async function hasClusterData(paths: ClusterPaths): Promise<boolean> {
  return (
    (await hasMemberDataDirectory(paths)) &&
    ((await isAccessible(paths.state)) || !(await isAccessible(paths.copyMarker)))
  );
}

/** Throws `wrong-pg-version` if a member's data directory has a different major version than the binaries. */
export async function requireMatchingMajorVersion(
  paths: ClusterPaths,
  major: number,
  binariesVersion: string,
): Promise<void> {
  if (!(await isAccessible(paths.members))) return;
  // The marker changes before the data does. The supervisor completes an interrupted upgrade or rollback.
  const marker = await readMarker(paths.marker).catch(() => null);
  const former = marker?.major === major ? (marker.formerBinaries ?? []) : [];
  for (const id of await readdir(paths.members)) {
    const file = join(paths.members, id, 'data', 'PG_VERSION');
    if (!(await isAccessible(file))) continue;
    const found = (await readFile(file, 'utf8')).trim();
    if (![{ major }, ...former].some(each => found === String(each.major)))
      throw new UnderstudyError('wrong-pg-version', {
        path: join(paths.members, id, 'data'),
        found,
        offered: binariesVersion,
      });
  }
}
