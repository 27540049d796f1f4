import { describe, expect, it } from 'vitest';
import type { ClusterState, MemberReport, ServerReport } from '../../src/cluster/index.ts';
import { getDueSequenceAdvance } from '../../src/cluster/index.ts';
import { type AgentAction, decideNextActions } from '../../src/failover/index.ts';
import {
  buildView,
  DEFAULT_HISTORY,
  DEFAULT_RULE,
  healthyReports,
  memberSpec,
  NOW_MS,
  primary,
  replica,
  report,
  streaming,
  type ViewParts,
} from './view-builder.ts';

const actions = (parts: ViewParts): readonly AgentAction[] =>
  decideNextActions(buildView(parts), NOW_MS).map(({ action }) => action);
const kinds = (parts: ViewParts): readonly string[] =>
  actions(parts).map(action => (action.kind === 'alarm' ? `alarm ${action.code}` : action.kind));

/** Returns the cluster state that the first decision would write. */
function nextState(parts: ViewParts): ClusterState {
  const action = actions(parts)[0];
  if (action?.kind !== 'change-store') throw new Error(`expected change-store, got ${action?.kind}`);
  return action.nextState;
}

const stopped = (crashed: boolean, timeline = 4): ServerReport => ({
  kind: 'stopped',
  cleanShutdown: !crashed,
  timeline,
  checkpointLsn: 990n,
  crashed,
});
const STORED_RESTART = { crashRestart: { timeline: 4, checkpointLsn: '0/3DE' } };
const ELECTION = { proposal: { term: 8, by: 'n2', trigger: 'primary-lost', atMs: 0, noticedMs: 0 } } as const;
const vote = (id: string, change: Parameters<typeof replica>[0] = {}): MemberReport =>
  report(id, replica(change), { promisedTerm: 8 });

describe('a healthy cluster', () => {
  it('needs no action from any member', () => {
    for (const self of ['n1', 'n2', 'n3']) expect(kinds({ self, reports: healthyReports() })).toEqual([]);
  });

  it('demotes no primary and declares no member dead when the store is lost', () => {
    for (const self of ['n1', 'n2']) {
      const silentMs = { n1: self === 'n1' ? 0 : 20_000, n2: self === 'n2' ? 0 : 20_000, n3: 20_000 };
      expect(
        kinds({
          self,
          reports: healthyReports(),
          silentMs,
          storeSyncedAtMs: NOW_MS - 20_000,
          local: { leaseRenewalSentAtMs: NOW_MS - 20_000 },
        }),
      ).toEqual([]);
    }
  });

  it('keeps a slot for each other member, and drops the slots of removed members', () => {
    const local = { managedSlots: ['understudy_n2', 'understudy_n9'] };
    expect(actions({ self: 'n1', reports: healthyReports(), local })).toEqual([
      { kind: 'slots', ensure: ['understudy_n2', 'understudy_n3'], drop: ['understudy_n9'] },
    ]);
  });

  it('keeps a slot for the archive while one is configured', () => {
    const asked = (to: string | null, managedSlots: readonly string[]) =>
      actions({ self: 'n2', reports: healthyReports(), local: { managedSlots }, state: { archive: { id: 'a', to } } });
    const members = ['understudy_n1', 'understudy_n3'];
    expect(asked('/archive', members)).toEqual([
      { kind: 'slots', ensure: ['understudy__archive', ...members], drop: [] },
    ]);
    expect(asked('/archive', ['understudy__archive', ...members])).toEqual([]);
    expect(asked(null, ['understudy__archive', ...members])).toEqual([
      { kind: 'slots', ensure: members, drop: ['understudy__archive'] },
    ]);
  });
});

describe('failure detection', () => {
  it('raises the term immediately on the agent of a primary that has exited', () => {
    const next = nextState({ self: 'n1', reports: healthyReports({ n1: stopped(true) }) });
    expect(next.proposal).toMatchObject({ term: 8, by: 'n1', trigger: 'primary-exited' });
  });

  it('replaces a primary that has exited, however recent the last failover is', () => {
    const times = { detectMs: 0, raisedAtMs: 0, electedAtMs: 0, promotedAtMs: 0, establishedAtMs: 0, lostBytes: 0 };
    const history = [{ term: 7, primary: 'n1', timeline: 1, trigger: 'primary-exited', reason: '', ...times }] as const;
    const observed = { proposalAtMs: NOW_MS - 10, ruleAtMs: NOW_MS - 10, intentAtMs: 0, primaryActiveAtMs: 0 };
    const reports = healthyReports({ n1: stopped(true) });
    expect(nextState({ self: 'n1', reports, state: { history }, local: { observed } }).proposal?.term).toBe(8);
  });

  it.each([
    ['hangs for less than the timeout', { kind: 'unresponsive', forMs: 1400, was: 'primary' }, []],
    ['hangs', { kind: 'unresponsive', forMs: 1500, was: 'primary' }, ['change-store']],
    [
      'has a disk that does not complete fsync',
      { kind: 'failing', forMs: 1500, was: 'primary', fault: 'fsync' },
      ['change-store'],
    ],
    ['has lost its data', { kind: 'absent' }, ['change-store']],
  ] as const)('reacts correctly when the primary %s', (_name, server, expected) => {
    expect(kinds({ self: 'n1', reports: healthyReports({ n1: server }) })).toEqual(expected);
  });

  it('raises the term on a replica when the primary is unresponsive and no replica streams from it', () => {
    const reports = healthyReports({ n2: replica({ followsAs: 'n2_t7' }), n3: replica({ followsAs: 'n3_t7' }) });
    expect(nextState({ self: 'n2', reports, silentMs: { n1: 2000 } }).proposal).toMatchObject({
      term: 8,
      trigger: 'primary-lost',
    });
  });

  it('raises no alarm at once if the reports of the other replica are late too', () => {
    const reports = healthyReports({ n2: replica({ followsAs: 'n2_t7' }), n3: replica({ followsAs: 'n3_t7' }) });
    const after = (ms: number): readonly string[] => kinds({ self: 'n2', reports, silentMs: { n1: ms, n3: ms } });
    expect([after(2000), after(5000)]).toEqual([[], ['alarm primary-away']]);
  });

  it('is vetoed by a replica that still streams', () => {
    const reports = healthyReports({ n2: replica({ followsAs: 'n2_t7' }) });
    expect(kinds({ self: 'n2', reports, silentMs: { n1: 2000 } })).toEqual([]);
  });

  it('is not vetoed by streams that have carried no recent message', () => {
    const dead = streaming('n3', { receiver: { applicationName: 'n3_t7', streaming: true, lastMessageAgeMs: 1500 } });
    const own = streaming('n2', { receiver: { applicationName: 'n2_t7', streaming: true, lastMessageAgeMs: 1500 } });
    expect(kinds({ self: 'n2', reports: healthyReports({ n2: own, n3: dead }), silentMs: { n1: 2000 } })).toEqual([
      'change-store',
    ]);
  });

  it('does not fence a live primary for an election that could not succeed', () => {
    const reports = healthyReports({ n1: { kind: 'unresponsive', forMs: 2000, was: 'primary' } });
    expect(kinds({ self: 'n1', reports, silentMs: { n2: 5000 } })).toEqual([]);
  });

  it('eventually restarts a hung primary that cannot be replaced', () => {
    const after = (forMs: number): readonly string[] =>
      kinds({
        self: 'n1',
        reports: healthyReports({ n1: { kind: 'unresponsive', forMs, was: 'primary' } }),
        silentMs: { n2: 60_000, n3: 60_000 },
      });
    expect([after(14_900), after(15_000)]).toEqual([[], ['fence']]);
  });

  it('does not replace a responding primary soon after another failover', () => {
    const reports = healthyReports({ n1: { kind: 'failing', forMs: 2000, was: 'primary', fault: 'fsync' } });
    const record = {
      term: 7,
      primary: 'n1',
      timeline: 4,
      trigger: 'primary-lost',
      reason: '',
      detectMs: 0,
      raisedAtMs: 0,
      electedAtMs: 0,
      promotedAtMs: 0,
      establishedAtMs: 0,
      lostBytes: 0,
    } as const;
    expect(kinds({ self: 'n1', reports, state: { history: [record] } })).toEqual(['alarm primary-failing']);
    expect(
      kinds({
        self: 'n1',
        reports,
        state: { history: [record] },
        local: { observed: { proposalAtMs: 1, ruleAtMs: 1, intentAtMs: 1, primaryActiveAtMs: NOW_MS } },
      }),
    ).toEqual(['change-store']);
  });
});

