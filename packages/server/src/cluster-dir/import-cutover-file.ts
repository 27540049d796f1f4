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
  /** The databases and tables (`database.schema.table`) whose writes do not refuse the cutover. */
  readonly ignored?: readonly string[];
  /** The rules that take the place of the source's. An empty text means none. */
  readonly accessRules?: string | null;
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

const ignoredPath = ({ importCutoverFile }: ImportCutoverPaths): string => `${importCutoverFile}.ignored`;
const rulesPath = ({ importCutoverFile }: ImportCutoverPaths): string => `${importCutoverFile}.rules`;

/** Returns the request that awaits its answer, or null. */
export function readImportCutoverRequest(paths: ImportCutoverPaths): ImportCutoverRequest | null {
  if (existsSync(paths.importCutoverFile)) return null;
  const request = REQUESTS.find(each => existsSync(requestPath(paths, each)));
  if (request === undefined) return null;
  const text = existsSync(ignoredPath(paths)) ? readFileSync(ignoredPath(paths), 'utf8') : '';
  const accessRules = existsSync(rulesPath(paths)) ? readFileSync(rulesPath(paths), 'utf8') : null;
  return { ...request, accessRules, ignored: text.split('\0').filter(name => name !== '') };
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
  writeFileSync(ignoredPath(paths), (request.ignored ?? []).join('\0'), { mode: 0o600 });
  if (typeof request.accessRules === 'string') writeFileSync(rulesPath(paths), request.accessRules, { mode: 0o600 });
  else rmSync(rulesPath(paths), { force: true });
  renameSync(paths.importCutoverFile, requestPath(paths, request));
}

/** Removes the cutover file under all its names. Called once the import has stopped replicating. */
export function removeImportCutoverFiles(paths: ImportCutoverPaths): void {
  rmSync(paths.importCutoverFile, { force: true });
  for (const path of [ignoredPath(paths), rulesPath(paths)]) rmSync(path, { force: true });
  for (const request of REQUESTS) rmSync(requestPath(paths, request), { force: true });
}
