// The transitions of a major upgrade.

import { assert, expect, it } from 'vitest';
import {
  type ClusterState,
  DEFAULT_FAILOVER_CONFIG,
  describeCompletedChange,
  describePrimaryTenure,
  findLastPrimaryChange,
  hasElectionQuorum,
} from '../../../src/cluster/index.ts';
import { decideElectionIfPrimaryFailed } from '../../../src/failover/election/triggers.ts';
import {
  answerRollbackCheck,
  beginRollbackCheck,
  commitRollback,
  commitUpgrade,
  completeUpgradeStep,
  declineRollback,
  failUpgradeStep,
  findConflictWithPersistedState,
  findRollbackObstacle,
  hasUpgrade,
  listRollbackMembers,
  type MajorUpgradeRequest,
  ROLLBACK_TIMEOUT_MS,
  requestUpgradeStep,
  superviseUpgrade,
  withoutRollbackMember,
} from '../../../src/failover/index.ts';
import { describeUpgradeRequest } from '../../../src/failover/operations/major-upgrade.ts';
import { buildTopology, findOperationRequiringDrain } from '../../../src/routing/index.ts';
import { parseClusterState } from '../../../src/schemas/index.ts';
import { buildState, buildView, healthyReports, NOW_MS, replica, report } from '../view-builder.ts';

const ALL = ['n1', 'n2', 'n3'];
const UPGRADE = { kind: 'major-upgrade', to: 18 } as const;
const CONVERTED = { newSystemId: '99', fallbacks: ['n2', 'n3'] };
const ELECTION = { proposal: { term: 8, by: 'n2', trigger: 'operator', atMs: 0, noticedMs: 0 } } as const;
const reports = new Map(healthyReports().map(each => [each.id, { ...each, serverVersion: 170_004 }]));

function request(state: ClusterState, what: MajorUpgradeRequest, problem?: string) {
  const next = requestUpgradeStep(state, reports, problem, what);
  assert(hasUpgrade(next));
  return next;
}

const initial = buildState({ archive: { id: 'a', to: '/a' } });
const check = request(initial, UPGRADE);
const drain = completeUpgradeStep(check, ALL);
const convert = completeUpgradeStep(drain, ['n1']);
const upgraded = commitUpgrade(convert, CONVERTED, 5);
const rollBack = request(upgraded, { kind: 'rollback-upgrade' });
const STATES = { initial, check, drain, convert, upgraded, rollBack };

it('drains only when every machine has passed its check, and never in a dry run', () => {
  expect(findOperationRequiringDrain(completeUpgradeStep(check, ['n1', 'n2']))).toBeNull();
  expect(findOperationRequiringDrain(drain)).not.toBeNull();
  expect(completeUpgradeStep(request(initial, { ...UPGRADE, isDryRun: true }), ALL).upgrade?.step).toBe('cancelled');
});

it.each([
  ['initial', { ...UPGRADE, to: 17 }, undefined, 'already runs'],
  ['initial', UPGRADE, 'n2 is down', 'n2 is down'],
  ['initial', { kind: 'rollback-upgrade' }, undefined, 'no upgrade'],
  ['convert', { kind: 'confirm-upgrade' }, undefined, 'no upgrade'],
  ['upgraded', { ...UPGRADE, to: 19 }, undefined, '--confirm or --rollback'],
  ['upgraded', { kind: 'confirm-upgrade' }, undefined, 'not complete on n1, n2, n3'],
] as const)('refuses in the state %s: %j', (name, what, problem, message) => {
  expect(() => request(STATES[name], what, problem)).toThrow(message);
});

it('changes nothing for a repeated request', () => {
  for (const state of [check, convert, upgraded]) expect(request(state, UPGRADE, 'no primary')).toBe(state);
});

it.each([
  ['check', ['n3'], 0, 'cancelled'],
  ['convert', ['n3'], 1e9, 'convert'],
  ['convert', ['n1'], 0, 'cancelled'],
  ['upgraded', ALL, 1e9, 'upgraded'],
  ['rollBack', ['n1'], ROLLBACK_TIMEOUT_MS, 'roll-back'],
  ['rollBack', ['n1'], ROLLBACK_TIMEOUT_MS + 1, 'upgraded'],
] as const)('goes from %s, with %j silent after %d ms, to %s', (name, silent, stepMs, step) => {
  expect(superviseUpgrade(STATES[name], silent, stepMs, { leaseMs: 0 }).upgrade?.step).toBe(step);
});

