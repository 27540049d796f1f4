// The registry of this account's clusters on this machine, with one file for each. It keeps a stopped cluster's ports
// from being given to another cluster, and `understudy cluster list` shows it. A cluster runs without it.

import { createHash } from 'node:crypto';
import { homedir } from 'node:os';
import { join } from 'node:path';
import { UnderstudyError } from '@understudy/core/cluster';
import { isAccessible, pollUntil } from '@understudy/os';
import { mkdir, readdir, readFile, realpath, rm } from '@understudy/os/fs';
import { writeFileDurably } from '@understudy/store';
import * as z from 'zod';
import { type DirectoryLock, lockDirectory, readLockHolderPid } from './lock.ts';
import { clusterPaths } from './paths.ts';

export interface ClusterPorts {
  readonly router: number;
  readonly http: number;
  readonly members: readonly number[];
}

export interface RegisteredCluster {
  /** The cluster's directory, without symbolic links. */
  readonly directory: string;
  /** The project directory of the last `up`, or null if a flag or a variable named the cluster's directory. */
  readonly project: string | null;
  readonly ports: ClusterPorts;
}

const schema: z.ZodType<RegisteredCluster> = z.object({
  directory: z.string(),
  project: z.string().nullable(),
  ports: z.object({ router: z.number(), http: z.number(), members: z.array(z.number()) }),
});

const LOCK_TIMEOUT_MS = 30_000;
const LOCK_POLL_MS = 10;

/** The location follows the XDG Base Directory Specification. */
export function registryDirectory(): string {
  return join(process.env['XDG_STATE_HOME'] || join(homedir(), '.local', 'state'), 'understudy', 'clusters');
}

const toRealPath = async (path: string): Promise<string> => ((await isAccessible(path)) ? await realpath(path) : path);
const entryName = (directory: string): string => `${createHash('sha256').update(directory).digest('hex')}.json`;
const listPorts = ({ ports }: RegisteredCluster): readonly number[] => [ports.router, ports.http, ...ports.members];

/** Returns the clusters that still exist, sorted by directory. */
export async function listRegisteredClusters(): Promise<readonly RegisteredCluster[]> {
  const entries: (RegisteredCluster | null)[] = [];
  for (const file of await listEntryFiles()) entries.push(await readEntry(file));
  return entries.filter(entry => entry !== null).sort((a, b) => a.directory.localeCompare(b.directory));
}

/** Returns the ports of all other clusters, except those that the cluster in `directory` has registered as well. */
export async function listPortsOfOtherClusters(directory: string): Promise<ReadonlySet<number>> {
  const [clusters, realPath] = [await listRegisteredClusters(), await toRealPath(directory)];
  const ownPorts = new Set(clusters.filter(cluster => cluster.directory === realPath).flatMap(listPorts));
  return new Set(clusters.flatMap(listPorts).filter(port => !ownPorts.has(port)));
}

/**
 * Calls `choose` with the cluster's entry while no other process chooses ports, and registers the result. If the
 * registry cannot be written, `onFailure` gets the reason, and the result is still returned.
 */
export async function registerCluster<T extends Omit<RegisteredCluster, 'directory'> | null>(
  directory: string,
  choose: (previous: RegisteredCluster | null) => Promise<T>,
  onFailure: (why: string) => void,
): Promise<T> {
  const lock = await lockRegistry().catch((error: Error) => onFailure(error.message));
  if (!lock) return await choose(null);
  try {
    const realPath = await toRealPath(directory);
    const file = join(registryDirectory(), entryName(realPath));
    const chosen = await choose(await readEntry(file));
    try {
      for (const other of await listEntryFiles())
        if ((await readEntry(other)) === null) await rm(other, { force: true });
      if (chosen !== null) await writeFileDurably(file, `${JSON.stringify({ directory: realPath, ...chosen })}\n`);
    } catch (error) {
      onFailure((error as Error).message);
    }
    return chosen;
  } finally {
    await lock.release();
  }
}

async function lockRegistry(): Promise<DirectoryLock> {
  await mkdir(registryDirectory(), { recursive: true, mode: 0o700 });
  const path = join(registryDirectory(), 'lock');
  const tryLock = (): Promise<DirectoryLock | null> =>
    lockDirectory(path).catch((error: unknown) => (error instanceof UnderstudyError ? null : Promise.reject(error)));
  const lock = await pollUntil(tryLock, { timeoutMs: LOCK_TIMEOUT_MS, intervalMs: LOCK_POLL_MS });
  if (!lock) throw new Error(`process ${await readLockHolderPid(path)} holds ${path}`);
  return lock;
}

async function listEntryFiles(): Promise<readonly string[]> {
  try {
    const names = (await readdir(registryDirectory())).filter(name => name.endsWith('.json'));
    return names.map(name => join(registryDirectory(), name));
  } catch {
    return [];
  }
}

/** Returns null if the entry is unreadable or its cluster is gone. A cluster has its lock before its marker file. */
async function readEntry(file: string): Promise<RegisteredCluster | null> {
  try {
    const entry = schema.parse(JSON.parse(await readFile(file, 'utf8')));
    const paths = clusterPaths(entry.directory);
    return (await isAccessible(paths.marker)) || (await readLockHolderPid(paths.lock)) !== null ? entry : null;
  } catch {
    return null;
  }
}
