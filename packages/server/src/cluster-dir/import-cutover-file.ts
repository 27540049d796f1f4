// The cutover file, through which `understudy cluster finish-import` signals an import that follows its source server.
// The cluster's API is not running yet, so the command makes a request by renaming the file. The import answers a dry
// run or a refused request by writing the file again.

import { existsSync, readFileSync, renameSync, rmSync, writeFileSync } from '@understudy/os/fs';
import type { ImportCutoverCommand } from '@understudy/postgres/datadir';
import type { ClusterPaths } from './paths.ts';

type ImportCutoverPaths = Pick<ClusterPaths, 'importCutoverFile'>;

export interface ImportCutoverRequest {
  readonly command: Exclude<ImportCutoverCommand, 'follow'>;
  readonly isDryRun: boolean;
}

export interface ImportCutoverAnswer {
  /** The source server's name. */
  readonly server: string;
  /** The reason why the last request was refused, or an empty text. */
  readonly why: string;
  /** True if the command `confirmed-switch` would succeed. */
  readonly needsConfirmation: boolean;
}

const REQUESTS: readonly ImportCutoverRequest[] = (['switch', 'confirmed-switch', 'force-switch'] as const).flatMap(
  command => [false, true].map(isDryRun => ({ command, isDryRun })),
);

const requestPath = ({ importCutoverFile }: ImportCutoverPaths, { command, isDryRun }: ImportCutoverRequest): string =>
  `${importCutoverFile}.${command}${isDryRun ? '.dry-run' : ''}`;

/** Returns the request that awaits its answer, or null. */
export function readImportCutoverRequest(paths: ImportCutoverPaths): ImportCutoverRequest | null {
  if (existsSync(paths.importCutoverFile)) return null;
  return REQUESTS.find(request => existsSync(requestPath(paths, request))) ?? null;
}

/** The write is atomic, because `understudy cluster finish-import` polls the file. */
export function writeImportCutoverFile(paths: ImportCutoverPaths, answer: ImportCutoverAnswer): void {
  // Reusing the request's file ends that request in the same step, so it cannot change the meaning of another one.
  const request = readImportCutoverRequest(paths);
  const draft = request === null ? `${paths.importCutoverFile}.new` : requestPath(paths, request);
  const lines = [answer.server, answer.why.replaceAll('\n', ' '), answer.needsConfirmation ? 'confirm' : ''];
  writeFileSync(draft, `${lines.join('\n')}\n`, { mode: 0o600 });
  renameSync(draft, paths.importCutoverFile);
}

export function readImportCutoverFile({ importCutoverFile }: ImportCutoverPaths): ImportCutoverAnswer {
  const [server = '', why = '', flag] = readFileSync(importCutoverFile, 'utf8').split('\n');
  return { server, why, needsConfirmation: flag === 'confirm' };
}

export function requestImportCutover(paths: ImportCutoverPaths, request: ImportCutoverRequest): void {
  renameSync(paths.importCutoverFile, requestPath(paths, request));
}

/** Removes the cutover file under all its names. Called once the import has stopped replicating. */
export function removeImportCutoverFiles(paths: ImportCutoverPaths): void {
  rmSync(paths.importCutoverFile, { force: true });
  for (const request of REQUESTS) rmSync(requestPath(paths, request), { force: true });
}
