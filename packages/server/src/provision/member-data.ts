// Replaces the data directory of one member whose server is stopped.

import { existsSync } from 'node:fs';
import { rename } from 'node:fs/promises';
import { copySettingsFiles } from '../postgres/config/settings-files.ts';
import { memberPaths } from '../postgres/formats/layout.ts';
import { fenceServer } from '../postgres/instance/fence.ts';
import type { OsAccount } from '../postgres/os/account.ts';
import { syncDirectory } from '../postgres/os/files.ts';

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
  const { dataDirectory } = memberPaths(memberDirectory);
  const { restored, previous } = restorePaths(memberDirectory, timeline);
  if (existsSync(dataDirectory)) {
    await fenceServer(dataDirectory, FENCE_TIMEOUT_MS);
    // The configuration may have changed since the data was staged, and the restore must not change who may connect.
    await copySettingsFiles(account, dataDirectory, restored);
    await rename(dataDirectory, previous);
  }
  await rename(restored, dataDirectory);
  await syncDirectory(memberDirectory);
}
