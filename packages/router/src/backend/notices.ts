// Filters out notices caused by the router's internal messages.

import type { PendingResponse } from './pending-responses.ts';

/**
 * True if a notice was caused by a client's message rather than an internal one. A notice normally belongs to the next
 * response. The exception is a `duration:` log message, which the server sends after the response that it belongs to
 * (check_log_duration in postgres.c).
 */
export function shouldForwardNotice(
  notice: Buffer,
  nextResponse: PendingResponse | undefined,
  lastResponse: PendingResponse | undefined,
): boolean {
  if (notice.includes('\0Mduration: ') && notice.includes('\0Rexec_')) return lastResponse?.isInternal !== true;
  return nextResponse?.isInternal !== true || nextResponse.followsClientMessage === true;
}
