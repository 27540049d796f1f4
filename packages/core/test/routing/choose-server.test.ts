import { describe, expect, it } from 'vitest';
import {
  chooseServer,
  createReadCandidateForPrimary,
  createRouterConsistencyState,
  createSessionConsistencyState,
  describeRouteReason,
  EVENTUAL_CONSISTENCY,
  type PrimaryState,
  type ReplicaState,
  type RouteDecision,
  type RouteRequest,
  type RouterView,
  raiseReadFloor,
  reconcileReplicaStates,
  recordCommitByOtherWorker,
  recordProbeSent,
  recordQuorumFloor,
  routeReason,
  SESSION_CONSISTENCY,
  type SessionConsistencyState,
  STRONG_CONSISTENCY,
} from '../../src/routing/index.ts';
import {
  buildTestView,
  replicaAt,
  report,
  routerAt,
  seededRandom,
  server,
  type TestViewOptions,
  topology,
} from './fixtures.ts';

const NOW = 10_000;
const READ: RouteRequest = { destination: 'replica', preference: 'auto', level: STRONG_CONSISTENCY, waitedMs: 0 };

function route(
  view: RouterView,
  request: Partial<RouteRequest> = {},
  session: SessionConsistencyState = createSessionConsistencyState(),
  nowMs = NOW,
): RouteDecision {
  return chooseServer(view, { ...READ, ...request }, session, nowMs, seededRandom(1));
}

const absent: PrimaryState = { kind: 'absent', reason: 'election' };
const unconfirmed: PrimaryState = { kind: 'unconfirmed', server: server('n1') };
const draining: PrimaryState = { kind: 'draining', server: server('n1'), drainUntilMs: NOW + 100 };
const at = (lsn: bigint) => routerAt(lsn, topology([]));

describe('a statement that needs the primary', () => {
  it.each([
    ['goes to the primary', undefined, { kind: 'primary', reason: 'write' }],
    ['is held while there is none', absent, { kind: 'hold', reason: 'primary-absent' }],
    ['is held until the new one is confirmed', unconfirmed, { kind: 'hold', reason: 'primary-unconfirmed' }],
    ['is held during a switchover', draining, { kind: 'hold', reason: 'primary-draining' }],
  ])('%s', (_, primary, expected) => {
    const view = buildTestView([replicaAt('n2', 50n, NOW)], primary ? { primary } : {});
    expect(route(view, { destination: 'primary' })).toMatchObject(expected);
  });

  it('ignores a preference for a replica', () => {
    expect(
      route(buildTestView([replicaAt('n2', 50n, NOW)]), { destination: 'primary', preference: 'replica' }).kind,
    ).toBe('primary');
  });
});

