import { expect, it } from 'vitest';
import { type PrimaryServerReport } from '../../../src/cluster/index.ts';
import { checkOperation, findReasonToCancelReaders, selectReadersToCancel } from '../../../src/failover/index.ts';
import { checkSwitchover } from '../../../src/failover/operations/primary-change.ts';
import { computeDesiredSyncQuorum } from '../../../src/failover/replication/cohort.ts';
import {
  buildState,
  buildView,
  DEFAULT_RULE,
  healthyReports,
  memberSpec,
  primary,
  replica,
  report,
  streaming,
} from '../view-builder.ts';

const MB = 1024 ** 2;
const behind = (megabytes: number) => streaming('n2', { receiveLsn: 1000n + BigInt(megabytes * MB) });

it.each([
  ['a backlog below the limit', behind(32), 100_000, {}, /^null$/],
  ['a backlog above the limit', behind(33), 100_000, {}, /32.* MB of WAL/],
  ['a backlog on a small disk', behind(11), 29, {}, /10.* MB of WAL/],
  ['no stream', replica(), 100_000, {}, /stream again/],
  ['a primary that has just started', behind(1), 100_000, { openLsn: 2000n }, /start of the primary/],
  ['a commit that waits for replay', behind(1), 100_000, { awaitedReplayLsn: 2000n }, /remote_apply/],
  ['such a commit already replayed', behind(1), 100_000, { awaitedReplayLsn: 1000n }, /^null$/],
] as const)('decides whether replay may wait with %s', (_, server, freeMb, primaryFields, expected) => {
  const view = buildView({ self: 'n2', reports: [report('n1', primary(), primaryFields)] });
  expect(String(findReasonToCancelReaders(view, server, freeMb * MB))).toMatch(expected);
});

it.each([
  ['may only acknowledge commits', true, ['n2', 'n3'], 32],
  ['may only be promoted', false, ['n3'], 32],
  ['no failover needs', true, ['n3'], 33_333],
])('G5: limits the backlog of a replica that %s', (_, nofailover, cohort, limitMb) => {
  const members = { ...buildState().members, n2: { ...memberSpec('n2'), nofailover } };
  const view = buildView({
    self: 'n2',
    reports: [],
    state: buildState({ members, rule: { ...DEFAULT_RULE, cohort } }),
  });
  expect(findReasonToCancelReaders(view, behind(limitMb), 100_000 * MB)).toBeNull();
  expect(findReasonToCancelReaders(view, behind(limitMb + 1), 100_000 * MB)).toMatch('of WAL');
});

const replayBlocker = { pid: 1, isCertain: true, role: 'app', ageMs: 1, statement: '' };

it.each([
  ['another is current', ['n3'], ['n2', 'n3'], {}, [], ['n2']],
  ['both are held', ['n2', 'n3'], ['n2', 'n3'], {}, ['n2'], ['n2']],
  ['one of two held replicas has left the cohort', ['n2', 'n3'], ['n3'], {}, ['n3'], ['n3']],
  ['commits need two replicas', ['n3'], ['n2', 'n3'], { acks: 2 }, ['n3'], ['n2', 'n3']],
  ['a new primary must not be alone', ['n3'], ['n2', 'n3'], { whenAlone: 'block' }, ['n3'], ['n2', 'n3']],
  ['whenAlone is auto', ['n3'], ['n2', 'n3'], { whenAlone: 'block', isWhenAloneAuto: true }, [], ['n2']],
  ['the other is no synchronous standby', ['n3'], ['n3'], {}, ['n3'], ['n2', 'n3']],
] as [string, string[], string[], object, string[], string[]][])(
  'decides which held replica is spared if %s',
  (_, held, cohort, change, cancelling, nextCohort) => {
    const rule = { ...DEFAULT_RULE, cohort };
    const state = buildState({ rule, durability: { ...buildState().durability, ...change } });
    const reports = healthyReports().map(each =>
      held.includes(each.id) ? report(each.id, behind(500), { replayBlocker }) : each,
    );
    expect(
      held.filter(self => findReasonToCancelReaders(buildView({ self, reports, state }), behind(500), 100_000 * MB)),
    ).toEqual(cancelling);
    const server = reports[0]!.server as PrimaryServerReport;
    expect(computeDesiredSyncQuorum(buildView({ self: 'n1', reports, state }), rule, server, 0).cohort).toEqual(
      nextCohort,
    );
  },
);

it('G8: cancels no reader in a paused cluster', () => {
  const view = buildView({ self: 'n2', reports: [], state: buildState({ paused: { atMs: 1 } }) });
  expect(findReasonToCancelReaders(view, replica(), 100_000 * MB)).toBeNull();
});

it('cancels all holders of a lock at once, and other readers in growing groups', () => {
  const pids = [1, 2, 3];
  expect(selectReadersToCancel({ isCertain: true, pids }, 0)).toEqual(pids);
  expect([0, 1, 2].map(n => selectReadersToCancel({ isCertain: false, pids }, n))).toEqual([[1], [1, 2], pids]);
});

it.each([
  [1, 'n2'],
  [100, 'n3'],
])('with %i MB to replay on n2, a switchover chooses %s', (megabytes, target) => {
  const reports = new Map(healthyReports({ n2: behind(megabytes) }).map(each => [each.id, each]));
  expect(checkSwitchover(buildState(), DEFAULT_RULE, primary(), reports, null)).toEqual({ kind: 'allowed', target });
});

it('a switchover passes over a replica that sorts text differently, or announces its rebuild', () => {
  const reports = new Map(healthyReports().map(each => [each.id, each]));
  reports.set('n2', { ...reports.get('n2')!, collations: { libc: 'a' } });
  const check = (to: string | null) => checkSwitchover(buildState(), DEFAULT_RULE, primary(), reports, to);
  expect([check(null), check('n2').kind]).toEqual([{ kind: 'allowed', target: 'n3' }, 'allowed']);
  const inputs = { reports, newMemberLocation: 'here', isRestartRunning: false } as const;
  const plan = (to: string) => checkOperation({ ...inputs, state: buildState() }, { kind: 'switchover', to });
  expect(['n2', 'n3'].map(to => plan(to).steps.join().includes('rebuilds'))).toEqual([true, false]);
});
