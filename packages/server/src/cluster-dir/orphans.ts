// Stops PostgreSQL servers that are still running without their supervisor or agent.

import { join } from 'node:path';
import { UnderstudyError } from '@understudy/core/cluster';
import {
  filterAccessible,
  isAccessible,
  listServerProcesses,
  ProgressTimer,
  signalIfRunning,
  sleep,
} from '@understudy/os';
import { readdir } from '@understudy/os/fs';
import { memberPaths, readPostmasterPidFile, stagingDirectoryPath } from '@understudy/postgres/formats';
import { findListeningPostmasterPid } from '@understudy/postgres/instance';
import { isProcessAlive } from './lock.ts';
import { clusterPaths, upgradePaths } from './paths.ts';

const POLL_MS = 20;

/**
 * Requests a fast shutdown of this cluster's orphaned servers and waits for them. Returns the number of postmasters
 * found. A server that makes no progress for `timeoutMs` keeps running, and the next `understudy up` attaches to it.
 */
export async function stopOrphanedServers(directory: string, timeoutMs = 30_000): Promise<number> {
  return await stopServersInDirectories(await listMemberDirectories(directory), timeoutMs);
}

/** Throws `server-still-running` if a server of this cluster listens, whatever the process list says. */
export async function requireServersStopped(directory: string): Promise<void> {
  for (const member of await listMemberDirectories(directory))
    for (const path of listDataDirectories(member)) {
      const pid = await findListeningPostmasterPid(path);
      if (pid !== null) throw new UnderstudyError('server-still-running', { path, pid });
    }
}

async function listMemberDirectories(directory: string): Promise<readonly string[]> {
  const { members } = clusterPaths(directory);
  const directories = ((await isAccessible(members)) ? await readdir(members) : []).map(id => join(members, id));
  return [...directories, ...(await filterAccessible(directories.map(member => upgradePaths(member).staging)))];
}

/** Includes the staging directory, in which an unfinished import (`up --from … --follow`) runs its server. */
function listDataDirectories(memberDirectory: string): readonly string[] {
  const paths = memberPaths(memberDirectory);
  return [paths.dataDirectory, stagingDirectoryPath(paths)];
}

/** Like `stopOrphanedServers`, but only for the members in the given directories. */
export async function stopServersInDirectories(
  memberDirectories: readonly string[],
  timeoutMs: number,
): Promise<number> {
  const postmasters: number[] = [];
  for (const directory of memberDirectories) {
    const processes = (await Promise.all(listDataDirectories(directory).map(listServerProcesses))).flat();
    const pids = new Set(processes.map(p => p.pid));
    for (const { pid, parentPid } of processes) if (!pids.has(parentPid)) postmasters.push(pid);
  }
  // SIGINT requests a fast shutdown.
  for (const pid of postmasters) signalIfRunning(pid, 'SIGINT');
  await waitForExits(postmasters, timeoutMs);
  return postmasters.length;
}

/**
 * Waits for those servers of a cluster that are shutting down. Returns false if there is none, or if one makes no
 * progress for `timeoutMs`.
 */
export async function waitForStoppingServers(directory: string, timeoutMs: number): Promise<boolean> {
  const { members } = clusterPaths(directory);
  const postmasters: number[] = [];
  for (const id of (await isAccessible(members)) ? await readdir(members) : []) {
    const file = await readPostmasterPidFile(memberPaths(join(members, id)).dataDirectory).catch(() => null);
    if (file?.status === 'stopping' && isProcessAlive(file.pid)) postmasters.push(file.pid);
  }
  await waitForExits(postmasters, timeoutMs);
  return postmasters.length > 0 && !postmasters.some(isProcessAlive);
}

async function waitForExits(postmasters: readonly number[], timeoutMs: number): Promise<void> {
  await Promise.all(
    postmasters.map(async pid => {
      const timer = new ProgressTimer(pid);
      while (isProcessAlive(pid) && timer.update() < timeoutMs) await sleep(POLL_MS);
    }),
  );
}
