import { rm } from 'node:fs/promises';
import { fenceServer } from './fence.ts';
import { memberPaths, unfinishedDirectory } from './layout.ts';

const FENCE_DEADLINE_MS = 10_000;

/** Kills any server that is still running in this directory, such as one that outlived a killed command while building it. Throws `fence-incomplete`. */
export async function endUnfinished(directory: string): Promise<void> {
  await fenceServer(directory, FENCE_DEADLINE_MS);
}

/** Deletes a member's directory, complete or not, after killing any server that is still running there. Throws `fence-incomplete`. */
export async function removeMember(memberDirectory: string): Promise<void> {
  const paths = memberPaths(memberDirectory);
  for (const directory of [paths.dataDirectory, unfinishedDirectory(paths)]) await endUnfinished(directory);
  await rm(memberDirectory, { recursive: true, force: true });
}