describe('a read', () => {
  it('goes to a replica that is fresh enough', () => {
    const view = buildTestView([replicaAt('n2', 49n, NOW), replicaAt('n3', 50n, NOW)], { causality: at(50n) });
    for (let i = 0; i < 20; i++)
      expect(route(view)).toMatchObject({
        kind: 'replica',
        replica: { server: { id: 'n3' } },
        reason: 'fresh-replica',
      });
  });

  it('joins a batch of reads on their replica only if that replica can serve it', () => {
    const view = buildTestView([replicaAt('n2', 49n, NOW), replicaAt('n3', 50n, NOW), replicaAt('n4', 50n, NOW)], {
      causality: at(50n),
    });
    const chosen = (batchReplicaId: string): unknown =>
      (route(view, { batchReplicaId }) as Extract<RouteDecision, { kind: 'replica' }>).replica.server.id;
    expect(['n3', 'n4'].map(chosen)).toEqual(['n3', 'n4']);
    for (const unfit of ['n2', 'n1', 'gone']) expect(['n3', 'n4']).toContain(chosen(unfit));
  });

  it('goes to the primary when asked to', () => {
    expect(route(buildTestView([replicaAt('n2', 50n, NOW)]), { preference: 'primary' })).toMatchObject({
      kind: 'primary',
      reason: 'asked-for-primary',
    });
  });

  it('is still served while there is no primary, if its floor is known', () => {
    const view = buildTestView([replicaAt('n2', 50n, NOW)], { causality: at(50n), primary: absent });
    expect(route(view).kind).toBe('replica');
  });

  it('waits for a probe while the floor is unknown, then falls back to the primary', () => {
    const view = buildTestView([replicaAt('n2', 50n, NOW)], { causality: createRouterConsistencyState() });
    expect(route(view, { waitedMs: 5 })).toEqual({
      kind: 'wait-probe',
      probeId: 1,
      timeoutMs: 15,
      reason: 'floor-unknown',
    });
    expect(route(view, { waitedMs: 20 })).toMatchObject({ kind: 'primary', reason: 'floor-unknown' });
  });

  it('is held while the floor is unknown and there is no primary to probe', () => {
    const causality = createRouterConsistencyState();
    expect(route(buildTestView([replicaAt('n2', 50n, NOW)], { causality, primary: absent }))).toEqual({
      kind: 'hold',
      reason: 'primary-absent',
    });
    expect(route(buildTestView([replicaAt('n2', 50n, NOW)], { causality, primary: unconfirmed })).kind).toBe('hold');
    expect(route(buildTestView([replicaAt('n2', 50n, NOW)], { causality, primary: draining })).kind).toBe('wait-probe');
  });

  it.each([
    [
      'waits',
      {},
      {},
      { kind: 'wait-replay', floor: { timeline: 1, lsn: 60n }, timeoutMs: 20, reason: 'replicas-stale' },
    ],
    ['falls back to the primary after waiting', {}, { waitedMs: 20 }, { kind: 'primary', reason: 'replicas-stale' }],
    [
      'falls back to the primary immediately',
      { onStale: 'primary' },
      {},
      { kind: 'primary', reason: 'replicas-stale' },
    ],
    ['is an error', { onStale: 'error' }, {}, { kind: 'error', reason: 'replicas-stale' }],
    ['waits when it may not go to the primary', { readsOnPrimary: 'never' }, {}, { kind: 'wait-replay' }],
    ['is an error when it may not go to the primary', { readsOnPrimary: 'never' }, { waitedMs: 20 }, { kind: 'error' }],
    ['is an error when it requested a replica', {}, { preference: 'replica', waitedMs: 20 }, { kind: 'error' }],
  ] as const)('with only stale replicas %s', (_, policy, request, expected) => {
    const view = buildTestView([replicaAt('n2', 50n, NOW)], { causality: at(60n), policy });
    expect(route(view, request)).toMatchObject(expected);
  });

  it('uses any replica at the eventual level', () => {
    const view = buildTestView([replicaAt('n2', 1n, NOW)], { causality: at(60n) });
    expect(route(view, { level: EVENTUAL_CONSISTENCY }).kind).toBe('replica');
  });

  it('requires only the floor of its token at the session level', () => {
    const view = buildTestView([replicaAt('n2', 50n, NOW)], { causality: at(60n) });
    const session = createSessionConsistencyState();
    expect(route(view, { level: SESSION_CONSISTENCY }, session).kind).toBe('replica');
    raiseReadFloor(session, { timeline: 1, lsn: 55n }, view.topology);
    expect(route(view, { level: SESSION_CONSISTENCY }, session)).toMatchObject({
      kind: 'wait-replay',
      floor: { lsn: 55n },
    });
  });

  it('uses a replica within the lag bound at the bounded level, counting the age of its report', () => {
    const replica = replicaAt('n2', 50n, NOW);
    const view = buildTestView([replica]);
    report(replica, 50n, NOW, view.policy, { lagMs: 80 });
    const bounded = { level: { kind: 'bounded', maxLagMs: 100 } } as const;
    expect(route(view, bounded, undefined, NOW + 20).kind).toBe('replica');
    expect(route(view, bounded, undefined, NOW + 21)).toMatchObject({ kind: 'primary', reason: 'replicas-stale' });
    expect(route(buildTestView([replica], { policy: { onStale: 'error' } }), bounded, undefined, NOW + 21).kind).toBe(
      'error',
    );
  });

  it('falls back to the primary when no replica may serve', () => {
    expect(route(buildTestView([]))).toMatchObject({ kind: 'primary', reason: 'no-replica' });
    // The primary has every commit, so no probe is needed first.
    expect(route(buildTestView([], { causality: createRouterConsistencyState() }))).toMatchObject({
      kind: 'primary',
      reason: 'no-replica',
    });
    expect(route(buildTestView([]), { preference: 'replica' })).toMatchObject({ kind: 'hold', reason: 'no-replica' });
    expect(route(buildTestView([], { policy: { readsOnPrimary: 'never' } }))).toMatchObject({
      kind: 'hold',
      reason: 'no-replica',
    });
    expect(route(buildTestView([], { primary: absent }))).toMatchObject({ kind: 'hold', reason: 'primary-absent' });
  });

  it('never goes to a replica that is paused, unresponsive, ejected, lagging or has weight 0', () => {
    const disqualifiers = [
      (replica: ReturnType<typeof replicaAt>) => report(replica, 50n, NOW, undefined, { paused: true }),
      (replica: ReturnType<typeof replicaAt>) => (replica.observedAtMs = NOW - 5_001),
      (replica: ReturnType<typeof replicaAt>) => (replica.ejectedUntilMs = NOW + 1),
      (replica: ReturnType<typeof replicaAt>) => (replica.exceedsLagLimit = true),
      (replica: ReturnType<typeof replicaAt>) => (replica.server = server('n2', { weight: 0 })),
    ];
    for (const disqualify of disqualifiers) {
      const replica = replicaAt('n2', 50n, NOW);
      expect(route(buildTestView([replica]), { level: EVENTUAL_CONSISTENCY }).kind).toBe('replica');
      disqualify(replica);
      expect(route(buildTestView([replica]), { level: EVENTUAL_CONSISTENCY })).toMatchObject({
        kind: 'primary',
        reason: 'no-replica',
      });
    }
  });

  it('as a last resort uses the fresh replica whose ejection ends first', () => {
    const replicas = [replicaAt('n2', 50n, NOW), replicaAt('n3', 50n, NOW), replicaAt('n4', 1n, NOW)];
    for (const [index, replica] of replicas.entries()) replica.ejectedUntilMs = NOW + 30 - 10 * index;
    const view = buildTestView(replicas, { causality: at(50n), policy: { readsOnPrimary: 'never' } });
    expect(route(view)).toMatchObject({ kind: 'replica', replica: { server: { id: 'n3' } }, reason: 'last-resort' });
  });

  it('can be load-balanced to the primary, taking its load into account', () => {
    const replica = replicaAt('n2', 50n, NOW);
    const candidate = createReadCandidateForPrimary(server('n1'), topology([]), NOW);
    const view = buildTestView([replica], {
      causality: at(50n),
      policy: { readsOnPrimary: 'share' },
      primaryCandidate: candidate,
    });
    const random = seededRandom(3);
    const kinds = Array.from(
      { length: 200 },
      () => chooseServer(view, READ, createSessionConsistencyState(), NOW, random).kind,
    );
    expect(kinds.filter(kind => kind === 'primary').length).toBeGreaterThan(60);
    expect(kinds.filter(kind => kind === 'replica').length).toBeGreaterThan(60);
    candidate.inFlight = 50;
    expect(route(view).kind).toBe('replica');
    replica.inFlight = 500;
    expect(route(view)).toMatchObject({ kind: 'primary', reason: 'primary-takes-reads' });
  });

  it('has a description for every reason', () => {
    expect(describeRouteReason(routeReason('replicas-stale'))).toMatch(/replayed/);
    expect(describeRouteReason(routeReason('function-writes', 'nextval'))).toMatch(/writes: nextval$/);
  });
});

