import { describe, expect, it } from 'vitest';
import type { ServerReport } from '../../src/cluster/index.ts';
import { decideNextActions, isRepeatedFault } from '../../src/failover/index.ts';
import { decideAsRunningPrimary } from '../../src/failover/primary/running-primary.ts';
import {
  buildState,
  buildView,
  DEFAULT_RULE,
  healthyReports,
  NOW_MS,
  primary,
  replica,
  report,
  streaming,
  type ViewParts,
} from './view-builder.ts';

const CRASHED: ServerReport = {
  kind: 'stopped',
  cleanShutdown: false,
  crashed: true,
  timeline: 4,
  checkpointLsn: 900n,
};
const ELECTION = buildState({ proposal: { term: 8, by: 'n1', trigger: 'primary-exited', atMs: 0, noticedMs: 0 } });

function kinds(parts: ViewParts, nowMs = NOW_MS): readonly string[] {
  return decideNextActions(buildView(parts), nowMs).map(({ action }) => action.kind);
}

/** Local state of an agent that first saw the proposal and the rule `agoMs` ago. */
function seen(agoMs: number): ViewParts['local'] {
  return {
    promisedTerm: 8,
    observed: { proposalAtMs: NOW_MS - agoMs, ruleAtMs: NOW_MS - agoMs, intentAtMs: 0, primaryActiveAtMs: 0 },
  };
}

describe('a crashed primary', () => {
  const crashed = report('n1', CRASHED, { promisedTerm: 8 });
  const liveReplicas = [report('n2', streaming('n2')), report('n3', streaming('n3'))];

  it('does not start during an election that can succeed without it', () => {
    expect(kinds({ self: 'n1', reports: [crashed, ...liveReplicas], state: ELECTION, local: seen(100) })).toEqual([]);
  });

  it('starts after a delay if that election has not finished', () => {
    expect(kinds({ self: 'n1', reports: [crashed, ...liveReplicas], state: ELECTION, local: seen(1600) })).toEqual([
      'start-isolated',
    ]);
  });

  it('starts immediately if the others have no quorum without it', () => {
    const reports = [crashed, liveReplicas[0]!];
    expect(kinds({ self: 'n1', reports, state: ELECTION, local: seen(100) })).toEqual(['start-isolated']);
  });

  const unestablished = buildState({
    proposal: ELECTION.proposal,
    rule: {
      ...DEFAULT_RULE,
      term: 8,
      primary: 'n2',
      cohort: ['n3'],
      timeline: 5,
      established: false,
      before: [DEFAULT_RULE],
    },
  });
  const elected = report('n2', replica(), { promisedTerm: 8 });

  it('delays its start while the new term is being established, unless it is in the cohort', () => {
    const parts: ViewParts = { self: 'n1', reports: [crashed, elected], state: unestablished, local: seen(100) };
    expect(kinds(parts)).toEqual([]);
    expect(kinds({ ...parts, local: seen(1600) })).toEqual(['start-isolated']);
    const waitedFor = { ...unestablished, rule: { ...unestablished.rule!, cohort: ['n1', 'n3'] } };
    expect(kinds({ ...parts, state: waitedFor })).toEqual(['start-isolated']);
  });
});

it.each([
  [29_000, []],
  [30_000, ['alarm']],
])('a replica that has made no progress in its start for %i ms leads to %j', (noProgressMs, expected) => {
  const reports = [report('n1', primary()), report('n2', { kind: 'starting' }, { noProgressMs })];
  expect(kinds({ self: 'n2', reports })).toEqual(expected);
});

describe('a silent primary on an overloaded machine', () => {
  it.each([
    [5000, 'reached', []],
    [6500, 'reached', ['change-store']],
    [1500, 'refused', ['change-store']],
  ])('after %i ms, with its port %s', (silentMs, outcome, expected) => {
    const sight = { silentMs, reached: [], refused: [], lost: [], [outcome]: ['n1'] };
    const reports = [
      report('n1', primary(), { isOverloaded: true }),
      report('n2', replica({ followsAs: 'n2_t7' }), { sight }),
      report('n3', replica({ followsAs: 'n3_t7' })),
    ];
    expect(kinds({ self: 'n2', reports, silentMs: { n1: silentMs } })).toEqual(expected);
  });
});

describe('a term that cannot be established', () => {
  const before = (terms: number) => Array.from({ length: terms }, (_, i) => ({ ...DEFAULT_RULE, term: 7 + i }));
  const rule = (terms: number) => ({
    ...DEFAULT_RULE,
    term: 8,
    primary: 'n2',
    cohort: ['n3'],
    timeline: 5,
    established: false,
    before: before(terms),
  });
  const leads = report(
    'n2',
    primary({ timeline: 5, flushLsn: 1100n, synchronousNames: 'ANY 1 (n3_t8)', senders: [] }),
    {
      promisedTerm: 8,
    },
  );
  const decideAfter = (primaryForMs: number) => {
    const observed = { ...seen(60_000)!.observed!, primaryActiveSinceMs: NOW_MS - primaryForMs };
    const startupBarrier = { term: 8, barrierLsn: 1100n, confirmed: false, recordedAtWallMs: 0 };
    const view = buildView({
      self: 'n2',
      reports: [leads, report('n3', replica(), { promisedTerm: 8 })],
      state: buildState({ rule: rule(1) }),
      local: { observed, startupBarrier, lastStreamedAtMs: {} },
    });
    return decideNextActions(view, NOW_MS).map(({ action }) => action);
  };

  it('does not count a slow promotion against its cohort', () => {
    expect(decideAfter(4900)).toEqual([]);
  });

  it('drops the standby that does not stream, and keeps its primary', () => {
    expect(decideAfter(5100)).toMatchObject([
      { nextState: { proposal: { term: 7 }, rule: { ...rule(1), cohort: [], acks: 0 } } },
    ]);
  });
});

