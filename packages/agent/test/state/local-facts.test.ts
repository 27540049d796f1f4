import type { ClusterState, QuorumRule } from '@understudy/core/cluster';
import type { ServerObservation } from '@understudy/postgres/instance';
import { describe, expect, test } from 'vitest';
import { makeReport, threeMembers } from '../../../store/test/fixture.ts';
import { LocalAgentStateTracker } from '../../src/state/local-facts.ts';

const RULE: QuorumRule = {
  term: 7,
  primary: 'n1',
  cohort: ['n2', 'n3'],
  acks: 1,
  timeline: 4,
  established: true,
  before: [],
};
const NAMES = 'ANY 1 (n2_t7, n3_t7)';

const stateOf = (change: Partial<ClusterState> = {}): ClusterState => ({ ...threeMembers(), rule: RULE, ...change });

type ObservationOf<Kind> = Extract<ServerObservation, { kind: Kind }>;

const common = { systemId: '42', startedAtMs: 0, serverVersion: 180_000, slots: [], timeline: 4, history: [] };

const asPrimary = (change: Partial<ObservationOf<'primary'>> = {}): ServerObservation =>
  ({
    ...common,
    kind: 'primary',
    insertLsn: 1100n,
    flushLsn: 1000n,
    senders: [],
    synchronousNames: NAMES,
    synchronousNamesInForce: true,
    ...change,
  }) as ServerObservation;

const asReplica = (change: Partial<ObservationOf<'replica'>> = {}): ServerObservation =>
  ({
    ...common,
    kind: 'replica',
    receiveLsn: 1000n,
    replayLsn: 1000n,
    walEnd: null,
    receiver: null,
    replayPaused: false,
    followsAs: null,
    source: null,
    synchronousNames: '',
    ...change,
  }) as ServerObservation;

const sender = (applicationName: string, state = 'streaming') => ({
  applicationName,
  state,
  sentLsn: null,
  writeLsn: null,
  flushLsn: null,
  replayLsn: null,
  syncPriority: 1,
});

function makeTracker(self = 'n1', state: ClusterState = stateOf()): LocalAgentStateTracker {
  const facts = new LocalAgentStateTracker(self, 100);
  facts.recordState(state, 200);
  return facts;
}

const local = (facts: LocalAgentStateTracker) => facts.snapshot(7, false);

describe('timestamps of the cluster state', () => {
  test('record when each term and intent was first seen, not every change', () => {
    const facts = makeTracker();
    const proposal = { term: 8, by: 'n2', trigger: 'operator', atMs: 0, noticedMs: 0 } as const;
    const intent = { kind: 'switchover', id: 'w', to: 'n2', fromTerm: 7, atMs: 0 } as const;
    facts.recordState(stateOf({ proposal }), 300);
    facts.recordState(stateOf({ proposal, intent }), 400);
    facts.recordState(stateOf({ proposal, intent, paused: { atMs: 1 } }), 500);
    expect(local(facts).observed).toMatchObject({
      proposalAtMs: 300,
      ruleAtMs: 200,
      intentAtMs: 400,
      primaryActiveAtMs: 100,
    });
    facts.recordState(stateOf({ rule: { ...RULE, term: 8 }, proposal }), 600);
    expect(local(facts).observed).toMatchObject({
      proposalAtMs: 300,
      ruleAtMs: 600,
      intentAtMs: 600,
      primaryActiveAtMs: 100,
    });
  });

  test('default to the start time', () => {
    const { observed, startedAtMs, leaseRenewalSentAtMs } = local(new LocalAgentStateTracker('n1', 100));
    expect([startedAtMs, leaseRenewalSentAtMs, observed]).toEqual([
      100,
      100,
      { proposalAtMs: 100, ruleAtMs: 100, intentAtMs: 100, primaryActiveAtMs: 100, primaryActiveSinceMs: 100 },
    ]);
  });
});

describe("the primary's report", () => {
  const leading = (flushLsn: bigint, timeline = 4) =>
    makeReport('n1', { server: asPrimary({ flushLsn, timeline }) as ObservationOf<'primary'> });

  test('updates the highest flush LSN of the term and the time it was last seen leading', () => {
    const facts = makeTracker('n2');
    facts.recordReport(leading(1000n), 300);
    facts.recordReport(leading(900n), 400);
    expect(local(facts)).toMatchObject({ primaryFlush: { term: 7, lsn: 1000n }, observed: { primaryActiveAtMs: 400 } });
  });

  test('is ignored if it has another timeline or comes from another member', () => {
    const facts = makeTracker('n2');
    facts.recordReport(leading(1000n, 3), 300);
    facts.recordReport({ ...leading(1000n), id: 'n3' }, 300);
    expect(local(facts)).toMatchObject({ primaryFlush: null, observed: { primaryActiveAtMs: 100 } });
  });

  test('resets the flush LSN in a new term, even to a lower value', () => {
    const facts = makeTracker('n2');
    facts.recordReport(leading(1000n), 300);
    facts.recordState(stateOf({ rule: { ...RULE, term: 8 } }), 400);
    facts.recordReport(leading(500n), 500);
    expect(local(facts).primaryFlush).toEqual({ term: 8, lsn: 500n });
  });
});

