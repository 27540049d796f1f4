import { expect, test } from 'vitest';
import { MAY_DIFFER } from '../twin/may-differ.ts';
import { compareRuns } from './compare.ts';
import { EXPLANATIONS } from './explanations.ts';
import type { Results } from './suite.ts';

const toRun = (results: Results, error: string | null = null) => ({ results, error, replicaReads: 0 });
const PASSED = { status: 'passed' } as const;
const failed = (output: string) => ({ status: 'failed', output }) as const;

test('a test differs if it fails, is skipped or is missing only through the router, or fails with other output', () => {
  const direct = toRun({ a: PASSED, b: PASSED, c: PASSED, d: failed('1'), e: failed('1'), f: PASSED });
  const router = toRun({ a: failed(''), b: { status: 'skipped' }, d: failed('2'), e: failed('1'), f: PASSED });
  expect(compareRuns(direct, router)).toEqual({ total: 6, passedDirectly: 4, differing: [...'abcd'], error: null });
});

test('a hang is an error, and so is a module that does not work directly', () => {
  expect(compareRuns(toRun({ a: PASSED }), toRun({}, 'hung')).error).toBe('hung');
  expect(compareRuns(toRun({ a: failed('') }), toRun({ a: failed('') })).error).toBe('no test passes directly');
});

test('each explanation is a documented difference', () => {
  expect(Object.keys(EXPLANATIONS).filter(start => !MAY_DIFFER.some(({ what }) => what.startsWith(start)))).toEqual([]);
});
