// Replaces the data directory of one member whose server is stopped.

import { isAccessible, type OsAccount, syncDirectory } from '@understudy/os';
import { rename, rm } from '@understudy/os/fs';
import { copySettingsFiles } from '@understudy/postgres/config';
import { saveWalLocation, transferWalLocation } from '@understudy/postgres/datadir';
import { memberPaths } from '@understudy/postgres/formats';
import { fenceServer, moveTablespacesAside } from '@understudy/postgres/instance';

const FENCE_TIMEOUT_MS = 10_000;

/** Returns where a member holds the data of the restore that begins `timeline`, and the data from before it. */
export function restorePaths(
  memberDirectory: string,
  timeline: number,
): { readonly restored: string; readonly previous: string } {
  const { dataDirectory } = memberPaths(memberDirectory);
  return { restored: `${dataDirectory}.restored-${timeline}`, previous: `${dataDirectory}.before-restore-${timeline}` };
}

/**
 * Makes the restored data the member's data directory, and keeps the previous one. After an interruption, calling this
 * again completes the swap.
 */
export async function swapInMemberData(
  account: OsAccount | null,
  memberDirectory: string,
  timeline: number,
): Promise<void> {
  const paths = memberPaths(memberDirectory);
  const { dataDirectory } = paths;
  const { restored, previous } = restorePaths(memberDirectory, timeline);
  if (await isAccessible(dataDirectory)) {
    await fenceServer(dataDirectory, FENCE_TIMEOUT_MS);
    // The configuration may have changed since the data was staged, and the restore must not change who may connect.
    await copySettingsFiles(account, dataDirectory, restored);
    await rename(dataDirectory, previous);
  }
  await transferWalLocation(account, { ...paths, dataDirectory: previous }, paths, restored);
  await rename(restored, dataDirectory);
  await syncDirectory(memberDirectory);
}

/**
 * Leaves the member without a data directory, so that its agent clones the primary. The agent deletes the previous data
 * once the clone is verified (see agent/actions/repair.ts).
 */
export async function setMemberDataAside(memberDirectory: string, isOnlyMemberOnHost: boolean): Promise<void> {
  const paths = memberPaths(memberDirectory);
  const { dataDirectory } = paths;
  if (!(await isAccessible(dataDirectory))) return;
  await fenceServer(dataDirectory, FENCE_TIMEOUT_MS);
  await saveWalLocation(paths);
  await rm(`${dataDirectory}.replaced`, { recursive: true, force: true });
  await moveTablespacesAside(paths, isOnlyMemberOnHost);
  await rename(dataDirectory, `${dataDirectory}.replaced`);
}
