// Makes keys and key files for tests.

import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { generateIdentity } from 'age-encryption';

export const createKey = (): Promise<string> => generateIdentity();

/** Writes a key file in the format of `age-keygen`, and returns its path. */
export function writeKeyFile(directory: string, name: string, ...keys: readonly string[]): string {
  const path = join(directory, name);
  writeFileSync(path, keys.map(key => `# created: 2026-12-17T15:04:05Z\n${key}\n`).join(''), { mode: 0o600 });
  return path;
}
