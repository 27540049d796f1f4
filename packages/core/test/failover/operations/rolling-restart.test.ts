import * as fc from 'fast-check';
import { describe, expect, it } from 'vitest';
import type { MemberReport } from '../../../src/cluster/index.ts';
import {
  buildRollingRestartView,
  findMajorVersionMismatch,
  listPendingRestart,
  nextRestartStep,
  planRestartSteps,
  type RollingRestartMember,
  type RollingRestartScope,
  type RollingRestartView,
  simulateRestartStep,
} from '../../../src/failover/index.ts';
import { buildState, healthyReports, memberSpec, report, streaming } from '../view-builder.ts';

const limits = (running: number, configured = running) => ({
  running: { max_connections: running },
  configured: { max_connections: configured },
});

function candidate(id: string, change: Partial<RollingRestartMember> = {}): RollingRestartMember {
  const isSyncStandby = id !== 'n1';
  return {
    id,
    needsRestart: true,
    isHealthy: true,
    healthProblem: null,
    isSyncStandby,
    isElectable: true,
    limits: limits(200),
    hasReplayedPrimaryLimits: true,
    ...change,
  };
}

function view(
  change: Partial<RollingRestartView> = {},
  members = ['n1', 'n2', 'n3'].map(id => candidate(id)),
): RollingRestartView {
  return { primary: 'n1', acks: 1, usesQuorum: true, members, ...change };
}

const describePlan = (of: RollingRestartView): readonly string[] =>
  planRestartSteps(of).map(step => {
    if (step.kind === 'restart') return `restart ${step.member}`;
    return step.kind === 'switchover' ? `switchover ${step.from} to ${step.to}` : step.kind;
  });

