import { describe, expect, test } from 'vitest';
import type {
  ClusterState,
  MemberId,
  MemberReport,
  QuorumRule,
  ReplicaServerReport,
  ServerReport,
  SourceClusterReport,
} from '../../src/cluster/index.ts';
import {
  findForkPoint,
  formatCascadingApplicationName,
  formatStandbyLeaderApplicationName,
  walPositionToJson,
} from '../../src/cluster/index.ts';
import {
  checkClusterPromotion,
  chooseSourceServer,
  createDemotedClusterState,
  createPromotedClusterState,
  decideNextActions,
  findDemotionFork,
  hasLeaderCheckedSourceSinceRequest,
  type ObservedSourceCluster,
  type ObservedSourceServer,
  planPromotion,
} from '../../src/failover/index.ts';
import {
  buildState,
  buildView,
  DEFAULT_HISTORY,
  NOW_MS,
  primary,
  replica,
  report,
  type ViewParts,
} from './view-builder.ts';

const SOURCE = {
  hosts: [
    { host: 'a.test', port: 5432 },
    { host: 'b.test', port: 5432 },
  ],
  user: null,
  tls: null,
};
const PLAIN_PROMOTION = { acceptDataLoss: false, split: false };
const STANDBY_RULE: QuorumRule = {
  term: 7,
  primary: 'n1',
  cohort: [],
  acks: 0,
  timeline: 4,
  established: true,
  before: [],
};
const STANDBY: Partial<ClusterState> = { standby: { source: SOURCE, sinceMs: 0 }, rule: STANDBY_RULE };

const seen = (change: Partial<ObservedSourceServer> = {}): ObservedSourceServer => ({
  host: 'a.test',
  port: 5432,
  role: 'primary',
  timeline: 4,
  lsn: 1000n,
  history: DEFAULT_HISTORY,
  slotLsn: 900n,
  ...change,
});
const OWN_WAL = { timeline: 4, lsn: 1000n, history: DEFAULT_HISTORY };
/** A primary whose timeline has a lower number than `OWN_WAL`, and shares its WAL up to 0/64. */
const LOWER_BRANCH = seen({ timeline: 3, history: [{ ...DEFAULT_HISTORY[0]!, endLsn: 100n }] });
const demoted = (forkLsn: string | null) => ({
  ...STANDBY,
  standby: {
    source: SOURCE,
    sinceMs: 0,
    demotion: { ownWal: walPositionToJson(OWN_WAL), forkLsn, isLossAccepted: false },
  },
});
const observation = (
  servers: readonly ObservedSourceServer[],
  change: Partial<ObservedSourceCluster> = {},
): ObservedSourceCluster => ({
  systemId: '42',
  servers,
  faults: [],
  ...change,
});
const UNREACHABLE = observation([], {
  systemId: null,
  faults: [{ host: 'a.test', port: 5432, code: 'unreachable', why: 'refused' }],
});

/** A replica that streams from the source, or from the leader of term 7. */
const streamingAs = (as: 'leader' | MemberId, change: Partial<ReplicaServerReport> = {}): ReplicaServerReport => {
  const applicationName =
    as === 'leader' ? formatStandbyLeaderApplicationName('n1', 7) : formatCascadingApplicationName(as, 7, 'n1');
  const receiver = { applicationName, streaming: true, lastMessageAgeMs: 100 };
  const followsAt = as === 'leader' ? { host: 'a.test', port: 5432 } : { host: 'n1.test', port: 5432 };
  return replica({ followsAs: applicationName, followsAt, receiver, ...change });
};

interface Situation {
  readonly self: MemberId;
  readonly servers?: Readonly<Record<MemberId, ServerReport>>;
  readonly state?: Partial<ClusterState>;
  readonly source?: ObservedSourceCluster | null;
  readonly local?: ViewParts['local'];
  readonly silent?: readonly MemberId[];
  readonly reported?: Readonly<Record<MemberId, Partial<MemberReport>>>;
}

