import { describe, expect, it } from 'vitest';
import {
  appendSample,
  type ChartSample,
  MAX_SAMPLES,
  prependPastSamples,
  SAMPLE_WINDOW_MS,
  toChartColumns,
} from '../src/model/samples.ts';
import { makeMember, makeStatus } from './fixtures.ts';

function routed(reads: Record<string, number>, writes: number, pid = 7) {
  return makeStatus({ router: { clients: 1, reads, writes, held: 0, pid } });
}

function taken(
  ...polls: readonly (readonly [atMs: number, status: ReturnType<typeof makeStatus>])[]
): readonly ChartSample[] {
  return polls.reduce<readonly ChartSample[]>((samples, [atMs, status]) => appendSample(samples, status, atMs), []);
}

describe('rates', () => {
  it('are differences of the counters over the time between two polls', () => {
    const samples = taken([1000, routed({ n2: 100, n3: 50 }, 10)], [3000, routed({ n2: 300, n3: 90 }, 14)]);
    expect(samples.at(-1)?.rates).toEqual({
      writes: 2,
      reads: { n2: 100, n3: 20 },
      readsTotal: 120,
      sharedReads: 0,
    });
  });

  it('are unknown after one poll, or after polls too close together', () => {
    const samples = taken([1000, routed({ n2: 0 }, 0)], [1040, routed({ n2: 50 }, 0)]);
    expect(samples.map(sample => sample.rates)).toEqual([null, null]);
  });

  it('are unaffected by an extra poll after an event', () => {
    const steady = (atMs: number) => [atMs, routed({ n2: atMs }, atMs / 100)] as const;
    const samples = taken(steady(0), steady(1000), steady(2000), steady(2040), steady(3000));
    expect(samples.slice(2).map(sample => sample.rates?.readsTotal)).toEqual([1000, 1000, 1000]);
  });

  it('count the reads of a newly added member', () => {
    const samples = taken([0, routed({ n2: 10 }, 0)], [2000, routed({ n2: 10, n4: 60 }, 0)]);
    expect(samples.at(-1)?.rates?.reads).toEqual({ n2: 0, n4: 30 });
  });

  it('are unknown across a router restart', () => {
    const restarted = taken([0, routed({ n2: 500 }, 90)], [2000, routed({ n2: 3 }, 1, 8)]);
    const reset = taken([0, routed({ n2: 500 }, 90)], [2000, routed({ n2: 3 }, 1)]);
    expect([restarted.at(-1)?.rates, reset.at(-1)?.rates]).toEqual([null, null]);
  });

  it('are unknown across a long gap', () => {
    expect(taken([0, routed({}, 0)], [60_000, routed({}, 600)]).at(-1)?.rates).toBeNull();
  });
});

describe('samples', () => {
  it('keep the lag of replicas only', () => {
    const members = [
      makeMember('n1', { role: 'primary' }),
      makeMember('n2', { lagBytes: 5, lagMs: 7 }),
      makeMember('n3', { role: 'none' }),
    ];
    expect(taken([0, makeStatus({ members })])[0]?.lag).toEqual({ n2: { bytes: 5, ms: 7 } });
  });

  it('are dropped after the window and limited in number', () => {
    const old = taken([0, makeStatus()], [SAMPLE_WINDOW_MS + 1, makeStatus()]);
    expect(old.map(sample => sample.atMs)).toEqual([SAMPLE_WINDOW_MS + 1]);
    const many = taken(...Array.from({ length: MAX_SAMPLES + 50 }, (_, i) => [i, makeStatus()] as const));
    expect(many).toHaveLength(MAX_SAMPLES);
  });

  it('stay in order when the clock is set back', () => {
    const samples = taken([5000, makeStatus()], [9000, makeStatus()], [6000, makeStatus()]);
    expect(samples.map(sample => sample.atMs)).toEqual([5000, 6000]);
  });

  it('become columns with x in seconds', () => {
    const samples = taken([1000, makeStatus()], [2000, makeStatus()]);
    expect(toChartColumns(samples, ['n2', 'n9'], (sample, id) => sample.lag[id]?.bytes ?? null)).toEqual([
      [1, 2],
      [0, 0],
      [null, null],
    ]);
  });
});

describe('samples from before the page was opened', () => {
  const past = (atMs: number, writes: number) => ({
    atMs,
    primary: 'n1',
    routerPid: 7,
    writes,
    reads: {},
    lag: { n2: { bytes: 8, ms: 1 } },
  });

  it('are prepended with their rates, without duplicating later samples', () => {
    const own = taken([4000, routed({}, 40)]);
    const all = prependPastSamples(own, [past(1000, 10), past(3000, 30), past(4000, 40), past(5000, 50)]);
    expect(all.map(({ atMs, rates }) => [atMs, rates?.writes ?? null])).toEqual([
      [1000, null],
      [3000, 10],
      [4000, null],
    ]);
  });
});