describe('nextRestartStep', () => {
  it('restarts the replicas one at a time, then switches over', () => {
    expect(describePlan(view())).toEqual(['restart n2', 'restart n3', 'switchover n1 to n2', 'done']);
  });

  it.each<[string, Partial<RollingRestartMember>, string[]]>([
    ['has restarted with other collations', { needsRestart: false, hasOtherCollations: true }, ['refused']],
    ['has not checked its collations', { needsRestart: false, areCollationsUnchecked: true }, ['wait']],
    [
      'goes back to the collations of the primary',
      { hasOtherCollations: true },
      ['restart n2', 'restart n3', 'switchover n1 to n2', 'done'],
    ],
  ])('keeps other collations from the primary if a replica %s', (_what, n2, plan) => {
    expect(describePlan(view({}, [candidate('n1'), candidate('n2', n2), candidate('n3')]))).toEqual(plan);
  });

  it.each([
    ['reading collation versions: no', 'n1', ['refused']],
    ['rotating the log: no', 'n1', ['wait']],
    ['reading collation versions: no', 'n2', ['restart n2', 'done']],
  ])('with n2 unchecked and failing at "%s", plans the restart of %s as %j', (words, id, plan) => {
    const reports = new Map<string, MemberReport>(healthyReports().map(each => [each.id, { ...each, startedAtMs: 1 }]));
    reports.set('n2', { ...reports.get('n2')!, collations: null, findings: [{ code: 'maintenance-failing', words }] });
    const scope = { kind: 'postmasters', startedAtMs: { [id]: 1 } } as const;
    expect(describePlan(buildRollingRestartView(buildState(), reports, scope))).toEqual(plan);
  });

  it('skips members that need no restart', () => {
    const some = [candidate('n1', { needsRestart: false }), candidate('n2', { needsRestart: false }), candidate('n3')];
    expect(describePlan(view({}, some))).toEqual(['restart n3', 'done']);
    expect(describePlan(view({}, [candidate('n1', { needsRestart: false })]))).toEqual(['done']);
  });

  it('waits for every member to be healthy, and for a writable primary', () => {
    const back = candidate('n2', { needsRestart: false, isHealthy: false, healthProblem: 'not streaming yet' });
    expect(nextRestartStep(view({}, [candidate('n1'), back, candidate('n3')]))).toEqual({
      kind: 'wait',
      reason: 'n2 is not streaming yet',
    });
    expect(nextRestartStep(view({ primary: null }))).toMatchObject({ kind: 'wait' });
  });

  it('G2: refuses if commits could not be acknowledged while a member is down', () => {
    expect(describePlan(view({}, [candidate('n1'), candidate('n2')]))).toEqual(['refused']);
    expect(describePlan(view({ acks: 2 }))).toEqual(['refused']);
    expect(describePlan(view({ acks: 0 }))).toEqual(['refused']);
    // With async durability there is no commit quorum to keep.
    expect(
      describePlan(view({ acks: 0, usesQuorum: false }, [candidate('n1'), candidate('n2', { isSyncStandby: false })])),
    ).toEqual(['restart n2', 'switchover n1 to n2', 'done']);
  });

  it('restarts the primary in place if no replica can take over', () => {
    const unelectable = ['n2', 'n3'].map(id => candidate(id, { needsRestart: false, isElectable: false }));
    expect(describePlan(view({}, [candidate('n1'), ...unelectable]))).toEqual(['restart n1', 'done']);
    const only = candidate('n2', { needsRestart: false });
    expect(describePlan(view({}, [candidate('n1'), only]))).toEqual(['restart n1', 'done']);
  });

  it('raises limits on the replicas first, and lowers them on the primary first', () => {
    const to = (configured: number) =>
      view(
        {},
        ['n1', 'n2', 'n3'].map(id => candidate(id, { limits: limits(200, configured) })),
      );
    expect(describePlan(to(300))).toEqual(['restart n2', 'restart n3', 'switchover n1 to n2', 'done']);
    expect(describePlan(to(100))).toEqual(['restart n1', 'restart n2', 'restart n3', 'done']);
  });

  it("lowers limits on a replica only after it has replayed its primary's start", () => {
    const members = [
      candidate('n1', { needsRestart: false, limits: limits(100) }),
      candidate('n2', { limits: limits(200, 100), hasReplayedPrimaryLimits: false }),
      candidate('n3'),
    ];
    expect(nextRestartStep(view({}, members))).toEqual({ kind: 'restart', member: 'n3' });
    const last = members.map(member => ({ ...member, needsRestart: member.id === 'n2' }));
    expect(nextRestartStep(view({}, last))).toMatchObject({
      kind: 'wait',
      reason: expect.stringContaining('n2 has not replayed'),
    });
  });

  it('does not wait for a delayed replica to replay if limits stay or rise', () => {
    for (const kept of [limits(200), limits(200, 300)]) {
      const delayed = candidate('n4', {
        isSyncStandby: false,
        isElectable: false,
        hasReplayedPrimaryLimits: false,
        limits: kept,
      });
      expect(nextRestartStep(view({}, [candidate('n1'), delayed]))).toEqual({ kind: 'restart', member: 'n4' });
    }
    const unknown = candidate('n4', {
      isSyncStandby: false,
      isElectable: false,
      hasReplayedPrimaryLimits: false,
      limits: null,
    });
    expect(nextRestartStep(view({}, [candidate('n1'), unknown]))).toMatchObject({ kind: 'wait' });
  });

  it("restarts a replica whose configured limit is below the primary's", () => {
    const behind = candidate('n2', { limits: limits(200, 100) });
    expect(describePlan(view({}, [candidate('n1'), behind, candidate('n3')]))).toEqual(describePlan(view({})));
  });

  it('refuses a change that would leave a replica unable to start', () => {
    const mixed = {
      running: { max_connections: 200, max_worker_processes: 8 },
      configured: { max_connections: 300, max_worker_processes: 4 },
    };
    expect(
      nextRestartStep(
        view(
          {},
          ['n1', 'n2', 'n3'].map(id => candidate(id, { limits: mixed })),
        ),
      ),
    ).toMatchObject({ kind: 'refused' });
  });

  it('resumes after any step, restarts each due server once, and never violates the quorum or the limits', async () => {
    const member = fc.record({
      needsRestart: fc.boolean(),
      running: fc.constantFrom(200, 300),
      configured: fc.constantFrom(100, 200, 300),
    });
    await fc.assert(
      fc.property(fc.array(member, { minLength: 3, maxLength: 6 }), fc.constantFrom(1, 2), (drawn, acks) => {
        const highest = Math.max(...drawn.map(({ running }) => running));
        const members = drawn.map((each, i) =>
          // The replicas run with limits at least as high as the primary's.
          candidate(`n${i + 1}`, {
            needsRestart: each.needsRestart,
            limits: limits(i === 0 ? each.running : highest, each.configured),
          }),
        );
        let now = view({ acks }, members);
        const restarted: string[] = [];
        for (;;) {
          // Each step is computed without memory of the previous one.
          const step = nextRestartStep(structuredClone(now));
          if (step.kind !== 'restart' && step.kind !== 'switchover') {
            expect(step.kind).not.toBe('wait');
            if (step.kind === 'done')
              expect(restarted.toSorted()).toEqual(members.filter(m => m.needsRestart).map(m => m.id));
            return;
          }
          const [id, leader] = step.kind === 'restart' ? [step.member, now.primary] : [step.from, step.to];
          expect(restarted).not.toContain(id);
          restarted.push(id);
          const away = step.kind === 'restart' ? id : step.to;
          const isReplica = (m: RollingRestartMember): boolean => m.isSyncStandby && m.id !== away;
          if (away !== now.primary) expect(now.members.filter(isReplica).length).toBeGreaterThanOrEqual(acks);
          now = simulateRestartStep(now, step);
          const runningOf = (of: string | null) =>
            now.members.find(m => m.id === of)!.limits!.running['max_connections']!;
          for (const { id: replica } of now.members)
            expect(runningOf(replica)).toBeGreaterThanOrEqual(runningOf(leader));
        }
      }),
      { seed: 1, numRuns: 500 },
    );
  });
});

