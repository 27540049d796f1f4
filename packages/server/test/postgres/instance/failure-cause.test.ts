import { expect, test } from 'vitest';
import { findExitCause, findStartFailureCause } from '../../../src/postgres/instance/failure-cause.ts';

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
