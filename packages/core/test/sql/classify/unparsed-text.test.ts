import { expect, test } from 'vitest';
import { estimateUnparsedSideEffects } from '../../../src/sql/classify/unparsed-text.ts';

test.each([
  ["SET a.b = 'x'; insert into t values (1)", 'unknown'],
  ['insert into t values (1);\n  reset all', 'unknown'],
  ['-- first\nset a.b = 1', 'unknown'],
  ['/* first */ Set a.b = 1', 'unknown'],
  ["select set_config('a.b', 'x', false)", 'unknown'],
  ['select SETSEED(0.5)', 'unknown'],
  ["update t\nset a = 'x'", 'state'],
  ['insert into settings select * from offset_of', 'state'],
  ['select 1', 'state'],
])('%s', (text, leaves) => {
  const bytes = new TextEncoder().encode(`..${text}..`);
  expect(estimateUnparsedSideEffects(bytes, 2, bytes.length - 2)).toBe(leaves);
});
