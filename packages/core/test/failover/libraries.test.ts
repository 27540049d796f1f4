import { expect, test } from 'vitest';
import { type DatabaseActivity, selectDatabasesToVisit } from '../../src/cluster/index.ts';
import { checkOperation } from '../../src/failover/index.ts';
import { buildRollingRestartView } from '../../src/failover/operations/restart-view.ts';
import { planRestartSteps } from '../../src/failover/operations/rolling-restart.ts';
import { buildTopology } from '../../src/routing/index.ts';
import { buildState, healthyReports } from './view-builder.ts';

type Missing = Readonly<Record<string, readonly string[]>>;
const reportsWith = (missing: Missing) =>
  new Map(
    healthyReports().map(each => [
      each.id,
      { ...each, startedAtMs: 1, ...(missing[each.id] && { missingLibraries: missing[each.id]! }) },
    ]),
  );
const inputsWith = (missing: Missing) =>
  ({ state: buildState(), reports: reportsWith(missing), newMemberLocation: 'here', isRestartRunning: false }) as const;

test.each<[Missing, string | null, string | RegExp]>([
  [{}, null, 'n2'],
  [{ n1: ['a'] }, null, 'n2'],
  [{ n1: ['a'], n2: ['a'], n3: ['a'] }, 'n2', 'n2'],
  [{ n2: ['a'] }, null, 'n3'],
  [{ n2: ['a'] }, 'n3', 'n3'],
  [{ n2: ['a'] }, 'n2', /n2 lacks the library a/],
  [{ n2: ['a'], n3: ['a', 'b'] }, null, /n2 lacks the library a.*n3 lacks the libraries a, b/],
])('if %j are missing, a switchover to %s gives %s', (missing, to, outcome) => {
  const plan = () => checkOperation(inputsWith(missing), { kind: 'switchover', to });
  if (typeof outcome === 'string') expect(plan().member).toBe(outcome);
  else expect(plan).toThrow(outcome);
});

test('a missing library prevents no failover', () => {
  const request = { kind: 'failover', to: 'n2', acceptDataLoss: false } as const;
  expect(() => checkOperation(inputsWith({ n2: ['a'], n3: ['a'] }), request)).not.toThrow();
});

test.each<[Missing, object]>([
  [{ n2: ['a'] }, { kind: 'switchover', to: 'n3' }],
  [
    { n2: ['a'], n3: ['a'] },
    { kind: 'restart', member: 'n1' },
  ],
])('if %j are missing, the restart of the primary begins with %j', (missing, step) => {
  const scope = { kind: 'postmasters', startedAtMs: { n1: 1 } } as const;
  expect(planRestartSteps(buildRollingRestartView(buildState(), reportsWith(missing), scope))[0]).toMatchObject(step);
});

test.each<[Missing, string[]]>([
  [{ n2: ['a'] }, ['n3']],
  [{ n1: ['a'], n2: ['a'], n3: ['a', 'b'] }, ['n2']],
])('if %j are missing, %j serve reads', (missing, ids) => {
  expect(buildTopology(buildState(), reportsWith(missing), null).replicas.map(({ id }) => id)).toEqual(ids);
});

test.each<[string, Record<string, [activity: string, atMs: number]>, number, string[]]>([
  ['all new databases', {}, 1, ['a', 'b', 'c']],
  ['none without changes', { a: ['1', 0], b: ['1', 0], c: ['1', 0] }, 2, []],
  ['the changed ones, the longest unseen first', { a: ['0', 2], b: ['0', 1], c: ['0', 0] }, 2, ['c', 'b']],
  ['an unchanged one after a long time', { a: ['1', -1e6], b: ['1', 0], c: ['1', 0] }, 2, ['a']],
])('a round visits %s', (_what, visits, limit, expected) => {
  const databases: DatabaseActivity[] = ['a', 'b', 'c'].map(oid => ({ oid, activity: '1' }));
  const last = new Map(Object.entries(visits).map(([oid, [activity, atMs]]) => [oid, { activity, atMs }]));
  expect(selectDatabasesToVisit(databases, last, 10, limit).map(({ oid }) => oid)).toEqual(expected);
});
