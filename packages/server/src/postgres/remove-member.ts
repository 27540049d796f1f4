import { rm } from 'node:fs/promises';
import { fenceServer } from './fence.ts';
import { memberPaths, stagingDirectoryPath } from './layout.ts';

const KILL_TIMEOUT_MS = 10_000;

/** Kills any server that is still running in this directory, such as one that outlived a killed command while building it. Throws `fence-incomplete`. */
export async function killLeftoverServer(directory: string): Promise<void> {
  await fenceServer(directory, KILL_TIMEOUT_MS);
}

/** Deletes a member's directory, complete or not, after killing any server that is still running there. Throws `fence-incomplete`. */
export async function removeMemberDirectory(memberDirectory: string): Promise<void> {
  const paths = memberPaths(memberDirectory);
  for (const directory of [paths.dataDirectory, stagingDirectoryPath(paths)]) await killLeftoverServer(directory);
  await rm(memberDirectory, { recursive: true, force: true });
}
