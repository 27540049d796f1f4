// Recognizes errors that occur only because a read ran on a replica. The router retries such a read on the primary.

import type { ErrorFields } from '@understudy/wire';

/**
 * Errors that a replica may return where the primary would not. Whole classes concern the server and not the statement:
 * recovery conflicts (40), a lack of resources (53), files (58), and internal errors (XX), as for an index that was
 * dropped concurrently. The others are an attempted write (25006), an attempt to make the transaction writable (25001),
 * a feature unavailable during recovery (0A000, 55000), a server that is stopping or starting (57P01, 57P03), a cursor
 * that the session holds on the primary (34000), and a setting whose prefix another client's library has reserved
 * (42602).
 */
const REPLICA_ERROR_CODE = /^(?:40|53|58|XX|2500[16]|0A000|55000|57P0[13]|34000|42602)/;

/**
 * A file permission error has the same SQLSTATE as a missing SQL privilege (errcode_for_file_access in elog.c). The
 * error's source file distinguishes them.
 */
const INSUFFICIENT_PRIVILEGE = '42501';
const SOURCE_FILE_FIELD = 0x46;
const STORAGE_SOURCE_FILES: ReadonlySet<string> = new Set([
  'md.c',
  'fd.c',
  'smgr.c',
  'slru.c',
  'relmapper.c',
  'buffile.c',
]);

/** Returns true if a read that failed with this error on a replica should be retried on the primary. */
export function isReplicaSpecificError({ code, others }: ErrorFields): boolean {
  return (
    REPLICA_ERROR_CODE.test(code) ||
    (code === INSUFFICIENT_PRIVILEGE && STORAGE_SOURCE_FILES.has(others?.get(SOURCE_FILE_FIELD) ?? ''))
  );
}
