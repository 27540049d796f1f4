// Recognizes the notices that concern the router. A notice is identified by the routine that sent it, which unlike the
// message text is never translated and cannot be chosen by a client.

import type { ResponseHandler } from './pending-responses.ts';

/**
 * Returns true if one of these C functions sent the NoticeResponse or ErrorResponse. No field can contain a zero byte,
 * so the search cannot match text inside another field.
 */
export const isSentByRoutine = (frame: Buffer, ...routines: readonly string[]): boolean =>
  routines.some(routine => frame.includes(`\0R${routine}\0`));

/** Returns true for the warning that a backend sends when it exits because another backend has crashed. */
export const isCrashNotice = (notice: Buffer): boolean =>
  notice.includes('\0C57P02\0') && isSentByRoutine(notice, 'quickdie');

/** Returns true for the log messages about a statement and its duration (src/backend/tcop/postgres.c). */
export const isStatementLogMessage = (notice: Buffer): boolean =>
  isSentByRoutine(notice, 'exec_simple_query', 'exec_parse_message', 'exec_bind_message', 'exec_execute_message');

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
  nextResponse: ResponseHandler | undefined,
  lastResponse: ResponseHandler | undefined,
): boolean {
  if (nextResponse?.dropsNoticesOf && isSentByRoutine(notice, nextResponse.dropsNoticesOf)) return false;
  if (notice.includes('\0Mduration: ') && isStatementLogMessage(notice)) return lastResponse?.isInternal !== true;
  return nextResponse?.isInternal !== true || nextResponse.followsClientMessage === true;
}
