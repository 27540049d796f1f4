// Formats the status of the WAL archive for the health banner.

import type { ArchiveStatus } from '../../../server/src/api/types.ts';
import { formatDuration, formatTimeOfDay } from './format.ts';

/**
 * Returns a short description of the point-in-time recovery window, and a note on where the window ends and when a test
 * restore last succeeded (`provenAtMs`).
 */
export function summarizeArchive(
  { oldestAtMs, newestAtMs, provenAtMs, state }: ArchiveStatus,
  nowMs: number,
): { readonly recoveryWindow: string; readonly note: string } {
  if (oldestAtMs === null || newestAtMs === null || newestAtMs < oldestAtMs)
    return { recoveryWindow: 'not yet', note: 'a base backup is on its way' };
  const verification =
    provenAtMs === null ? 'no test restore yet' : `test restore passed ${formatDuration(nowMs - provenAtMs)} ago`;
  const end =
    state === 'failing' ? `nothing since ${formatTimeOfDay(newestAtMs)}` : `up to ${formatTimeOfDay(newestAtMs)}`;
  return {
    recoveryWindow: `any point in ${formatDuration(newestAtMs - oldestAtMs)}`,
    note: `${end}; ${verification}`,
  };
}
