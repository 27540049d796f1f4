// The registry of this account's clusters on this machine, with one file for each. It keeps a stopped cluster's ports
// from being given to another cluster, and `understudy list` shows it. A cluster runs without it.

import { createHash } from 'node:crypto';
import { existsSync, mkdirSync, readdirSync, readFileSync, realpathSync, rmSync } from 'node:fs';
import { homedir } from 'node:os';
import { join } from 'node:path';
import { UnderstudyError } from '@understudy/core/cluster';
import * as z from 'zod';
import { writeFileDurably } from '../store/durable-file.ts';
import { pollUntil } from '../waiting.ts';
import { type DirectoryLock, findLockHolderPid, lockDirectory } from './lock.ts';
import { clusterPaths } from './paths.ts';

export interface ClusterPorts {
  readonly router: number;
  readonly http: number;
  readonly members: readonly number[];
}

export interface RegisteredCluster {
  /** The cluster's directory, without symbolic links. */
  readonly directory: string;
  /** The working directory of the last `up`, or null if a flag or a variable named the cluster's directory. */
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
function registryDirectory(): string {
  return join(process.env['XDG_STATE_HOME'] || join(homedir(), '.local', 'state'), 'understudy', 'clusters');
}

const toRealPath = (path: string): string => (existsSync(path) ? realpathSync(path) : path);
const entryName = (directory: string): string => `${createHash('sha256').update(directory).digest('hex')}.json`;
const listPorts = ({ ports }: RegisteredCluster): readonly number[] => [ports.router, ports.http, ...ports.members];

/** Returns the clusters that still exist, sorted by directory. */
export function listRegisteredClusters(): readonly RegisteredCluster[] {
  return listEntryFiles()
    .flatMap(file => readEntry(file) ?? [])
    .sort((a, b) => a.directory.localeCompare(b.directory));
}

/** Returns the ports of all other clusters, except those that the cluster in `directory` has registered as well. */
export function listPortsOfOtherClusters(directory: string): ReadonlySet<number> {
  const [clusters, realPath] = [listRegisteredClusters(), toRealPath(directory)];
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
    const realPath = toRealPath(directory);
    const file = join(registryDirectory(), entryName(realPath));
    const chosen = await choose(readEntry(file));
    try {
      for (const other of listEntryFiles()) if (readEntry(other) === null) rmSync(other, { force: true });
      if (chosen !== null) writeFileDurably(file, `${JSON.stringify({ directory: realPath, ...chosen })}\n`);
    } catch (error) {
      onFailure((error as Error).message);
    }
    return chosen;
  } finally {
    lock.release();
  }
}

async function lockRegistry(): Promise<DirectoryLock> {
  mkdirSync(registryDirectory(), { recursive: true, mode: 0o700 });
  const path = join(registryDirectory(), 'lock');
  const tryLock = (): DirectoryLock | null => {
    try {
      return lockDirectory(path);
    } catch (error) {
      if (error instanceof UnderstudyError) return null;
      throw error;
    }
  };
  const lock = await pollUntil(tryLock, { timeoutMs: LOCK_TIMEOUT_MS, intervalMs: LOCK_POLL_MS });
  if (!lock) throw new Error(`process ${findLockHolderPid(path)} holds ${path}`);
  return lock;
}

function listEntryFiles(): readonly string[] {
  try {
    const names = readdirSync(registryDirectory()).filter(name => name.endsWith('.json'));
    return names.map(name => join(registryDirectory(), name));
  } catch {
    return [];
  }
}

/** Returns null if the entry is unreadable or its cluster is gone. A cluster has its lock before its marker file. */
function readEntry(file: string): RegisteredCluster | null {
  try {
    const entry = schema.parse(JSON.parse(readFileSync(file, 'utf8')));
    const paths = clusterPaths(entry.directory);
    return existsSync(paths.marker) || findLockHolderPid(paths.lock) !== null ? entry : null;
  } catch {
    return null;
  }
}