it('keeps a final step that fails, and shows the cause until every member has completed it', () => {
  const failed = failUpgradeStep(upgraded, 'no space');
  expect(failUpgradeStep(failed, 'no space')).toBe(failed);
  expect(completeUpgradeStep(failed, ['n1']).upgrade).toMatchObject({ step: 'upgraded', failure: { why: 'no space' } });
  expect(completeUpgradeStep(failed, ALL).upgrade?.failure).toBeUndefined();
  expect(completeUpgradeStep(failUpgradeStep(convert, 'no space'), ALL).upgrade?.failure?.step).toBe('convert');
});

it('is cancelled by an election', () => {
  expect(completeUpgradeStep({ ...drain, ...ELECTION }, ['n1']).upgrade?.step).toBe('cancelled');
  expect(commitUpgrade({ ...convert, ...ELECTION }, CONVERTED, 5).systemId).toBe(initial.systemId);
});

it('offers routers no server while the version changes', () => {
  for (const state of [convert, rollBack])
    expect(buildTopology(state, reports, null)).toMatchObject({ primary: { kind: 'absent' }, replicas: [] });
});

it('begins a term that the empty replicas cannot take over', () => {
  expect(parseClusterState(upgraded)).toMatchObject({
    systemId: '99',
    rule: { term: 8 },
    archive: { systemSinceMs: 5 },
  });
  expect(hasElectionQuorum(upgraded.rule!, new Set(['n2', 'n3']))).toBe(false);
  const blocking = { ...convert, durability: { ...convert.durability, whenAlone: 'block' } } as const;
  expect(commitUpgrade(blocking, CONVERTED, 5).rule).toMatchObject({ cohort: ['n2', 'n3'], acks: 1 });
});

it.each([
  [0, ['n1', 'n2'], false, true],
  [0, ['n2', 'n3'], false, false],
  [0, ['n2'], true, true],
  [1, ['n2'], true, false],
  [1, ['n2', 'n3'], false, true],
])(
  'G3: with acks %d, %j stopped and the lease expired: %s, a rollback commits: %s',
  (acks, stopped, isExpired, does) => {
    const state = { ...rollBack, rule: { ...rollBack.rule!, acks, cohort: acks ? ['n2', 'n3'] : [] } };
    const next = commitRollback(completeUpgradeStep(state, stopped), 'n2', isExpired, 6);
    expect([next.systemId, next.rule?.primary]).toEqual(does ? [initial.systemId, 'n2'] : ['99', 'n1']);
  },
);

it('gives up a rollback when no member can go back', () => {
  const state = declineRollback(rollBack, ['n1', 'n2'], 'gone');
  expect([state, declineRollback(state, ['n3'], 'gone')].map(each => each.upgrade?.step)).toEqual([
    'roll-back',
    'upgraded',
  ]);
});

it('admits a member that missed the upgrade, but not a store that did', () => {
  const join = (state: ClusterState, savedState: ClusterState) =>
    findConflictWithPersistedState(state, { savedState, promisedTerm: 7 }, 9);
  expect([join(upgraded, convert), join(convert, upgraded)]).toEqual([null, expect.any(String)]);
});

it.each([
  [20, '19'],
  [21, 'Further warnings are left out.'],
])('limits %d warnings', (count, last) => {
  const warnings = Array.from({ length: count }, (_, i) => String(i));
  expect(completeUpgradeStep(check, ['n1'], warnings).upgrade?.warnings.at(-1)).toBe(last);
});

it.each([
  ['quorum', 'block', true],
  ['quorum', 'continue', false],
  ['async', 'block', false],
] as const)('with %s and %s, the plan says that the pause includes a copy: %s', (mode, whenAlone, waits) => {
  const state = { ...initial, durability: { ...initial.durability, mode, whenAlone } };
  const plan = describeUpgradeRequest(state, UPGRADE).join(' ');
  expect([plan.includes('WAIT'), plan.includes('statements continue')]).toEqual([waits, !waits]);
});