describe('a full disk', () => {
  const withFull = (...full: readonly string[]) =>
    healthyReports().map(each => (full.includes(each.id) ? { ...each, diskFullForMs: 1500 } : each));

  it('on the primary causes a failover to a member with free space', () => {
    expect(nextState({ self: 'n1', reports: withFull('n1', 'n3') }).proposal).toMatchObject({
      term: 8,
      trigger: 'primary-failing',
    });
    const reports = healthyReports().map(each => ({ ...each, ...(each.id === 'n1' ? { diskFullForMs: 1400 } : {}) }));
    expect(kinds({ self: 'n1', reports })).toEqual([]);
  });

  it('that members share causes no failover while space is returning to all of them', () => {
    const at = (ms: number) =>
      kinds({ self: 'n1', reports: withFull('n1'), local: { diskFullAtMs: { n2: NOW_MS - ms, n3: NOW_MS - ms } } });
    expect([at(2900), at(3000)]).toEqual([['alarm primary-disk-full'], ['change-store']]);
  });

  it('on all members leaves the primary running', () => {
    const reports = withFull('n1', 'n2', 'n3');
    expect(kinds({ self: 'n1', reports })).toEqual(['alarm primary-disk-full']);
    expect(kinds({ self: 'n1', reports, local: { lastStreamedAtMs: { n2: NOW_MS, n3: NOW_MS - 5001 } } })).toEqual([
      'set-synchronous-names',
      'alarm primary-disk-full',
    ]);
    expect(kinds({ self: 'n2', reports })).toEqual(['alarm replica-disk-full']);
  });

  it('that prevents the primary from starting does not suggest accepting data loss', () => {
    const reports = withFull('n1', 'n2', 'n3').map(each =>
      each.id === 'n1' ? { ...each, server: stopped(true) } : each,
    );
    const repair = { attempts: 9, lastAttemptAtMs: 0, failureCause: 'environment' } as const;
    expect(kinds({ self: 'n1', reports, state: STORED_RESTART, local: { repair } })).toEqual([
      'start-primary',
      'alarm primary-disk-full',
    ]);
  });

  it('prevents a replica from being cloned and from taking over', () => {
    const reports = withFull('n2');
    expect(
      kinds({ self: 'n2', reports, local: { dataFault: { symptom: 'invalid page', isRepeated: false } } }),
    ).toEqual(['alarm replica-disk-full']);
    const intent = { kind: 'switchover', id: 'w', to: 'n2', fromTerm: 7, atMs: 0 } as const;
    expect(kinds({ self: 'n1', reports, state: { intent } })).toEqual(['change-store']);
  });
});

