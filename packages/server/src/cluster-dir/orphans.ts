// Stops PostgreSQL servers that are still running without their supervisor or agent.

import { join } from 'node:path';
import { filterAccessible, isAccessible, listServerProcesses, ProgressTimer, sleep } from '@understudy/os';
import { readdir } from '@understudy/os/fs';
import { resolveDataDirectory } from '@understudy/postgres/config';
import { memberPaths, readPostmasterPidFile, stagingDirectoryPath } from '@understudy/postgres/formats';
import { isProcessAlive } from './lock.ts';
import { clusterPaths } from './paths.ts';

const POLL_MS = 20;

/**
 * Requests a fast shutdown of this cluster's orphaned servers and waits for them. Returns the number of postmasters
 * found. A server that makes no progress for `timeoutMs` keeps running, and the next `understudy up` attaches to it.
 */
export async function stopOrphanedServers(directory: string, timeoutMs = 30_000): Promise<number> {
  const { members, upgradeStaging } = clusterPaths(directory);
  const directories: string[] = [];
  for (const parent of await filterAccessible([members, upgradeStaging]))
    directories.push(...(await readdir(parent)).map(id => join(parent, id)));
  return await stopServersInDirectories(directories, timeoutMs);
}

/** Like `stopOrphanedServers`, but only for the members in the given directories. */
export async function stopServersInDirectories(
  memberDirectories: readonly string[],
  timeoutMs: number,
): Promise<number> {
  const postmasters: number[] = [];
  for (const directory of memberDirectories) {
    const paths = { ...memberPaths(directory), dataDirectory: await resolveDataDirectory(directory) };
    // Check the staging directory too, because an unfinished import (`up --from … --follow`) runs its PostgreSQL server
    // in that directory.
    const processes = (
      await Promise.all([paths.dataDirectory, stagingDirectoryPath(paths)].map(listServerProcesses))
    ).flat();
    const pids = new Set(processes.map(p => p.pid));
    for (const { pid, parentPid } of processes) if (!pids.has(parentPid)) postmasters.push(pid);
  }
  for (const pid of postmasters) requestFastShutdown(pid);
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
    const file = await resolveDataDirectory(join(members, id))
      .then(readPostmasterPidFile)
      .catch(() => null);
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

function requestFastShutdown(pid: number): void {
  try {
    process.kill(pid, 'SIGINT');
  } catch (error) {
    // ESRCH: the process has already exited.
    if ((error as NodeJS.ErrnoException).code !== 'ESRCH') throw error;
  }
}
