import { expect, test } from 'vitest';
import { SharedCommits } from '../../src/freshness/shared-commits.ts';

test('a worker detects the commits of other workers once, and ignores its own', () => {
  const memory = SharedCommits.memory();
  const [a, b] = [new SharedCommits(memory), new SharedCommits(memory)];
  a.note();
  a.note();
  expect([a.takeNews(), b.takeNews(), b.takeNews()]).toEqual([false, true, false]);
  b.note();
  a.note();
  expect([a.takeNews(), b.takeNews()]).toEqual([true, true]);
  expect([a.takeNews(), b.takeNews()]).toEqual([false, false]);
});

test('a new worker ignores earlier commits, since its first read probes the primary anyway', () => {
  const memory = SharedCommits.memory();
  new SharedCommits(memory).note();
  expect(new SharedCommits(memory).takeNews()).toBe(false);
});
