import { describe, expect, it } from 'vitest';
import type { ServerReport } from '../../src/cluster/index.ts';
import { decideNextActions } from '../../src/failover/index.ts';
import {
  buildState,
  buildView,
  DEFAULT_RULE,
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
  const after = (ms: number, n1: ServerReport, terms = 1): readonly string[] =>
    kinds({
      self: 'n2',
      reports: [report('n1', n1, { promisedTerm: 8 }), leads, report('n3', replica(), { promisedTerm: 8 })],
      state: buildState({ rule: rule(terms) }),
      local: { ...seen(ms), startupBarrier: { term: 8, barrierLsn: 1100n, confirmed: false, recordedAtWallMs: 0 } },
    });

  it('is replaced soon if a replica outside its cohort could acknowledge', () => {
    expect([after(5900, replica()), after(6000, replica(), 4)]).toEqual([[], ['change-store']]);
  });

  it('backs off with each unestablished term if no other replica is ready', () => {
    expect([
      after(6000, CRASHED, 1),
      after(6000, CRASHED, 2),
      after(12_000, CRASHED, 2),
      after(95_000, CRASHED, 9),
    ]).toEqual([['change-store'], [], ['change-store'], []]);
    expect(after(96_000, CRASHED, 9)).toEqual(['change-store']);
  });

  it('keeps its primary in the next term if that votes in time', () => {
    const proposal = { term: 9, by: 'n2', trigger: 'election-stalled', atMs: 0, noticedMs: 0 } as const;
    const behind = [report('n1', replica(), { promisedTerm: 9 }), report('n3', replica(), { promisedTerm: 9 })];
    const electing = (n2: ServerReport, ms: number): string | undefined => {
      const reports = [...behind, report('n2', n2, { promisedTerm: 9 })];
      const state = buildState({ proposal, rule: rule(1) });
      const [decision] = decideNextActions(
        buildView({ self: 'n1', reports, state, local: { ...seen(ms), promisedTerm: 9 } }),
        NOW_MS,
      );
      return decision?.action.kind === 'change-store' ? decision.action.nextState.rule?.primary : undefined;
    };
    const answered = replica({
      timeline: 5,
      walEnd: { timeline: 5, lsn: 1200n, history: [{ timeline: 4, endLsn: 1000n }] },
    });
    expect(electing(CRASHED, 2900)).toBeUndefined();
    expect(electing(answered, 2900)).toBe('n2');
    expect(electing(CRASHED, 3100)).toBe('n1');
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

  it('ignores the time before the replica requested WAL', () => {
    const asked = (followingSinceMs: number): readonly string[] =>
      kindsFor(
        { lastStreamedAtMs: { n2: NOW_MS - 60_000 }, cascade: { upstreamStreamedAtMs: NOW_MS, followingSinceMs } },
        undefined,
        replica({ followsAs: 'n2_t7' }),
      );
    expect([asked(NOW_MS - 100), asked(NOW_MS - 60_000)]).toEqual([[], ['clone']]);
    const cascade = { upstreamStreamedAtMs: NOW_MS, followingSinceMs: NOW_MS - 60_000 };
    const observed = {
      proposalAtMs: 0,
      ruleAtMs: 0,
      intentAtMs: 0,
      primaryActiveAtMs: NOW_MS,
      primaryActiveSinceMs: NOW_MS - 100,
    };
    expect(kindsFor({ lastStreamedAtMs: {}, cascade, observed }, undefined, replica({ followsAs: 'n2_t7' }))).toEqual(
      [],
    );
  });

  it('replaces corrupt data, unless another member is being cloned', () => {
    expect([
      kindsFor({ isDamaged: true }),
      kindsFor({ isDamaged: true }, cloning),
      kindsFor({ isDamaged: false }),
    ]).toEqual([['clone'], [], []]);
    expect(kindsFor({ isDamaged: true }, undefined, { kind: 'starting', sinceMs: 9000 })).toEqual(['clone']);
  });
});
