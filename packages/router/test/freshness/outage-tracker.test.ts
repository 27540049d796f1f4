import { createProbeCounters, type QuorumReadResult } from '@understudy/core/routing';
import { expect, onTestFinished, test, vi } from 'vitest';
import { OutageTracker } from '../../src/freshness/outage-tracker.ts';
import { SharedCommitCounter } from '../../src/freshness/shared-commit-counter.ts';

/** Returns a tracker in an outage whose quorum reads end only when the test says so. */
function beginOutage() {
  const reads: ((result: QuorumReadResult) => void)[] = [];
  const onQuorumFloor = vi.fn();
  const owner = { probes: createProbeCounters(), hasFreshReplica: true, hasReplicas: true, onQuorumFloor };
  const tracker = new OutageTracker(
    { ...owner, onOutageChange: () => undefined },
    () => new Promise(resolve => reads.push(resolve)),
    new SharedCommitCounter(SharedCommitCounter.allocateMemory()),
  );
  tracker.setPrimaryAway(true);
  onTestFinished(() => tracker.setPrimaryAway(false));
  const requestRead = async (probeId?: number): Promise<void> => {
    const count = reads.length;
    tracker.requestProbe(probeId);
    await vi.waitUntil(() => reads.length > count, { timeout: 30_000 });
  };
  return { tracker, reads, onQuorumFloor, requestRead };
}

const FLOOR = { timeline: 1, lsn: 100n };

test('G20: a slow quorum read delays no later one, and its late failure does not count', async () => {
  const { tracker, reads, onQuorumFloor, requestRead } = beginOutage();
  await requestRead();
  await requestRead();
  reads[1]!({ floor: FLOOR });
  await vi.waitUntil(() => tracker.outage?.quorum === 'reached');
  expect(onQuorumFloor).toHaveBeenCalledExactlyOnceWith(2, FLOOR, expect.any(Number));
  reads[0]!({ obstacle: 'the store does not answer' });
  await requestRead();
  expect(tracker.outage?.quorum).toBe('reached');
});

test('a probe whose quorum read has failed is asked for again, although an earlier read still hangs', async () => {
  const { tracker, reads, requestRead } = beginOutage();
  await requestRead();
  await requestRead();
  reads[1]!({ obstacle: 'the store does not answer' });
  await vi.waitUntil(() => tracker.outage?.quorum === 'missing');
  await requestRead(2);
  expect(reads).toHaveLength(3);
});