describe('a topology that has gone unconfirmed for too long', () => {
  const stale = buildTestView([replicaAt('n2', 50n, NOW)], { primary: unconfirmed, isStale: true });

  it('serves no strong read, however fresh a replica is', () => {
    expect(route(stale)).toMatchObject({ kind: 'hold' });
    expect(route(stale, { waitedMs: 60_000 })).toMatchObject({ kind: 'hold' });
  });

  it.each([SESSION_CONSISTENCY, EVENTUAL_CONSISTENCY, { kind: 'bounded', maxLagMs: 1000 } as const])(
    'serves weaker consistency levels: %j',
    level => {
      expect(route(stale, { level })).toMatchObject({ kind: 'replica' });
    },
  );
});

describe('reconcileReplicaStates', () => {
  it('keeps the state of remaining replicas, and slow-starts new ones and those with a new address', () => {
    const before = [replicaAt('n2', 50n, NOW), replicaAt('n3', 50n, NOW)];
    const after = reconcileReplicaStates(
      topology([server('n2', { timeline: 2 }), server('n3', { port: 9999 }), server('n4')]),
      before,
      NOW,
      'slow',
    );
    expect(after[0]).toBe(before[0]);
    expect(after[0]?.server.timeline).toBe(2);
    expect(after[1]).not.toBe(before[1]);
    expect(after.map(replica => replica.admittedAtMs)).toEqual([Number.NEGATIVE_INFINITY, NOW, NOW]);
  });
});

