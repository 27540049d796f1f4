// The cutover file, through which `understudy switch` signals a running import. An import started with `up --from …
// --follow` keeps replicating from its source server until the user requests the cutover to the new cluster. The
// cluster's API is not running yet at that point, so `understudy switch` makes the request by removing or renaming the
// file.

import { existsSync, readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import type { ImportCutoverCommand } from '../postgres/datadir/import-streaming.ts';
import type { ClusterPaths } from './paths.ts';

export type ImportCutoverPaths = Pick<ClusterPaths, 'importCutoverFile'>;

const forcedCutoverPath = ({ importCutoverFile }: ImportCutoverPaths): string => `${importCutoverFile}.as-it-is`;

/**
 * Returns what the import should do now:
 *
 * - `follow` (keep replicating) if the cutover file exists.
 * - `force-switch` (cut over, even if data is lost) if the file was renamed.
 * - `switch` (cut over normally) if the file was removed.
 */
export function readImportCutoverRequest(paths: ImportCutoverPaths): ImportCutoverCommand {
  if (existsSync(paths.importCutoverFile)) return 'follow';
  return existsSync(forcedCutoverPath(paths)) ? 'force-switch' : 'switch';
}

/**
 * Writes two lines to the cutover file: the source server's name, and the reason why the last cutover request was
 * refused. The write is atomic, because `understudy switch` polls the file.
 */
export function writeImportCutoverFile(
  { importCutoverFile }: ImportCutoverPaths,
  server: string,
  refusalReason: string,
): void {
  writeFileSync(`${importCutoverFile}.new`, `${server}\n${refusalReason}\n`, { mode: 0o600 });
  renameSync(`${importCutoverFile}.new`, importCutoverFile);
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
): void {
  if (request === 'switch') rmSync(paths.importCutoverFile);
  else renameSync(paths.importCutoverFile, forcedCutoverPath(paths));
}

/**
 * Removes the cutover file under both its normal name and its name for a forced cutover. Called once the import has
 * stopped replicating.
 */
export function removeImportCutoverFiles(paths: ImportCutoverPaths): void {
  rmSync(paths.importCutoverFile, { force: true });
  rmSync(forcedCutoverPath(paths), { force: true });
}
