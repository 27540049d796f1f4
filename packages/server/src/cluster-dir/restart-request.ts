// The file through which `restore` asks the supervisor to restart the cluster after stopping it. The supervisor
// restarts the cluster without exiting, so its options and environment are preserved and a service manager sees no
// exit.

import { existsSync, rmSync, writeFileSync } from 'node:fs';
import { sleep } from '../waiting.ts';
import { findLockHolderPid } from './lock.ts';
import type { ClusterPaths } from './paths.ts';

/** How long to wait for the restore to swap the data. This is ample, because the swap takes only a few renames. */
const SWAP_TIMEOUT_MS = 60_000;
const POLL_MS = 20;

type Paths = Pick<ClusterPaths, 'restoreLock' | 'restartRequest'>;

/** Requests that the cluster restart after its next stop, once the restore has finished or failed. */
export function requestRestart({ restartRequest }: Paths): void {
  writeFileSync(restartRequest, '', { mode: 0o600 });
}

/** Removes a restart request, such as one left by a supervisor that was killed before it could restart. */
export function clearRestartRequest({ restartRequest }: Paths): void {
  rmSync(restartRequest, { force: true });
}

/**
 * Returns true if the cluster that has just stopped should restart. If a restart was requested, first waits until the
 * `restore` command has released its lock.
 */
export async function waitForRequestedRestart(paths: Paths, signal: AbortSignal): Promise<boolean> {
  if (!existsSync(paths.restartRequest)) return false;
  const deadlineMs = performance.now() + SWAP_TIMEOUT_MS;
  while (findLockHolderPid(paths.restoreLock) !== null && !signal.aborted && performance.now() < deadlineMs)
    await sleep(POLL_MS);
  clearRestartRequest(paths);
  return !signal.aborted;
}