describe('a delayed replica', () => {
  const delayed = replicaAt('n4', 50n, NOW, { applyDelayMs: 3_600_000 });

  it('serves eventual reads', () => {
    expect(route(buildTestView([delayed]), { level: EVENTUAL_CONSISTENCY })).toMatchObject({
      kind: 'replica',
      replica: { server: { id: 'n4' } },
    });
  });

  it.each([
    ['strong', STRONG_CONSISTENCY],
    ['session', SESSION_CONSISTENCY],
    ['bounded', { kind: 'bounded', maxLagMs: 1000 }],
  ] as const)('is neither used nor waited for at level %s, even without a floor', (_, level) => {
    expect(route(buildTestView([delayed]), { level })).toMatchObject({ kind: 'primary', reason: 'no-replica' });
    expect(route(buildTestView([delayed, replicaAt('n2', 50n, NOW)]), { level })).toMatchObject({
      replica: { server: { id: 'n2' } },
    });
  });
});

describe('in a standby cluster', () => {
  const elsewhere: PrimaryState = { kind: 'absent', reason: 'a standby', elsewhere: 'a.test:5432' };
  const standby = (...replicas: Parameters<typeof buildTestView>[0]) => buildTestView(replicas, { primary: elsewhere });

  it('a statement that needs the primary fails at once instead of waiting', () => {
    expect(route(standby(), { destination: 'primary' })).toEqual({ kind: 'error', reason: 'standby-cluster' });
    expect(route(standby(replicaAt('n2', 50n, NOW)), { preference: 'primary', level: EVENTUAL_CONSISTENCY })).toEqual({
      kind: 'error',
      reason: 'standby-cluster',
    });
  });

  it.each([STRONG_CONSISTENCY, SESSION_CONSISTENCY])(
    'a read at level %j is refused, however fresh a replica may be',
    level => {
      expect(route(standby(replicaAt('n2', 50n, NOW)), { level })).toEqual({ kind: 'error', reason: 'standby-level' });
    },
  );

  it('a read at a weaker level goes to a replica and never waits for a primary', () => {
    const view = standby(replicaAt('n2', 50n, NOW));
    expect(route(view, { level: EVENTUAL_CONSISTENCY })).toMatchObject({ kind: 'replica' });
    expect(route(view, { level: { kind: 'bounded', maxLagMs: 1000 } })).toMatchObject({ kind: 'replica' });
    const late = replicaAt('n2', 50n, NOW);
    late.lagMs = 5000;
    expect(route(standby(late), { level: { kind: 'bounded', maxLagMs: 1000 } })).toEqual({
      kind: 'error',
      reason: 'replicas-stale',
    });
    expect(route(standby(), { level: EVENTUAL_CONSISTENCY })).toEqual({ kind: 'hold', reason: 'no-replica' });
  });
});