describe('an election', () => {
  it('makes the primary promise and fence itself, even while busy', () => {
    for (const busy of [false, true])
      expect(kinds({ self: 'n1', reports: healthyReports(), state: ELECTION, local: { busy } }).slice(0, 2)).toEqual([
        'promise',
        'fence',
      ]);
  });

  it('makes a replica promise, isolate itself, and then wait', () => {
    const local = { observed: { proposalAtMs: NOW_MS - 10, ruleAtMs: 0, intentAtMs: 0, primaryActiveAtMs: 0 } };
    const at = (server: ServerReport, promisedTerm: number): readonly string[] =>
      kinds({
        self: 'n3',
        reports: [report('n1', primary()), report('n2', streaming('n2')), report('n3', server, { promisedTerm })],
        state: ELECTION,
        local,
      });
    expect(at(streaming('n3'), 7)).toEqual(['promise', 'isolate']);
    expect(at(streaming('n3'), 8)).toEqual(['isolate']);
    expect(at(stopped(true), 8)).toEqual(['start-isolated']);
    expect(at({ kind: 'starting' }, 8)).toEqual([]);
    expect(at({ kind: 'starting', closed: { followsAs: 'n3_t7' } }, 8)).toEqual(['fence']);
    expect(at(replica(), 8)).toEqual([]);
  });

  const silentMs = { n1: 5000 };

  it('chooses the voter with the most advanced WAL, and allocates an unused timeline', () => {
    const ahead = vote('n3', { timeline: 6, walEnd: { timeline: 6, lsn: 900n, history: [] } });
    const next = nextState({
      self: 'n2',
      reports: [report('n1', primary()), vote('n2'), ahead],
      state: ELECTION,
      silentMs,
    });
    expect(next.rule).toMatchObject({
      term: 8,
      primary: 'n3',
      timeline: 7,
      established: false,
      before: [{ term: 7, primary: 'n1', cohort: ['n2', 'n3'], acks: 1 }],
    });
    expect(next.history.at(-1)).toMatchObject({ term: 8, primary: 'n3', trigger: 'primary-lost', lostBytes: 0 });
  });

  it('breaks a tie against a voter that sorts text differently', () => {
    const reports = [report('n1', primary()), { ...vote('n2'), collations: { libc: 'a' } }, vote('n3')];
    expect(nextState({ self: 'n2', reports, state: ELECTION, silentMs }).rule).toMatchObject({ primary: 'n3' });
  });

  it.each([
    [['n2'], 'n3'],
    [['n2', 'n3'], 'n2'],
  ])('if %j lack a library, elects %s at once', (lacking, winner) => {
    const votes = ['n2', 'n3'].map(id => ({ ...vote(id), ...(lacking.includes(id) && { missingLibraries: ['a'] }) }));
    const reports = [report('n1', primary()), ...votes];
    expect(nextState({ self: 'n2', reports, state: ELECTION, silentMs }).rule).toMatchObject({ primary: winner });
  });

  it('keeps the priorities if the collations of the primary are unknown', () => {
    const changed = (id: string) => ({ ...vote(id), collations: { libc: 'a' } });
    const reports = [report('n1', primary(), { collations: null }), changed('n2'), changed('n3')];
    const members = { n1: memberSpec('n1'), n2: memberSpec('n2'), n3: memberSpec('n3', { priority: 200 }) };
    expect(nextState({ self: 'n2', reports, state: { ...ELECTION, members }, silentMs }).rule?.primary).toBe('n3');
  });

  it('breaks ties by priority, then by name', () => {
    const reports = [report('n1', primary()), vote('n2'), vote('n3')];
    expect(nextState({ self: 'n2', reports, state: ELECTION, silentMs }).rule).toMatchObject({
      primary: 'n2',
      cohort: ['n3'],
      acks: 1,
    });
    const members = { n1: memberSpec('n1'), n2: memberSpec('n2'), n3: memberSpec('n3', { priority: 200 }) };
    expect(nextState({ self: 'n2', reports, state: { ...ELECTION, members }, silentMs }).rule).toMatchObject({
      primary: 'n3',
      cohort: ['n2'],
    });
  });

  it.each([
    ['promised another term', report('n3', replica(), { promisedTerm: 7 }), 'waits'],
    ['still follows', vote('n3', { followsAs: 'n3_t7' }), 'waits'],
    [
      'still has a walreceiver',
      vote('n3', { receiver: { applicationName: 'n3_t7', streaming: true, lastMessageAgeMs: 0 } }),
      'waits',
    ],
    ['is still replaying its WAL', vote('n3', { walEnd: null }), 'waits'],
    ['is being promoted', report('n3', replica(), { promisedTerm: 8, operation: { kind: 'promoting' } }), 'waits'],
    ['has an incomplete clone', report('n3', { kind: 'absent' }, { promisedTerm: 8 }), 'needs-members'],
    ['belongs to another cluster', report('n3', replica(), { promisedTerm: 8, systemId: '43' }), 'needs-members'],
  ])('does not count a member that %s', (_name, third, alarm) => {
    const reports = [report('n1', primary()), vote('n2'), third];
    expect(kinds({ self: 'n2', reports, state: ELECTION, silentMs })).toEqual([`alarm election-${alarm}`]);
    // Accepting data loss is suggested only once a member is lost, not while it may merely be slow.
    expect(kinds({ self: 'n2', reports, state: ELECTION, silentMs: { n1: 15_000 } })).toEqual([
      'alarm election-needs-members',
    ]);
  });

  it('needs a quorum under the earlier rules while the current one is not established', () => {
    const rule = {
      ...DEFAULT_RULE,
      term: 7,
      primary: 'n3',
      cohort: ['n2'],
      established: false,
      before: [{ term: 6, primary: 'n1', cohort: ['n2', 'n3'], acks: 1 }],
    };
    const alone = [report('n1', primary()), vote('n2'), report('n3', { kind: 'absent' }, { promisedTerm: 7 })];
    expect(kinds({ self: 'n2', reports: alone, state: { ...ELECTION, rule }, silentMs })).toEqual([
      'alarm election-needs-members',
    ]);
    const winner = [report('n1', primary()), report('n2', { kind: 'absent' }, { promisedTerm: 7 }), vote('n3')];
    expect(nextState({ self: 'n3', reports: winner, state: { ...ELECTION, rule }, silentMs }).rule).toMatchObject({
      primary: 'n3',
      term: 8,
    });
  });

  it('skips nofailover members, and raises an alarm if only they have the newest WAL', () => {
    const members = { n1: memberSpec('n1'), n2: memberSpec('n2'), n3: memberSpec('n3', { nofailover: true }) };
    const tie = [report('n1', primary()), vote('n2'), vote('n3')];
    expect(nextState({ self: 'n2', reports: tie, state: { ...ELECTION, members }, silentMs }).rule?.primary).toBe('n2');
    const ahead = [
      report('n1', primary()),
      vote('n2'),
      vote('n3', { walEnd: { timeline: 4, lsn: 1001n, history: [] } }),
    ];
    expect(kinds({ self: 'n2', reports: ahead, state: { ...ELECTION, members }, silentMs })).toEqual([
      'alarm only-nofailover-holds-data',
    ]);
  });

  it('G2: counts the WAL of a member with a wrong copy of a database, but does not elect it', () => {
    const election = (lsn: bigint) => {
      const damaged = { ...vote('n2', { walEnd: { timeline: 4, lsn, history: [] } }), wrongCopy: 'why' };
      return { self: 'n2', reports: [report('n1', primary()), damaged, vote('n3')], state: ELECTION, silentMs };
    };
    expect(nextState(election(1000n)).rule).toMatchObject({ primary: 'n3', cohort: [] });
    expect(kinds(election(1001n))).toEqual(['alarm only-nofailover-holds-data']);
  });

  it('counts a cleanly stopped server as a vote, but does not elect it', () => {
    const reports = [report('n1', stopped(false), { promisedTerm: 8 }), vote('n2'), report('n3', streaming('n3'))];
    expect(
      nextState({ self: 'n2', reports, state: { ...ELECTION, rule: { ...DEFAULT_RULE, cohort: [], acks: 0 } } }).rule,
    ).toMatchObject({
      primary: 'n2',
    });
  });

  it('waits for the primary or for the operator when acks is 0', () => {
    const rule = { ...DEFAULT_RULE, cohort: [], acks: 0 };
    const reports = [report('n1', primary()), vote('n2'), vote('n3')];
    expect(kinds({ self: 'n2', reports, state: { ...ELECTION, rule }, silentMs })).toEqual(['alarm election-waits']);
    const gone = { n1: 15_000 };
    expect(kinds({ self: 'n2', reports, state: { ...ELECTION, rule }, silentMs: gone })).toEqual([
      'alarm needs-accept-data-loss',
    ]);
    const intent = { kind: 'failover', id: 'x', to: 'n3', acceptDataLoss: true, fromTerm: 7, atMs: 0 } as const;
    expect(nextState({ self: 'n2', reports, state: { ...ELECTION, rule, intent }, silentMs })).toMatchObject({
      intent: null,
      rule: { primary: 'n3' },
    });
  });
});

