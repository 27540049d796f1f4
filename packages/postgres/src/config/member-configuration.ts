// Reads and copies all configuration of one data directory, with the files that it includes.

import { dirname, join, relative, resolve } from 'node:path';
import type { PostgresSettings } from '@understudy/core/cluster';
import {
  chownToAccount,
  isAccessible,
  makePrivateDirectory,
  nullIfMissing,
  type OsAccount,
  readIfExists,
  syncTree,
} from '@understudy/os';
import { copyFile, readdir, rm, stat } from '@understudy/os/fs';
import type { MemberPaths } from '../formats/layout.ts';
import { parseAutoConf } from './auto-conf.ts';

export interface MemberConfiguration {
  /** The values that win, by lower-case name. Those of understudy.conf are missing; each version gets its own. */
  readonly settings: PostgresSettings;
  /** The absolute paths of the included files and directories, which need not exist. */
  readonly paths: ReadonlySet<string>;
}

/** Reads the files in PostgreSQL's order (ParseConfigFp in guc-file.l), each only once. */
export async function readMemberConfiguration(dataDirectory: string): Promise<MemberConfiguration> {
  const settings: Record<string, string> = {};
  const paths = new Set([resolve(dataDirectory, 'understudy.conf')]);
  const read = async (file: string): Promise<void> => {
    if (paths.has(file)) return;
    paths.add(file);
    const lines = (await readIfExists(file)).split('\n');
    for (const [name, value] of lines.flatMap(line => Object.entries(parseAutoConf(line)))) {
      const path = resolve(dirname(file), value);
      if (name === 'include' || name === 'include_if_exists') await read(path);
      else if (name === 'include_dir') {
        paths.add(path);
        const entries = (await readdir(path).catch(nullIfMissing)) ?? [];
        for (const entry of entries.filter(each => /^[^.].*\.conf$/.test(each)).sort()) await read(join(path, entry));
      } else settings[name] = value;
    }
  };
  for (const name of ['postgresql.conf', 'postgresql.auto.conf']) await read(resolve(dataDirectory, name));
  return { settings, paths };
}

/** Copies the settings, access rules and certificates in `from`, except for understudy.conf. Links are followed. */
export async function copyMemberConfiguration(account: OsAccount | null, from: string, to: string): Promise<void> {
  const included = [...(await readMemberConfiguration(from)).paths].map(path => relative(from, path));
  const others = (await readdir(from)).filter(name => /\.(conf|crt|key|pem|crl)$/.test(name));
  for (const name of new Set([...included, ...others])) {
    if (name === 'understudy.conf' || name.startsWith('..')) continue;
    const entry = await stat(join(from, name)).catch(nullIfMissing);
    if (entry === null) continue;
    const folders = (entry.isDirectory() ? name : dirname(name)).split('/');
    for (const i of folders.keys()) await makePrivateDirectory(account, join(to, ...folders.slice(0, i + 1)));
    if (entry.isDirectory()) continue;
    await rm(join(to, name), { force: true });
    await copyFile(join(from, name), join(to, name));
    await chownToAccount(account, join(to, name));
  }
}

const savedDirectory = ({ memberDirectory }: MemberPaths): string => join(memberDirectory, 'saved-configuration');

/** Durably keeps the configuration for the member's next data directory, which would otherwise have its source's. */
export async function saveConfiguration(account: OsAccount | null, paths: MemberPaths): Promise<void> {
  await removeSavedConfiguration(paths);
  await makePrivateDirectory(account, savedDirectory(paths));
  await copyMemberConfiguration(account, paths.dataDirectory, savedDirectory(paths));
  await syncTree(savedDirectory(paths));
}

/** Replaces the configuration in `staging` with the saved one, if there is one. */
export async function applySavedConfiguration(
  account: OsAccount | null,
  paths: MemberPaths,
  staging: string,
): Promise<void> {
  if (!(await isAccessible(savedDirectory(paths)))) return;
  // A file that only the source has, as in an included directory, must not apply here.
  for (const path of (await readMemberConfiguration(staging)).paths) {
    const isOwn = !/^(\.\.|understudy)/.test(relative(staging, path));
    if (isOwn && (await stat(path).catch(nullIfMissing))?.isFile()) await rm(path);
  }
  await copyMemberConfiguration(account, savedDirectory(paths), staging);
}

export const removeSavedConfiguration = (paths: MemberPaths): Promise<void> =>
  rm(savedDirectory(paths), { recursive: true, force: true });
