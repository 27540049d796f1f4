// Uses the `postgres` binary to validate settings without starting a server.

import type { PostgresSettings } from '@understudy/core/cluster';
import type { PostgresProvider } from '../install/provider.ts';
import type { OsAccount } from '../os/account.ts';
import { runCommand } from '../os/command.ts';

const TIMEOUT_MS = 10_000;

/**
 * Returns PostgreSQL's error message if PostgreSQL rejects the name or value of one of these settings, or else null.
 * Runs `postgres -C`, which parses all settings and needs no data directory.
 */
export async function validateSettings(
  provider: PostgresProvider,
  account: OsAccount | null,
  settings: PostgresSettings,
): Promise<string | null> {
  const entries = Object.entries(settings);
  if (entries.length === 0) return null;
  const settingArgs = entries.flatMap(([name, value]) => ['-c', `${name}=${value}`]);
  const fileArgs = ['-D', provider.binDirectory, '-c', 'config_file=/dev/null'];
  const { exitCode, stderr } = await runCommand(
    account,
    provider.postgres,
    ['-C', 'port', ...fileArgs, ...settingArgs],
    { timeoutMs: TIMEOUT_MS },
  );
  if (exitCode === 0) return null;
  const messages = [...stderr.matchAll(/(?:FATAL|HINT): {2}(.*)/g)].map(match => match[1]!);
  return messages.length > 0 ? messages.join(' ').replace(/\.$/, '') : stderr.trim();
}

/**
 * The settings that choose how data and WAL are compressed. A PostgreSQL build without the matching compression library
 * cannot read such data or WAL, even if its version is the same.
 */
export const COMPRESSION_SETTINGS = ['default_toast_compression', 'wal_compression'] as const;

/**
 * Returns PostgreSQL's error message if these binaries lack a compression method that the settings use, or else null.
 */
export async function validateCompressionSupport(
  provider: PostgresProvider,
  account: OsAccount | null,
  settings: Readonly<Record<string, string>>,
): Promise<string | null> {
  const used = COMPRESSION_SETTINGS.flatMap(name =>
    settings[name] === undefined ? [] : [[name, settings[name]] as const],
  );
  return await validateSettings(provider, account, Object.fromEntries(used));
}
