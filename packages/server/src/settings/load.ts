// Merges flags, environment variables, the configuration file and defaults into validated settings, and records where
// each value came from.

import { resolve } from 'node:path';
import {
  didYouMean,
  isServiceSetting,
  SETTING_KEYS,
  type Settings,
  toFlagName,
  UnderstudyError,
  withSettings,
} from '@understudy/core/cluster';
import { parseSettings, type SettingsIssue } from '@understudy/core/schemas';
import { settingsFromEnvironment, toEnvironmentVariableName } from './environment.ts';
import { type ConfigFile, readConfigFile, type SettingsFile } from './file.ts';
import { listFileEntries, resolveFilePaths } from './file-entries.ts';
import { findProjectDirectory } from './project.ts';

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

export interface SourcedSettings {
  readonly settings: Settings;
  /**
   * The source of each setting that was given explicitly. Settings left at their default are absent. The distinction
   * matters when a port is in use: an explicitly set port causes an error, while a default port is replaced by the next
   * free one.
   */
  readonly sources: ReadonlyMap<string, SettingSource>;
}

export interface LoadedSettings extends SourcedSettings {
  readonly configPath: string | null;
  /** Null if there is none, or if the caller has given its content. */
  readonly file: ConfigFile | null;
  /** The directory to which the default `data` is relative. */
  readonly projectDirectory: string;
}

/**
 * Loads the settings. Flags override the environment, which overrides the file, which overrides the defaults. Throws
 * `bad-option`, `unknown-key` or `bad-config`. The file is read unless `givenFile` is passed.
 */
export async function loadSettings(input: SettingsInput, givenFile?: SettingsFile | null): Promise<LoadedSettings> {
  const ownFile = givenFile === undefined ? await readSettingsFile(input) : null;
  const file = givenFile ?? ownFile;
  // On one machine, the rules are a declaration like `roles`, and no setting of a process.
  const { accessRules: _, ...merged }: Record<string, unknown> = file === null ? {} : resolveFilePaths(file, input.cwd);
  const sources = new Map<string, SettingSource>();
  const setKey = (key: string, value: unknown, source: SettingSource): void => {
    Object.assign(merged, withSettings(merged, [[key, value]]));
    sources.set(key, source);
  };
  const projectDirectory = await findBaseDirectory(input);
  const toProjectPath = (path: string): string =>
    projectDirectory === input.cwd ? path : resolve(projectDirectory, path);
  for (const [key] of listFileEntries(merged)) {
    if (isServiceSetting(key))
      throw new UnderstudyError('bad-config', {
        path: file!.path,
        why: `${key} is a setting of a cluster on several machines`,
      });
    sources.set(key, 'file');
  }
  // A command that runs beside a service may inherit its variables.
  for (const [key, value] of settingsFromEnvironment(input.env))
    if (!isServiceSetting(key)) setKey(key, value, 'environment');
  for (const [key, value] of Object.entries(input.flags)) {
    if (value !== undefined) setKey(key, value, 'flag');
  }
  const result = parseSettings(merged);
  if (!result.ok) throw toSettingsError(result.issues, sources, file?.path ?? 'the configuration', input.command);
  const settings = sources.has('data')
    ? result.settings
    : { ...result.settings, data: toProjectPath(result.settings.data) };
  return { settings, sources, configPath: file?.path ?? null, file: ownFile, projectDirectory };
}

/**
 * Reads the file that the flag or the environment names, or else the project's file if it exists. Throws `bad-config`.
 */
export async function readSettingsFile(input: SettingsInput): Promise<ConfigFile | null> {
  return await readConfigFile(await findBaseDirectory(input), getNamedFile(input));
}

const getNamedFile = ({ configPath, env }: SettingsInput): string | null =>
  configPath ?? (env['UNDERSTUDY_CONFIG'] || null);

const findBaseDirectory = async (input: SettingsInput): Promise<string> =>
  getNamedFile(input) === null ? await findProjectDirectory(input.cwd) : input.cwd;

/** Returns one error that names all issues, so that the operator can correct them before the next start. */
export function toSettingsError(
  issues: readonly SettingsIssue[],
  sources: ReadonlyMap<string, SettingSource>,
  path: string,
  command?: string,
): UnderstudyError {
  const nameOf = (key: string): string =>
    sources.get(key) === 'flag'
      ? toFlagName(key)
      : sources.get(key) === 'environment'
        ? toEnvironmentVariableName(key)
        : key;
  const [issue] = issues;
  if (issues.length === 1 && issue?.kind === 'unknown-key')
    return new UnderstudyError('unknown-key', { key: issue.key, path, hint: suggestKey(issue.key) });
  if (issues.length === 1 && issue?.kind === 'bad-value' && command !== undefined && nameOf(issue.key) !== issue.key)
    return new UnderstudyError('bad-option', { option: nameOf(issue.key), why: issue.message, command });
  const sentences = issues.map(each =>
    each.kind === 'unknown-key'
      ? `${each.key} is unknown.${suggestKey(each.key)}`
      : `${nameOf(each.key)} ${each.message}.`,
  );
  const why =
    sentences.length === 1 ? sentences[0]! : `it has ${sentences.length} errors.\n- ${sentences.join('\n- ')}`;
  return new UnderstudyError('bad-config', { path, why: why.replace(/[.?]$/, '') });
}

/** Returns advice about an unknown key, as a sentence with a leading space, or an empty string. */
export function suggestKey(key: string): string {
  const known = new Set(['roles', 'databases', ...SETTING_KEYS.flatMap(each => [each, ...each.split('.', 1)])]);
  if (known.has(key) || key.startsWith('postgres.'))
    return ` Write ${key.slice(key.indexOf('.') + 1)} inside the group ${key.split('.', 1)[0]}.`;
  const inGroup = SETTING_KEYS.find(each => each.endsWith(`.${key}`));
  if (inGroup !== undefined) return ` Did you mean ${inGroup}?`;
  return (
    didYouMean(key, known) ||
    (/^[a-z]+(_[a-z]+)+$/.test(key) ? " PostgreSQL's settings go inside the group postgres." : '')
  );
}

/** Picks the settings' flags from a command's options, which name --tls-cert `tlsCert`. */
export function pickSettingFlags(options: object): SettingsInput['flags'] {
  const byFlag = new Map(Object.entries(options).map(([name, value]) => [toFlagName(name), value]));
  // --postgres is the flag of `postgresMajor`.
  return Object.fromEntries(
    SETTING_KEYS.filter(key => key !== 'postgres' && !isServiceSetting(key)).map(key => [
      key,
      byFlag.get(toFlagName(key)),
    ]),
  );
}

/** Loads the settings for a command that has no flag for a setting except --data. Throws like `loadSettings`. */
export function loadCommandSettings(
  { env, cwd }: Pick<SettingsInput, 'env' | 'cwd'>,
  command: string,
  data?: string,
): Promise<LoadedSettings> {
  return loadSettings({ flags: { data }, env, cwd, command, configPath: null });
}
