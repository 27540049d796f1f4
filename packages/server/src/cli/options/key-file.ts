// Finds the value of `backups.keyFile` for commands that work without a valid configuration.

import { getSetting } from '@understudy/core/cluster';
import { loadSettings, pickSettingFlags, readSettingsFile } from '../../settings/load.ts';
import type { CommandContext } from '../context/command-context.ts';

/**
 * Returns the value from the command's options, the environment or the file, or null. A mistake in another setting is
 * ignored, and so is a file that cannot be parsed. Throws `bad-option` or `bad-config` if the value is invalid.
 */
export async function findNamedKeyFile(
  { env: { UNDERSTUDY_CONFIG, UNDERSTUDY_BACKUPS_KEY_FILE }, cwd }: CommandContext,
  command: string,
  options: object = {},
): Promise<string | null> {
  const flags = { 'backups.keyFile': pickSettingFlags(options)['backups.keyFile'] };
  const input = { flags, env: { UNDERSTUDY_CONFIG, UNDERSTUDY_BACKUPS_KEY_FILE }, cwd, command, configPath: null };
  const file = await readSettingsFile(input).catch(() => null);
  const keyFile = file && getSetting(file.content, 'backups.keyFile');
  const reduced = file && keyFile !== undefined ? { ...file, content: { backups: { keyFile } } } : null;
  return (await loadSettings(input, reduced)).settings.backups.keyFile;
}
