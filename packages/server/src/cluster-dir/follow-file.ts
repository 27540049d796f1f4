// The follow file, through which `understudy switch` signals a running import. The import replicates from (follows) its
// source server until the user requests the switch, that is, the cutover to the new cluster. The import has no API yet,
// so the command makes that request by removing or renaming the file.

import { existsSync, readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import type { CutoverCommand } from '../postgres/datadir/follow-source.ts';
import type { ClusterPaths } from './paths.ts';

export type FollowFilePaths = Pick<ClusterPaths, 'followFile'>;

const forcedSwitchPath = ({ followFile }: FollowFilePaths): string => `${followFile}.as-it-is`;

/**
 * Returns the current request: keep following if the file exists, switch with possible data loss if it was renamed, and
 * switch normally if it was removed.
 */
export function readFollowCommand(paths: FollowFilePaths): CutoverCommand {
  if (existsSync(paths.followFile)) return 'follow';
  return existsSync(forcedSwitchPath(paths)) ? 'force-switch' : 'switch';
}

/**
 * Writes the source server's name and the reason why the last switch was refused. The write is atomic, because
 * `understudy switch` polls this file.
 */
export function writeFollowFile({ followFile }: FollowFilePaths, server: string, refusalReason: string): void {
  writeFileSync(`${followFile}.new`, `${server}\n${refusalReason}\n`, { mode: 0o600 });
  renameSync(`${followFile}.new`, followFile);
}

export function readFollowFile({ followFile }: FollowFilePaths): { readonly server: string; readonly why: string } {
  const [server = '', why = ''] = readFileSync(followFile, 'utf8').split('\n');
  return { server, why };
}

export function requestImportSwitch(paths: FollowFilePaths, request: Exclude<CutoverCommand, 'follow'>): void {
  if (request === 'switch') rmSync(paths.followFile);
  else renameSync(paths.followFile, forcedSwitchPath(paths));
}

/** Removes the follow file and its renamed form, once the import has stopped replicating. */
export function removeFollowFiles(paths: FollowFilePaths): void {
  rmSync(paths.followFile, { force: true });
  rmSync(forcedSwitchPath(paths), { force: true });
}
