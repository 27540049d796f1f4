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
import type { ConfigFile } from './file.ts';

const PATH_TYPES = new Set<unknown>(['path', 'absolutePath', 'keyFile']);

/** Lists the settings that a file's content has. */
export function listFileEntries(content: object): (readonly [string, unknown])[] {
  return SETTING_KEYS.map(key => [key, getSetting(content, key)] as const).filter(([, value]) => value !== undefined);
}

/** Returns the file's content with its paths resolved against its directory, or against `cwd` if it is a pipe. */
export function resolveFilePaths({ path, content }: ConfigFile, cwd: string): Record<string, unknown> {
  const directory = /^\/(dev\/(fd\/|stdin)|proc\/)/.test(path) ? cwd : dirname(path);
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
