// The crash-safe swap of the members' data at the end of a point-in-time restore. A marker file is written before the
// swap and removed after it; if the marker exists at the next start, the swap is rolled back.

import { basename, join } from 'node:path';
import type { MemberId } from '@understudy/core/cluster';
import { choosePostgresOsAccount, makePrivateDirectory, syncDirectory } from '@understudy/os';
import { existsSync, readdirSync, readFileSync, renameSync, rmSync, statSync } from '@understudy/os/fs';
import { writeFileDurably } from '@understudy/store';
import { ensureTraversableDirectory } from './directory.ts';
import { transferWalLocations } from './other-disks.ts';
import { type ClusterPaths, upgradePaths } from './paths.ts';

type SwapPaths = Pick<ClusterPaths, 'swapMarker' | 'members' | 'state' | 'preRestore'>;

/** Uses only the last name in the marker. The cluster may have been moved, and root must not take a path on trust. */
function readPreviousDataDirectory(marker: string, preRestore: string): string {
  return join(preRestore, basename(readFileSync(marker, 'utf8')));
}

/** The restored member directory, which replaces all existing member directories. */
export interface RestoredMemberDirectory {
  readonly id: MemberId;
  readonly directory: string;
}

/**
 * Saves all member directories and a copy of the state file in `previousDataDirectory`, then moves `replacement` into
 * the emptied members directory. The cluster directory must be locked. Until `commitDataSwap` is called,
 * `rollBackDataSwap` can undo the swap, even after a crash. `previousDataDirectory` must be an entry of `preRestore`.
 */
export async function beginDataSwap(
  { swapMarker, members, state }: SwapPaths,
  replacement: RestoredMemberDirectory,
  previousDataDirectory: string,
): Promise<void> {
  // The loss of this directory may be the reason for the restore.
  if (!existsSync(members)) await ensureTraversableDirectory(members);
  await ensureTraversableDirectory(previousDataDirectory);
  await writeFileDurably(join(previousDataDirectory, 'state.json'), readFileSync(state, 'utf8'));
  await writeFileDurably(swapMarker, previousDataDirectory);
  renameSync(members, join(previousDataDirectory, 'members'));
  await ensureTraversableDirectory(members);
  renameSync(replacement.directory, join(members, replacement.id));
}

/** The name of the marker from the commit until the new data has the members' WAL locations. */
const committedMarkerPath = (swapMarker: string): string => `${swapMarker}.committed`;

/** Makes the swap permanent. `finishDataSwap` must follow. */
export async function commitDataSwap({ swapMarker }: Pick<ClusterPaths, 'swapMarker'>): Promise<void> {
  renameSync(swapMarker, committedMarkerPath(swapMarker));
  // Make the rename durable. If the marker reappeared after a power failure, the next start would roll the swap back
  // and discard everything written since.
  await syncDirectory(join(swapMarker, '..'));
}

/** Completes a committed swap, also after a crash, if there is one. The cluster directory must be locked. */
export async function finishDataSwap({ swapMarker, members, preRestore }: SwapPaths): Promise<void> {
  const marker = committedMarkerPath(swapMarker);
  if (!existsSync(marker)) return;
  const previousMembers = join(readPreviousDataDirectory(marker, preRestore), 'members');
  await transferWalLocations(previousMembers, members);
  // An unconfirmed upgrade can still be rolled back, unless the member's directory was on another disk.
  for (const id of existsSync(previousMembers) ? readdirSync(previousMembers) : []) {
    const { previous } = upgradePaths(join(previousMembers, id));
    if (!existsSync(previous) || statSync(join(previousMembers, id)).dev !== statSync(members).dev) continue;
    await makePrivateDirectory(await choosePostgresOsAccount(), join(members, id));
    renameSync(previous, upgradePaths(join(members, id)).previous);
  }
  rmSync(marker);
}

/**
 * Undoes an uncommitted swap: deletes the swapped-in data, and puts back the previous member directories and state
 * file. Does nothing if there is no uncommitted swap. The cluster directory must be locked.
 */
export async function rollBackDataSwap({ swapMarker, members, state, preRestore }: SwapPaths): Promise<void> {
  if (!existsSync(swapMarker)) return;
  const previousDataDirectory = readPreviousDataDirectory(swapMarker, preRestore);
  const savedMembersDirectory = join(previousDataDirectory, 'members');
  if (existsSync(savedMembersDirectory)) {
    rmSync(members, { recursive: true, force: true });
    renameSync(savedMembersDirectory, members);
  }
  await writeFileDurably(state, readFileSync(join(previousDataDirectory, 'state.json'), 'utf8'));
  rmSync(swapMarker);
  rmSync(previousDataDirectory, { recursive: true, force: true });
}
