import { expect, test } from 'vitest';
import { SharedCommitCounter } from '../../src/freshness/shared-commit-counter.ts';

test('a worker detects the commits of other workers once, and ignores its own', () => {
  const memory = SharedCommitCounter.allocateMemory();
  const [a, b] = [new SharedCommitCounter(memory), new SharedCommitCounter(memory)];
  a.increment();
  a.increment();
  expect([a.checkForOtherWorkerCommits(), b.checkForOtherWorkerCommits(), b.checkForOtherWorkerCommits()]).toEqual([
    false,
    true,
    false,
  ]);
  b.increment();
  a.increment();
  expect([a.checkForOtherWorkerCommits(), b.checkForOtherWorkerCommits()]).toEqual([true, true]);
  expect([a.checkForOtherWorkerCommits(), b.checkForOtherWorkerCommits()]).toEqual([false, false]);
});

test('a new worker ignores earlier commits, since its first read probes the primary anyway', () => {
  const memory = SharedCommitCounter.allocateMemory();
  new SharedCommitCounter(memory).increment();
  expect(new SharedCommitCounter(memory).checkForOtherWorkerCommits()).toBe(false);
});