describe('streaming state', () => {
  test('is recorded by the primary for the current term only', () => {
    const facts = makeTracker();
    facts.recordObservation(
      asPrimary({ senders: [sender('n2_t7'), sender('n3_t6'), sender('n4_t7', 'catchup'), sender('stranger')] }),
      300,
    );
    expect(local(facts).lastStreamedAtMs).toEqual({ n2: 300 });
    facts.recordObservation(asPrimary(), 400);
    expect(local(facts).lastStreamedAtMs).toEqual({ n2: 300 });
  });

  test('is cleared when the term changes', () => {
    const facts = makeTracker();
    facts.recordObservation(asPrimary({ senders: [sender('n2_t7')] }), 300);
    facts.recordState(stateOf({ rule: { ...RULE, term: 8 } }), 400);
    expect(local(facts).lastStreamedAtMs).toEqual({});
  });

  test.each([
    ['n2_t7', true, { n2: 300 }],
    ['n2_t6', true, {}],
    ['n2_t7', false, {}],
  ])('is recorded by a replica for itself: as %s, streaming %s', (applicationName, streaming, expected) => {
    const facts = makeTracker('n2');
    facts.recordObservation(asReplica({ receiver: { applicationName, streaming, lastMessageAgeMs: 1 } }), 300);
    expect(local(facts).lastStreamedAtMs).toEqual(expected);
  });

  test('is copied into each snapshot', () => {
    const facts = makeTracker();
    const before = local(facts).lastStreamedAtMs;
    facts.recordObservation(asPrimary({ senders: [sender('n2_t7')] }), 300);
    expect(before).toEqual({});
  });
});

describe('synchronous names', () => {
  const since = (facts: LocalAgentStateTracker) => local(facts).appliedSynchronousNames;

  test('are in force since the flushed position at which they were first seen', () => {
    const facts = makeTracker();
    facts.recordObservation(asPrimary(), 300);
    facts.recordObservation(asPrimary({ flushLsn: 2000n }), 400);
    expect(since(facts)).toEqual({ names: NAMES, lsn: 1000n });
    facts.recordObservation(asPrimary({ flushLsn: 3000n, synchronousNames: '' }), 500);
    expect(since(facts)).toEqual({ names: '', lsn: 3000n });
    facts.recordObservation(asPrimary({ flushLsn: 4000n }), 600);
    expect(since(facts)).toEqual({ names: NAMES, lsn: 4000n });
  });

  test.each<[string, (facts: LocalAgentStateTracker) => void]>([
    [
      'not every walsender has read them',
      facts => facts.recordObservation(asPrimary({ synchronousNamesInForce: false }), 400),
    ],
    ['the server is a replica', facts => facts.recordObservation(asReplica(), 400)],
    ['the postmaster has ended', facts => facts.resetPostmasterState()],
  ])('are not in force any more when %s', (_what, happen) => {
    const facts = makeTracker();
    facts.recordObservation(asPrimary(), 300);
    happen(facts);
    expect(since(facts)).toBeNull();
    facts.recordObservation(asPrimary({ flushLsn: 5000n }), 500);
    expect(since(facts)?.lsn).toBe(5000n);
  });
});

test('a primary is open in the confirmed term until its postmaster exits', () => {
  const facts = makeTracker();
  facts.recordPrimaryConfirmed(7);
  expect(facts.confirmedTerm).toBeNull();
  facts.recordStartupBarrier(7, 1000n, 5);
  expect([facts.confirmedTerm, local(facts).startupBarrier]).toEqual([
    null,
    { term: 7, barrierLsn: 1000n, confirmed: false, recordedAtWallMs: 5 },
  ]);
  facts.recordPrimaryConfirmed(6);
  expect(facts.confirmedTerm).toBeNull();
  facts.recordPrimaryConfirmed(7);
  expect(facts.confirmedTerm).toBe(7);
  facts.resetPostmasterState();
  expect([facts.confirmedTerm, local(facts).startupBarrier]).toEqual([null, null]);
});

test('the lease counts from the latest renewal sent, whatever the order of the responses', () => {
  const facts = makeTracker();
  facts.recordLeaseRenewal(500);
  facts.recordLeaseRenewal(300);
  expect(local(facts).leaseRenewalSentAtMs).toBe(500);
});

