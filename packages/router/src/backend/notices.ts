// Filters out notices caused by the router's internal messages.

import type { PendingResponse } from './pending-responses.ts';

/**
 * True if a notice belongs to a client message rather than an internal one. Most notices precede the response that they
 * belong to, but a duration is logged after it (check_log_duration in postgres.c).
 */
export function isNoticeForClient(
  notice: Buffer,
  nextResponse: PendingResponse | undefined,
  lastResponse: PendingResponse | undefined,
): boolean {
  if (notice.includes('\0Mduration: ') && notice.includes('\0Rexec_')) return lastResponse?.hidden !== true;
  return nextResponse?.hidden !== true || nextResponse.followsClientMessage === true;
}