/** Returns the decisions in a healthy standby cluster of three led by n1, with the given overrides. */
function decided({
  self,
  servers = {},
  state = {},
  source = observation([seen()]),
  local = {},
  silent = [],
  reported = {},
}: Situation) {
  const all: Record<MemberId, ServerReport> = {
    n1: streamingAs('leader'),
    n2: streamingAs('n2'),
    n3: streamingAs('n3'),
    ...servers,
  };
  const reports = Object.entries(all).map(([id, server]) => report(id, server, reported[id] ?? {}));
  const silentMs = Object.fromEntries(silent.map(id => [id, 2000]));
  return decideNextActions(
    buildView({ self, state: { ...STANDBY, ...state }, reports, silentMs, local: { sourceCluster: source, ...local } }),
    NOW_MS,
  );
}
const kinds = (situation: Situation): readonly string[] =>
  decided(situation).map(({ action }) => (action.kind === 'alarm' ? action.code : action.kind));
const nextRule = (situation: Situation): QuorumRule | null => {
  const action = decided(situation)[0]?.action;
  return action?.kind === 'change-store' ? action.nextState.rule : null;
};

describe('choosing a source server', () => {
  const a = seen();
  const b = seen({ host: 'b.test', role: 'replica', lsn: 999n });
  test('prefers the primary of the newest timeline, then the current upstream, then the most advanced', () => {
    expect(chooseSourceServer([b, a], null)).toBe(a);
    expect(chooseSourceServer([a, seen({ ...b, role: 'primary', timeline: 5 })], a)?.host).toBe('b.test');
    expect(chooseSourceServer([seen({ role: 'replica' }), b], b)).toBe(b);
    expect(chooseSourceServer([b, seen({ role: 'replica', lsn: 1001n })], null)?.host).toBe('a.test');
    expect(chooseSourceServer([], null)).toBeNull();
  });

  test('finds a fork only if a newer history leaves the local one before its end', () => {
    const end = { timeline: 4, lsn: 1000n, history: DEFAULT_HISTORY };
    const newer = (endLsn: bigint) => ({
      timeline: 5,
      lsn: 2000n,
      history: [...DEFAULT_HISTORY, { timeline: 4, endLsn }],
    });
    expect(findForkPoint(end, newer(1000n))).toBeNull();
    expect(findForkPoint(end, newer(990n))).toBe(990n);
    // An upstream that is behind on the same timeline, or on an older one, only has to catch up.
    expect(findForkPoint(end, { ...end, lsn: 10n })).toBeNull();
    expect(findForkPoint(end, { timeline: 2, lsn: 400n, history: [] })).toBeNull();
  });
});