describe('asynchronous durability', () => {
  const durability = {
    mode: 'async',
    acks: 1,
    whenAlone: 'continue',
    acksFrom: 'any-zone',
    maxLossBytes: 100,
  } as const;
  const rule = { ...DEFAULT_RULE, cohort: [], acks: 0 };
  const at = (lsn: bigint): readonly MemberReport[] => [
    report('n1', primary()),
    vote('n2', { walEnd: { timeline: 4, lsn, history: DEFAULT_HISTORY } }),
    vote('n3', { walEnd: { timeline: 4, lsn, history: DEFAULT_HISTORY } }),
  ];
  const state = { ...ELECTION, durability, rule };
  const local = { primaryFlush: { term: 7, lsn: 1000n } };

  it('elects a replica within maxLossBytes and records the exact loss', () => {
    const next = nextState({ self: 'n2', reports: at(950n), state, silentMs: { n1: 1300 }, local });
    expect(next.history.at(-1)).toMatchObject({ primary: 'n2', lostBytes: 50 });
  });

  it('elects no replica beyond maxLossBytes, or before the lease has expired', () => {
    expect(kinds({ self: 'n2', reports: at(850n), state, silentMs: { n1: 15_000 }, local })).toEqual([
      'alarm needs-accept-data-loss',
    ]);
    expect(kinds({ self: 'n2', reports: at(950n), state, silentMs: { n1: 1200 }, local })).toEqual([
      'alarm election-waits',
    ]);
  });

  it('fences a primary whose last renewal was sent more than a lease ago', () => {
    const reports = healthyReports({ n1: primary({ synchronousNames: '' }) });
    const own = { durability, rule };
    expect(kinds({ self: 'n1', reports, state: own, local: { leaseRenewalSentAtMs: NOW_MS - 999 } })).toEqual([]);
    expect(kinds({ self: 'n1', reports, state: own, local: { leaseRenewalSentAtMs: NOW_MS - 1001 } })).toEqual([
      'fence',
    ]);
    expect(
      kinds({
        self: 'n1',
        reports,
        state: { ...own, members: { n1: memberSpec('n1') } },
        local: { leaseRenewalSentAtMs: 0 },
      }),
    ).toEqual([]);
  });

  it('corrects the recorded loss when the old primary returns with more WAL', () => {
    const history = [
      {
        term: 7,
        primary: 'n2',
        timeline: 5,
        trigger: 'primary-lost',
        reason: '',
        detectMs: 0,
        raisedAtMs: 0,
        electedAtMs: 0,
        promotedAtMs: 0,
        establishedAtMs: 0,
        lostBytes: 50,
      },
    ] as const;
    const leader = report('n2', primary({ timeline: 5, history: [{ timeline: 4, endLsn: 950n }], senders: [] }), {
      openTerm: 7,
    });
    const back = report('n1', replica({ walEnd: { timeline: 4, lsn: 1070n, history: [] } }));
    const next = nextState({
      self: 'n1',
      reports: [back, leader],
      state: { durability, history, rule: { ...rule, primary: 'n2', timeline: 5 } },
    });
    expect(next.history[0]?.lostBytes).toBe(120);
  });
});

describe('the winner', () => {
  const rule = {
    ...DEFAULT_RULE,
    term: 7,
    primary: 'n2',
    cohort: ['n3'],
    timeline: 5,
    established: false,
    before: [{ term: 6, primary: 'n1', cohort: ['n2', 'n3'], acks: 1 }],
  };
  const self = 'n2';
  const withWinner = (server: ServerReport): readonly MemberReport[] => [
    report('n1', stopped(true)),
    report('n2', server),
    report('n3', replica()),
  ];

  it('is promoted with its synchronous names, onto the allocated timeline', () => {
    expect(actions({ self, reports: withWinner(replica()), state: { rule } })).toEqual([
      { kind: 'promote', term: 7, timeline: 5, synchronousNames: 'ANY 1 (n3_t7)' },
    ]);
  });

  it('raises the term instead of promoting onto a timeline that was already used', () => {
    const again = replica({ timeline: 5, walEnd: { timeline: 5, lsn: 1100n, history: [] } });
    expect(nextState({ self, reports: withWinner(again), state: { rule } }).proposal?.term).toBe(8);
  });

  const opened = {
    startupBarrier: { term: 7, barrierLsn: 1100n, confirmed: false, recordedAtWallMs: 5 },
    observed: { proposalAtMs: NOW_MS - 20, ruleAtMs: NOW_MS - 10, intentAtMs: 0, primaryActiveAtMs: NOW_MS },
  };
  const primaryFlushedTo = (flushLsn: bigint): ServerReport =>
    primary({
      timeline: 5,
      flushLsn: 1100n,
      synchronousNames: 'ANY 1 (n3_t7)',
      senders: [{ ...primary().senders[1]!, flushLsn }],
    });

  describe('and its sequences', () => {
    const reports = withWinner(primaryFlushedTo(1100n));
    const due = (scope: 'all' | 'copied', term = 7) => ({ sequenceAdvance: { term, scope } });

    it("is not established before the agent can tell its transactions from clients'", () => {
      expect(kinds({ self, reports, state: { rule }, local: { ...opened, sequenceAdvance: 'starting' } })).toEqual([]);
    });

    it.each([
      [{}, 'unfinished', due('all')],
      [due('copied'), 'unfinished', due('copied')],
      [due('copied', 6), 'unfinished', due('all')],
      [due('copied'), 'finished', {}],
    ] as const)('under %j, an advance that is %s leaves %j', (before, sequenceAdvance, after) => {
      const state = { rule: { ...rule, ...before } };
      expect(nextState({ self, reports, state, local: { ...opened, sequenceAdvance } }).rule).toEqual({
        ...rule,
        established: true,
        before: [],
        ...after,
      });
    });

    it('keeps the record of the advance until it has finished', () => {
      const state = { rule: { ...DEFAULT_RULE, ...due('all') } };
      const parts = { self: 'n1', reports: healthyReports(), state };
      expect(kinds({ ...parts, local: { sequenceAdvance: 'unfinished' } })).toEqual([]);
      expect(nextState({ ...parts, local: { sequenceAdvance: 'finished' } }).rule).toEqual(DEFAULT_RULE);
    });
  });

  it('records its barrier, is established when the cohort has flushed it, and is confirmed after that', () => {
    expect(
      kinds({ self, reports: withWinner(primaryFlushedTo(0n)), state: { rule }, local: { startupBarrier: null } }),
    ).toEqual(['begin-confirm']);
    expect(kinds({ self, reports: withWinner(primaryFlushedTo(1099n)), state: { rule }, local: opened })).toEqual([]);
    expect(
      nextState({ self, reports: withWinner(primaryFlushedTo(1100n)), state: { rule }, local: opened }).rule,
    ).toMatchObject({
      established: true,
      before: [],
    });
    expect(
      kinds({
        self,
        reports: withWinner(primaryFlushedTo(1100n)),
        state: { rule: { ...rule, established: true, before: [] } },
        local: opened,
      })[0],
    ).toBe('confirm');
  });
});

