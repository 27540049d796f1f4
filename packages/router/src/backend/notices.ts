// Filters out notices caused by the router's internal messages.

import type { PendingResponse } from './pending-responses.ts';

/**
 * Returns true if a notice was caused by a client's message rather than by one of the router's own. A notice normally
 * arrives before the response to the message that caused it, so the notice belongs to `nextResponse`. There are two
 * exceptions:
 *
 * - A `duration:` log message arrives after the response (check_log_duration in postgres.c), so it belongs to
 *   `lastResponse`.
 * - If the router's message directly follows a client's message, the notice still belongs to the client's message.
 */
export function shouldForwardNotice(
  notice: Buffer,
  nextResponse: PendingResponse | undefined,
  lastResponse: PendingResponse | undefined,
): boolean {
  if (notice.includes('\0Mduration: ') && notice.includes('\0Rexec_')) return lastResponse?.isInternal !== true;
  return nextResponse?.isInternal !== true || nextResponse.followsClientMessage === true;
}