describe('the standby leader', () => {
  test('has nothing to do while it streams from the right server', () => expect(kinds({ self: 'n1' })).toEqual([]));

  test("follows the source under a standby stream name, through the cluster's slot", () => {
    const [first] = decided({ self: 'n1', servers: { n1: replica() } });
    expect(first?.action).toMatchObject({
      kind: 'follow-source',
      host: 'a.test',
      applicationName: 'n1_t7_standby',
      slot: 'standby_main',
    });
  });

  test('disconnects from a replaced source server, and from a stream of an older term', () => {
    const replaced = observation([
      seen(),
      seen({ host: 'b.test', timeline: 5, history: [...DEFAULT_HISTORY, { timeline: 4, endLsn: 1000n }] }),
    ]);
    expect(kinds({ self: 'n1', source: replaced })).toEqual(['isolate']);
    expect(kinds({ self: 'n1', servers: { n1: streamingAs('leader', { followsAs: 'n1_t6_from_n2' }) } })).toEqual([
      'isolate',
    ]);
  });

  test('keeps streaming from a primary that is shutting down before it switches to a replica', () => {
    const source = observation([seen({ host: 'b.test', role: 'replica' })]);
    expect(kinds({ self: 'n1', source })).toEqual([]);
    expect(kinds({ self: 'n1', source, servers: { n1: streamingAs('leader', { receiver: null }) } })).toEqual([
      'isolate',
    ]);
  });

  test('raises an alarm about an unusable source only if it is not streaming', () => {
    expect(kinds({ self: 'n1', source: UNREACHABLE })).toEqual([]);
    expect(kinds({ self: 'n1', servers: { n1: replica() }, source: UNREACHABLE })).toEqual(['source-unreachable']);
    const other = observation([], {
      faults: [{ host: 'a.test', port: 5432, code: 'other-cluster', why: 'it is another one' }],
    });
    expect(kinds({ self: 'n1', servers: { n1: replica() }, source: other })).toEqual(['source-unfit', 'change-store']);
  });

  test("is cloned again if its WAL goes past the source's fork point", () => {
    const forked = observation([seen({ timeline: 5, history: [...DEFAULT_HISTORY, { timeline: 4, endLsn: 990n }] })]);
    expect(decided({ self: 'n1', servers: { n1: replica() }, source: forked })[0]?.action).toMatchObject({
      kind: 'copy-source',
      forkLsn: 990n,
    });
  });

  test('is cloned again for missing WAL only if its walreceiver reports that the WAL was removed', () => {
    const notStreaming = streamingAs('leader', { receiver: null });
    const since = {
      lastStreamedAtMs: { n1: NOW_MS - 40_000 },
      observed: { proposalAtMs: 0, ruleAtMs: 0, intentAtMs: 0, primaryActiveAtMs: NOW_MS },
    };
    const ahead = observation([seen({ lsn: 5000n })]);
    const dataFault = { symptom: 'the WAL has already been removed', isRepeated: false };
    const situation = { self: 'n1', servers: { n1: notStreaming }, local: since };
    expect(kinds({ ...situation, source: ahead, local: { dataFault } })).toEqual(['copy-source']);
    expect(kinds({ ...situation, source: ahead })).toEqual(['source-silent']);
    expect(kinds({ ...situation, source: observation([seen()]) })).toEqual([]);
    expect(
      kinds({ ...situation, source: ahead, local: { ...since, lastStreamedAtMs: { n1: NOW_MS - 1000 } } }),
    ).toEqual([]);
  });

  test('hands over to the most advanced replica when its server stops, or restarts if there is none', () => {
    const stopped = { kind: 'stopped', cleanShutdown: false, timeline: 4, checkpointLsn: 900n, crashed: true } as const;
    const servers = {
      n1: stopped,
      n2: streamingAs('n2', { receiveLsn: 1000n }),
      n3: streamingAs('n3', { receiveLsn: 1010n }),
    };
    expect(nextRule({ self: 'n1', servers })).toEqual({ ...STANDBY_RULE, term: 8, primary: 'n3' });
    expect(kinds({ self: 'n1', servers: { n1: stopped, n2: stopped, n3: stopped } })).toEqual(['start-isolated']);
  });

  test('never promotes a server, and shuts down one that is still a primary', () => {
    expect(kinds({ self: 'n1', servers: { n1: primary() } })).toEqual(['shutdown']);
    expect(kinds({ self: 'n1', servers: { n1: { kind: 'unresponsive', forMs: 5000, was: 'primary' } } })).toEqual([
      'fence',
    ]);
    const promoting = decided({
      self: 'n1',
      servers: { n1: replica() },
      state: { rule: { ...STANDBY_RULE, timeline: 9 } },
    });
    expect(promoting.map(({ action }) => action.kind)).not.toContain('promote');
  });

  test('drops a switchover intent', () => {
    const intent = { kind: 'switchover', id: 'x', to: 'n2', fromTerm: 7, atMs: 0 } as const;
    expect(decided({ self: 'n1', state: { intent } })[0]?.action).toMatchObject({
      kind: 'change-store',
      nextState: { intent: null },
    });
  });
});

