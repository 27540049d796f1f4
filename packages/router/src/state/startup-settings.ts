// Extracts the settings from a client's startup message and divides them into two groups: settings that can be applied
// to a shared backend with SET, and settings that must be passed when a backend starts.

import { normalizeSettingName } from '@understudy/sql';
import { listPreloadedNames } from '@understudy/sql/extensions';
import { SettingValueMap } from '../backend/settings-set.ts';
import type { LoginProfile } from '../pool/login-profile.ts';
import type { PoolUser } from '../pool/pool-users.ts';
import { UNCHECKED_SETTINGS } from '../pool/setting-checks.ts';

/** The server settings in a client's startup message. */
export interface StartupSettings {
  /** Settings that can be changed with SET. The router applies them to whichever backend serves the client. */
  readonly settings: SettingValueMap;
  /**
   * Settings that must be passed when a backend starts. Clients with different values for these settings never share a
   * backend.
   */
  readonly startupOnly: ReadonlyMap<string, string>;
}

/** Settings that take effect only when a backend starts. Most have the context `backend` or `superuser-backend`. */
const STARTUP_ONLY_SETTINGS: ReadonlySet<string> = new Set([
  'ignore_system_indexes',
  'jit_debugging_support',
  'jit_profiling_support',
  'local_preload_libraries',
  'log_connections',
  'log_disconnections',
  'post_auth_delay',
  'session_preload_libraries',
]);

const NON_SETTING_PARAMETERS: ReadonlySet<string> = new Set(['user', 'database', 'replication', 'options']);

/** Classifies the parameters of a startup message. Router settings and protocol options are left out. */
export function parseStartupSettings(parameters: ReadonlyMap<string, string>): StartupSettings {
  const settings = new Map<string, string>();
  const startupOnly = new Map<string, string>();
  const addSetting = (name: string, value: string): void => {
    const key = normalizeSettingName(name);
    if (key.startsWith('_pq_.') || key.startsWith('understudy.')) return;
    if (STARTUP_ONLY_SETTINGS.has(key)) startupOnly.set(key, value);
    else settings.set(key, value);
  };
  const options = parameters.has('options') ? parseOptions(parameters.get('options')!) : [];
  if (options === null) startupOnly.set('options', parameters.get('options') as string);
  else for (const [name, value] of options) addSetting(name, value);
  // As in PostgreSQL, a named parameter overrides `options`.
  for (const [name, value] of parameters) if (!NON_SETTING_PARAMETERS.has(name)) addSetting(name, value);
  // A server reports some values, such as the user's name, only at login and in the encoding of that moment.
  const encoding = settings.get('client_encoding');
  if (encoding !== undefined && !/utf-?8|unicode/i.test(encoding)) startupOnly.set('client_encoding', encoding);
  return { settings: SettingValueMap.of(settings), startupOnly };
}

/**
 * Moves each setting into `startupOnly` that would have a different effect if it were applied with SET after login
 * instead of being passed at login.
 */
export function markSettingsNeededAtLogin(
  { settings, startupOnly }: StartupSettings,
  { hasLoginTrigger, hasDateStyle, hasRole }: LoginProfile,
): StartupSettings {
  // A login event trigger may read any setting, so all must be passed at login.
  if (hasLoginTrigger)
    return { settings: SettingValueMap.EMPTY, startupOnly: new Map([...settings.values, ...startupOnly]) };
  // A login applies the client's settings before the stored role, whose privileges would count for a SET.
  const mayNeedPrivilege = (name: string): boolean => hasRole && name !== 'role' && !UNCHECKED_SETTINGS.has(name);
  // DateStyle has two parts, a format and a field order. If the client gives only one part (such as `ISO`), a login
  // takes the missing part from the server configuration, whereas SET takes it from the role or database default.
  const moved = [...settings.values].filter(([name]) => (name === 'datestyle' ? hasDateStyle : mayNeedPrivilege(name)));
  if (moved.length === 0) return { settings, startupOnly };
  return {
    settings: settings.with(moved.map(([name]) => [name, null])),
    startupOnly: new Map([...startupOnly, ...moved]),
  };
}

/** Returns the names of the libraries that a login preloads because of its role, database or startup message. */
export function listLibrariesOfLogin({ profile, startupParameters }: PoolUser): readonly string[] {
  const values: Record<string, string> = {};
  // `options` is present only if `parseOptions` has refused it, so its words are searched without parsing them.
  for (const entry of [...profile.preloadSettings, ...splitOptions(startupParameters.get('options') ?? '')]) {
    const [, kind, value] = /^(?:-[a-z]*c|--)?(session|local)[-_]preload[-_]libraries=(.*)/is.exec(entry) ?? [];
    if (kind !== undefined) values[`${kind.toLowerCase()}_preload_libraries`] = value!;
  }
  return listPreloadedNames({ ...values, ...Object.fromEntries(startupParameters) });
}

/**
 * Parses backend command-line options that are settings (`-c name=value`, `--name=value`). Returns null if there is any
 * other option. A backslash escapes the next character.
 *
 * Source: pg_split_opts in src/backend/utils/init/postinit.c
 */
function parseOptions(text: string): (readonly [string, string])[] | null {
  const words = splitOptions(text);
  const found: (readonly [string, string])[] = [];
  for (let i = 0; i < words.length; i++) {
    let word = words[i] as string;
    if (word === '-c') {
      i += 1;
      word = `-c${words[i] ?? ''}`;
    }
    const match = /^(?:-c|--)([^=]+)=(.*)$/s.exec(word);
    if (match === null) return null;
    found.push([(match[1] as string).replaceAll('-', '_'), match[2] as string]);
  }
  return found;
}

function splitOptions(text: string): string[] {
  const words: string[] = [];
  for (const [word] of text.matchAll(/(?:\\[\s\S]|[^\s\\])+/g)) words.push(word.replaceAll(/\\([\s\S])/g, '$1'));
  return words;
}