describe('a primary that stopped', () => {
  it('restarts in the same term when no replica can take over', () => {
    const reports = healthyReports({ n1: stopped(true) });
    expect(actions({ self: 'n1', reports, state: STORED_RESTART, silentMs: { n2: 9000, n3: 9000 } })).toEqual([
      { kind: 'start-primary', term: 7, synchronousNames: 'ANY 1 (n2_t7, n3_t7)' },
    ]);
  });

  it.each([{}, { crashRestart: { timeline: 4, checkpointLsn: '0/1' } }])(
    'stores each crash before it restarts (%j)',
    state => {
      const reports = healthyReports({ n1: stopped(true) });
      expect(actions({ self: 'n1', reports, state, silentMs: { n2: 9000, n3: 9000 } })).toMatchObject([
        { kind: 'change-store', nextState: STORED_RESTART },
      ]);
    },
  );

  it('restarts in the same term after a clean shutdown', () => {
    expect(kinds({ self: 'n1', reports: healthyReports({ n1: stopped(false) }) })).toEqual(['start-primary']);
  });

  it('never starts as a primary once a newer term is proposed', () => {
    expect(
      kinds({
        self: 'n1',
        reports: healthyReports({ n1: stopped(true) }),
        state: ELECTION,
        silentMs: { n2: 9000, n3: 9000 },
      }),
    ).toEqual(['promise', 'alarm election-waits', 'start-isolated']);
  });

  it('is restarted if it was elected but accepts no connections', () => {
    expect(
      kinds({
        self: 'n1',
        reports: healthyReports({ n1: { kind: 'starting', closed: { followsAs: 'n1_t6' } } }),
      }),
    ).toEqual(['fence']);
  });

  it('is fenced when another member is the primary', () => {
    expect(
      kinds({
        self: 'n1',
        reports: healthyReports(),
        state: { rule: { ...DEFAULT_RULE, primary: 'n2', timeline: 5 } },
      }),
    ).toEqual(['fence']);
  });
});

describe('a replica', () => {
  const self = 'n3';
  const own = (server: ServerReport): readonly MemberReport[] => healthyReports({ n3: server });

  it("follows the primary when its WAL is part of the primary's history", () => {
    const behind = replica({ timeline: 2, walEnd: { timeline: 2, lsn: 500n, history: [] } });
    expect(actions({ self, reports: own(behind) })).toEqual([
      { kind: 'follow', from: 'n1', host: 'n1.test', port: 5432, applicationName: 'n3_t7', slot: 'understudy_n3' },
    ]);
  });

  it('connects to the elected member before the promotion', () => {
    const state = { rule: { ...DEFAULT_RULE, timeline: 5, established: false } };
    const asked = (elected: ServerReport, own: ServerReport = replica(), rule = state.rule): readonly string[] =>
      kinds({ self, state: { rule }, reports: healthyReports({ n1: elected, n3: own }) });
    expect(asked(replica())).toEqual(['follow']);
    expect(asked(replica({ receiveLsn: null }))).toEqual(['follow']);
    // The elected member has an incomplete record. Flushing that fragment must not count as acknowledging the WAL that
    // replaces it.
    expect(asked(replica({ receiveLsn: 1040n }))).toEqual([]);
    expect(asked(replica({ followsAs: 'n1_t6' }))).toEqual([]);
    expect(asked(replica(), replica({ walEnd: { timeline: 4, lsn: 1001n, history: DEFAULT_HISTORY } }))).toEqual([]);
    expect(asked(replica(), replica({ walEnd: null }))).toEqual([]);
    expect(asked(replica(), replica({ followsAs: 'n3_t7' }))).toEqual([]);
    expect(asked(replica(), replica(), { ...state.rule, cohort: ['n2'] })).toEqual([]);
    expect(asked(replica(), replica(), { ...state.rule, established: true })).toEqual([]);
  });

  it('is rewound or cloned when its WAL goes past the fork', () => {
    const diverged = replica({ timeline: 2, walEnd: { timeline: 2, lsn: 501n, history: [] } });
    expect(actions({ self, reports: own(diverged) })[0]).toMatchObject({
      kind: 'rejoin',
      primary: 'n1',
      fromLsn: 500n,
      walEndLsn: 501n,
    });
  });

  it('is not rewound if only the beginning of a record goes past the fork', () => {
    const walEnd = { timeline: 2, lsn: 540n, history: [] };
    const asked = (replayLsn: bigint): readonly string[] =>
      kinds({ self, reports: own(replica({ timeline: 2, walEnd, replayLsn, endsWithFragment: true })) });
    expect(asked(500n)).toEqual(['follow']);
    expect(asked(508n)).toEqual(['rejoin']);
  });

  it('is neither rewound nor cloned unless the primary is seen to be active', () => {
    const diverged = replica({ timeline: 2, walEnd: { timeline: 2, lsn: 501n, history: [] } });
    for (const server of [{ kind: 'absent' }, diverged] as const) {
      expect(kinds({ self, reports: own(server), silentMs: { n1: 1100 }, storeSyncedAtMs: NOW_MS - 1100 })).toEqual([]);
      expect(kinds({ self, reports: healthyReports({ n1: primary({ timeline: 3 }), n3: server }) })).toEqual([]);
    }
  });

  it('is cloned when it has no data, with backoff after failures and finally an alarm', () => {
    expect(kinds({ self, reports: own({ kind: 'absent' }) })).toEqual(['clone']);
    expect(
      kinds({
        self,
        reports: own({ kind: 'absent' }),
        local: { repair: { attempts: 2, lastAttemptAtMs: NOW_MS - 900 } },
      }),
    ).toEqual([]);
    expect(
      kinds({
        self,
        reports: own({ kind: 'absent' }),
        local: { repair: { attempts: 5, lastAttemptAtMs: NOW_MS - 9000 } },
      }),
    ).toEqual(['clone', 'alarm repair-failed']);
  });

  it('that hangs is restarted after a long timeout, or a short one during an election', () => {
    const silent = (forMs: number): readonly MemberReport[] => own({ kind: 'unresponsive', forMs, was: 'replica' });
    expect(kinds({ self, reports: silent(4999) })).toEqual([]);
    expect(kinds({ self, reports: silent(5000) })).toEqual(['fence']);
    const promised = (forMs: number): readonly MemberReport[] => [
      ...healthyReports().slice(0, 2),
      report('n3', { kind: 'unresponsive', forMs, was: 'replica' }, { promisedTerm: 8 }),
    ];
    const local = { promisedTerm: 8 };
    expect(kinds({ self, reports: promised(1499), state: ELECTION, local })).not.toContain('fence');
    expect(kinds({ self, reports: promised(1500), state: ELECTION, local })).toContain('fence');
  });

  it('that fails to start is cloned only on evidence against its data, and only once for it', () => {
    const after = (attempts: number, isRepeated?: boolean) => {
      const dataFault = isRepeated === undefined ? null : { symptom: 'invalid page', isRepeated };
      return kinds({
        self,
        reports: own(stopped(true)),
        local: { repair: { attempts, lastAttemptAtMs: 0 }, dataFault },
      });
    };
    expect(after(50)).toEqual(['start-isolated', 'alarm repair-failed']);
    expect(after(2, false)).toEqual(['clone']);
    expect(after(2, true)).toEqual(['start-isolated', 'alarm rebuild-ineffective']);
  });

  it('stops trying the former address of its upstream', () => {
    const { host, port } = memberSpec('n1');
    const at = (host: string) =>
      kinds({ self, reports: own(replica({ followsAs: 'n3_t7', followsAt: { host, port } })) });
    expect(at('former.test')).toEqual(['isolate']);
    expect(at(host)).toEqual([]);
  });

  it('stops streaming under the name of another term', () => {
    expect(kinds({ self, reports: own(replica({ followsAs: 'n3_t6' })) })).toEqual(['isolate']);
  });

  it('that accepts no connections is restarted unless it follows in the current term', () => {
    const closed = (followsAs: string | null) =>
      kinds({ self, reports: own({ kind: 'starting', closed: { followsAs } }) });
    expect([closed('n3_t7'), closed('n3_t6'), closed(null)]).toEqual([[], ['fence'], ['fence']]);
  });

  it('with the data of another cluster is left alone', () => {
    const reports = [...healthyReports().slice(0, 2), report('n3', replica(), { systemId: '43', promisedTerm: 1 })];
    expect(kinds({ self, reports, state: ELECTION })).toEqual(['alarm foreign-data']);
  });
});