describe('a follower in a standby cluster', () => {
  test('streams from the leader under a cascade name', () => {
    const [first] = decided({ self: 'n2', servers: { n2: replica() } });
    expect(first?.action).toMatchObject({ kind: 'follow', from: 'n1', applicationName: 'n2_t7_from_n1' });
    expect(kinds({ self: 'n2' })).toEqual([]);
  });

  test("waits for a leader that is behind, and is rewound only if the leader's history forked", () => {
    const ahead = replica({ walEnd: { timeline: 4, lsn: 5000n, history: DEFAULT_HISTORY } });
    expect(kinds({ self: 'n2', servers: { n2: ahead } })).toEqual(['follow']);
    const history = [...DEFAULT_HISTORY, { timeline: 4, endLsn: 990n }];
    const moved = streamingAs('leader', { timeline: 5, history });
    expect(decided({ self: 'n2', servers: { n1: moved, n2: replica() } })[0]?.action).toMatchObject({
      kind: 'rejoin',
      fromLsn: 990n,
    });
    const older = streamingAs('leader', { timeline: 2, history: [], receiveLsn: 400n, replayLsn: 400n });
    expect(kinds({ self: 'n2', servers: { n1: older, n2: replica() } })).toEqual(['follow']);
  });

  test('clones the leader when it has no data, once the leader is running', () => {
    expect(kinds({ self: 'n2', servers: { n2: { kind: 'absent' } } })).toEqual(['clone']);
    expect(kinds({ self: 'n2', servers: { n1: { kind: 'starting' }, n2: { kind: 'absent' } } })).toEqual([]);
  });

  test('replaces an unresponsive leader with the most advanced replica, without promises', () => {
    const servers = { n2: streamingAs('n2', { receiveLsn: 1000n }), n3: streamingAs('n3', { receiveLsn: 1010n }) };
    expect(nextRule({ self: 'n3', servers, silent: ['n1'] })).toEqual({ ...STANDBY_RULE, term: 8, primary: 'n3' });
    const members = { ...buildState().members, n3: { ...buildState().members['n3']!, nofailover: true } };
    expect(nextRule({ self: 'n2', servers, silent: ['n1'], state: { members } })?.primary).toBe('n2');
  });

  test('replaces a leader that cannot reach the source when others can', () => {
    const nothing = { servers: [], faults: [], ageMs: 10, newest: null, primarySeenMs: null, endsWithShutdown: false };
    const situation = { self: 'n2', servers: { n1: replica() }, reported: { n1: { source: nothing } } };
    const local = {
      lastStreamedAtMs: { n1: NOW_MS - 20_000 },
      observed: { proposalAtMs: 0, ruleAtMs: 0, intentAtMs: 0, primaryActiveAtMs: NOW_MS },
    };
    expect(nextRule({ ...situation, local })?.primary).toBe('n2');
    expect(nextRule({ ...situation, local, source: UNREACHABLE })).toBeNull();
    expect(nextRule({ ...situation, local: { ...local, lastStreamedAtMs: { n1: NOW_MS - 1000 } } })).toBeNull();
  });

  test('does nothing while the cluster is paused', () =>
    expect(kinds({ self: 'n2', silent: ['n1'], state: { paused: { atMs: 0 } } })).toEqual([]));
});

describe('a new standby cluster', () => {
  const NEW: Partial<ClusterState> = { rule: null, systemId: null, proposal: null };
  const absent = { n1: { kind: 'absent' }, n2: { kind: 'absent' }, n3: { kind: 'absent' } } as const;
  const none = { systemId: null };
  const situation = { self: 'n1', servers: absent, reported: { n1: none, n2: none, n3: none } };
  const claimed = { ...NEW, proposal: { term: 1, by: 'n1', trigger: 'bootstrap', atMs: 0, noticedMs: 0 } } as const;

  test("lets one member clone the source, once the source's system identifier is known", () => {
    expect(decided({ ...situation, state: NEW })[0]?.action).toMatchObject({
      kind: 'change-store',
      nextState: { proposal: { by: 'n1' }, rule: null },
    });
    expect(decided({ ...situation, state: claimed })[0]?.action).toMatchObject({
      kind: 'change-store',
      nextState: { systemId: '42' },
    });
    expect(kinds({ ...situation, state: { ...claimed, systemId: '42' } })).toEqual(['copy-source']);
    expect(kinds({ ...situation, state: claimed, source: UNREACHABLE })).toEqual(['source-unreachable']);
    expect(kinds({ ...situation, self: 'n2', state: claimed })).toEqual([]);
  });

  test('makes the member that has the clone the leader', () => {
    const stopped = {
      kind: 'stopped',
      cleanShutdown: false,
      timeline: 4,
      checkpointLsn: 900n,
      crashed: false,
    } as const;
    const state = { ...claimed, systemId: '42' };
    const next = nextRule({
      ...situation,
      servers: { ...absent, n1: stopped },
      state,
      reported: { n2: none, n3: none },
    });
    expect(next).toMatchObject({ term: 2, primary: 'n1', cohort: [], acks: 0, established: true });
  });
});

