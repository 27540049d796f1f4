// Merges flags, environment variables, the configuration file and defaults into validated settings, and records where
// each value came from.

import { didYouMean, type Settings, UnderstudyError } from '@understudy/core/cluster';
import { describeSettings, parseSettings, type SettingsIssue } from '@understudy/core/schemas';
import { settingsFromEnvironment, toEnvironmentVariableName } from './environment.ts';
import { type ConfigFile, readConfigFile } from './file.ts';

export type SettingSource = 'flag' | 'environment' | 'file';

export interface SettingsInput {
  /** Values from the command line, by setting key. Flags that were not given are absent or undefined. */
  readonly flags: Readonly<Record<string, unknown>>;
  readonly env: Readonly<Record<string, string | undefined>>;
  readonly cwd: string;
  /** The command's name, for error messages. */
  readonly command: string;
  /** Value of --config. */
  readonly configPath: string | null;
}

export interface LoadedSettings {
  readonly settings: Settings;
  /**
   * The source of each setting that was given explicitly. Settings left at their default are absent. The distinction
   * matters when a port is in use: an explicitly set port causes an error, while a default port is replaced by the next
   * free one.
   */
  readonly sources: ReadonlyMap<string, SettingSource>;
  readonly configPath: string | null;
}

/**
 * Loads the settings. Flags override the environment, which overrides the file, which overrides the defaults. Throws
 * `bad-option`, `unknown-key` or `bad-config`. The file is read unless `givenFile` is passed.
 */
export async function loadSettings(input: SettingsInput, givenFile?: ConfigFile | null): Promise<LoadedSettings> {
  const file = givenFile === undefined ? await readSettingsFile(input) : givenFile;
  const merged: Record<string, unknown> = structuredClone(file?.content ?? {});
  const sources = new Map<string, SettingSource>();
  recordFileKeys(merged, '', sources);
  for (const [key, value] of settingsFromEnvironment(input.env)) setKey(merged, sources, key, value, 'environment');
  for (const [key, value] of Object.entries(input.flags)) {
    if (value !== undefined) setKey(merged, sources, key, value, 'flag');
  }
  const result = parseSettings(merged);
  if (!result.ok) throw toSettingsError(result.issues[0]!, sources, file, input.command);
  return { settings: result.settings, sources, configPath: file?.path ?? null };
}

/**
 * Reads the file that the flag or the environment names, or else the default file if it exists. Throws `bad-config`.
 */
export async function readSettingsFile({ cwd, configPath, env }: SettingsInput): Promise<ConfigFile | null> {
  return await readConfigFile(cwd, configPath ?? (env['UNDERSTUDY_CONFIG'] || null));
}

function recordFileKeys(
  object: Readonly<Record<string, unknown>>,
  prefix: string,
  sources: Map<string, SettingSource>,
): void {
  for (const [name, value] of Object.entries(object)) {
    if (isSettingsGroup(value)) recordFileKeys(value, `${prefix}${name}.`, sources);
    else sources.set(`${prefix}${name}`, 'file');
  }
}

function setKey(
  target: Record<string, unknown>,
  sources: Map<string, SettingSource>,
  key: string,
  value: unknown,
  source: SettingSource,
): void {
  const [topLevelKey, nestedKey] = key.split('.') as [string, string | undefined];
  if (nestedKey === undefined) target[topLevelKey] = value;
  else {
    const group = target[topLevelKey];
    target[topLevelKey] = { ...(isSettingsGroup(group) ? group : {}), [nestedKey]: value };
  }
  sources.set(key, source);
}

function isSettingsGroup(value: unknown): value is Record<string, unknown> {
  return typeof value === 'object' && value !== null && !Array.isArray(value);
}

function toSettingsError(
  issue: SettingsIssue,
  sources: ReadonlyMap<string, SettingSource>,
  file: ConfigFile | null,
  command: string,
): UnderstudyError {
  const { key } = issue;
  const path = file?.path ?? 'the configuration';
  if (issue.kind === 'unknown-key')
    return new UnderstudyError('unknown-key', { key, path, hint: didYouMean(key, knownKeys()) });
  switch (sources.get(key)) {
    case 'flag':
      return new UnderstudyError('bad-option', { option: toFlagName(key), why: issue.message, command });
    case 'environment':
      return new UnderstudyError('bad-option', { option: toEnvironmentVariableName(key), why: issue.message, command });
    case 'file':
    case undefined:
      return new UnderstudyError('bad-config', { path, why: `${key} ${issue.message}` });
  }
}

/** The keys of all settings, and the names of their groups. */
function knownKeys(): ReadonlySet<string> {
  return new Set(describeSettings().flatMap(({ key }) => (key.includes('.') ? [key, key.split('.')[0]!] : [key])));
}

/** Returns the flag of a setting: `httpPort` becomes --http-port, and `tls.cert` becomes --tls-cert. */
export function toFlagName(key: string): string {
  // The flag is --postgres, but the setting is named `postgresMajor`, because in a file `postgres` is the group of
  // PostgreSQL's own settings.
  if (key === 'postgresMajor') return '--postgres';
  return `--${key.replaceAll('.', '-').replaceAll(/[A-Z]/g, letter => `-${letter.toLowerCase()}`)}`;
}
