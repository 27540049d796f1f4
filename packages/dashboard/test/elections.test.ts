import type { TermRecord } from '@understudy/core/cluster';
import { describe, expect, it } from 'vitest';
import { buildElections, electionDurationMs } from '../src/model/elections.ts';
import { type EventLine, makeEvents } from './fixtures.ts';

const FAILOVER: readonly EventLine[] = [
  [1000, 'server-exited', 3, 'n1'],
  [1040, 'term-raised', 4, 'n2', "n1's PostgreSQL has exited."],
  [1050, 'promised', 4, 'n2'],
  [1065, 'promised', 4, 'n3'],
  [1080, 'primary-elected', 4, 'n3', 'n3 holds the most.'],
  [1230, 'primary-promoted', 4, 'n3'],
  [1280, 'primary-established', 4, 'n3'],
  [1290, 'router-switched', 4, 'n3'],
];

function record(term: number, primary: string, overrides: Partial<TermRecord> = {}): TermRecord {
  return {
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
}

describe('buildElections', () => {
  it('measures each phase of a failover from its events', () => {
    const [election] = buildElections(makeEvents(FAILOVER), [record(3, 'n1')]);
    expect(election).toMatchObject({
      term: 4,
      cause: 'failover',
      outcome: 'complete',
      from: 'n1',
      to: 'n3',
      startedAtMs: 1000,
      endedAtMs: 1290,
    });
    expect(election?.phases).toEqual([
      { name: 'detect', ms: 40 },
      { name: 'recruit', ms: 25 },
      { name: 'choose', ms: 15 },
      { name: 'promote', ms: 150 },
      { name: 'establish', ms: 50 },
      { name: 'switch', ms: 10 },
    ]);
    expect(electionDurationMs(election!)).toBe(290);
    expect([election?.reason, election?.winnerReason]).toEqual(["n1's PostgreSQL has exited.", 'n3 holds the most.']);
  });

  it('shows the completed phases of an election in progress', () => {
    const [election] = buildElections(makeEvents(FAILOVER.slice(0, 5)));
    expect(election).toMatchObject({ outcome: 'under-way', to: 'n3' });
    expect(election?.phases.map(phase => phase.name)).toEqual(['detect', 'recruit', 'choose']);
  });

  it('marks an election as superseded if a newer term began before it was established', () => {
    const elections = buildElections(
      makeEvents([...FAILOVER.slice(0, 3), [1500, 'term-raised', 5, 'n3'], [1510, 'primary-elected', 5, 'n3']]),
    );
    expect(elections.map(election => [election.term, election.outcome])).toEqual([
      [5, 'under-way'],
      [4, 'superseded'],
    ]);
  });

  it('starts a switchover at the time of the request', () => {
    const lines: EventLine[] = [[700, 'switchover-requested', 3, null], ...FAILOVER.slice(1)];
    expect(buildElections(makeEvents(lines))[0]).toMatchObject({ cause: 'switchover', startedAtMs: 700 });
  });

  it('takes the detection time from the event if it has one', () => {
    const lines: EventLine[] = [[1040, 'term-raised', 4, 'n2', 'hung', { noticedMs: 1500 }], ...FAILOVER.slice(4)];
    expect(buildElections(makeEvents(lines))[0]?.phases[0]).toEqual({ name: 'detect', ms: 1500 });
  });

  it('assigns a promise to the requested term, and treats the release of held statements as the switch', () => {
    const lines: EventLine[] = [
      ...FAILOVER.slice(0, 2),
      [1062, 'promised', 3, 'n2', 'asked', { askedTerm: 4 }],
      ...FAILOVER.slice(4, 7),
      [1300, 'router-released', 4, null],
    ];
    const phases = buildElections(makeEvents(lines))[0]?.phases;
    expect(phases?.[1]).toEqual({ name: 'recruit', ms: 22 });
    expect(phases?.at(-1)).toEqual({ name: 'switch', ms: 20 });
  });

  it('uses the time of the failure event if the member that raised the term noticed it late', () => {
    const lines: EventLine[] = [
      FAILOVER[0]!,
      [1040, 'term-raised', 4, 'n1', 'gone', { noticedMs: 0, trigger: 'primary-exited' }],
      ...FAILOVER.slice(4),
    ];
    expect(buildElections(makeEvents(lines), [record(3, 'n1')])[0]?.phases[0]).toEqual({ name: 'detect', ms: 40 });
  });

  it('treats the first term as neither a failover nor a switchover', () => {
    const lines: EventLine[] = [[10, 'term-raised', 1, 'n1', 'new', { trigger: 'bootstrap', noticedMs: 0 }]];
    expect(buildElections(makeEvents(lines))[0]).toMatchObject({ term: 1, cause: 'first' });
  });

  it('ignores failures of other members and failures before the previous election', () => {
    const lines: EventLine[] = [
      ...FAILOVER,
      [2000, 'server-exited', 4, 'n2'],
      [9000, 'term-raised', 5, 'n2'],
      [9100, 'primary-elected', 5, 'n2'],
    ];
    expect(buildElections(makeEvents(lines))[0]).toMatchObject({ from: 'n3', startedAtMs: 9000 });
  });

  it('never shows a negative duration when clocks differ', () => {
    const lines: EventLine[] = [...FAILOVER.slice(0, 7), [1200, 'router-switched', 4, 'n3']];
    const [election] = buildElections(makeEvents(lines));
    expect(election?.phases.at(-1)).toEqual({ name: 'switch', ms: 0 });
    expect(election?.endedAtMs).toBe(1280);
  });

  it('takes elections that are no longer in the event log from the history', () => {
    const history = [
      record(1, 'n1', { trigger: 'bootstrap', detectMs: null }),
      record(2, 'n2', { trigger: 'switchover' }),
      record(3, 'n1'),
    ];
    const elections = buildElections(makeEvents(FAILOVER), history);
    expect(elections.map(({ term, cause, from, to }) => [term, cause, from, to])).toEqual([
      [4, 'failover', 'n1', 'n3'],
      [3, 'failover', 'n2', 'n1'],
      [2, 'switchover', 'n1', 'n2'],
      [1, 'first', null, 'n1'],
    ]);
    expect(elections[1]?.phases).toEqual([
      { name: 'detect', ms: 10 },
      { name: 'choose', ms: 20 },
      { name: 'promote', ms: 80 },
      { name: 'establish', ms: 40 },
    ]);
  });

  it('prefers a complete history record to incomplete events', () => {
    expect(buildElections(makeEvents(FAILOVER.slice(0, 5)), [record(4, 'n3')])[0]?.outcome).toBe('complete');
  });

  it('reports the bytes that were lost', () => {
    const lines: EventLine[] = [...FAILOVER, [1300, 'data-lost', 4, 'n3', 'lost', { lostBytes: 4096 }]];
    expect(buildElections(makeEvents(lines))[0]?.lostBytes).toBe(4096);
  });

  it('lists the work that a change of primary interrupted', () => {
    const interruption = {
      kind: 'work-interrupted',
      term: 4,
      message: 'What it interrupted: transactions: 2.',
    } as const;
    const [last] = makeEvents(FAILOVER).slice(-1);
    const [election] = buildElections(
      [...makeEvents(FAILOVER), { ...last!, ...interruption, id: last!.id + 1 }],
      [record(3, 'n1')],
    );
    expect(election?.interruptedWork).toEqual([interruption.message]);
  });
});
