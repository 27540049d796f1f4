// Formats the status of the WAL archive for the health banner.

import type { ArchiveStatus } from '../../../server/src/api/types.ts';
import { formatDuration, formatZonedTime } from './format.ts';

/**
 * Returns a short description of the point-in-time recovery window, and a note on its bounds and on when a test
 * restore last succeeded (`provenAtMs`).
 */
export function summarizeArchive(
  { oldestAtMs, newestAtMs, provenAtMs, state, backups }: ArchiveStatus,
  nowMs: number,
): { readonly recoveryWindow: string; readonly note: string } {
  // After a start, the archiver needs a moment to find out what the archive already has.
  if (newestAtMs === null) return { recoveryWindow: 'not known yet', note: 'the archive has not been read yet' };
  if (backups === 0) return { recoveryWindow: 'not known yet', note: 'looking for a base backup, or taking the first' };
  if (oldestAtMs === null) return { recoveryWindow: 'not yet', note: 'a base backup is on its way' };
  // The printed second must itself be restorable.
  const from = formatZonedTime(Math.ceil(oldestAtMs / 1000) * 1000);
  if (newestAtMs < oldestAtMs)
    return state === 'failing'
      ? { recoveryWindow: 'not yet', note: 'the WAL that the base backup needs is missing' }
      : { recoveryWindow: 'since the last base backup', note: `from ${from}` };
  const verification =
    provenAtMs === null ? 'no test restore yet' : `test restore passed ${formatDuration(nowMs - provenAtMs)} ago`;
  const end = `${state === 'failing' ? 'only until' : 'to'} ${formatZonedTime(newestAtMs)}`;
  return {
    recoveryWindow: `any point in ${formatDuration(newestAtMs - oldestAtMs)}`,
    note: `from ${from} ${end}; ${verification}`,
  };
}
