import { computeFailoverTiming, type TermRecord } from '@understudy/core/cluster';
import { describe, expect, it } from 'vitest';
import type { TimedTermRecord } from '../../server/src/api/types.ts';
import { buildElections, toChartMarks } from '../src/model/elections.ts';
import { type EventLine, makeEvents } from './fixtures.ts';

const FAILOVER: readonly EventLine[] = [
  [1000, 'server-exited', 3, 'n1'],
  [1040, 'term-raised', 4, 'n2', "n1's PostgreSQL has exited."],
  [1080, 'primary-elected', 4, 'n3', 'n3 holds the most.'],
  [1280, 'primary-established', 4, 'n3'],
  [1290, 'router-switched', 4, 'n3'],
  [1300, 'work-interrupted', 4, null, 'Two transactions were replayed.'],
];

function record(term: number, primary: string, overrides: Partial<TermRecord> = {}): TimedTermRecord {
  const plain: TermRecord = {
    term,
    primary,
    timeline: term,
    trigger: 'primary-exited',
    reason: `term ${term}`,
    detectMs: 10,
    raisedAtMs: 500,
    electedAtMs: 520,
    promotedAtMs: 600,
    establishedAtMs: 640,
    lostBytes: 0,
    ...overrides,
  };
  return { ...plain, timing: computeFailoverTiming(plain) };
}

it('marks the changes of primary in the period of a chart, but not the first primary', () => {
  const history = [record(1, 'n1', { trigger: 'bootstrap' }), record(2, 'n2'), record(3, 'n3', { raisedAtMs: 900 })];
  const elections = buildElections([], history);
  expect(toChartMarks(elections, 0).map(({ label }) => label)).toEqual(['Failover: n2 → n3', 'Failover: n1 → n2']);
  expect(toChartMarks(elections, 600)).toEqual([{ atMs: 890, label: 'Failover: n2 → n3' }]);
});

describe('buildElections', () => {
  it('takes the times from the history, and only the explanations from the events', () => {
    const failover = record(4, 'n3', { lostBytes: 4096 });
    expect(buildElections(makeEvents(FAILOVER), [record(3, 'n1'), failover])[0]).toEqual({
      ...failover.timing,
      term: 4,
      cause: 'failover',
      outcome: 'complete',
      from: 'n1',
      to: 'n3',
      endedAtMs: 640,
      reason: "n1's PostgreSQL has exited.",
      winnerReason: 'n3 holds the most.',
      lostBytes: 4096,
      interruptedWork: ['Two transactions were replayed.'],
    });
  });

  it('shows an election that has no winner yet', () => {
    const lines: EventLine[] = [[1040, 'term-raised', 4, 'n1', 'Asked.', { trigger: 'switchover' }]];
    expect(buildElections(makeEvents(lines), [record(3, 'n1')])[0]).toMatchObject({
      cause: 'switchover',
      outcome: 'under-way',
      from: 'n1',
      to: null,
      phases: [],
    });
  });

  it('marks an election as superseded if a newer one began before it was complete', () => {
    const history = [record(3, 'n1'), record(4, 'n3', { promotedAtMs: null, establishedAtMs: null })];
    const events = makeEvents([
      [1500, 'term-raised', 5, 'n3'],
      [1600, 'term-raised', 6, 'n3'],
    ]);
    expect(buildElections(events, history).map(({ outcome }) => outcome)).toEqual([
      'under-way',
      'superseded',
      'superseded',
      'complete',
    ]);
  });

  it('lists elections that are no longer in the event log', () => {
    const history = [
      record(1, 'n1', { trigger: 'bootstrap' }),
      record(2, 'n2', { trigger: 'switchover' }),
      record(3, 'n1'),
    ];
    expect(buildElections([], history).map(({ cause, from, to, reason }) => [cause, from, to, reason])).toEqual([
      ['failover', 'n2', 'n1', 'term 3'],
      ['switchover', 'n1', 'n2', 'term 2'],
      ['first', null, 'n1', 'term 1'],
    ]);
  });

  it.each(['upgrade', 'rollback', 'restore', 'promotion', 'demotion'] as const)(
    'does not call the %s a failover',
    trigger => {
      expect(buildElections([], [record(2, 'n1', { trigger })])[0]?.cause).toBe(trigger);
    },
  );

  it('shows a term without an election as complete, without a duration', () => {
    const leaderChange = record(2, 'n2', { trigger: 'standby-leader-lost', detectMs: null, establishedAtMs: null });
    expect(buildElections([], [leaderChange])[0]).toMatchObject({ outcome: 'complete', totalMs: null, phases: [] });
  });

  it('does not show a past election as under way while the history is missing', () => {
    expect(buildElections(makeEvents(FAILOVER), [])).toEqual([]);
  });
});
