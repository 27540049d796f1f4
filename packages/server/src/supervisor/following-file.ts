// The file through which `understudy switch` communicates with an import that follows its source server. The import has no API yet, so the command removes or renames the file to request the switch.

import { existsSync, readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import type { FollowWish } from '../postgres/follow-source.ts';
import type { ClusterPaths } from './paths.ts';

export type CopyPaths = Pick<ClusterPaths, 'following'>;

const asItIs = ({ following }: CopyPaths): string => `${following}.as-it-is`;

/** Returns the current request: keep following if the file exists, switch with possible data loss if it was renamed, and switch normally if it was removed. */
export function wishIn(paths: CopyPaths): FollowWish {
  if (existsSync(paths.following)) return 'follow';
  return existsSync(asItIs(paths)) ? 'switch-as-it-is' : 'switch';
}

/** Records the followed server and why the last switch was refused. The write is atomic, because `switch` polls this file. */
export function noteFollowing({ following }: CopyPaths, server: string, why: string): void {
  writeFileSync(`${following}.new`, `${server}\n${why}\n`, { mode: 0o600 });
  renameSync(`${following}.new`, following);
}

export function readFollowing({ following }: CopyPaths): { readonly server: string; readonly why: string } {
  const [server = '', why = ''] = readFileSync(following, 'utf8').split('\n');
  return { server, why };
}

export function wishSwitch(paths: CopyPaths, wish: Exclude<FollowWish, 'follow'>): void {
  if (wish === 'switch') rmSync(paths.following);
  else renameSync(paths.following, asItIs(paths));
}

/** Removes both files once the import no longer follows. */
export function forgetFollowing(paths: CopyPaths): void {
  rmSync(paths.following, { force: true });
  rmSync(asItIs(paths), { force: true });
}
