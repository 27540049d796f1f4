// Uses the `postgres` binary to validate settings and to read their defaults, without starting a server.

import { PostgresError, type PostgresSettings } from '@understudy/core/cluster';
import { type CommandResult, type OsAccount, runCommand } from '@understudy/os';
import type { PostgresProvider } from '../install/provider.ts';

const TIMEOUT_MS = 10_000;

/**
 * Returns PostgreSQL's error messages for all settings whose name or value it rejects, or null if there are none.
 * Runs `postgres -C`, which parses all settings and needs no data directory.
 */
export async function validateSettings(
  provider: PostgresProvider,
  account: OsAccount | null,
  settings: PostgresSettings,
): Promise<string | null> {
  if (Object.keys(settings).length === 0) return null;
  const { exitCode, stderr } = await showSetting(provider, account, settings, 'port');
  if (exitCode === 0) return null;
  // PostgreSQL stops at its first error.
  const errors: string[] = [];
  for (const entry of Object.keys(settings).length > 1 ? Object.entries(settings) : []) {
    const error = await validateSettings(provider, account, Object.fromEntries([entry]));
    if (error !== null) errors.push(error);
  }
  if (errors.length > 0) return errors.join('; ');
  const messages = stderr.match(/(?<=(?:FATAL|HINT): {2}).*/g) ?? [];
  return messages.length > 0 ? messages.join(' ').replace(/\.$/, '') : stderr.trim();
}

/** Runs `postgres -C name` with `settings` in place of a configuration file. */
function showSetting(
  provider: PostgresProvider,
  account: OsAccount | null,
  settings: PostgresSettings,
  name: string,
): Promise<CommandResult> {
  const settingArgs = Object.entries(settings).flatMap(([name, value]) => ['-c', `${name}=${value}`]);
  const fileArgs = ['-D', provider.binDirectory, '-c', 'config_file=/dev/null'];
  return runCommand(account, provider.postgres, ['-C', name, ...fileArgs, ...settingArgs], { timeoutMs: TIMEOUT_MS });
}

/** Returns the lower-case names of built-in settings that need no restart. Returns none if `postgres` cannot be run. */
export async function listReloadableSettings(
  provider: PostgresProvider,
  account: OsAccount | null,
): Promise<readonly string[]> {
  const options = { timeoutMs: TIMEOUT_MS };
  const result = await runCommand(account, provider.postgres, ['--describe-config'], options).catch(() => null);
  return result?.stdout.toLowerCase().match(/^\w+(?=\t(?!postmaster))/gm) ?? [];
}

/** Built-in defaults by program, version and name. They differ between versions, and never change within one. */
const builtInDefaults = new Map<string, string>();

/** Returns the built-in default of a setting. Runs `postgres` once for each setting. Throws `binaries-unusable`. */
export async function readBuiltInDefault(
  provider: PostgresProvider,
  account: OsAccount | null,
  name: string,
): Promise<string> {
  const key = JSON.stringify([provider.postgres, provider.version.text, name]);
  let value = builtInDefaults.get(key);
  if (value === undefined) {
    const { exitCode, stdout, stderr } = await showSetting(provider, account, {}, name);
    if (exitCode !== 0)
      throw new PostgresError('binaries-unusable', `${provider.postgres} -C ${name} failed`, { detail: stderr });
    value = stdout.trim();
  }
  builtInDefaults.set(key, value);
  return value;
}

/** Returns true if the operating system has this locale. */
export async function hasLocale(provider: PostgresProvider, account: OsAccount | null, name: string): Promise<boolean> {
  return (await validateSettings(provider, account, { lc_time: name })) === null;
}
