// Recognizes the fast-path function calls with which libpq and pgJDBC read and write large objects.

import { type ByteRange, FRAME_HEADER_BYTES, FrontendMessageType } from '@understudy/wire';

/**
 * The OIDs from pg_proc.dat of lo_create, lo_open, lo_close, loread, lowrite, lo_lseek, lo_creat, lo_tell, lo_unlink,
 * lo_truncate, lo_lseek64, lo_tell64 and lo_truncate64. PostgreSQL never changes the OID of a released function.
 */
const FUNCTION_OIDS: ReadonlySet<number> = new Set([
  715, 952, 953, 954, 955, 956, 957, 958, 964, 1004, 3170, 3171, 3172,
]);

interface Message extends ByteRange {
  readonly type: number;
}

/**
 * Returns true if a request's messages are one call of such a function. The call leaves no session state, and a
 * rollback undoes it: a descriptor is closed when its transaction ends (AtEOXact_LargeObject in be-fsstubs.c).
 */
export function isLargeObjectCall(messages: readonly Message[]): boolean {
  if (messages[0]?.type !== FrontendMessageType.functionCall) return false;
  const { chunk, start, end } = messages[0];
  const oidAt = start + FRAME_HEADER_BYTES;
  return oidAt + 4 <= end && FUNCTION_OIDS.has(chunk.readUInt32BE(oidAt));
}
