import { expect, it } from 'vitest';
import { classifyStartFailure } from '../../src/instance/start.ts';

it.each([
  ['disk-full', 'FATAL:  could not write lock file "postmaster.pid": No space left on device'],
  [
    'start-failed',
    'FATAL:  could not create shared memory segment: No space left on device\nDETAIL:  Failed system call was shmget(key=1, size=56, 03600).',
  ],
])('classifies a start that fails with ENOSPC as %s', (code, log) =>
  expect(classifyStartFailure(5432, log).code).toBe(code),
);
