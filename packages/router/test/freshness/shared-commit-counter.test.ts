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

test("one worker's probe covers the unreplicated commits for all, and an older answer does not replace it", () => {
  const memory = SharedCommitCounter.allocateMemory();
  const [first, second, third] = [1, 2, 3].map(() => new SharedCommitCounter(memory));
  const floor = { timeline: 3, lsn: 0x8000_0001_f000_0002n };
  first!.recordCovered(2, floor);
  second!.recordCovered(1, { timeline: 3, lsn: 1n });
  for (const each of [first, second, third]) expect(each!.covered).toEqual({ count: 2, floor });
});

test("a worker's later probe does not raise the position that covers the same commits", () => {
  const memory = SharedCommitCounter.allocateMemory();
  const [first, second] = [1, 2].map(() => new SharedCommitCounter(memory));
  first!.recordCovered(1, { timeline: 1, lsn: 10n });
  second!.recordCovered(1, { timeline: 1, lsn: 20n });
  expect(second!.covered.floor.lsn).toBe(10n);
});
