import { describe, expect, it } from 'vitest';
import { useRelaxedTimeouts } from '../support/relaxed-timeouts.ts';
import { byTier } from '../support/tier.ts';
import { AcknowledgedCounter } from './acknowledged.ts';
import { AnomalyCounts, checkCounterRead, checkListRead } from './checker.ts';
import { scheduleDisturbances } from './disturb.ts';
import { runConsistency } from './run.ts';

describe('the checker', () => {
  const fresh = { acknowledged: 5, acknowledgedBeforeBound: 3, own: 5, seen: 5, level: 'strong', value: 5 } as const;

  it('accepts a read that returns the required value or a newer one', () => {
    expect([checkCounterRead(fresh), checkCounterRead({ ...fresh, value: 6 })]).toEqual([[], []]);
  });

  it.each([
    ['older than a write acknowledged to any client', { own: 4, seen: 4, value: 4 }, ['stale']],
    ['older than what its session wrote', { acknowledged: 4, seen: 4, value: 4 }, ['staleOwn']],
    ['older than what its session has read', { acknowledged: 4, own: 4, value: 4 }, ['nonMonotonic']],
    ['older than the bound', { own: 2, seen: 2, value: 2 }, ['stale', 'overBound']],
  ] as const)('detects a read that is %s', (_, change, found) => {
    expect(checkCounterRead({ ...fresh, ...change })).toEqual(found);
  });

  it('detects lost appends, but accepts a list that ends early or lacks unacknowledged values', () => {
    const check = (items: number[], acknowledged: number[]) =>
      checkListRead({ level: 'eventual', items, acknowledged: new Set(acknowledged) });
    expect(check([1, 2], [1, 2, 3])).toEqual([]);
    expect(check([1, 3], [1, 3])).toEqual([]);
    expect(check([1, 3], [1, 2, 3])).toEqual(['lost']);
    expect(check([1, 2, 2], [1, 2])).toEqual(['lost']);
    expect(check([2, 1], [])).toEqual(['lost']);
  });

  it('counts every anomaly, but reports only those that the level forbids', () => {
    const anomalies = new AnomalyCounts();
    anomalies.record('eventual', ['stale', 'nonMonotonic'], () => 'a');
    anomalies.record('session', ['stale'], () => 'b');
    expect([anomalies.hasNoViolations, anomalies.broken, anomalies.counts.eventual.stale]).toEqual([true, [], 1]);
    anomalies.record('session', ['staleOwn'], () => 'c');
    expect([anomalies.hasNoViolations, anomalies.broken]).toEqual([false, ['session: staleOwn: c']]);
  });

  it('remembers what was acknowledged before a bound', () => {
    const counter = new AcknowledgedCounter(100);
    for (let n = 1; n <= 500; n++) counter.record(n, n);
    expect([counter.newest, counter.before(451), counter.before(401), counter.before(0)]).toEqual([500, 450, 400, 0]);
    counter.record(7, 501);
    expect(counter.newest).toBe(500);
  });
});

describe('the disturbance schedule', () => {
  it('is deterministic, and includes two primary kills and one switchover', () => {
    const of = (seed: number): string[] => {
      const steps = scheduleDisturbances(seed, 60);
      const all: string[] = [];
      let nowMs = 0;
      for (let step = steps.next(nowMs); !step.done; step = steps.next(nowMs)) {
        all.push(step.value);
        nowMs += 5;
      }
      return all;
    };
    expect(of(3)).toEqual(of(3));
    expect(of(3)).not.toEqual(of(4));
    for (const what of ['pause-replay', 'stop-replica', 'conflict', 'switchover']) expect(of(3)).toContain(what);
    expect(of(3).filter(what => what === 'kill-primary')).toHaveLength(2);
  });
});

describe('a cluster with a delayed replica', () => {
  useRelaxedTimeouts();

  it('G4: upholds each consistency level through the proxy during a switchover and two failovers', async () => {
    // Without a duration, the schedule has only the changes of the primary.
    const report = await runConsistency({ seed: 1, durationMs: byTier({ quick: 0, full: 9000 }), replicas: 2 });
    expect(report.disturbances).toMatchObject({ 'kill-primary': 2, switchover: 1 });
    expect(report).toMatchObject({ unexpectedErrors: [], broken: [], missing: [] });
    // Without stale reads where they are allowed, the absence of violations would prove nothing.
    expect(report.levels.eventual.stale).toBeGreaterThan(0);
    for (const level of ['strong', 'transaction', 'session', 'token', 'bounded'] as const)
      expect(report.levels[level].reads, level).toBeGreaterThan(0);
  });
});
