// Recognizes errors that occur only because a read ran on a replica. The router retries such a read on the primary.

import type { ErrorFields } from '@understudy/wire';

/**
 * Errors that a replica may return where the primary would not. They include an attempted write (25006), a recovery
 * conflict (40001, 40P01), a server that is stopping or starting (57P01, 57P03), missing or corrupt files (58P01,
 * 58030, XX001, XX002), a function unavailable during recovery (55000), a full disk or too many open files (53100,
 * 53000), a cursor that the session holds on the primary (34000), an attempt to make the transaction writable (25001),
 * and the name of a setting whose prefix another client's library has reserved (42602).
 */
const REPLICA_ERROR_CODES: ReadonlySet<string> = new Set([
  '25001',
  '25006',
  '34000',
  '40001',
  '40P01',
  '42602',
  '0A000',
  '53000',
  '53100',
  '55000',
  '57P01',
  '57P03',
  '58P01',
  '58030',
  'XX001',
  'XX002',
]);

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
    REPLICA_ERROR_CODES.has(code) ||
    (code === INSUFFICIENT_PRIVILEGE && STORAGE_SOURCE_FILES.has(others?.get(SOURCE_FILE_FIELD) ?? ''))
  );
}
