import { expect, it } from 'vitest';
import type { MemberReport } from '../../../src/cluster/index.ts';
import { findRollbackChanges, planRollbackTrials } from '../../../src/failover/index.ts';
import { buildView, NOW_MS, primary, report } from '../view-builder.ts';

const started = { cluster: { same: '1', a: '1', b: '1' }, file: { own: '1' } };
const wanted = { cluster: { same: '1', a: '2', b: null, c: '2', unset: null }, file: {} };

it.each<[string, Partial<MemberReport>, string[][]]>([
  ['each changed setting alone', { untriedSettings: ['a', 'b', 'c'] }, [['a'], ['b'], ['c'], ['own']]],
  [
    'those that await a restart first, and last together',
    { untriedSettings: ['a', 'b', 'c'], pendingRestart: ['b', 'c'] },
    [['b'], ['c'], ['a'], ['own'], ['b', 'c']],
  ],
  ['no setting of the cluster with which the primary has started', {}, [['own']]],
])('a rollback tries %s', (_, fields, trials) => {
  const view = buildView({ self: 'n2', reports: [report('n1', primary(), fields)] });
  expect(planRollbackTrials(view, started, wanted, { cause: '', reloadable: [] }, NOW_MS)).toEqual(trials);
});

it('a rollback tries a reloadable setting only if it can be the cause', () => {
  const file = { work_mem: '1GB', timezone: 'x', ssl_ciphers: 'x' };
  const failure = { cause: 'invalid value for parameter "TimeZone"', reloadable: Object.keys(file) };
  const view = buildView({ self: 'n2', reports: [] });
  const trials = planRollbackTrials(view, { cluster: {}, file: {} }, { cluster: {}, file }, failure, NOW_MS);
  expect(trials).toEqual([['ssl_ciphers'], ['timezone']]);
});

it('a rollback leaves a value that the operator has corrected meanwhile', () => {
  const corrected = { ...wanted.cluster, a: '3' };
  expect(findRollbackChanges(['a', 'b', 'c'], started.cluster, wanted.cluster, corrected)).toEqual({ b: '1', c: null });
});
