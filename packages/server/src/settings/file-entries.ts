// Lists the settings of a configuration file, and resolves the paths among them.

import { dirname, resolve } from 'node:path';
import {
  getSetting,
  parseArchiveAddress,
  SETTING_KEYS,
  SETTINGS,
  type SettingKey,
  withSettings,
} from '@understudy/core/cluster';
import type { SettingsFile } from './file.ts';

const PATH_TYPES = new Set<unknown>(['path', 'absolutePath', 'keyFile']);

/** Lists the settings that a file's content has. */
export function listFileEntries(content: object): (readonly [string, unknown])[] {
  return SETTING_KEYS.map(key => [key, getSetting(content, key)] as const).filter(([, value]) => value !== undefined);
}

/** Returns where a file's relative paths start: in its directory, or in `cwd` if it is a pipe. */
export const getBaseDirectory = (path: string, cwd: string): string =>
  /^\/(dev\/(fd\/|stdin)|proc\/)/.test(path) ? cwd : dirname(path);

/** Returns the file's content with its paths resolved. */
export function resolveFilePaths({ path, content }: SettingsFile, cwd: string): Record<string, unknown> {
  const directory = getBaseDirectory(path, cwd);
  const paths = listFileEntries(content).flatMap(([key, value]) =>
    isPath(key, value) ? [[key, resolve(directory, value)] as const] : [],
  );
  return withSettings(content, paths);
}

function isPath(key: string, value: unknown): value is string {
  if (typeof value !== 'string' || value === '' || !Object.hasOwn(SETTINGS, key)) return false;
  const { type } = SETTINGS[key as SettingKey];
  if (type === 'keyFile' && value === 'none') return false;
  if (type === 'archive' || type === 'origin')
    return value !== 'none' && parseArchiveAddress(value).kind === 'directory';
  return PATH_TYPES.has(type);
}
