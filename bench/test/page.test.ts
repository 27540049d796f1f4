// Tests the generated part of the performance page.

import { readFileSync } from 'node:fs';
import { expect, test } from 'vitest';
import { drawResults, formatResults, judge, replaceResults, type WorkloadResult } from '../workloads/page.ts';

function resultOf(better: 'more' | 'less', ours: (number | null)[], theirs: (number | null)[]): WorkloadResult {
  const peer = (values: (number | null)[]) => ({
    version: '',
    error: null,
    rounds: values.map(value => (value === null ? null : { value })),
  });
  const peers = { understudy: peer(ours), direct: peer(theirs) };
  return { id: 'a', title: 'A', unit: '', better, takenAt: '', peers, target: { peer: 'direct', ratio: 2 } };
}

test.each([
  ['more', [20, 20, 1], [10, 10, 10], 'met'],
  ['more', [19, 19, 90], [10, 10, 10], 'missed'],
  ['less', [19], [10], 'met'],
  ['less', [21], [10], 'missed'],
  ['less', [1, null], [null, 10], 'not measured'],
] as const)('%s is better, %j against %j, target 2: %s', (better, ours, theirs, verdict) => {
  expect(judge(resultOf(better, [...ours], [...theirs]))).toBe(verdict);
});

test('a partial run shows its results, and names the missing parts', () => {
  const workloads = [resultOf('more', [3000], [1000]), resultOf('less', [null], [null])];
  const results = { setup: '', workloads, scaling: [], catalog: [], problems: ['Capped replicas: no cgroup'] };
  const text = formatResults(results);
  expect(text).toContain('met 1 of 2 targets');
  expect(text).toContain('| A | 3,000 | 1,000 | – | – | **3.00** (3.00–3.00) | ≥ 2: met |');
  expect(text).toContain('- Capped replicas: no cgroup');
  expect(text).not.toContain('More replicas');
  expect(drawResults(results)).not.toContain('NaN');
});

test('new results replace the old ones, and nothing else on the page', () => {
  const page = readFileSync(new URL('../../docs/performance.md', import.meta.url), 'utf8');
  expect(replaceResults(replaceResults(page, 'old'), 'new')).toBe(replaceResults(page, 'new'));
  expect(replaceResults(page, 'new')).toMatch(/^# Performance\n.*\nnew\n.*\n## /s);
  expect(() => replaceResults('# Performance', 'new')).toThrow('needs the lines');
});
