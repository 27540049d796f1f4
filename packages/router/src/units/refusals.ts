import type { ErrorFields } from '@understudy/wire';

/**
 * Errors of a replica that the primary would not have: it was told to write, replay got in the way of the read, its files are damaged (XX001, XX002, 58030), it is in recovery (55000), or its disk or its limit of
 * open files is full (53100, 53000). Or code looks for a cursor that the session holds on the primary (34000).
 */
const TRY_ON_PRIMARY: ReadonlySet<string> = new Set([
  '25006',
  '34000',
  '40001',
  '40P01',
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

/** Whoever may not open a file gets the code of one who lacks a privilege (errcode_for_file_access in elog.c): the source file tells which it is. */
const INSUFFICIENT_PRIVILEGE = '42501';
const SOURCE_FILE = 0x46;
const OF_STORAGE: ReadonlySet<string> = new Set(['md.c', 'fd.c', 'smgr.c', 'slru.c', 'relmapper.c', 'buffile.c']);

/** Whether a read that failed so on a replica is worth a try on the primary. */
export function isOfReplica({ code, others }: ErrorFields): boolean {
  return TRY_ON_PRIMARY.has(code) || (code === INSUFFICIENT_PRIVILEGE && OF_STORAGE.has(others?.get(SOURCE_FILE) ?? ''));
}
