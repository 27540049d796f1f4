import { expect, test } from 'vitest';
import {
  findDataFault,
  findExitCause,
  findMissingWal,
  findStartFailureCause,
  findStreamingError,
  isWalRemovedError,
} from '../../src/instance/failure-cause.ts';

const log = (...entries: readonly string[]): string =>
  entries.map((entry, i) => `2026-12-17 15:04:05.00${i} UTC [4711] ${entry}`).join('\n');

test.each([
  [
    log('LOG:  invalid value for parameter "work_mem": "x"', 'FATAL:  configuration file "a.conf" contains errors'),
    'FATAL: configuration file "a.conf" contains errors; LOG: invalid value for parameter "work_mem": "x"',
  ],
  [
    log('FATAL:  data directory "d" has invalid permissions', 'DETAIL:  Permissions should be u=rwx (0700).'),
    'FATAL: data directory "d" has invalid permissions; DETAIL: Permissions should be u=rwx (0700)',
  ],
  [
    log('PANIC:  could not locate a valid checkpoint record', 'FATAL:  the database system is starting up'),
    'PANIC: could not locate a valid checkpoint record',
  ],
  [
    log('LOG:  startup process (PID 4712) was terminated by signal 9: Killed', 'LOG:  database system is shut down'),
    'LOG: startup process was terminated by signal 9: Killed',
  ],
  [
    'postgres: could not access directory "d": Permission denied',
    'postgres: could not access directory "d": Permission denied',
  ],
  ['', null],
])('finds the cause of a failed start in %j', (text, cause) => {
  expect(findStartFailureCause(text)).toBe(cause);
});

test.each([
  [
    log('ERROR:  division by zero', 'LOG:  received immediate shutdown request'),
    'LOG: received immediate shutdown request',
  ],
  [
    log(
      'LOG:  server process (PID 1) was terminated by signal 9: Killed',
      'DETAIL:  Failed process was running: secret',
    ),
    'LOG: server process was terminated by signal 9: Killed',
  ],
  [log('FATAL:  password authentication failed for user "app"'), null],
])('finds the cause of an exit in %j', (text, cause) => {
  expect(findExitCause(text)).toBe(cause);
});

test.each([
  [true, ['PANIC:  could not locate a valid checkpoint record at 0/1000028']],
  [true, ['FATAL:  XX001: invalid page in block 3 of relation base/5/16384']],
  [true, ['FATAL:  could not open directory "pg_notify": No such file or directory']],
  [
    true,
    [
      'FATAL:  could not access status of transaction 7',
      'DETAIL:  Could not open file "pg_xact/0000": No such file or directory.',
    ],
  ],
  [
    false,
    [
      'FATAL:  could not access status of transaction 7',
      'DETAIL:  Could not open file "pg_xact/0000": Permission denied.',
    ],
  ],
  [
    false,
    [
      'LOG:  could not open file "pg_wal/0001": Too many open files in system',
      'PANIC:  could not locate a valid checkpoint record',
    ],
  ],
  [false, ['FATAL:  could not open directory "pg_tblspc/16384/PG_18": No such file or directory']],
  [false, ['FATAL:  could not access file "a_library": No such file or directory']],
  [false, ['FATAL:  could not create any TCP/IP sockets']],
  [false, ['ERROR:  a client says\n\tFATAL:  invalid page in block 3']],
])('the data is at fault: %s for %j', (expected, entries) => {
  expect(findDataFault(log(...entries)) !== null).toBe(expected);
});

test.each([
  [
    true,
    'could not receive data from WAL stream: ERROR:  requested WAL segment 000000010000000000000004 has already been removed',
  ],
  [false, 'could not start WAL streaming: ERROR:  replication slot "a" does not exist'],
  [false, 'streaming replication receiver "n2" could not connect to the primary server: timeout expired'],
])('the WAL is gone: %s for %s', (expected, text) => {
  const error = findStreamingError(log(`FATAL:  ${text}`, 'FATAL:  role "x" does not exist'));
  expect([error, isWalRemovedError(error!)]).toEqual([`FATAL: ${text}`, expected]);
});

test('a wait for WAL is a fault only if the log shows that this start is not consistent', () => {
  const [start, consistent] = ['LOG:  starting PostgreSQL 18.1', 'LOG:  consistent recovery state reached at 0/10'];
  const wait = 'LOG:  waiting for WAL to become available at 0/18';
  expect(findMissingWal(log(start, consistent, start, wait, wait))).toContain('0/18');
  expect(findMissingWal(log(start, consistent, wait, wait))).toBeNull();
  expect(findMissingWal(log(wait, wait))).toBeNull();
  expect(findMissingWal(log(start, 'LOG:  could not read from WAL: Input/output error', wait, wait))).toBeNull();
});