describe('operator requests', () => {
  const switchover = (to: string | null) => ({ kind: 'switchover', id: 's', to, fromTerm: 7, atMs: 0 }) as const;

  it('a pause stops all actions, and intents are refused', () => {
    for (const n1 of [stopped(true), { kind: 'unresponsive', forMs: 9999, was: 'primary' } as const])
      for (const self of ['n1', 'n2', 'n3'])
        expect(kinds({ self, reports: healthyReports({ n1 }), state: { ...ELECTION, paused: { atMs: 0 } } })).toEqual(
          [],
        );
    expect(
      nextState({ self: 'n2', reports: healthyReports(), state: { paused: { atMs: 0 }, intent: switchover('n2') } })
        .intent,
    ).toBeNull();
  });

  it('a pause still fences an old primary that has no synchronous standbys', () => {
    const state = { paused: { atMs: 0 }, rule: { ...DEFAULT_RULE, primary: 'n2', timeline: 5 } };
    expect(kinds({ self: 'n1', reports: healthyReports({ n1: primary({ synchronousNames: '' }) }), state })).toEqual([
      'fence',
    ]);
    expect(kinds({ self: 'n1', reports: healthyReports(), state })).toEqual([]);
  });

  const restart = (member: string, startedAtMs = 5) =>
    ({ kind: 'restart', id: 'r', member, startedAtMs, fromTerm: 7, atMs: 0 }) as const;
  const startedAt = (startedAtMs: number) => healthyReports().map(each => ({ ...each, startedAtMs }));

  it('a replica restart waits for the routers, shuts down, and completes when the new server streams', () => {
    const state = { intent: restart('n2') };
    expect(
      kinds({
        self: 'n2',
        reports: startedAt(5),
        state,
        local: { observed: { proposalAtMs: 0, ruleAtMs: 0, intentAtMs: NOW_MS, primaryActiveAtMs: NOW_MS } },
      }),
    ).toEqual([]);
    expect(kinds({ self: 'n2', reports: startedAt(5), state })).toEqual(['shutdown']);
    expect(kinds({ self: 'n3', reports: startedAt(5), state })).toEqual([]);
    expect(
      kinds({
        self: 'n2',
        reports: startedAt(5).map(each => (each.id === 'n2' ? { ...each, server: stopped(false) } : each)),
        state,
      }),
    ).toEqual(['start-isolated']);
    const again = startedAt(6).map(each => (each.id === 'n2' ? { ...each, server: replica() } : each));
    expect(kinds({ self: 'n2', reports: again, state })).toEqual(['follow']);
    expect(nextState({ self: 'n2', reports: startedAt(6), state }).intent).toBeNull();
  });

  it('G2: a replica restart is refused if commits could not be acknowledged without it', () => {
    const silent = startedAt(5).map(each =>
      each.id === 'n3' ? { ...each, server: streaming('n3', { receiver: null }) } : each,
    );
    const parts = { self: 'n2', reports: silent, state: { intent: restart('n2') } };
    const observed = { proposalAtMs: 0, ruleAtMs: 0, intentAtMs: NOW_MS, primaryActiveAtMs: NOW_MS };
    expect(kinds({ ...parts, local: { observed } }), 'a newer report may be on its way').toEqual([]);
    expect(nextState(parts).intent).toBeNull();
    expect(kinds({ ...parts, reports: startedAt(5), silentMs: { n3: 5000 } })).toEqual(['change-store']);
  });

  it('an intent from a newer release is left alone', () => {
    const later = { kind: 'rebalance', id: 'x', fromTerm: 7, atMs: 0 } as unknown as NonNullable<
      ClusterState['intent']
    >;
    for (const self of ['n1', 'n2', 'n3'])
      expect(kinds({ self, reports: healthyReports(), state: { intent: later } })).toEqual([]);
  });

  it('a primary restart drains, shuts down, starts in the same term, and then completes', () => {
    const state = { intent: restart('n1') };
    const observed = { proposalAtMs: 0, ruleAtMs: 0, intentAtMs: NOW_MS, primaryActiveAtMs: NOW_MS };
    expect(kinds({ self: 'n1', reports: startedAt(5), state, local: { observed } })).toEqual([]);
    expect(kinds({ self: 'n1', reports: startedAt(5), state, local: { observed, routersDrained: true } })).toEqual([
      'shutdown',
    ]);
    const down = startedAt(5).map(each => (each.id === 'n1' ? { ...each, server: stopped(false) } : each));
    expect(kinds({ self: 'n1', reports: down, state })).toEqual(['start-primary']);
    expect(kinds({ self: 'n1', reports: startedAt(6), state, local: { startupBarrier: null } })).toEqual([
      'begin-confirm',
    ]);
    expect(nextState({ self: 'n1', reports: startedAt(6), state }).intent).toBeNull();
    expect(nextState({ self: 'n1', reports: startedAt(5), state: { intent: restart('n9') } }).intent).toBeNull();
  });

  it('a switchover shuts the primary down after draining or after the timeout', () => {
    const at = (local: ViewParts['local']): readonly string[] =>
      kinds({
        self: 'n1',
        reports: healthyReports(),
        state: { intent: switchover('n2') },
        ...(local ? { local } : {}),
      });
    expect(
      at({ observed: { proposalAtMs: 0, ruleAtMs: 0, intentAtMs: NOW_MS - 100, primaryActiveAtMs: NOW_MS } }),
    ).toEqual([]);
    expect(at({ routersDrained: true })).toEqual(['shutdown']);
    expect(at({})).toEqual(['shutdown']);
  });

  it('a switchover waits for the vote of its target, up to the election timeout', () => {
    const state = { intent: switchover('n3'), proposal: { ...ELECTION.proposal, trigger: 'switchover' } } as const;
    const after = (ms: number, n3: MemberReport): ViewParts => ({
      self: 'n2',
      reports: [report('n1', stopped(false), { promisedTerm: 8 }), vote('n2'), n3],
      state,
      local: { observed: { proposalAtMs: NOW_MS - ms, ruleAtMs: 0, intentAtMs: 0, primaryActiveAtMs: 0 } },
    });
    const late = report('n3', streaming('n3'));
    expect(kinds(after(1000, late))).toEqual([]);
    expect(nextState(after(1000, vote('n3'))).rule?.primary).toBe('n3');
    expect(nextState(after(3000, late)).rule?.primary).toBe('n2');
    expect(nextState({ ...after(1000, late), silentMs: { n3: 2000 } }).rule?.primary).toBe('n2');
  });

  it.each([
    [{ cohort: ['n2'], acks: 1 }, ['change-store']],
    [{ cohort: [], acks: 0 }, []],
  ])(
    'an election under %j passes over a replica that an export holds only if it cannot have more',
    (quorum, expected) => {
      const held = report('n3', streaming('n3', { receiveLsn: 2n ** 30n }));
      const reports = [report('n1', stopped(false), { promisedTerm: 8 }), vote('n2'), held];
      const local = { observed: { proposalAtMs: NOW_MS - 100, ruleAtMs: 0, intentAtMs: 0, primaryActiveAtMs: 0 } };
      expect(
        kinds({ self: 'n2', reports, local, state: { ...ELECTION, rule: { ...DEFAULT_RULE, ...quorum } } }),
      ).toEqual(expected);
    },
  );

  it.each([
    [true, { shutdownCheckpoint: { timeline: 4, lsn: '0/3E7' } }],
    [false, {}],
  ])('a switchover whose shutdown was clean (%s) proposes %j', (cleanShutdown, expected) => {
    const n1 = { kind: 'stopped', crashed: false, cleanShutdown, timeline: 4, checkpointLsn: 999n } as const;
    const { proposal } = nextState({
      self: 'n1',
      reports: healthyReports({ n1 }),
      state: { intent: switchover('n3') },
    });
    expect({ shutdownCheckpoint: proposal?.shutdownCheckpoint }).toEqual(expected);
  });

  it.each([
    ['all WAL', { timeline: 4, lsn: '0/3E7' }, {}, 'copied'],
    ['no clean shutdown', undefined, {}, 'all'],
    ['WAL that ends before the checkpoint', { timeline: 4, lsn: '0/3E8' }, {}, 'all'],
    ['WAL of an earlier timeline', { timeline: 5, lsn: '0/3E7' }, {}, 'all'],
    ['an unfinished advance', { timeline: 4, lsn: '0/3E7' }, { sequenceAdvance: { term: 7, scope: 'all' } }, 'all'],
    ['an unfinished check', { timeline: 4, lsn: '0/3E7' }, { sequenceAdvance: { term: 7, scope: 'copied' } }, 'copied'],
    ['a term that is not established', { timeline: 4, lsn: '0/3E7' }, { established: false }, 'all'],
  ] as const)('the sequences to advance after a switchover with %s', (_name, shutdownCheckpoint, change, scope) => {
    const proposal = { ...ELECTION.proposal, trigger: 'switchover', shutdownCheckpoint } as const;
    const reports = [report('n1', stopped(true), { promisedTerm: 8 }), vote('n2'), vote('n3')];
    const { rule } = nextState({ self: 'n2', reports, state: { proposal, rule: { ...DEFAULT_RULE, ...change } } });
    expect([rule?.term, getDueSequenceAdvance(rule!)]).toEqual([8, scope]);
  });

  it('a switchover raises the term once the primary has shut down', () => {
    const next = nextState({
      self: 'n1',
      reports: healthyReports({ n1: stopped(false) }),
      state: { intent: switchover('n3') },
      local: { observed: { proposalAtMs: 0, ruleAtMs: 0, intentAtMs: NOW_MS - 300, primaryActiveAtMs: 0 } },
    });
    expect(next.proposal).toMatchObject({ trigger: 'switchover', noticedMs: 300 });
  });

  it.each([
    ['does not exist', 'n9', {}],
    ['is the primary', 'n1', {}],
    [
      'must not become the primary',
      'n2',
      {
        state: { members: { n1: memberSpec('n1'), n2: memberSpec('n2', { nofailover: true }), n3: memberSpec('n3') } },
      },
    ],
    ['does not answer', 'n2', { silentMs: { n2: 5000 } }],
  ] as const)('a switchover is refused to a member that %s', (_name, to, parts) => {
    const state = { ...('state' in parts ? parts.state : {}), intent: switchover(to) };
    const next = nextState({ self: 'n1', reports: healthyReports(), ...parts, state });
    expect([next.intent, next.proposal?.term]).toEqual([null, 7]);
  });

  it('a failover starts immediately if it can succeed, and is refused otherwise', () => {
    const intent = { kind: 'failover', id: 'f', to: null, acceptDataLoss: false, fromTerm: 7, atMs: 0 } as const;
    expect(nextState({ self: 'n1', reports: healthyReports(), state: { intent } }).proposal).toMatchObject({
      term: 8,
      trigger: 'operator',
    });
    const refused = nextState({
      self: 'n1',
      reports: healthyReports(),
      state: { intent },
      silentMs: { n2: 9000, n3: 9000 },
    });
    expect([refused.intent, refused.proposal?.term]).toEqual([null, 7]);
  });

  it('a leaving member is removed from the cohort first, then from the cluster', () => {
    const members = { n1: memberSpec('n1'), n2: memberSpec('n2'), n3: memberSpec('n3', { lifecycle: 'leaving' }) };
    expect(actions({ self: 'n1', reports: healthyReports(), state: { members } })).toEqual([
      { kind: 'set-synchronous-names', synchronousNames: 'ANY 1 (n2_t7)' },
    ]);
    expect(kinds({ self: 'n3', reports: healthyReports(), state: { members } })).toEqual([]);
    const rule = { ...DEFAULT_RULE, cohort: ['n2'] };
    expect(kinds({ self: 'n3', reports: healthyReports(), state: { members, rule } })).toEqual(['leave']);
    const left = healthyReports({ n1: primary({ synchronousNames: 'ANY 1 (n2_t7)' }), n3: stopped(false) });
    expect(Object.keys(nextState({ self: 'n1', reports: left, state: { members, rule } }).members)).toEqual([
      'n1',
      'n2',
    ]);
  });
});

