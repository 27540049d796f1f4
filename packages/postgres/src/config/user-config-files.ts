// Reads and writes the configuration files that users edit, for the archive. The texts are in Latin-1, which keeps
// every byte.

import { join } from 'node:path';
import type { ServerConfiguration } from '@understudy/core/archive';
import type { SettingChanges } from '@understudy/core/cluster';
import { runCommand, writeFileAtomically } from '@understudy/os';
import { readFile, stat } from '@understudy/os/fs';
import { parseAutoConf } from './auto-conf.ts';
import { withoutAccessBlock } from './member-hba.ts';
import { LAST_DEFAULT_SETTING } from './settings.ts';
import { parseSettingName, removeSettingLines, USER_CONFIG_FILES } from './settings-files.ts';
import type { ServerSpec } from './spec.ts';

const TIMEOUT_MS = 10_000;
const DEFAULTS_FILE = 'understudy-defaults.conf';

/**
 * Leaves out what the agent writes for the cluster's access rules and `clusterSettings`, and a file that cannot be
 * read.
 */
export async function readServerConfiguration(
  dataDirectory: string,
  clusterSettings: SettingChanges,
): Promise<ServerConfiguration> {
  const files: Record<string, string> = {};
  for (const name of USER_CONFIG_FILES) {
    const text = await readFile(join(dataDirectory, name), 'latin1').catch(() => null);
    if (text === null) continue;
    if (name === 'postgresql.auto.conf') files[name] = removeSettingLines(text, new Set(Object.keys(clusterSettings)));
    else files[name] = name === 'pg_hba.conf' ? withoutAccessBlock(text) : text;
  }
  const defaults = await readFile(join(dataDirectory, DEFAULTS_FILE), 'utf8').catch(() => '');
  const lines = defaults.split('\n');
  const ownLines = lines.findIndex(line => parseSettingName(line) === LAST_DEFAULT_SETTING) + 1;
  return { postgres: parseAutoConf(ownLines === 0 ? '' : lines.slice(ownLines).join('\n')), files };
}

/** Returns when one of the files of {@link readServerConfiguration} last changed, in Unix milliseconds, or 0. */
export async function readLastEditTime(dataDirectory: string): Promise<number> {
  const stats = [...USER_CONFIG_FILES, DEFAULTS_FILE].map(name => stat(join(dataDirectory, name)).catch(() => null));
  return Math.floor(Math.max(...(await Promise.all(stats)).map(each => each?.ctimeMs ?? 0)));
}

/** Writes `ServerConfiguration.files`. Unknown names are ignored, because they come from an archive. */
export async function writeUserConfigFiles(
  { account }: ServerSpec,
  dataDirectory: string,
  files: Readonly<Record<string, string>>,
): Promise<void> {
  for (const name of USER_CONFIG_FILES)
    if (files[name] !== undefined)
      await writeFileAtomically(account, join(dataDirectory, name), Buffer.from(files[name], 'latin1'));
}

/** Returns PostgreSQL's first message if it would not start with the directory's settings, and otherwise null. */
export async function findConfigFileError(
  { account, provider }: ServerSpec,
  dataDirectory: string,
): Promise<string | null> {
  const args = ['-D', dataDirectory, '-C', 'port'];
  const { exitCode, stderr } = await runCommand(account, provider.postgres, args, { timeoutMs: TIMEOUT_MS });
  return exitCode === 0 ? null : stderr.split('\n')[0]!.replace(/^.*?[A-Z]+: {2}/, '');
}
