// The file through which `restore` asks the supervisor to restart the cluster after stopping it. The restart happens in the same process, so it keeps its options, environment and service manager.

import { existsSync, rmSync, writeFileSync } from 'node:fs';
import { pause } from '../waiting.ts';
import { lockHolder } from './lock.ts';
import type { ClusterPaths } from './paths.ts';

/** Ample, since swapping the data only takes a few renames. */
const FREE_LIMIT_MS = 60_000;
const POLL_MS = 20;

type Paths = Pick<ClusterPaths, 'restoring' | 'startAgain'>;

/** Requests that the cluster restart after its next stop, once the restore has finished or failed. */
export function wishStartAgain({ startAgain }: Paths): void {
  writeFileSync(startAgain, '', { mode: 0o600 });
}

/** Removes a restart request, such as one left by a supervisor that was killed before it could restart. */
export function forgetStartAgain({ startAgain }: Paths): void {
  rmSync(startAgain, { force: true });
}

/** Returns true if the cluster that has just stopped should restart. In that case it first waits for the restore to release the data. */
export async function isToStartAgain(paths: Paths, signal: AbortSignal): Promise<boolean> {
  if (!existsSync(paths.startAgain)) return false;
  const end = performance.now() + FREE_LIMIT_MS;
  while (lockHolder(paths.restoring) !== null && !signal.aborted && performance.now() < end) await pause(POLL_MS);
  forgetStartAgain(paths);
  return !signal.aborted;
}
