// Fencing: kills all processes of a server, to guarantee that it can no longer write or acknowledge commits. A server
// is also fenced before its files are removed.

import { PostgresError } from '@understudy/core/cluster';
import { listServerProcesses, monotonicMs, type ProcessInfo, pollUntil, sleep, trySignal } from '@understudy/os';
import { rm } from '@understudy/os/fs';
import { memberPaths, stagingDirectoryPath } from '../formats/layout.ts';
import { readPostmasterPidFile } from '../formats/postmaster-pid.ts';
import { findListeningPostmasterPid } from './postmaster.ts';

const POLL_MS = 5;
/** A process that outlives SIGKILL for this long waits for a disk, and is then checked only this often. */
const SLOW_POLL_MS = 250;

/**
 * Kills every process of the server in this data directory, waits until they are gone, and returns how many were
 * killed. This also works on processes suspended by SIGSTOP, and on the orphans of a dead postmaster.
 *
 * Killing the process group is not enough, because each PostgreSQL child has its own session (setsid in
 * fork_process.c). The postmaster gets SIGSTOP first, so that it cannot fork while its children are being killed.
 *
 * @throws `fence-incomplete` if a process is still alive after `timeoutMs`. A process that is blocked on a disk dies
 *   only when the disk responds. Also if the server listens, but the process list lacks it.
 * @throws `processes-unknown`
 */
export async function fenceServer(dataDirectory: string, timeoutMs: number): Promise<number> {
  const killed = new Set<string>();
  const pidFile = await readPostmasterPidFile(dataDirectory).catch(() => null);
  let remaining: readonly ProcessInfo[] = [];
  const startedAtMs = monotonicMs();
  const done = await pollUntil(
    async () => {
      remaining = await listServerProcesses(dataDirectory);
      if (remaining.length === 0) return true;
      const postmasterProcess = remaining.find(info => info.pid === pidFile?.pid);
      if (postmasterProcess) trySignal(postmasterProcess.pid, 'SIGSTOP');
      for (const info of postmasterProcess
        ? await listServerProcesses(dataDirectory).catch(() => remaining)
        : remaining) {
        killed.add(`${info.pid} ${info.startedAt}`);
        trySignal(info.pid, 'SIGKILL');
      }
      if (monotonicMs() - startedAtMs > SLOW_POLL_MS) await sleep(SLOW_POLL_MS);
      return null;
    },
    { intervalMs: POLL_MS, timeoutMs },
  );
  if (done === null) {
    throw new PostgresError(
      'fence-incomplete',
      `${remaining.length} processes of ${dataDirectory} did not die within ${timeoutMs} ms: ${remaining.map(info => info.pid).join(', ')}`,
    );
  }
  const hiddenPid = killed.size === 0 ? await findListeningPostmasterPid(dataDirectory) : null;
  if (hiddenPid !== null)
    throw new PostgresError(
      'fence-incomplete',
      `the server in ${dataDirectory} is running as process ${hiddenPid}, which the process list lacks`,
    );
  return killed.size;
}

const KILL_TIMEOUT_MS = 10_000;

/**
 * Kills any server that is still running in this directory. For example, a clone or import that was killed may have
 * left a server running in its staging directory. Throws `fence-incomplete`.
 */
export async function killLeftoverServer(directory: string): Promise<void> {
  await fenceServer(directory, KILL_TIMEOUT_MS);
}

/**
 * Deletes a member's directory, complete or not, after killing any server that is still running there. Throws
 * `fence-incomplete`.
 */
export async function removeMemberDirectory(memberDirectory: string): Promise<void> {
  const paths = memberPaths(memberDirectory);
  for (const directory of [paths.dataDirectory, stagingDirectoryPath(paths)]) await killLeftoverServer(directory);
  // The initdb or cp of a killed supervisor may still be writing.
  await rm(memberDirectory, { recursive: true, force: true, maxRetries: 5 });
}