it.each([
  [[], -1, 0],
  [[], 1, 1],
  [['n1'], -1, 1],
])('G15: cancelled on %j, with a primary silent until %d ms past the timeout: %d elections', (done, pastMs, count) => {
  const state = completeUpgradeStep(request(convert, { kind: 'rollback-upgrade' }), done);
  const members = [reports.get('n1')!, report('n2', replica()), report('n3', replica())];
  const silentMs = { n1: DEFAULT_FAILOVER_CONFIG.replicaTimeoutMs + pastMs };
  const view = buildView({ self: 'n2', state, reports: members, silentMs });
  expect(decideElectionIfPrimaryFailed(view, state.rule!, NOW_MS)).toHaveLength(count);
});

it('forgets a failure when every machine has completed that step, but keeps the reason for a failed rollback', () => {
  const failed = failUpgradeStep(upgraded, 'no space');
  expect(completeUpgradeStep(failed, ['n1']).upgrade?.failure?.why).toBe('no space');
  expect(completeUpgradeStep(failed, ALL).upgrade?.failure).toBeUndefined();
  expect(completeUpgradeStep(failUpgradeStep(rollBack, 'no space'), ALL).upgrade?.failure?.why).toBe('no space');
});

it('G14: reports an upgrade as lossless, and a rollback as giving up commits', () => {
  const tenure = (state: ClusterState) =>
    describePrimaryTenure({ ...findLastPrimaryChange(state)!, restartedAtMs: null }, String);
  expect(findLastPrimaryChange(upgraded)).toMatchObject({ kind: 'upgrade', isLossless: true });
  expect(tenure(upgraded)).toBe('n1 has been the primary since 5, when the cluster was upgraded to PostgreSQL 18.');
  const rolledBack = commitRollback(completeUpgradeStep(rollBack, ALL), 'n2', false, 9);
  expect(tenure(rolledBack)).toMatch(/since 9, when the cluster went back to PostgreSQL 17\. .* were given up/);
  expect(describeCompletedChange(findLastPrimaryChange(rolledBack)!)).toMatch(/^The rollback .* were given up/);
});

it('a dry run keeps the system identifiers of the previous upgrade, with which old tokens stay valid', () => {
  const confirmed = completeUpgradeStep(request(completeUpgradeStep(upgraded, ALL), { kind: 'confirm-upgrade' }), ALL);
  const { upgrade } = completeUpgradeStep(request(confirmed, { ...UPGRADE, to: 19, isDryRun: true }), ALL);
  expect(upgrade).toMatchObject({ oldSystemId: initial.systemId, newSystemId: '99' });
});

it.each([
  [1, ALL, ['n3'], ALL, null],
  [1, ['n2', 'n3'], ['n2'], ['n2', 'n3'], null],
  [0, ['n2'], ['n2'], ['n2'], null],
  [1, ['n2'], ['n2'], ['n2'], 'n1, n3 did not answer in time'],
  [1, ['n1', 'n2'], ['n2'], ALL, 'n3 did not answer in time'],
  [1, ['n1', 'n2'], [], ['n1', 'n2'], 'n3 did not answer in time'],
  [1, ALL, ['n1'], ALL, 'the data of PostgreSQL 17 is gone'],
])(
  'with acks %d, answers of %j, old data on %j and %j live, the obstacle is: %s',
  (acks, answered, withOldData, live, why) => {
    const asked = beginRollbackCheck({
      ...upgraded,
      rule: { ...upgraded.rule!, acks, cohort: acks ? ['n2', 'n3'] : [] },
    });
    const state = answerRollbackCheck(asked, { sequence: 1, answered, withOldData });
    expect(findRollbackObstacle(state, live)?.why ?? null).toBe(why);
  },
);

it("refuses a rollback for one machine's problem, unless that answers an earlier check", () => {
  const asked = beginRollbackCheck(upgraded);
  const answer = { sequence: 1, answered: ['n3'], withOldData: [], problem: 'no programs' };
  expect(findRollbackObstacle(answerRollbackCheck(asked, answer), ALL)).toEqual({ why: 'no programs', isFinal: true });
  expect(findRollbackObstacle(answerRollbackCheck(beginRollbackCheck(asked), answer), ALL)?.isFinal).toBe(false);
});

it('expects no old data on a new member with the name of a removed one', () => {
  expect(listRollbackMembers(withoutRollbackMember(upgraded, 'n3'))).toEqual(['n2']);
});
