import { encodeErrorResponse } from '@understudy/wire';
import { expect, test } from 'vitest';
import { classifyFatalError } from '../../src/backend/close-reason.ts';

const fatal = (code: string, routine: string) =>
  classifyFatalError(
    encodeErrorResponse({
      severity: 'FATAL',
      code,
      message: 'terminating connection',
      others: new Map([[0x52, routine]]),
    }),
  );

test('postmaster death is classified as the loss of the whole server', () => {
  expect(fatal('57P01', 'secure_read')).toBe('server');
  expect(fatal('57P01', 'secure_write')).toBe('server');
  expect(fatal('57P02', 'quickdie')).toBe('server');
  expect(fatal('57P01', 'ProcessInterrupts')).toBe('session-or-server');
  expect(fatal('57P05', 'ProcessInterrupts')).toBe('session');
});
