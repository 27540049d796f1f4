// The cutover file, through which `understudy cluster finish-import` signals a running import. An import started with
// `up --from …
// --follow` keeps replicating from its source server until the user requests the cutover to the new cluster. The
// cluster's API is not running yet at that point, so `understudy cluster finish-import` makes the request by removing
// or renaming the file.

import { existsSync, readFileSync, renameSync, rmSync, writeFileSync } from '@understudy/os/fs';
import type { ImportCutoverCommand } from '@understudy/postgres/datadir';
import type { ClusterPaths } from './paths.ts';

type ImportCutoverPaths = Pick<ClusterPaths, 'importCutoverFile'>;

const forcedCutoverPath = ({ importCutoverFile }: ImportCutoverPaths): string => `${importCutoverFile}.as-it-is`;
const dryRunPath = ({ importCutoverFile }: ImportCutoverPaths, isForced: boolean): string =>
  `${importCutoverFile}.dry-run${isForced ? '-forced' : ''}`;
const findDryRunFile = (paths: ImportCutoverPaths): string | undefined =>
  [dryRunPath(paths, false), dryRunPath(paths, true)].find(path => existsSync(path));

/**
 * Returns what the import should do now:
 *
 * - `follow` (keep replicating) if the cutover file exists.
 * - `force-switch` (cut over, even if data is lost) if the file was renamed.
 * - `switch` (cut over normally) if the file was removed.
 *
 * A dry run reads as the request that it checks; see `isImportCutoverDryRun`.
 */
export function readImportCutoverRequest(paths: ImportCutoverPaths): ImportCutoverCommand {
  if (existsSync(paths.importCutoverFile)) return 'follow';
  return existsSync(forcedCutoverPath(paths)) || existsSync(dryRunPath(paths, true)) ? 'force-switch' : 'switch';
}

/** True if the pending request is a dry run. The import answers it with `writeImportCutoverFile`. */
export function isImportCutoverDryRun(paths: ImportCutoverPaths): boolean {
  return findDryRunFile(paths) !== undefined;
}

/**
 * Writes two lines to the cutover file: the source server's name, and the reason why the last cutover request was
 * refused. The write is atomic, because `understudy cluster finish-import` polls the file.
 */
export function writeImportCutoverFile(paths: ImportCutoverPaths, server: string, refusalReason: string): void {
  // Reusing the request's file ends that request in the same step, so it cannot change the meaning of another one.
  const forced = forcedCutoverPath(paths);
  const draft = findDryRunFile(paths) ?? (existsSync(forced) ? forced : `${paths.importCutoverFile}.new`);
  writeFileSync(draft, `${server}\n${refusalReason.replaceAll('\n', ' ')}\n`, { mode: 0o600 });
  renameSync(draft, paths.importCutoverFile);
}

/**
 * Returns the source server's name, and the reason why the last cutover request was refused (empty if none was
 * refused).
 */
export function readImportCutoverFile({ importCutoverFile }: ImportCutoverPaths): {
  readonly server: string;
  readonly why: string;
} {
  const [server = '', why = ''] = readFileSync(importCutoverFile, 'utf8').split('\n');
  return { server, why };
}

export function requestImportCutover(
  paths: ImportCutoverPaths,
  request: Exclude<ImportCutoverCommand, 'follow'>,
  isDryRun = false,
): void {
  if (isDryRun) renameSync(paths.importCutoverFile, dryRunPath(paths, request === 'force-switch'));
  else if (request === 'switch') rmSync(paths.importCutoverFile);
  else renameSync(paths.importCutoverFile, forcedCutoverPath(paths));
}

/**
 * Removes the cutover file under all its names. Called once the import has stopped replicating.
 */
export function removeImportCutoverFiles(paths: ImportCutoverPaths): void {
  rmSync(paths.importCutoverFile, { force: true });
  for (const path of [forcedCutoverPath(paths), dryRunPath(paths, false), dryRunPath(paths, true)])
    rmSync(path, { force: true });
}
