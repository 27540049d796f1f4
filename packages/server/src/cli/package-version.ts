// Reads the package's version. The path to package.json depends on this file's depth below the package root.

import { readFileSync } from '@understudy/os/fs';

/** Returns the version of the installed package. */
export function packageVersion(): string {
  const file = new URL('../../package.json', import.meta.url);
  return (JSON.parse(readFileSync(file, 'utf8')) as { version: string }).version;
}
