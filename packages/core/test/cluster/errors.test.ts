import { describe, expect, test } from 'vitest';
import { ERROR_CATALOG, type ErrorCode, EVENT_KINDS, EXIT_CODES, UnderstudyError } from '../../src/cluster/index.ts';

const codes = Object.keys(ERROR_CATALOG) as ErrorCode[];

/** Returns a recognizable value for every {placeholder} of a catalog entry. */
function detailsOf(code: ErrorCode): Record<string, string> {
  const { message, action } = ERROR_CATALOG[code];
  const names = [...`${message}${action}`.matchAll(/\{(\w+)\}/g)].map(match => match[1]!);
  return Object.fromEntries(names.map(name => [name, `<${name}>`]));
}

describe.each(codes)('%s', code => {
  const details = detailsOf(code);
  const error = new UnderstudyError(code, details);

  test('fills in all placeholders', () => {
    expect(`${error.message}${error.action}`).not.toMatch(/[{}]/);
    for (const value of Object.values(details)) expect(`${error.message}${error.action}`).toContain(value);
  });

  test('has a message, an action and a known non-zero exit code', () => {
    expect(error.message).not.toBe('');
    expect(error.action).not.toBe('');
    expect(Object.values(EXIT_CODES)).toContain(error.exitCode);
    expect(error.exitCode).not.toBe(EXIT_CODES.ok);
  });
});

test('exit codes match the reference', () => {
  expect(EXIT_CODES).toEqual({ ok: 0, error: 1, usage: 2, degraded: 3, noPrimary: 4, timedOut: 5, refused: 6 });
  expect(new UnderstudyError('bad-usage', { why: 'x', help: 'y' }).exitCode).toBe(2);
  expect(new UnderstudyError('no-primary', { why: 'x' }).exitCode).toBe(4);
  expect(new UnderstudyError('timed-out', { what: 'x', limitMs: 1 }).exitCode).toBe(5);
  expect(new UnderstudyError('would-lose-data', { why: 'x', missing: 'y' }).exitCode).toBe(6);
});

test('a detail that looks like a placeholder or replacement pattern is inserted literally', () => {
  const error = new UnderstudyError('bad-config', { path: '$& $1 {why}', why: '{path}' });
  expect(error.message).toBe('The configuration $& $1 {why} is not valid: {path}.');
});

test('a missing detail leaves its placeholder visible instead of throwing', () => {
  expect(new UnderstudyError('no-primary').message).toBe('There is no primary: {why}.');
  expect(new UnderstudyError('bad-config', { path: 'x' }).message).toContain('{why}');
});

test('the cause and the details are kept', () => {
  const cause = new Error('inner');
  const error = new UnderstudyError('timed-out', { what: 'It', limitMs: 5 }, { cause });
  expect(error).toMatchObject({
    name: 'UnderstudyError',
    code: 'timed-out',
    details: { what: 'It', limitMs: 5 },
    cause,
  });
});

test('every event kind has a description in sentence form', () => {
  for (const meaning of Object.values(EVENT_KINDS)) expect(meaning).toMatch(/^[A-Z].*\.$/);
});