describe('the cohort', () => {
  it('loses an absent replica in PostgreSQL first, and in the store after a barrier', () => {
    const local = { lastStreamedAtMs: { n2: NOW_MS, n3: NOW_MS - 5001 } };
    expect(actions({ self: 'n1', reports: healthyReports(), local })).toEqual([
      { kind: 'set-synchronous-names', synchronousNames: 'ANY 1 (n2_t7)' },
    ]);
    const set = (lsn: bigint) => ({
      local: { ...local, appliedSynchronousNames: { names: 'ANY 1 (n2_t7)', lsn } },
      reports: healthyReports({ n1: primary({ synchronousNames: 'ANY 1 (n2_t7)' }) }),
    });
    expect(kinds({ self: 'n1', ...set(1001n) })).toEqual([]);
    expect(nextState({ self: 'n1', ...set(1000n) }).rule?.cohort).toEqual(['n2']);
  });

  it('gains a caught-up replica in the store first', () => {
    const reports = healthyReports({ n1: primary({ synchronousNames: 'ANY 1 (n2_t7)' }) });
    expect(
      nextState({ self: 'n1', reports, state: { rule: { ...DEFAULT_RULE, cohort: ['n2'] } } }).rule?.cohort,
    ).toEqual(['n2', 'n3']);
  });

  it('becomes empty or blocks writes when no replica is left, according to whenAlone', () => {
    const local = { lastStreamedAtMs: {} };
    expect(
      nextState({ self: 'n1', reports: healthyReports({ n1: primary({ senders: [] }) }), local }).rule,
    ).toMatchObject({
      cohort: [],
      acks: 0,
    });
    const durability = { mode: 'quorum', acks: 1, whenAlone: 'block', acksFrom: 'any-zone', maxLossBytes: 0 } as const;
    expect(
      kinds({ self: 'n1', reports: healthyReports({ n1: primary({ senders: [] }) }), local, state: { durability } }),
    ).toEqual(['alarm writes-blocked']);
  });

  it('is not changed until every walsender has loaded the current names', () => {
    const reports = healthyReports({
      n1: primary({ synchronousNames: 'ANY 1 (n2_t7)', synchronousNamesInForce: false }),
    });
    expect(kinds({ self: 'n1', reports, state: { rule: { ...DEFAULT_RULE, cohort: ['n2'] } } })).toEqual([]);
  });
});

