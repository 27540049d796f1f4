import { describe, expect, test } from 'vitest';
import type { ClusterState, MemberId, MemberReport, ServerReport } from '../../src/cluster/index.ts';
import { buildTopology, type DrainDeadline, type Topology } from '../../src/routing/index.ts';
import {
  buildState,
  DEFAULT_HISTORY,
  DEFAULT_RULE,
  memberSpec,
  primary,
  replica,
  report,
  streaming,
} from '../failover/view-builder.ts';

const OPEN = report('n1', primary(), { openTerm: 7 });

interface ClusterOverrides {
  readonly state?: Partial<ClusterState>;
  readonly reports?: Readonly<Record<MemberId, MemberReport>>;
  readonly drain?: DrainDeadline | null;
}

/** Builds the topology of a healthy three-member cluster with the given overrides. */
function topology({ state = {}, reports = {}, drain = null }: ClusterOverrides = {}): Topology {
  const allReports = { n1: OPEN, n2: report('n2', streaming('n2')), n3: report('n3', streaming('n3')), ...reports };
  return buildTopology(
    buildState(state),
    new Map(Object.entries(allReports).filter(([, each]) => each !== undefined)),
    drain,
  );
}

const server = (id: MemberId, timeline = 4) => ({
  id,
  host: `${id}.test`,
  port: 5432,
  timeline,
  weight: 100,
  zone: null,
});
const ids = ({ replicas }: Topology): readonly MemberId[] => replicas.map(({ id }) => id);

describe('a healthy cluster', () => {
  test('has an open primary, its replicas and the fork points of its timeline', () => {
    expect(topology()).toEqual({
      term: 7,
      primary: { kind: 'open', server: server('n1') },
      replicas: [server('n2'), server('n3')],
      history: DEFAULT_HISTORY,
    });
  });

  test('passes on weight and zone', () => {
    const members = { ...buildState().members, n2: memberSpec('n2', { zone: 'west', readWeight: 7 }) };
    expect(topology({ state: { members } }).replicas[0]).toMatchObject({ zone: 'west', weight: 7 });
  });
});

describe('there is no primary', () => {
  const reasonOf = (overrides: ClusterOverrides): string => {
    const { primary: state } = topology(overrides);
    return state.kind === 'absent' ? state.reason : state.kind;
  };
  const higher = { term: 8, by: 'n2', trigger: 'primary-lost', atMs: 0, noticedMs: 0 } as const;

  test('before the cluster is created', () => {
    expect(topology({ state: { rule: null } })).toEqual({
      term: 0,
      primary: { kind: 'absent', reason: 'the cluster is being created' },
      replicas: [],
      history: [],
    });
  });

  test('during an election for a newer term, whatever the old primary reports', () => {
    expect(reasonOf({ state: { proposal: higher } })).toBe('a failover is in progress');
  });

  test('until its first report arrives', () => {
    const allReports = new Map([['n2', report('n2', streaming('n2'))]]);
    expect(buildTopology(buildState(), allReports, null).primary).toEqual({
      kind: 'absent',
      reason: 'the primary n1 has not reported yet',
    });
  });

  test('while the elected replica is being promoted, but that replica is exposed as next', () => {
    const { primary: state } = topology({ reports: { n1: report('n1', replica()) } });
    expect(state).toMatchObject({ kind: 'absent', next: server('n1') });
    for (const [found, promisedTerm] of [
      [replica(), 6],
      [{ kind: 'starting' } as const, 7],
    ] as const)
      expect(topology({ reports: { n1: report('n1', found, { promisedTerm }) } }).primary).not.toHaveProperty('next');
  });

  test.each<ServerReport>([
    { kind: 'absent' },
    { kind: 'stopped', cleanShutdown: false, timeline: 4, checkpointLsn: 0n, crashed: true },
    { kind: 'starting' },
    replica(),
    { kind: 'unresponsive', forMs: 600, was: 'primary' },
    { kind: 'failing', forMs: 600, was: 'primary', fault: 'disk-full' },
  ])('while its server is $kind', found => {
    expect(reasonOf({ reports: { n1: report('n1', found, { openTerm: 7 }) } })).toBe(
      `PostgreSQL on n1 ${{ absent: 'has no data directory', stopped: 'is not running', starting: 'is starting', replica: 'is being promoted', unresponsive: 'does not answer', failing: 'cannot write to its disk', primary: '' }[found.kind]}`,
    );
  });

  test('while it is on a timeline other than the one assigned to it', () => {
    const overrides = { reports: { n1: report('n1', primary({ timeline: 3 }), { openTerm: 7 }) } };
    expect(reasonOf(overrides)).toContain('is on the wrong timeline');
    expect(topology(overrides).history).toEqual([]);
  });
});

