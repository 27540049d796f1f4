import { describe, expect, it } from 'vitest';
import {
  addHistograms,
  createHistogram,
  HISTOGRAM_BUCKETS_MS,
  histogramCount,
  mergePoolUsage,
  type RouterTraffic,
  recordDuration,
  sumTrafficMetrics,
} from '../../../src/routing/index.ts';

const last = HISTOGRAM_BUCKETS_MS.at(-1)!;

describe('a histogram', () => {
  it.each([
    [0, 0],
    [0.25, 0],
    [0.26, 1],
    [last, HISTOGRAM_BUCKETS_MS.length - 1],
    [last + 1, HISTOGRAM_BUCKETS_MS.length],
  ])('puts %d ms in bucket %d, since upper bounds are inclusive', (ms, bucket) => {
    const histogram = createHistogram();
    recordDuration(histogram, ms);
    expect(histogram.counts.indexOf(1)).toBe(bucket);
    expect(histogramCount(histogram)).toBe(1);
    expect(histogram.sumMs).toBe(ms);
  });

  it('can be summed without changing the operands', () => {
    const a = createHistogram();
    const b = createHistogram();
    recordDuration(a, 1);
    recordDuration(b, 1);
    recordDuration(b, 99);
    const sum = addHistograms(a, b);
    expect([histogramCount(sum), sum.sumMs, histogramCount(a), histogramCount(b)]).toEqual([3, 101, 1, 2]);
  });
});

describe('the traffic of several routers', () => {
  const once = createHistogram();
  recordDuration(once, 3);
  const traffic: RouterTraffic = {
    laneReads: 1,
    lanes: 2,
    sharedReads: 8,
    retries: { lost: 3 },
    refusedLogins: 4,
    refusedClients: 2,
    cancels: 5,
    sessions: { active: 1, idle: 2, inTransaction: 3, pinned: 4, pinnedBy: { LISTEN: 4 } },
    pools: [{ member: 'n1', role: 'primary', connections: 3, idle: 1, waiting: 2 }],
    tenants: [],
    prepared: { sent: 6, reused: 7 },
    answers: { n1: once },
    waits: { 'replicas-stale': once },
    holds: once,
    holdFailures: { full: 1 },
    readRoutes: { total: { 'fresh-replica': 9 }, recent: {}, recentStatements: { primary: 2 }, examples: {} },
  };

  it('sums every number', () => {
    const doubled = JSON.parse(JSON.stringify(traffic), (_key, value) =>
      typeof value === 'number' ? 2 * value : value,
    );
    expect(sumTrafficMetrics(traffic, traffic)).toEqual(doubled);
  });

  it('keeps keys that only one router has', () => {
    const other: RouterTraffic = { ...traffic, retries: { '25006': 1 }, answers: { n2: once }, pools: [] };
    expect(sumTrafficMetrics(traffic, other)).toMatchObject({
      retries: { lost: 3, '25006': 1 },
      answers: { n1: once, n2: once },
      pools: traffic.pools,
    });
  });

  it('merges pools by member and role', () => {
    const [pool] = traffic.pools;
    expect(mergePoolUsage([pool!, { ...pool!, role: 'replica' }, pool!])).toEqual([
      { member: 'n1', role: 'primary', connections: 6, idle: 2, waiting: 4 },
      { ...pool!, role: 'replica' },
    ]);
  });
});