describe('a promotion', () => {
  const newest = { timeline: 4, lsn: 1500n, history: DEFAULT_HISTORY, ageMs: 2000 };
  const source = (change: Partial<SourceClusterReport> = {}): SourceClusterReport => ({
    servers: [],
    faults: [],
    ageMs: 100,
    newest,
    primarySeenMs: null,
    endsWithShutdown: null,
    ...change,
  });
  const reportsWith = (of: SourceClusterReport | null, server: ServerReport = replica({ replayedCommitAtMs: 77 })) =>
    new Map([
      ['n1', report('n1', server, { source: of })],
      ['n2', report('n2', streamingAs('n2'))],
    ]);
  const state = buildState(STANDBY);
  const check = (of: SourceClusterReport | null, options = PLAIN_PROMOTION) =>
    checkClusterPromotion(state, reportsWith(of), options);
  const writable = source({ servers: [seen({ lsn: 1500n })] });

  test('is refused while the source accepts writes, even if data loss is accepted', () => {
    expect(check(writable)).toMatchObject({ kind: 'refused', reason: expect.stringContaining('a.test:5432') });
    expect(check(writable, { ...PLAIN_PROMOTION, acceptDataLoss: true }).kind).toBe('refused');
    expect(check(writable, { ...PLAIN_PROMOTION, split: true })).toMatchObject({ kind: 'ready', loss: 'split' });
  });

  test('gives the commands for the source their own --data, which the CLI leaves alone', () => {
    expect(check(writable)).toMatchObject({
      remedy: expect.stringMatching(/down --data SOURCE.*demote --data SOURCE/),
    });
  });

  const shutDown = source({ endsWithShutdown: true, newest: { ...newest, lsn: 1000n } });
  const identity = { role: 'primary', systemId: '43', major: 18 } as const;

  test.each([
    ['refused', { code: 'other-cluster', identity }],
    ['refused', { code: 'other-version', identity }],
    ['refused', { code: 'login' }],
    ['ready', { code: 'other-cluster', identity: { ...identity, role: 'replica' } }],
    ['ready', { code: 'unreachable' }],
  ] as const)('is %s beside a server that cannot be followed: %j', (kind, fault) => {
    const of = { ...shutDown, faults: [{ ...SOURCE.hosts[0]!, why: '', ...fault }] };
    for (const acceptDataLoss of [false, true]) expect(check(of, { acceptDataLoss, split: false }).kind).toBe(kind);
    expect(check(of, { ...PLAIN_PROMOTION, split: true }).kind).toBe('ready');
  });

  test('waits while a server of the source is starting or stopping, even if data loss is accepted', () => {
    const fault = { ...SOURCE.hosts[0]!, code: 'unreachable', why: 'starting up', hasAnswered: true } as const;
    const of = { ...shutDown, faults: [fault] };
    for (const acceptDataLoss of [false, true]) expect(check(of, { acceptDataLoss, split: false }).kind).toBe('wait');
    expect(check(of, { ...PLAIN_PROMOTION, split: true })).toMatchObject({ kind: 'ready', loss: 'split' });
    expect(() => planPromotion({ state, reports: reportsWith(of) }, PLAIN_PROMOTION)).toThrow(/is running/);
  });

  const stopped = SOURCE.hosts.map(address => seen({ ...address, role: 'replica' }));
  test.each([
    ['has stopped', shutDown, {}, /^a.test:5432, b.test:5432 could not be checked.*1970-01-01T00:00:00/],
    ['answers in part', { ...shutDown, servers: stopped.slice(1) }, {}, /^a.test:5432 could not be checked/],
    ['is lost', source(), { acceptDataLoss: true }, /could not be checked.*1970/],
    ['answers as a whole', { ...shutDown, servers: stopped }, {}, /^$/],
    ['takes writes', writable, { split: true }, /^$/],
  ])('says what it could not check if the source %s', (_what, of, options, doubt) => {
    const plan = planPromotion({ state, reports: reportsWith(of) }, { ...PLAIN_PROMOTION, ...options });
    expect(plan.doubt ?? '').toMatch(doubt);
    if (plan.doubt) expect(plan.steps.join()).not.toContain('nothing is lost');
  });

  test('waits while another member than the leader sees a primary', () => {
    const reports = reportsWith(shutDown).set('n2', report('n2', streamingAs('n2'), { source: writable }));
    expect(checkClusterPromotion(state, reports, { acceptDataLoss: true, split: false }).kind).toBe('wait');
  });

  test('ignores observations of the source from before the request', () => {
    const before = reportsWith(writable);
    expect(hasLeaderCheckedSourceSinceRequest(state, before, before, 5000)).toBe(false);
    expect(hasLeaderCheckedSourceSinceRequest(state, before, reportsWith({ ...writable, ageMs: 300 }), 200)).toBe(
      false,
    );
    expect(hasLeaderCheckedSourceSinceRequest(state, before, reportsWith({ ...writable, ageMs: 100 }), 200)).toBe(true);
    expect(hasLeaderCheckedSourceSinceRequest(state, before, reportsWith({ ...writable, ageMs: null }), 200)).toBe(
      false,
    );
    expect(hasLeaderCheckedSourceSinceRequest(state, reportsWith(null), reportsWith(null), 0)).toBe(true);
  });

  test('loses nothing if the WAL ends with a shutdown checkpoint', () => {
    const ended = source({ endsWithShutdown: true, newest: { ...newest, lsn: 1000n } });
    const servers = SOURCE.hosts.map(address => seen({ ...address, role: 'replica' }));
    expect(check({ ...ended, servers })).toMatchObject({ kind: 'ready', loss: 'nothing-lost' });
    expect(check(ended)).toMatchObject({ kind: 'ready', loss: 'none-until-shutdown' });
    // The source was seen to write after that checkpoint, or on a lower timeline that forked earlier.
    expect(check({ ...ended, newest }).kind).toBe('wait');
    expect(check({ ...ended, servers: [{ ...LOWER_BRANCH, role: 'replica' }] }).kind).toBe('refused');
    // The checkpoint is the cluster's own, so the whole source must answer.
    const checkDemoted = (of: SourceClusterReport) =>
      checkClusterPromotion(buildState(demoted(null)), reportsWith(of), PLAIN_PROMOTION).kind;
    expect([ended, { ...ended, servers: servers.slice(1) }, { ...ended, servers }].map(checkDemoted)).toEqual([
      'refused',
      'refused',
      'ready',
    ]);
    expect(check({ ...writable, endsWithShutdown: true }).kind).toBe('refused');
    // A switchover on the source starts the same way.
    const recent = source({ endsWithShutdown: true, primarySeenMs: 1000 });
    expect(check(recent).kind).toBe('wait');
    expect(check(recent, { ...PLAIN_PROMOTION, acceptDataLoss: true }).kind).toBe('wait');
  });

  test('waits for proof of a clean shutdown, and for WAL that a replica of the source still has', () => {
    expect(check(source()).kind).toBe('wait');
    const left = source({ servers: [seen({ host: 'b.test', role: 'replica', lsn: 1200n })] });
    expect(check(left)).toMatchObject({ kind: 'wait', reason: expect.stringContaining('b.test:5432') });
    expect(check(source({ ageMs: null })).kind).toBe('wait');
    expect(check(source({ ageMs: 11_000, endsWithShutdown: true })).kind).toBe('wait');
    expect(check(null).kind).toBe('wait');
    // The current end of WAL was checked, and no more WAL is arriving.
    expect(check(source({ endsWithShutdown: false })).kind).toBe('refused');
    expect(
      checkClusterPromotion(
        state,
        reportsWith(source({ endsWithShutdown: false }), streamingAs('leader')),
        PLAIN_PROMOTION,
      ).kind,
    ).toBe('wait');
  });

  test('reports the lag behind the furthest position that any member has seen', () => {
    const verdict = check(source(), { ...PLAIN_PROMOTION, acceptDataLoss: true });
    expect(verdict).toMatchObject({
      kind: 'ready',
      loss: 'unknown',
      lag: { leader: 'n1', behindBytes: 500, sourcePositionAgeMs: 2000, lastCommitAtMs: 77 },
    });
    expect(check(source({ newest: null }), { ...PLAIN_PROMOTION, acceptDataLoss: true })).toMatchObject({
      lag: { behindBytes: null },
    });
  });

  test('is refused for a cluster that is not a standby', () =>
    expect(checkClusterPromotion(buildState(), reportsWith(null), PLAIN_PROMOTION).kind).toBe('refused'));

  test("starts an ordinary election, on a timeline well above the source's", () => {
    const next = createPromotedClusterState(state, reportsWith(source({ newest: { ...newest, timeline: 6 } })), 5);
    expect(next).toMatchObject({
      standby: null,
      proposal: { term: 9, trigger: 'promotion' },
      rule: { term: 8, primary: 'n1', acks: 0 },
    });
    expect(next.rule!.timeline).toBeGreaterThanOrEqual(16);
    // The election needs the leader's vote, because only the leader is known to have all WAL.
    const end = (withLeader: boolean) => {
      const isolated = (id: MemberId) => report(id, replica(), { promisedTerm: 9 });
      const reports = [...(withLeader ? [isolated('n1')] : []), isolated('n2'), isolated('n3')];
      const local = {
        promisedTerm: 9,
        observed: { proposalAtMs: NOW_MS - 1000, ruleAtMs: 0, intentAtMs: 0, primaryActiveAtMs: 0 },
      };
      return decideNextActions(buildView({ self: 'n2', state: next, reports, local }), NOW_MS).flatMap(({ action }) =>
        action.kind === 'change-store' ? [action.nextState.rule] : [],
      );
    };
    expect(end(false)).toEqual([]);
    expect(end(true)[0]).toMatchObject({ term: 9, primary: 'n1', cohort: ['n2', 'n3'], acks: 1, established: false });
    expect(end(true)[0]!.timeline).toBe(next.rule!.timeline + 1);
  });
});