describe('the primary accepts no new work', () => {
  const switchover = { kind: 'switchover', id: 'w', to: 'n2', fromTerm: 7, atMs: 0 } as const;
  const drain = { intentId: 'w', untilMs: 5000 };

  test('while its rule is not established', () => {
    expect(topology({ state: { rule: { ...DEFAULT_RULE, established: false } } }).primary).toEqual({
      kind: 'unconfirmed',
      server: server('n1'),
    });
  });

  test.each([null, 6])('while it has confirmed only term %j', openTerm => {
    expect(topology({ reports: { n1: report('n1', primary(), { openTerm }) } }).primary.kind).toBe('unconfirmed');
  });

  test('while a switchover drains it', () => {
    expect(topology({ state: { intent: switchover }, drain }).primary).toEqual({
      kind: 'draining',
      server: server('n1'),
      drainUntilMs: 5000,
    });
  });

  test.each<[string, ClusterOverrides]>([
    ['a different intent', { state: { intent: switchover }, drain: { intentId: 'v', untilMs: 5000 } }],
    ['an intent of an older term', { state: { intent: { ...switchover, fromTerm: 6 } }, drain }],
    ['a manual failover', { state: { intent: { ...switchover, kind: 'failover', acceptDataLoss: false } }, drain }],
    ['an intent that was removed', { drain }],
    ['an intent that this router has not seen', { state: { intent: switchover } }],
  ])('but not for %s', (_what, overrides) => {
    expect(topology(overrides).primary.kind).toBe('open');
  });

  test.each([
    ['a switchover', switchover, true],
    ['a switchover of an older term', { ...switchover, fromTerm: 6 }, undefined],
    ['a manual failover', { ...switchover, kind: 'failover', acceptDataLoss: false }, undefined],
    ['its restart', { kind: 'restart', id: 'r', member: 'n1', fromTerm: 7, atMs: 0, startedAtMs: 1 }, true],
    ['no request', null, undefined],
  ] as const)('after it has gone with %s', (_what, intent, isStopPlanned) => {
    const built = topology({ state: { intent }, reports: { n1: report('n1', { kind: 'absent' }) } });
    expect([built.primary.kind, built.isStopPlanned]).toEqual(['absent', isStopPlanned]);
  });

  test('and stays unconfirmed when a switchover is requested', () => {
    const reports = { n1: report('n1', primary(), { openTerm: null }) };
    expect(topology({ state: { intent: switchover }, reports, drain }).primary.kind).toBe('unconfirmed');
  });
});

const REBUILT = { libc: '2.36', rebuilt: { timeline: 4, lsn: 'FF/0' } };
test.each([
  [{ libc: '2.36' }, {}, true],
  [{ libc: '2.31' }, {}, false],
  [{ libc: '2.31' }, { usedLibraries: ['icu'] }, true],
  [{ libc: '2.31' }, { usedLibraries: ['libc'] }, false],
  [{ libc: 'mixed' }, {}, false],
  [{}, {}, false],
  [undefined, {}, false],
  [undefined, { collations: { libc: '2.31' } }, true],
  [REBUILT, {}, false],
  [{ ...REBUILT, rebuilt: { timeline: 4, lsn: '0/1' } }, {}, true],
] as const)(
  'with indexes of %j, a replica with the C library 2.36 and %j serves reads: %s',
  (collations, own, serves) => {
    const n1 = { ...OPEN, collations: { libc: '2.31' } };
    const n2 = report('n2', streaming('n2'), { collations: { libc: '2.36' }, ...own });
    expect(ids(topology({ state: { collations }, reports: { n1, n2 } })).includes('n2')).toBe(serves);
  },
);

test('G10: a replica whose settings change results gets no reads', () => {
  const [utc, tokyo] = [{ resultSettings: { timezone: 'a' } }, { resultSettings: { timezone: 'b' } }];
  const reports = {
    n1: { ...OPEN, ...utc },
    n2: report('n2', streaming('n2'), tokyo),
    n3: report('n3', streaming('n3'), utc),
  };
  expect(ids(topology({ reports }))).toEqual(['n3']);
});

test('a setting does not count if a server that has loaded its extension says so', () => {
  const reports = {
    n1: { ...OPEN, resultSettings: { 'cron.database_name': 'a' } },
    n2: report('n2', streaming('n2'), { resultSettings: { 'cron.database_name': '' } }),
  };
  expect(ids(topology({ reports }))).toEqual(['n2', 'n3']);
});

