import { describe, expect, it } from 'vitest';
import { byTier } from '../support/tier.ts';
import { type Append, checkHistory, type History, longestGapMs } from './checker.ts';
import { FAULTS, type Fault, planFaults, SIMPLE_FAULTS } from './faults.ts';
import { findNeedlessCopies, findOverreactions, type ObservedEvent } from './harm-checker.ts';
import { runChaos } from './run.ts';

function append(item: string, change: Partial<Append> = {}): Append {
  return { key: 1, item, sentAtMs: 0, endedAtMs: 10, outcome: 'acknowledged', ...change };
}

function history(change: Partial<History>): History {
  return { appends: [append('1:1')], reads: [], final: new Map([[1, ['1:1']]]), elections: [], ...change };
}

describe('the checker', () => {
  const clean = { lost: [], doubled: [], resurrected: [], stale: [], contradicted: [], splitTerms: [] };

  it('finds no violation in a valid history', () => {
    const reads = [
      { key: 1, sentAtMs: 5, items: [] },
      { key: 1, sentAtMs: 20, items: ['1:1'] },
    ];
    expect(
      checkHistory(
        history({
          reads,
          elections: [
            { term: 1, primary: 'n1' },
            { term: 1, primary: 'n1' },
          ],
        }),
      ),
    ).toEqual(clean);
  });

  it.each([
    ['a lost write', { final: new Map([[1, []]]) }, { lost: ['1:1'] }],
    ['a duplicated write', { final: new Map([[1, ['1:1', '1:1']]]) }, { doubled: ['1:1'] }],
    ['a write that came back', { appends: [append('1:1', { outcome: 'rolled-back' })] }, { resurrected: ['1:1'] }],
    ['a stale read', { reads: [{ key: 1, sentAtMs: 11, items: [] }] }, { stale: ['key 1 at 11 ms misses 1:1'] }],
    [
      'a value that was read and then lost',
      { reads: [{ key: 1, sentAtMs: 5, items: ['2:1'] }] },
      { contradicted: ['key 1 at 5 ms'] },
    ],
    [
      'two primaries in one term',
      {
        elections: [
          { term: 2, primary: 'n1' },
          { term: 2, primary: 'n2' },
        ],
      },
      { splitTerms: [2] },
    ],
  ] as const)('finds %s', (_, change, found) => {
    expect(checkHistory(history(change as Partial<History>))).toEqual({ ...clean, ...found });
  });

  it('accepts an append with an unknown outcome, whether or not it is present', () => {
    const appends = [append('1:1'), append('1:2', { outcome: 'unknown' }), append('1:3', { outcome: 'unknown' })];
    expect(checkHistory(history({ appends, final: new Map([[1, ['1:1', '1:3']]]) }))).toEqual(clean);
  });

  it('measures the longest gap around a fault', () => {
    const appends = [10, 20, 520, 530].map(endedAtMs => append('x', { endedAtMs }));
    expect([longestGapMs(appends, 15, 600), longestGapMs(appends, 525, 600)]).toEqual([500, 10]);
  });
});

describe('the harm checker', () => {
  const parse = (texts: readonly string[]): ObservedEvent[] =>
    texts.map(message => ({ kind: message.split(' ')[0], member: message.split(' ')[1], message }) as ObservedEvent);
  const failover = ['primary-elected n2', 'primary-promoted n2'];

  it.each([
    [[], null, []],
    [['server-fenced n1', ...failover], 'n1', []],
    [[], 'n1', ['0 promotions instead of 1']],
    [failover, null, ['1 promotions instead of 0']],
    [[...failover, ...failover], 'n1', ['2 promotions instead of 1']],
    [['server-fenced n3', ...failover], 'n1', ['server-fenced n3']],
    [[...failover, 'server-fenced n1'], 'n1', ['server-fenced n1']],
  ])('in %j after a crash of %s, finds %j', (events, crashed, found) => {
    expect(findOverreactions(parse(events), crashed)).toEqual(found);
  });

  it('accepts only the copy of a member whose data was deleted', () => {
    const events = parse(['clone-started n1', 'clone-started n2', 'rewind-finished n3']);
    expect(findNeedlessCopies(events, 'n1')).toEqual(['clone-started n2']);
  });
});

describe('the fault plan', () => {
  const first = (seed: number, pairs = 3) => {
    const steps = planFaults(seed, FAULTS, pairs);
    return Array.from({ length: FAULTS.length + pairs }, () => steps.next().value);
  };

  it('depends only on the seed, includes every fault, and includes pairs', () => {
    expect(first(7)).toEqual(first(7));
    expect(first(7)).not.toEqual(first(8));
    const single = first(7).filter(step => step.length === 1);
    expect(single.flat().toSorted()).toEqual([...FAULTS].sort());
    expect(first(7).filter(step => step.length === 2)).toHaveLength(3);
    expect(first(7, 0).every(step => step.length === 1)).toBe(true);
  });
});

describe('a cluster under faults', () => {
  it('G2, G3, G4, G6, G14: loses no acknowledged write, serves no stale read, and reports outcomes and its status correctly', {
    timeout: 200_000,
  }, async () => {
    // The folder e2e/failover has quick cases of killed agents, killed replicas and a frozen primary.
    const only = byTier<readonly Fault[]>({
      quick: ['kill-postmaster', 'kill-all-of-primary', 'stop-postmaster', 'kill-primary-and-replica', 'switchover'],
      full: SIMPLE_FAULTS,
    });
    const report = await runChaos({
      seed: 20,
      durationMs: Infinity,
      maxFaults: only.length,
      replicas: 2,
      scope: 'simple',
      only,
    });
    if (!report.clean) {
      const { appends: _, ...summary } = report;
      process.stderr.write(`chaos was not clean: ${JSON.stringify(summary)}\n`);
    }
    expect(report.unexpectedErrors).toEqual([]);
    expect(report.verdict).toEqual({
      lost: [],
      doubled: [],
      resurrected: [],
      stale: [],
      contradicted: [],
      splitTerms: [],
      sharedLocks: [],
      repeatedIds: [],
      lateIds: [],
      missedNotifications: [],
      wrongStatus: [],
      harm: [],
    });
    expect(Object.values(report.coordination ?? { none: 0 })).not.toContain(0);
    expect(report.faults.map(({ fault }) => fault).toSorted()).toEqual(only.toSorted());
    expect(report.acknowledged).toBeGreaterThan(500);
  });
});
