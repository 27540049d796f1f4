// Where downloaded versions of PostgreSQL are kept.

import { homedir } from 'node:os';
import { isAbsolute, join } from 'node:path';

/** Returns the directory for this account's downloads, by the XDG Base Directory Specification. */
export function userCacheDirectory(): string {
  const configured = process.env['XDG_CACHE_HOME'] ?? '';
  // The specification says to ignore a relative path.
  return join(isAbsolute(configured) ? configured : join(homedir(), '.cache'), 'understudy');
}