test('a demotion makes the primary the standby leader of a new term without acknowledgements', () => {
  const next = createDemotedClusterState(buildState(), SOURCE, demoted(null).standby.demotion, 5);
  expect(next).toMatchObject({ standby: { source: SOURCE, sinceMs: 5 }, intent: null });
  expect(next.rule).toEqual({ ...STANDBY_RULE, term: 8 });
});

test('a leaving standby leader is replaced, and then leaves', () => {
  const members = { ...buildState().members, n1: { ...buildState().members['n1']!, lifecycle: 'leaving' as const } };
  expect(nextRule({ self: 'n2', state: { members } })?.primary).toBe('n2');
  expect(kinds({ self: 'n1', state: { members, rule: { ...STANDBY_RULE, primary: 'n2' } } })).toEqual(['leave']);
});

describe('G8: the WAL that a demoted cluster wrote itself', () => {
  const higherBranch = { ...LOWER_BRANCH, timeline: 9 };
  const { timeline, history } = LOWER_BRANCH;

  test('is given up only for a primary on another timeline', () => {
    expect(findDemotionFork(OWN_WAL, seen({ role: 'replica', lsn: 1200n }))).toBeNull();
    expect(findDemotionFork(OWN_WAL, LOWER_BRANCH)).toBe(100n);
    expect(() => findDemotionFork(OWN_WAL, { ...higherBranch, role: 'replica' })).toThrow('does not follow it');
    expect(() => findDemotionFork(OWN_WAL, seen())).toThrow('cannot be compared');
  });

  test.each([LOWER_BRANCH, higherBranch])(
    'is discarded for timeline $timeline only as far as it was given up',
    branch => {
      const leader = { self: 'n1', servers: { n1: replica() }, source: observation([branch]) };
      const follower = {
        self: 'n2',
        servers: { n1: streamingAs('leader', { timeline: branch.timeline, history }), n2: replica() },
      };
      const local = { dataFault: { symptom: 'the WAL has already been removed', isRepeated: false } };
      const situations = [leader, follower, { ...leader, local }, { ...follower, local }];
      const actions = (forkLsn: string | null) =>
        situations.flatMap(each => kinds({ ...each, state: demoted(forkLsn) }));
      expect(actions('0/64')).toEqual(['copy-source', 'rejoin', 'copy-source', 'clone']);
      for (const forkLsn of [null, '0/65']) expect(actions(forkLsn)).toEqual(situations.map(() => 'source-diverged'));
    },
  );

  test('does not make a member the leader or the primary once it was given up', () => {
    const state = demoted('0/64');
    const copied = replica({ timeline, history, walEnd: LOWER_BRANCH });
    expect(nextRule({ self: 'n1', state, servers: { n1: { kind: 'absent' } } })).toBeNull();
    expect(nextRule({ self: 'n3', state, servers: { n3: copied }, silent: ['n1'] })?.primary).toBe('n3');

    const reports = [copied, replica(), replica()].map((server, i) => report(`n${i + 1}`, server, { promisedTerm: 9 }));
    const promoted = createPromotedClusterState(buildState(state), new Map([['n1', reports[0]!]]), 0);
    const observed = { proposalAtMs: NOW_MS - 1000, ruleAtMs: 0, intentAtMs: 0, primaryActiveAtMs: 0 };
    const view = buildView({ self: 'n1', state: promoted, reports, local: { promisedTerm: 9, observed } });
    expect(decideNextActions(view, NOW_MS)[0]?.action).toMatchObject({
      nextState: { rule: { term: 9, primary: 'n1' } },
    });
  });
});
