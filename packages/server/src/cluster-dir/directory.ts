// Inspects and creates a cluster's directory. A marker file identifies the directory as Understudy's, so that no
// command modifies or deletes foreign data.

import { chmodSync, existsSync, mkdirSync, readdirSync, readFileSync, statfsSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { type Settings, UnderstudyError } from '@understudy/core/cluster';
import * as z from 'zod';
import type { PostgresProvider } from '../postgres/install/provider.ts';
import { writeFileDurably } from '../store/durable-file.ts';
import { ensureIgnoredByGit, GIT_IGNORE_FILE } from './git-ignore.ts';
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
}

const schema: z.ZodType<MarkerFileContent> = z.strictObject({
  schema: z.literal(1),
  cluster: z.string(),
  createdAtMs: z.number(),
  provider: z.enum(['embedded', 'system', 'conda']),
  binDir: z.string().optional(),
  major: z.number().int(),
  port: z.number().int(),
  httpPort: z.number().int(),
});

/** The disk space that a new, empty member needs, including its first WAL segments. */
const NEW_MEMBER_DISK_BYTES = 150 * 1024 * 1024;

export type ClusterDirectoryStatus =
  | { readonly kind: 'new' }
  | { readonly kind: 'ours'; readonly marker: MarkerFileContent };

/**
 * Returns `new` if the directory is missing or unused, and `ours` if it holds an Understudy cluster. Modifies nothing.
 * Throws `not-our-directory`, `plain-data-directory`, `state-corrupt` or `state-newer`.
 */
export function inspectClusterDirectory(paths: ClusterPaths): ClusterDirectoryStatus {
  if (!existsSync(paths.root)) return { kind: 'new' };
  let entries: string[];
  try {
    entries = readdirSync(paths.root);
  } catch (error) {
    throw new UnderstudyError('not-our-directory', { path: paths.root }, { cause: error });
  }
  // These are created before the marker is written, so a directory that has nothing else is still new.
  if (entries.every(name => ['log', 'run', GIT_IGNORE_FILE].includes(name))) return { kind: 'new' };
  if (entries.includes('PG_VERSION')) throw new UnderstudyError('plain-data-directory', { path: paths.root });
  if (!existsSync(paths.marker)) throw new UnderstudyError('not-our-directory', { path: paths.root });
  return { kind: 'ours', marker: readMarker(paths.marker) };
}

function readMarker(path: string): MarkerFileContent {
  try {
    const value = JSON.parse(readFileSync(path, 'utf8')) as { schema?: unknown };
    if (typeof value.schema === 'number' && value.schema > 1)
      throw new UnderstudyError('state-newer', { path, found: value.schema });
    return schema.parse(value);
  } catch (error) {
    if (error instanceof UnderstudyError) throw error;
    throw new UnderstudyError('state-corrupt', { path, why: (error as Error).message }, { cause: error });
  }
}

/** Throws `disk-full` if the disk has no room for `memberCount` new members, each with `dataBytes` of data. */
export function requireDiskSpace(root: string, memberCount: number, dataBytes: number = 0): void {
  let existingAncestor = root;
  while (!existsSync(existingAncestor)) existingAncestor = dirname(existingAncestor);
  const { bavail, bsize } = statfsSync(existingAncestor);
  const free = bavail * bsize;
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
export function ensureTraversableDirectory(path: string): void {
  if (existsSync(path)) return;
  ensureTraversableDirectory(dirname(path));
  mkdirSync(path, { recursive: true });
  chmodSync(path, 0o711);
}

export function writeDirectoryMarker(paths: ClusterPaths, marker: MarkerFileContent): void {
  ensureIgnoredByGit(paths.root);
  writeFileDurably(paths.marker, `${JSON.stringify(marker, null, 2)}\n`, 0o644);
}

/**
 * Returns true if any member has a complete PostgreSQL data directory. If such a directory exists but the state file
 * does not, the cluster is not new: its state was lost.
 */
export function hasMemberDataDirectory(paths: ClusterPaths): boolean {
  return (
    existsSync(paths.members) &&
    readdirSync(paths.members).some(id => existsSync(join(paths.members, id, 'data', 'PG_VERSION')))
  );
}

/**
 * Returns true if the directory holds a cluster with data, or a cluster built around an adopted server. The leftovers
 * of an interrupted copy or restore do not count.
 */
export function hasClusterData(paths: ClusterPaths): boolean {
  if (existsSync(paths.adoptedServerFile)) return true;
  return hasMemberDataDirectory(paths) && (existsSync(paths.state) || !existsSync(paths.copyMarker));
}

/** Throws `wrong-pg-version` if a member's data directory has a different major version than the binaries. */
export function requireMatchingMajorVersion(paths: ClusterPaths, major: number, binariesVersion: string): void {
  if (!existsSync(paths.members)) return;
  for (const id of readdirSync(paths.members)) {
    const file = join(paths.members, id, 'data', 'PG_VERSION');
    if (!existsSync(file)) continue;
    const found = readFileSync(file, 'utf8').trim();
    if (found !== String(major))
      throw new UnderstudyError('wrong-pg-version', {
        path: join(paths.members, id, 'data'),
        found,
        offered: binariesVersion,
      });
  }
}

/**
 * Builds the marker file's content from a member's settings. In a multi-machine cluster, each member has a cluster
 * directory of its own.
 */
export function createDirectoryMarker(
  settings: Settings,
  provider: PostgresProvider,
): Parameters<typeof writeDirectoryMarker>[1] {
  return {
    schema: 1,
    cluster: settings.cluster,
    createdAtMs: Date.now(),
    provider: provider.kind,
    major: provider.version.major,
    port: settings.memberPort,
    httpPort: settings.httpPort,
  };
}
