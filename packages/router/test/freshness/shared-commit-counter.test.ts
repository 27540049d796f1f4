import { expect, test } from 'vitest';
import { SharedCommitCounter } from '../../src/freshness/shared-commit-counter.ts';

test('a worker detects the commits of other workers once, and ignores its own', () => {
  const memory = SharedCommitCounter.memory();
  const [a, b] = [new SharedCommitCounter(memory), new SharedCommitCounter(memory)];
  a.increment();
  a.increment();
  expect([a.checkForPeerCommits(), b.checkForPeerCommits(), b.checkForPeerCommits()]).toEqual([false, true, false]);
  b.increment();
  a.increment();
  expect([a.checkForPeerCommits(), b.checkForPeerCommits()]).toEqual([true, true]);
  expect([a.checkForPeerCommits(), b.checkForPeerCommits()]).toEqual([false, false]);
});

test('a new worker ignores earlier commits, since its first read probes the primary anyway', () => {
  const memory = SharedCommitCounter.memory();
  new SharedCommitCounter(memory).increment();
  expect(new SharedCommitCounter(memory).checkForPeerCommits()).toBe(false);
});