test('routers count as drained only for the current intent', () => {
  const intent = { kind: 'switchover', id: 'w', to: 'n2', fromTerm: 7, atMs: 0 } as const;
  const facts = makeTracker();
  expect(local(facts).routersDrained).toBe(false);
  facts.recordRoutersDrained('w');
  expect(local(facts).routersDrained).toBe(false);
  facts.recordState(stateOf({ intent }), 300);
  expect(local(facts).routersDrained).toBe(true);
  facts.recordState(stateOf({ intent: { ...intent, id: 'x' } }), 400);
  expect(local(facts).routersDrained).toBe(false);
});

test('failed repairs are counted until one succeeds, or the member streams or is the primary', () => {
  const none = { attempts: 0, lastAttemptAtMs: 0 };
  const twice = (): LocalAgentStateTracker => {
    const facts = makeTracker('n2');
    facts.recordRepairOutcome('failed', 300);
    facts.recordRepairOutcome('failed', 400);
    expect(local(facts).repair).toEqual({ attempts: 2, lastAttemptAtMs: 400 });
    return facts;
  };
  const repaired = twice();
  repaired.recordRepairOutcome('done', 500);
  expect(local(repaired).repair).toEqual(none);

  const receiver = { applicationName: 'n2_t7', streaming: true, lastMessageAgeMs: 0 };
  const following = twice();
  following.recordObservation(asReplica({ receiver: { ...receiver, applicationName: 'n2_t6' } }), 500);
  following.recordObservation(asReplica({ receiver: { ...receiver, streaming: false } }), 500);
  expect(local(following).repair.attempts).toBe(2);
  following.recordObservation(asReplica({ receiver }), 500);
  expect(local(following).repair).toEqual(none);

  const leading = twice();
  leading.recordObservation(asPrimary(), 500);
  expect(local(leading).repair).toEqual(none);
});

test('only managed slots are tracked, and they are cleared when the postmaster exits', () => {
  const facts = makeTracker();
  const slot = (name: string, kind: 'physical' | 'logical') => ({ name, kind }) as ServerObservation['slots'][number];
  facts.recordObservation(
    asPrimary({
      slots: [slot('understudy_n2', 'physical'), slot('backup', 'physical'), slot('understudy_x', 'logical')],
    }),
    300,
  );
  expect(local(facts).managedSlots).toEqual(['understudy_n2']);
  facts.resetPostmasterState();
  expect(local(facts).managedSlots).toBeNull();
});

describe('slots', () => {
  const slot = (name: string, change: Partial<ServerObservation['slots'][number]> = {}) =>
    ({
      name,
      kind: 'physical',
      active: false,
      restartLsn: 1n,
      temporary: false,
      isLost: false,
      confirmedLsn: null,
      xmin: null,
      catalogXmin: null,
      failover: false,
      synced: false,
      ...change,
    }) as const;
  const feed = slot('feed', { kind: 'logical', failover: true });

  test('are tracked only if they are managed and have not lost their WAL', () => {
    const facts = makeTracker();
    facts.recordObservation(
      asPrimary({ slots: [slot('understudy_n2'), slot('understudy_n3', { isLost: true }), slot('barman'), feed] }),
      300,
    );
    expect(local(facts)).toMatchObject({ managedSlots: ['understudy_n2'] });
  });
});

describe('a cascading replica', () => {
  const members = threeMembers().members;
  const state = stateOf({ members: { ...members, n3: { ...members['n3']!, follows: 'n2' } } });
  const streams = (applicationName: string) =>
    asReplica({
      followsAs: applicationName,
      receiver: { applicationName, streaming: true, lastMessageAgeMs: 1 },
    }) as ObservationOf<'replica'>;

  test('records when its upstream last streamed in this term, and since when it has followed that upstream', () => {
    const facts = makeTracker('n3', state);
    expect(local(facts).cascade).toEqual({ upstreamStreamedAtMs: 100, followingSinceMs: 100 });
    facts.recordReport(makeReport('n2', { server: streams('n2_t6') }), 300);
    facts.recordReport(makeReport('n1', { server: streams('n1_t7') }), 310);
    expect(local(facts).cascade.upstreamStreamedAtMs).toBe(100);
    facts.recordReport(makeReport('n2', { server: streams('n2_t7') }), 320);
    for (const [name, atMs] of [
      ['n3_t7_from_n2', 400],
      ['n3_t7_from_n2', 500],
    ] as const)
      facts.recordObservation(streams(name), atMs);
    expect(local(facts)).toMatchObject({
      cascade: { upstreamStreamedAtMs: 320, followingSinceMs: 400 },
      lastStreamedAtMs: { n3: 500 },
    });
    facts.recordObservation(streams('n3_t6_from_n2'), 600);
    expect(local(facts)).toMatchObject({ cascade: { followingSinceMs: 600 }, lastStreamedAtMs: { n3: 500 } });
  });
});
