// Parses the command-line options of point-in-time restore: the recovery target and the archive location.

import { resolve } from 'node:path';
import { parseRecoveryTarget, type RecoveryTarget } from '@understudy/core/archive';
import { parseArchiveAddress, UnderstudyError } from '@understudy/core/cluster';

/** Parses a recovery target such as `10m-ago`, using this machine's clock and time zone. Throws `bad-option`. */
export function parseRecoveryTargetOption(text: string, option: string, command: string): RecoveryTarget {
  const result = parseRecoveryTarget(text, Date.now(), atMs => -new Date(atMs).getTimezoneOffset() * 60_000);
  if (!result.ok)
    throw new UnderstudyError('bad-option', { option, why: `${JSON.stringify(text)} ${result.reason}`, command });
  return result.target;
}

/**
 * Returns the archive's location in absolute form. A URL is returned unchanged, and a directory path is resolved
 * against `cwd`. Throws `bad-option`.
 */
export function resolveArchiveUrlOrPath(address: string, cwd: string, option: string, command: string): string {
  const parsed = parseArchiveAddress(address);
  if (parsed.kind === 'invalid') throw new UnderstudyError('bad-option', { option, why: parsed.reason, command });
  return parsed.kind === 'directory' ? resolve(cwd, address) : address;
}
