// The settings on a postmaster's command line, which override all configuration files.

import { join } from 'node:path';
import { readFile } from '@understudy/os/fs';
import { DURABILITY_SETTINGS, SAFE_COMMIT_LEVELS } from './settings.ts';

/** Parses the settings in postmaster.opts, where each argument is in double quotes (CreateOptsFile in postmaster.c). */
export function parsePostmasterOptions(text: string): ReadonlyMap<string, string> {
  const settings = [...text.matchAll(/ "(?:-c" "|-c|--)([\w.-]+)=(.*?)"(?= "|$)/gm)];
  return new Map(settings.map(([, name, value]) => [name!.toLowerCase().replaceAll('-', '_'), value!]));
}

/** Returns the settings for durability that the last start gave up on its command line. Never rejects. */
export async function listUnsafeOptions(dataDirectory: string): Promise<readonly string[]> {
  const options = parsePostmasterOptions(
    await readFile(join(dataDirectory, 'postmaster.opts'), 'utf8').catch(() => ''),
  );
  // The safe levels include the spellings of a boolean that is on.
  return DURABILITY_SETTINGS.filter(name => !SAFE_COMMIT_LEVELS.includes(options.get(name)?.toLowerCase() ?? 'on'));
}