describe('replicas with a setting lower than on the primary', () => {
  const lacking = (id: string): ServerReport =>
    streaming(id, { replayPaused: true, lacks: ['max_connections is 200, the primary has 300'] });
  const kindsFor = (
    self: string,
    others: readonly string[],
    state: Parameters<typeof buildState>[0] = {},
  ): readonly string[] =>
    kinds({
      self,
      reports: [
        report('n1', primary()),
        ...['n2', 'n3'].map(id => report(id, others.includes(id) ? lacking(id) : streaming(id))),
      ],
      state: buildState(state),
    });

  it('restart one at a time, or all at once during an election', () => {
    expect([
      kindsFor('n2', ['n2', 'n3']),
      kindsFor('n3', ['n2', 'n3']),
      kindsFor('n3', ['n3']),
      kindsFor('n2', []),
    ]).toEqual([['shutdown'], [], ['shutdown'], []]);
    const proposal = { term: 8, by: 'n2', trigger: 'primary-lost', atMs: 0, noticedMs: 0 } as const;
    expect(kindsFor('n3', ['n2', 'n3'], { proposal })).toContain('shutdown');
  });
});

describe('cloning a replica again', () => {
  const kindsFor = (
    local: Parameters<typeof buildView>[0]['local'],
    n3 = report('n3', streaming('n3')),
    n2: ServerReport = streaming('n2'),
  ): readonly string[] => kinds({ self: 'n2', reports: [report('n1', primary()), report('n2', n2), n3], local });
  const cloning = report('n3', replica(), { operation: { kind: 'cloning', bytesDone: 1, bytesTotal: null } });

  it('does not follow from missing WAL alone, however long that lasts', () => {
    const waiting = replica({ followsAs: 'n2_t7' });
    const local = { lastStreamedAtMs: {} };
    expect(kindsFor(local, undefined, waiting)).toEqual([]);
    expect(kindsFor({ ...local, streamingError: 'could not connect' }, undefined, waiting)).toEqual(['alarm']);
  });

  it.each([
    ['no checkpoint record at 0/16B3748', 'no checkpoint record at 1/28', true, true],
    ['block 1 of base/5/16384', 'block 1 of base/5/16384', true, true],
    ['block 1 of base/5/16384', 'block 1 of base/5/16999', true, false],
    ['segment 000000010000000000000004 removed', 'segment 000000010000000000000009 removed', true, false],
    ['segment 000000010000000000000004 removed', 'segment 000000010000000000000009 removed', false, true],
  ])('after "%s", "%s" in a copy that has worked (%s) is a repeat: %s', (symptom, next, hasWorked, expected) => {
    expect(isRepeatedFault({ symptom, hasWorked }, next)).toBe(expected);
  });

  it('replaces corrupt data, unless another member is being cloned', () => {
    expect([
      kindsFor({ dataFault: { symptom: 'invalid page', isRepeated: false } }),
      kindsFor({ dataFault: { symptom: 'invalid page', isRepeated: false } }, cloning),
      kindsFor({ dataFault: null }),
    ]).toEqual([['clone'], [], []]);
    expect(
      kindsFor({ dataFault: { symptom: 'invalid page', isRepeated: false } }, undefined, { kind: 'starting' }),
    ).toEqual(['clone']);
  });
});

it.each([
  ['agree', 300, 200, 12],
  ['differ, because the wall clock jumped forward', 3_600_300, 200, null],
  ['differ, because the wall clock jumped back', 300, 20_000, null],
  ['differ, because the agent started during the election', 3_600_300, 0, 12],
])(
  'the timing of a failover when the wall clock and the monotonic clock %s',
  (_name, wallMs, monotonicMs, detectMs) => {
    const server = primary();
    const view = buildView({ self: 'n1', reports: healthyReports({ n1: server }) });
    const rule = { ...DEFAULT_RULE, established: false };
    const [term, atMs, trigger] = [rule.term, view.wallMs - wallMs, 'primary-exited'] as const;
    const times = { detectMs: 12, raisedAtMs: atMs, electedAtMs: atMs, promotedAtMs: null, establishedAtMs: null };
    const state = {
      ...view.state,
      rule,
      proposal: { term, by: 'n1', trigger, atMs, noticedMs: 12 },
      history: [{ term, primary: 'n1', timeline: rule.timeline, trigger, reason: '', lostBytes: 0, ...times }],
    };
    const local = {
      ...view.local,
      startedAtMs: monotonicMs === 0 ? NOW_MS : NOW_MS - 60_000,
      observed: { ...view.local.observed, proposalAtMs: NOW_MS - monotonicMs },
      startupBarrier: { term, barrierLsn: 0n, confirmed: false, recordedAtWallMs: view.wallMs },
    };
    expect(decideAsRunningPrimary({ ...view, state, local }, rule, server, NOW_MS)).toMatchObject([
      { action: { nextState: { history: [{ detectMs, establishedAtMs: view.wallMs }] } } },
    ]);
  },
);