describe('a read whose replicas are 1,000 bytes behind', () => {
  const replayingAt = (bytesPerMs: number | null, i: number): ReplicaState => ({
    ...replicaAt(`n${i + 2}`, 1000n, NOW),
    replayProgress: { targetLsn: 2000n, startLsn: 1000n, startedAtMs: NOW, bytesPerMs, isMeasured: true },
  });
  const LATE = { kind: 'primary', reason: 'replicas-late' };
  const WAITS = { kind: 'wait-replay' };

  it.each<[string, (number | null)[], Partial<RouteRequest>, TestViewOptions, object]>([
    ['uses the primary at once if all will be late', [49, 0], {}, {}, LATE],
    ['waits if one will be in time', [50, 0], {}, {}, WAITS],
    ['waits if the rate of one is unknown', [null, 0], {}, {}, WAITS],
    ['counts the time that it has waited', [50, 0], { waitedMs: 1 }, {}, LATE],
    ['ignores a short delay of the primary', [0], { primaryDelayMs: 9 }, {}, LATE],
    ['waits longer if the primary delays its WAL', [0], { primaryDelayMs: 10 }, {}, { ...WAITS, timeoutMs: 30 }],
    ['waits if it asked for a replica', [0], { preference: 'replica' }, {}, WAITS],
    ['waits if the primary takes no reads', [0], {}, { policy: { readsOnPrimary: 'never' } }, WAITS],
    ['waits during a switchover', [0], {}, { primary: draining }, WAITS],
  ])('%s', (_, rates, request, options, expected) => {
    const view = buildTestView(rates.map(replayingAt), { causality: at(2000n), ...options });
    expect(route(view, request)).toMatchObject(expected);
  });

  it('does not wait for a busy primary if the replicas are seconds behind', () => {
    const view = buildTestView([{ ...replayingAt(0, 0), lagMs: 1_001 }], { causality: at(2000n) });
    expect(route(view, { primaryDelayMs: 200 })).toMatchObject(LATE);
  });

  it('does not count on a paused replica', () => {
    const replicas = [replayingAt(0, 0), { ...replayingAt(null, 1), replayPaused: true }];
    expect(route(buildTestView(replicas, { causality: at(2000n) }))).toMatchObject(LATE);
  });

  it.each([
    [0, LATE],
    [50, { kind: 'wait-probe' }],
  ])('waits for a probe only if a replica can reach the last floor in time: %i bytes per ms', (rate, expected) => {
    const causality = at(2000n);
    recordCommitByOtherWorker(causality);
    expect(route(buildTestView([replayingAt(rate, 0)], { causality }))).toMatchObject(expected);
  });
});

