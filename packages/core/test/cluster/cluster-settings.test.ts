import { expect, it } from 'vitest';
import {
  type ClusterState,
  findAlterSystemChanges,
  MAX_CLUSTER_SETTINGS,
  normalizeSettingValue,
  type SettingChanges,
  withSettingChanges,
} from '../../src/cluster/index.ts';

const stateWith = (values: SettingChanges) => ({ postgres: { version: 3, values } }) as ClusterState;
const many = (count: number, value: string | null): SettingChanges =>
  Object.fromEntries(Array.from({ length: count }, (_, i) => [`app.s${i}`, value]));

it('counts a change, and not a repetition', () => {
  const state = stateWith({ work_mem: '8MB' });
  expect(withSettingChanges(state, { work_mem: '8MB' })).toBe(state);
  expect(withSettingChanges(state, { jit: null }).postgres).toEqual({
    version: 4,
    values: { work_mem: '8MB', jit: null },
  });
});

it('makes room by dropping the oldest reset, and refuses a change if there is none', () => {
  const { values } = withSettingChanges(stateWith(many(MAX_CLUSTER_SETTINGS, null)), { jit: 'off' }).postgres!;
  expect([Object.keys(values).length, values['app.s0'], values['jit']]).toEqual([
    MAX_CLUSTER_SETTINGS,
    undefined,
    'off',
  ]);
  expect(() => withSettingChanges(stateWith(many(MAX_CLUSTER_SETTINGS, '1')), { jit: 'off' })).toThrow('at most');
});

it('finds what ALTER SYSTEM set and reset, except for settings of one server', () => {
  const before = { work_mem: '8MB', jit: 'off', timezone: 'UTC', port: '1' };
  const after = { work_mem: '9MB', timezone: 'UTC', 'app.x': '', cluster_name: 'a', synchronous_commit: 'off' };
  expect(findAlterSystemChanges(before, after)).toEqual({ work_mem: '9MB', jit: null, 'app.x': '' });
});

it.each([
  ['datestyle', 'iso, mdy', 'ISO,MDY', true],
  ['timezone', 'Etc/UTC', 'GMT', true],
  ['timezone', 'Etc/GMT+1', 'GMT', false],
  ['array_nulls', 'true', 'on', true],
  ['search_path', '"A", public', '"a", public', false],
  ['app.tenant', 'A', 'a', false],
])('%s: %s and %s are the same value: %s', (name, a, b, isSame) =>
  expect(normalizeSettingValue(name, a) === normalizeSettingValue(name, b)).toBe(isSame),
);