describe('a replica', () => {
  const n2 = (found: ServerReport, change: Partial<MemberReport> = {}): ClusterOverrides => ({
    reports: { n2: report('n2', found, change) },
  });
  const members = buildState().members;

  test.each<[string, ClusterOverrides]>([
    ['that has sent no report', { reports: { n2: undefined as never } }],
    ['whose replay is paused', n2(streaming('n2', { replayPaused: true }))],
    ['that has no upstream', n2(replica())],
    ['that follows under an older term', n2(replica({ followsAs: 'n2_t6' }))],
    ['that follows under a newer term', n2(replica({ followsAs: 'n2_t8' }))],
    ['that follows under an unmanaged name', n2(replica({ followsAs: 'walreceiver' }))],
    ['that is a primary by mistake', n2(primary())],
    ['that is unresponsive', n2({ kind: 'unresponsive', forMs: 600, was: 'replica' })],
    ['with a failing disk', n2({ kind: 'failing', forMs: 600, was: 'replica', fault: 'fsync' })],
    ['of another cluster', n2(streaming('n2'), { systemId: '43' })],
    ['of an unknown cluster', n2(streaming('n2'), { systemId: null })],
    ['whose collation differs from that of the primary', n2(streaming('n2'), { collations: { libc: 'a' } })],
    ['whose collations are not checked yet', n2(streaming('n2'), { collations: null })],
    ['that is leaving', { state: { members: { ...members, n2: memberSpec('n2', { lifecycle: 'leaving' }) } } }],
  ])('%s serves no reads', (_what, overrides) => {
    expect(ids(topology(overrides))).toEqual(['n3']);
  });

  test('that streams is routable with its own timeline, whether or not it is in the cohort', () => {
    const state = { rule: { ...DEFAULT_RULE, cohort: ['n3'] } };
    expect(topology({ state, ...n2(streaming('n2', { timeline: 3 })) }).replicas[0]).toEqual(server('n2', 3));
  });

  test('G20: serves reads during a promotion if its WAL leads to the promotion point, on the new timeline', () => {
    const promotion = { term: 7, timeline: 3, lsn: '0/400', standbys: ['n2'] };
    const voter = (id: MemberId) => report(id, replica({ timeline: 3 }));
    const during = topology({
      state: { rule: { ...DEFAULT_RULE, established: false, promotion } },
      reports: { n1: voter('n1'), n2: voter('n2'), n3: voter('n3') },
    });
    expect(during).toMatchObject({ replicas: [server('n2')], history: [{ timeline: 3, endLsn: 1024n }] });
    expect(during.promotion).toEqual({ member: 'n1', point: { timeline: 3, lsn: 1024n } });
  });

  test('serves no reads until the rule is established, because its data could still be lost', () => {
    expect(ids(topology({ state: { rule: { ...DEFAULT_RULE, established: false } } }))).toEqual([]);
  });

  test('is omitted once its member is removed', () => {
    const { n2: _gone, ...rest } = members;
    expect(ids(topology({ state: { members: rest } }))).toEqual(['n3']);
  });
});

describe('during an election', () => {
  const proposal = { term: 8, by: 'n2', trigger: 'primary-lost', atMs: 0, noticedMs: 0 } as const;

  test('only members of the old cohort keep serving reads after they stop streaming', () => {
    const reports = { n2: report('n2', replica()), n3: report('n3', replica()) };
    expect(ids(topology({ state: { proposal, rule: { ...DEFAULT_RULE, cohort: ['n2'] } }, reports }))).toEqual(['n2']);
  });

  test('a replica that has not seen the new term yet keeps serving reads', () => {
    expect(ids(topology({ state: { proposal } }))).toEqual(['n2', 'n3']);
  });

  test('the old primary serves no reads, even if it returns as a replica', () => {
    expect(
      ids(topology({ state: { proposal }, reports: { n1: report('n1', replica({ followsAs: 'n1_t7' })) } })),
    ).toEqual(['n2', 'n3']);
  });

  test('no replica serves reads if the previous rule was not established', () => {
    expect(ids(topology({ state: { proposal, rule: { ...DEFAULT_RULE, established: false } } }))).toEqual([]);
  });
});

describe('a standby cluster', () => {
  const standby = { source: { hosts: [{ host: 'a.test', port: 5432 }], user: null, tls: null }, sinceMs: 0 };
  const state = { standby, rule: { ...DEFAULT_RULE, cohort: [], acks: 0 } };
  const cascading = (id: MemberId) => report(id, replica({ followsAs: `${id}_t7_from_n1` }));

  test('has no primary, names its source, and serves reads on all members including the standby leader', () => {
    const known = topology({
      state,
      reports: { n1: report('n1', replica()), n2: cascading('n2'), n3: cascading('n3') },
    });
    expect(known.primary).toMatchObject({ kind: 'absent', elsewhere: 'a.test:5432' });
    expect(ids(known)).toEqual(['n1', 'n2', 'n3']);
  });

  test('excludes servers that are still a primary, belong to another cluster or are paused', () => {
    const reports = {
      n1: OPEN,
      n2: report('n2', replica(), { systemId: '43' }),
      n3: report('n3', replica({ replayPaused: true })),
    };
    expect(ids(topology({ state, reports }))).toEqual([]);
  });
});

describe('a replica that streams gets no reads', () => {
  test.each(['warming', 'stopping'] as const)('while it is %s', withoutReads => {
    const members = { ...buildState().members, n2: memberSpec('n2', { withoutReads }) };
    expect(ids(topology({ state: { members } }))).toEqual(['n3']);
  });

  test("if its max_connections is below the primary's", () => {
    const limit = (max_connections: number) => ({ limits: { running: { max_connections }, configured: {} } });
    const [n2, n3] = [report('n2', streaming('n2'), limit(200)), report('n3', streaming('n3'), limit(300))];
    expect(ids(topology({ reports: { n1: { ...OPEN, ...limit(300) }, n2, n3 } }))).toEqual(['n3']);
  });
});