describe('a read during an outage', () => {
  const replicas = () => [replicaAt('n2', 40n, NOW), replicaAt('n3', 50n, NOW)];
  const quorum = { quorum: 'reached', isLong: false, hasServingReplica: true } as const;
  const noQuorum = { quorum: 'missing', isLong: true, hasServingReplica: true } as const;
  const pending = () => Object.assign(at(0n), { probeId: 2 });
  const on = (id: string, reason: string) => ({ kind: 'replica', replica: { server: { id } }, reason });
  const stale = { withoutPrimary: 'stale' } as const;

  it.each<[string, TestViewOptions, Partial<RouteRequest>, object]>([
    ['waits for a quorum read', { outage: quorum, causality: pending() }, {}, { kind: 'wait-probe' }],
    [
      'does so whatever onStale says',
      { outage: quorum, causality: pending(), policy: { onStale: 'primary' } },
      {},
      { kind: 'wait-probe' },
    ],
    ['uses the replica that has its floor', { outage: quorum, causality: at(50n) }, {}, on('n3', 'fresh-replica')],
    [
      'waits for replay beyond freshWaitMs',
      { outage: quorum, causality: at(60n) },
      { waitedMs: 100 },
      { kind: 'wait-replay' },
    ],
    [
      'is then held, and not sent to the silent primary',
      { outage: quorum, causality: at(60n) },
      { waitedMs: 250 },
      { kind: 'hold' },
    ],
    [
      'is never stale while there is a quorum',
      { outage: { ...quorum, isLong: true }, causality: at(60n), policy: stale },
      { waitedMs: 250, sessionLevel: EVENTUAL_CONSISTENCY },
      { kind: 'hold' },
    ],
    [
      'is held without a quorum',
      { outage: noQuorum, primary: absent, causality: pending() },
      { sessionLevel: STRONG_CONSISTENCY },
      { kind: 'hold' },
    ],
    [
      'has the level of its session then',
      { outage: noQuorum, primary: absent, causality: pending() },
      { sessionLevel: EVENTUAL_CONSISTENCY },
      { kind: 'replica', reason: 'may-be-stale' },
    ],
    [
      'uses the most advanced replica if the operator allows it',
      { outage: noQuorum, primary: absent, causality: pending(), policy: stale },
      {},
      on('n3', 'may-be-stale'),
    ],
    [
      'does not in a short outage',
      { outage: { ...noQuorum, isLong: false }, primary: absent, causality: pending(), policy: stale },
      {},
      { kind: 'hold' },
    ],
    [
      'does not before the quorum has been asked',
      { outage: { ...noQuorum, quorum: 'unknown' }, primary: absent, causality: pending(), policy: stale },
      {},
      { kind: 'hold' },
    ],
  ])('%s', (_, options, request, expected) => {
    expect(route(buildTestView(replicas(), options), request)).toMatchObject(expected);
  });

  it('replaces a floor of its session that no replica can reach, but only by a later quorum read', () => {
    const causality = at(70n);
    const session = { ...createSessionConsistencyState(), floor: causality.floor };
    const view = buildTestView(replicas(), { outage: quorum, causality });
    const readQuorum = () => recordQuorumFloor(causality, recordProbeSent(causality.probes), { timeline: 1, lsn: 40n });
    readQuorum();
    expect(route(view, { level: SESSION_CONSISTENCY }, session)).toMatchObject({ kind: 'wait-probe', probeId: 3 });
    readQuorum();
    // The session may have read on n3 before.
    expect(route(view, { level: SESSION_CONSISTENCY }, session)).toMatchObject(on('n3', 'fresh-replica'));
  });

  it.each([
    ['uses a replica that has reached the promotion point', 'n4', 50n, on('n3', 'fresh-replica')],
    ['waits for one that has not', 'n4', 51n, { kind: 'wait-replay', floor: { lsn: 51n } }],
    ['waits for the primary if another member is promoted', 'n5', 50n, { kind: 'hold', reason: 'floor-unknown' }],
  ])('after its last replica has left for a promotion, %s', (_, member, lsn, expected) => {
    const view = buildTestView(replicas(), { outage: quorum, primary: absent, causality: at(40n) });
    const promotion = { member, point: { timeline: 1, lsn } };
    const session = { ...createSessionConsistencyState(), replicaId: 'n4', replicaProbeId: 1 };
    expect(route({ ...view, topology: { ...view.topology, promotion } }, {}, session)).toMatchObject(expected);
  });
});