describe('bootstrap', () => {
  const state = { rule: null, proposal: null, systemId: null, creation: { initdb: true, members: 3 } } as const;
  const empty = (id: string): MemberReport => report(id, { kind: 'absent' }, { promisedTerm: 0, systemId: null });
  const reports = ['n1', 'n2', 'n3'].map(empty);
  const claimed = { ...state, proposal: { term: 1, by: 'n1', trigger: 'bootstrap', atMs: 0, noticedMs: 0 } } as const;

  it('is claimed by the first member, which runs initdb and becomes the primary', () => {
    expect(nextState({ self: 'n1', reports, state }).proposal).toMatchObject({ term: 1, by: 'n1' });
    expect(kinds({ self: 'n2', reports, state })).toEqual([]);
    expect(kinds({ self: 'n1', reports, state: claimed })).toEqual(['initdb']);
    const made = [report('n1', stopped(false, 1), { promisedTerm: 0 }), empty('n2'), empty('n3')];
    expect(nextState({ self: 'n1', reports: made, state: claimed })).toMatchObject({
      systemId: '42',
      rule: { term: 1, primary: 'n1', acks: 0, timeline: 1, established: true },
    });
  });

  it('uses up the creation with the first primary', () => {
    const made = [report('n1', stopped(false, 1), { promisedTerm: 0 }), empty('n2'), empty('n3')];
    expect(nextState({ self: 'n1', reports: made, state: claimed }).creation).toBeUndefined();
  });

  it.each([
    ['no creation is pending', { creation: undefined }, reports, 'initial-data-missing'],
    ['the creation brings its data', { creation: { initdb: false, members: 3 } }, reports, 'initial-data-missing'],
    ['a member has not reported', {}, reports.slice(0, 2), 'creation-waits'],
    ['a member has not joined', { creation: { initdb: true, members: 4 } }, reports, 'creation-waits'],
  ] as const)('runs no initdb if %s', (_name, change, reported, alarm) => {
    for (const base of [state, claimed])
      expect(kinds({ self: 'n1', reports: reported, state: { ...base, ...change } })).toEqual([`alarm ${alarm}`]);
  });

  it('does nothing on a stale view of the store', () => {
    expect(kinds({ self: 'n1', reports, state: claimed, storeSyncedAtMs: NOW_MS - 1001 })).toEqual([]);
  });

  it('raises an alarm when two members already have data', () => {
    const two = [
      report('n1', stopped(false, 1), { systemId: '1' }),
      report('n2', stopped(false, 1), { systemId: '2' }),
      empty('n3'),
    ];
    expect(kinds({ self: 'n1', reports: two, state })).toEqual(['alarm several-data-directories']);
  });
});

describe('the promotion point', () => {
  const reports = [report('n1', stopped(true), { promisedTerm: 8 }), vote('n2'), vote('n3')];
  const electUnder = (rule: ClusterState['rule']) =>
    nextState({ self: 'n2', reports, state: { ...ELECTION, rule } }).rule;

  it('is the end of the WAL of the winner, with the standbys that can reach it', () => {
    expect(electUnder(DEFAULT_RULE)?.promotion).toEqual({ term: 8, timeline: 4, lsn: '0/3E8', standbys: ['n3'] });
  });

  it('is not recorded if the WAL of the winner may end inside a record, where PostgreSQL does not fork', () => {
    const partial = [reports[0]!, vote('n2', { replayLsn: 900n }), vote('n3', { replayLsn: 900n })];
    expect(nextState({ self: 'n2', reports: partial, state: ELECTION }).rule).not.toHaveProperty('promotion');
  });

  it.each([{ established: false }, { protectionGap: { settings: 'fsync on n1' } }])(
    'is not recorded after %o',
    change => {
      expect(electUnder({ ...DEFAULT_RULE, ...change })).toEqual(
        expect.not.objectContaining({ promotion: expect.anything() }),
      );
    },
  );
});
