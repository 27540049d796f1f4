// The cutover file, through which `understudy switch` signals a running import. An import started with `up --from … --follow` keeps replicating from its source server until the user requests the cutover to the new cluster. The cluster's API is not running yet at that point, so `understudy switch` makes the request by removing or renaming the file.

import { existsSync, readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import type { CutoverCommand } from '../postgres/datadir/follow-source.ts';
import type { ClusterPaths } from './paths.ts';

export type FollowFilePaths = Pick<ClusterPaths, 'followFile'>;

const forcedSwitchPath = ({ followFile }: FollowFilePaths): string => `${followFile}.as-it-is`;

/**
 * Returns what the import should do now:
 *
 * - `follow` (keep replicating) if the cutover file exists.
 * - `force-switch` (cut over, even if data is lost) if the file was renamed.
 * - `switch` (cut over normally) if the file was removed.
 */
export function readFollowCommand(paths: FollowFilePaths): CutoverCommand {
  if (existsSync(paths.followFile)) return 'follow';
  return existsSync(forcedSwitchPath(paths)) ? 'force-switch' : 'switch';
}

/** Writes two lines to the cutover file: the source server's name, and the reason why the last cutover request was refused. The write is atomic, because `understudy switch` polls the file. */
export function writeFollowFile({ followFile }: FollowFilePaths, server: string, refusalReason: string): void {
  writeFileSync(`${followFile}.new`, `${server}\n${refusalReason}\n`, { mode: 0o600 });
  renameSync(`${followFile}.new`, followFile);
}

/** Returns the source server's name, and the reason why the last cutover request was refused (empty if none was refused). */
export function readFollowFile({ followFile }: FollowFilePaths): { readonly server: string; readonly why: string } {
  const [server = '', why = ''] = readFileSync(followFile, 'utf8').split('\n');
  return { server, why };
}

export function requestImportSwitch(paths: FollowFilePaths, request: Exclude<CutoverCommand, 'follow'>): void {
  if (request === 'switch') rmSync(paths.followFile);
  else renameSync(paths.followFile, forcedSwitchPath(paths));
}

/** Removes the cutover file under both its normal name and its name for a forced cutover. Called once the import has stopped replicating. */
export function removeFollowFiles(paths: FollowFilePaths): void {
  rmSync(paths.followFile, { force: true });
  rmSync(forcedSwitchPath(paths), { force: true });
}
