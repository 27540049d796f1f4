// The restart request: a file that `understudy restore` writes before it stops the cluster, so that the supervisor
// starts the cluster again afterwards. The supervisor process does not exit in between. Its options and environment are
// therefore preserved, and a service manager such as systemd sees no exit.

import { sleep } from '@understudy/os';
import { existsSync, rmSync, writeFileSync } from '@understudy/os/fs';
import { findLockHolderPid } from './lock.ts';
import type { ClusterPaths } from './paths.ts';

/** How long to wait for the restore to swap the data. This is ample, because the swap takes only a few renames. */
const SWAP_TIMEOUT_MS = 60_000;
const POLL_MS = 20;

type Paths = Pick<ClusterPaths, 'restoreLock' | 'restartRequest'>;

/**
 * Asks the supervisor to restart the cluster after the next stop. The restart happens once the restore has finished or
 * failed.
 */
export function requestRestart({ restartRequest }: Paths): void {
  writeFileSync(restartRequest, '', { mode: 0o600 });
}

/**
 * Removes the restart request, if there is one. A supervisor that was killed before restarting the cluster leaves the
 * request behind.
 */
export function clearRestartRequest({ restartRequest }: Paths): void {
  rmSync(restartRequest, { force: true });
}

/**
 * Called after the cluster has stopped. Returns true if the cluster should restart. If a restart was requested, first
 * waits until the `restore` command has released its lock.
 */
export async function waitForRequestedRestart(paths: Paths, signal: AbortSignal): Promise<boolean> {
  if (!existsSync(paths.restartRequest)) return false;
  const deadlineAtMs = performance.now() + SWAP_TIMEOUT_MS;
  while (findLockHolderPid(paths.restoreLock) !== null && !signal.aborted && performance.now() < deadlineAtMs)
    await sleep(POLL_MS);
  clearRestartRequest(paths);
  return !signal.aborted;
}
