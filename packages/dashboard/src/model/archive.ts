// Formats the status of the WAL archive for the health banner.

import type { ArchiveStatus } from '../../../server/src/api/types.ts';
import { formatClock, formatDuration } from './format.ts';

/** Returns a short description of the point-in-time recovery window, and a note on where the window ends and when a test restore last succeeded (`provenAtMs`). */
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
