// Formats the archive's status for the health banner.

import type { ArchiveStatus } from '../../../server/src/api/types.ts';
import { formatClock, formatDuration } from './format.ts';

/** Returns a short description of the recovery window, and a note on its end and the last test restore. */
export function summarizeArchive(
  { oldestAtMs, newestAtMs, provenAtMs, state }: ArchiveStatus,
  nowMs: number,
): { readonly fact: string; readonly aside: string } {
  if (oldestAtMs === null || newestAtMs === null || newestAtMs < oldestAtMs)
    return { fact: 'not yet', aside: 'the first base backup is on its way' };
  const verification = provenAtMs === null ? 'not proven yet' : `proven ${formatDuration(nowMs - provenAtMs)} ago`;
  const end = state === 'failing' ? `nothing since ${formatClock(newestAtMs)}` : `up to ${formatClock(newestAtMs)}`;
  return { fact: `any moment of ${formatDuration(newestAtMs - oldestAtMs)}`, aside: `${end}; ${verification}` };
}