describe('buildRollingRestartView', () => {
  const liveReports = (change: Parameters<typeof report>[2] = {}) =>
    new Map<string, MemberReport>(
      healthyReports().map(each => [
        each.id,
        { pendingRestart: [], startedAtMs: 5, installedVersion: 180000, ...each, ...change },
      ]),
    );
  const due = (scope: RollingRestartScope, reports = liveReports(), state = buildState()): readonly string[] =>
    buildRollingRestartView(state, reports, scope).members.flatMap(({ id, needsRestart }) =>
      needsRestart ? [id] : [],
    );

  it('selects members by pending settings, by minor version, or by postmaster start time', () => {
    expect(due({ kind: 'pending' })).toEqual([]);
    expect(due({ kind: 'pending' }, liveReports({ pendingRestart: ['shared_buffers'] }))).toEqual(['n1', 'n2', 'n3']);
    expect(due({ kind: 'upgrade' }, liveReports({ installedVersion: 180001 }))).toEqual(['n1', 'n2', 'n3']);
    expect(due({ kind: 'postmasters', startedAtMs: { n1: 5, n2: 4 } })).toEqual(['n1']);
  });

  it('orders members by priority, and omits leaving members', () => {
    const members = {
      n1: memberSpec('n1'),
      n2: memberSpec('n2', { lifecycle: 'leaving' }),
      n3: memberSpec('n3', { priority: 200 }),
    };
    expect(
      buildRollingRestartView(buildState({ members }), liveReports(), { kind: 'pending' }).members.map(({ id }) => id),
    ).toEqual(['n3', 'n1']);
  });

  it.each([
    ['has sent no report', new Map([...liveReports()].filter(([id]) => id !== 'n2')), {}],
    [
      'does not stream',
      liveReports().set('n2', { ...liveReports().get('n2')!, server: streaming('n2', { receiver: null }) }),
      {},
    ],
    [
      'follows in an older term',
      liveReports().set('n2', { ...liveReports().get('n2')!, server: streaming('n2', { followsAs: 'n2_t6' }) }),
      {},
    ],
    ['is not in the cohort', liveReports(), { rule: { ...buildState().rule!, cohort: ['n3'] } }],
    ['has not reported its pending settings', liveReports().set('n2', report('n2', streaming('n2'))), {}],
    [
      'is being rewound',
      liveReports().set('n2', { ...liveReports().get('n2')!, operation: { kind: 'rewinding' } }),
      {},
    ],
  ] as const)('marks a member as unhealthy if it %s', (_what, reports, change) => {
    const { members } = buildRollingRestartView(buildState(change), reports, { kind: 'pending' });
    expect(members.filter(({ isHealthy }) => !isHealthy).map(({ id }) => id)).toEqual(['n2']);
  });

  it("treats cascading replicas, delayed replicas and replicas in the primary's zone as healthy", () => {
    const members = {
      n1: memberSpec('n1', { zone: 'east' }),
      n2: memberSpec('n2', { zone: 'east' }),
      n3: memberSpec('n3', { zone: 'west' }),
      n4: memberSpec('n4', { follows: 'n2' }),
      n5: memberSpec('n5', { applyDelayMs: 1000 }),
    };
    const state = buildState({ members });
    const across = {
      ...state,
      rule: { ...state.rule!, cohort: ['n3'] },
      durability: { ...state.durability, acksFrom: 'other-zones' as const },
    };
    const applicationName = 'n4_t7_from_n2';
    const cascading = streaming('n4', {
      followsAs: applicationName,
      receiver: { applicationName, streaming: true, lastMessageAgeMs: 1 },
    });
    const delayed = streaming('n5', { receiver: null, walEnd: null });
    const reports = liveReports()
      .set('n4', report('n4', cascading, { pendingRestart: [] }))
      .set('n5', report('n5', delayed, { pendingRestart: [] }));
    expect(
      buildRollingRestartView(across, reports, { kind: 'pending' }).members.flatMap(({ id, healthProblem }) =>
        healthProblem ? [`${id} ${healthProblem}`] : [],
      ),
    ).toEqual([]);
  });

  it('treats a cohort member that streams from another replica as healthy', () => {
    const cascading = liveReports().set('n2', {
      ...liveReports().get('n2')!,
      server: streaming('n2', { followsAs: 'n2_t7_from_n3' }),
    });
    expect(
      buildRollingRestartView(buildState(), cascading, { kind: 'pending' }).members.filter(
        ({ isHealthy }) => !isHealthy,
      ),
    ).toEqual([]);
  });

  it('distinguishes a major from a minor version difference', () => {
    expect(findMajorVersionMismatch(liveReports({ installedVersion: 180004 }))).toBeNull();
    expect(findMajorVersionMismatch(liveReports({ installedVersion: 190000 }))).toEqual({
      id: 'n1',
      running: 18,
      installed: 19,
    });
  });
});

it.each([
  ['the primary needs the raised value', limits(300), limits(300, 200), []],
  ['the primary is to be raised further', limits(300, 400), limits(300, 200), []],
  ['the primary is to be lowered', limits(300, 200), limits(300, 200), ['max_connections']],
  ['the primary has been lowered', limits(200), limits(300, 200), ['max_connections']],
  ['its file now has a higher value', limits(300), limits(300, 400), ['max_connections']],
])('the pending settings of a replica whose limit was raised at startup, when %s', (_, ofPrimary, own, expected) => {
  const [n1, n2] = healthyReports();
  expect(listPendingRestart({ ...n2!, limits: own }, { ...n1!, limits: ofPrimary })).toEqual(expected);
});
