import { expect, it } from 'vitest';
import type { ServerReport } from '../../src/cluster/index.ts';
import { decideNextActions, findRefusal, listAlarmAdvice } from '../../src/failover/index.ts';
import { buildState, buildView, DEFAULT_RULE, healthyReports, NOW_MS, type ViewParts } from './view-builder.ts';

const refusing = (was: 'primary' | 'replica', isSinceStart = false): ServerReport => ({
  kind: 'unresponsive',
  was,
  forMs: 6000,
  refusal: { why: 'no shared memory', isSinceStart },
});
const ASYNC = { rule: { ...DEFAULT_RULE, cohort: [], acks: 0 } };

it.each<[string, Parameters<typeof healthyReports>[0], ViewParts['state'], readonly string[]]>([
  ['is replaced', { n1: refusing('primary') }, {}, ['change-store']],
  ['is replaced if a restart has not helped', { n1: refusing('primary', true) }, {}, ['change-store']],
  ['is restarted if the replicas fail too', { n1: refusing('primary'), n2: refusing('replica') }, {}, ['shutdown']],
  ['is restarted if a failover could lose commits', { n1: refusing('primary') }, ASYNC, ['shutdown']],
  ['is restarted only once', { n1: refusing('primary', true) }, ASYNC, []],
  ['is left alone during a pause', { n1: refusing('primary') }, { paused: { atMs: 0 } }, []],
])('a primary that admits nobody %s', (_, servers, state = {}, expected) => {
  const decisions = decideNextActions(buildView({ self: 'n1', reports: healthyReports(servers), state }), NOW_MS);
  expect(decisions.map(({ action }) => action.kind)).toEqual(expected);
  for (const { reason } of decisions) expect(reason).toContain('refused every new connection for 6');
});

const inputsFor = (servers: Parameters<typeof healthyReports>[0], state: ViewParts['state'] = {}) =>
  ({
    state: buildState(state),
    reports: new Map(healthyReports(servers).map(each => [each.id, each])),
    newMemberLocation: 'here',
    isRestartRunning: false,
  }) as const;

it('a failover that could lose commits advises a switchover only while the primary works', () => {
  const advise = (servers: Parameters<typeof healthyReports>[0]): string => {
    const error = findRefusal(inputsFor(servers, ASYNC), { kind: 'failover', to: 'n2', acceptDataLoss: false })!;
    return `${error.message} ${error.action}`;
  };
  expect(advise({})).toContain('`understudy switchover --to n2`');
  expect(advise({})).not.toContain('Bring back');
  expect(advise({ n1: refusing('primary') })).not.toContain('switchover');
});

it('a member whose copies fail is not advised to get a copy', () => {
  expect(listAlarmAdvice('repair-failed', 'n2', inputsFor({ n2: { kind: 'absent' } }))).toEqual([]);
});
