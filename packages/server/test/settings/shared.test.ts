import { type ClusterState, DEFAULT_SETTINGS, type SettingChanges, withSettings } from '@understudy/core/cluster';
import { expect, test } from 'vitest';
import { DEFAULT_RULE } from '../../../core/test/failover/view-builder.ts';
import { threeMembers } from '../../../store/test/fixture.ts';
import { describeUnappliedSettings, reportProcessSettings } from '../../src/settings/changes.ts';
import { mayMoveArchive, withAgreedPolicy } from '../../src/settings/policy.ts';
import {
  checkAgainstCluster,
  checkDurabilityChange,
  configureChartDurability,
  isDurabilityApplied,
  rejectMisspelledSetting,
  withSharedChanges,
  withSharedSettings,
} from '../../src/settings/shared.ts';

const STATE: ClusterState = { ...threeMembers(), rule: DEFAULT_RULE };
const check = (changes: SettingChanges, running: string, state = STATE) =>
  checkDurabilityChange(state.durability, withSharedChanges(state, changes, DEFAULT_SETTINGS), running.split(' '));

test('a durability that the cluster cannot give is refused', () => {
  expect(() => check({ acks: '2' }, 'n1 n2 n3')).not.toThrow();
  const alone = { ...STATE, rule: { ...DEFAULT_RULE, cohort: [], acks: 0 } };
  expect(() => check({ whenAlone: 'block' }, 'n1 n2', alone)).toThrow('needs a synchronous standby');
  expect(() => check({ acks: '2' }, 'n1 n2')).toThrow('needs 2 running replicas');
  expect(() => check({ whenAlone: 'block' }, 'n1')).toThrow('needs 1 running replica');
  expect(() => check({ whenAlone: 'block', durability: 'async' }, 'n1 n2')).toThrow('durability quorum');
  expect(() => check({ durability: 'async' }, 'n2 n3')).toThrow('while a primary runs');
  expect(() => check({ acks: '2' }, 'n1 n2 n3', { ...STATE, paused: { atMs: 0 } })).toThrow('paused');
});

test('blocked writes can be released, but not by a reset of what was never set', () => {
  const blocking: ClusterState = { ...STATE, durability: { ...STATE.durability, whenAlone: 'block' } };
  expect(() => check({ whenAlone: 'continue' }, 'n1', blocking)).not.toThrow();
  expect(() => check({ whenAlone: null }, 'n1', blocking)).toThrow('was not set');
});

test.each([
  ['continue', undefined, undefined, 'continue', undefined],
  ['continue', undefined, 'auto', 'block', true],
  ['continue', undefined, 'block', 'block', undefined],
  ['block', true, undefined, 'block', true],
  ['block', true, 'continue', 'continue', false],
  ['continue', false, undefined, 'block', true],
] as const)(
  'whenAlone %s (auto: %s) becomes with the Helm value %s: %s (auto: %s)',
  (stored, isAuto, named, ...after) => {
    const durability = { ...STATE.durability, whenAlone: stored, isWhenAloneAuto: isAuto };
    const settings = { ...DEFAULT_SETTINGS, ...(named && { whenAlone: named }) };
    const sources = new Map(named ? [['whenAlone', 'file'] as const] : []);
    const next = configureChartDurability({ ...STATE, id: 'a', durability }, { settings, sources });
    expect([next.whenAlone, next.isWhenAloneAuto]).toEqual(after);
  },
);

test('whenAlone: auto needs no running standby, and never blocks on one machine', () => {
  const alone = { ...STATE, id: 'a', rule: { ...DEFAULT_RULE, cohort: [], acks: 0 } };
  const set = (state: ClusterState) => withSharedChanges(state, { whenAlone: 'auto' }, DEFAULT_SETTINGS);
  expect(() => check({ whenAlone: 'auto' }, 'n1', alone)).not.toThrow();
  expect(isDurabilityApplied(set(alone), ['n1'])).toBe(true);
  expect(() => check({ whenAlone: 'block' }, 'n1 n2', set(alone))).toThrow('needs a synchronous standby');
  expect(set(STATE).durability).toMatchObject({ whenAlone: 'continue', isWhenAloneAuto: true });
});

test.each(['app.poolsize', 'app.zone', 'cron.timezone', 'pgrst.db_pool', 'jwt.key'])(
  '%s is left to PostgreSQL',
  name => {
    expect(() => rejectMisspelledSetting(name)).not.toThrow();
  },
);

function report(role: 'members' | 'routers', file: object, state = STATE) {
  const settings = withSettings(DEFAULT_SETTINGS, Object.entries(file));
  const started = { settings, sources: new Map(Object.keys(file).map(key => [key, 'file'] as const)) };
  return reportProcessSettings({ role, started, current: started, state, problem: null });
}

test("a proxy's setting in a member's file is reported, unless the proxies have it too", () => {
  const file = { 'proxy.poolSize': 9 };
  const n1 = report('members', file);
  expect(describeUnappliedSettings({ n1, n2: n1, p1: report('routers', {}) })).toBe(
    'On n1, n2: The file sets proxy.poolSize, which only a proxy reads.',
  );
  expect(describeUnappliedSettings({ n1, p1: report('routers', file) })).toBeUndefined();
});

test('a report holds no password', () => {
  const file = { password: 'hunter2', 'standby.of': 'password=hunter2', postgres: { 'app.key': 'hunter2' } };
  expect(JSON.stringify([report('members', file), report('routers', file)])).not.toContain('hunter2');
});

const keep = (text?: string, state = STATE) => report('members', text ? { 'backups.keep': text } : {}, state);
const KEPT = withAgreedPolicy(STATE, { n2: keep('90d') });

test.each([
  [[undefined, undefined, undefined], '90d'],
  [['2d', undefined, undefined], '90d'],
  [['2d', '2d', '90d'], '90d'],
  [['2d', '2d', '2d'], '2d'],
])('G12: a retention of 90d and files with %j give %s', ([a, b, c], expected) => {
  const { settings } = withAgreedPolicy(KEPT, { n1: keep(a), n2: keep(b), n3: keep(c) });
  expect(withSharedSettings(DEFAULT_SETTINGS, settings).backups.keep).toBe(expected);
});

test("a file that disagrees with the cluster's policy is reported", () => {
  expect(describeUnappliedSettings({ n1: keep('2d', KEPT), n2: keep(undefined, KEPT) })).toMatch(
    /^On n1: backups.keep is configured as 2d, but the cluster has 90d/,
  );
});

test("G4: a proxy's file changes nothing for the cluster, even while no other proxy runs", () => {
  const state = { ...STATE, proxies: ['p1'] };
  const p1 = report('routers', { consistency: 'eventual' });
  expect(withAgreedPolicy(state, { p1, n1: report('routers', { 'backups.keep': '1h' }) })).toBe(state);
});

test("G4: a router's setting that an earlier release took from the files is ignored", () => {
  const settings = { version: 1, values: {}, adopted: { consistency: 'eventual', 'backups.keep': '90d' } };
  expect(report('routers', {}, { ...STATE, settings }).values).toEqual({});
  expect(withSharedSettings(DEFAULT_SETTINGS, settings).backups.keep).toBe('90d');
});

test.each([
  [{ consistency: 'eventual' }, {}, 'consistency (eventual on p1; strong on p2, p3)'],
  [{}, { 'tls.mode': 'require' }, 'tls.mode (auto on p1; require on p2, p3)'],
  [{}, { 'tls.clientCa': '/ca' }, 'tls.clientCa (not set on p1; set on p2, p3)'],
  [{ 'tls.cert': '/a', 'proxy.poolSize': 9 }, { 'tls.cert': '/b' }, undefined],
])('proxies with %j and %j differ in %s', (first, others, text) => {
  const [p1, p2] = [report('routers', first), report('routers', others)];
  expect(describeUnappliedSettings({ n1: keep(), p3: p2, p1, p2 })).toEqual(text && expect.stringContaining(text));
});

test.each([
  ['require', {}, 'require', null],
  ['require', { socketDir: '/run' }, 'require', null],
  ['off', { 'tls.clientCa': '/ca' }, 'auto', 'tls.clientCa'],
])('G19: `config set tls.mode %s` and a file with %j give %s', (mode, file, inForce, conflict) => {
  const { values, problem } = report('routers', file, withSharedChanges(STATE, { 'tls.mode': mode }, DEFAULT_SETTINGS));
  expect([values['tls.mode']?.value, problem]).toEqual([inForce, conflict && expect.stringContaining(conflict)]);
});

test('G19: a stored value that this release does not use is reported until it is reset', () => {
  const values = { 'failover.heartbeatMs': '100', 'failover.leaseMs': '499' };
  const state = { ...STATE, settings: { version: 1, values } };
  expect(report('members', {}, state).problem).toMatch(/unset failover.heartbeatMs.*unset failover.leaseMs/);
  const resets = { 'failover.heartbeatMs': null, 'failover.leaseMs': null };
  expect(report('members', {}, withSharedChanges(state, resets, DEFAULT_SETTINGS)).problem).toBeNull();
});

test('a value that cannot work in this cluster is refused', () => {
  const set = (key: string, value: unknown) => () =>
    checkAgainstCluster([key], withSettings(DEFAULT_SETTINGS, [[key, value]]), STATE, 200);
  expect(set('proxy.maxServerConnections', 197)).not.toThrow();
  expect(set('proxy.maxServerConnections', 198)).toThrow('max_connections');
  expect(set('routing.roleReplicas', { reports: 'n9' })).toThrow('no member n9');
  expect(() => check({ acksFrom: 'other-zones' }, 'n1 n2 n3')).toThrow('two zones');
});

test.each([
  ['/a', { n1: '/b' }, false],
  ['/a', { n1: '/b', n2: '/b', n3: '/a' }, false],
  ['/a', { n1: '/b', n2: '/b', n3: '/b' }, true],
  ['/a', { all: '/b' }, true],
  [null, { n1: '/b' }, true],
])('G12: the archive %s moves if the running members name %j: %s', (to, files, moves) => {
  const reports = Object.entries(files).map(([id, path]) => [id, report('members', { 'backups.to': path })]);
  expect(mayMoveArchive({ ...STATE, archive: { id: 'a', to } }, Object.fromEntries(reports))).toBe(moves);
});

test('G19: the removal of a line whose value the cluster keeps is reported', () => {
  const settings = withSettings(DEFAULT_SETTINGS, [['backups.keep', '90d']]);
  const started = { settings, sources: new Map([['backups.keep', 'file'] as const]) };
  const current = { settings: DEFAULT_SETTINGS, sources: new Map() };
  const n1 = reportProcessSettings({ role: 'members', started, current, state: KEPT, problem: null });
  expect(describeUnappliedSettings({ n1 })).toContain('the cluster has 90d');
});

test('a change of the settings keeps the fields of another version', () => {
  const state = { ...STATE, settings: { version: 1, values: {}, later: 1 } };
  const agreed = withAgreedPolicy(state, { all: { role: 'members', named: { 'failover.profile': 'tolerant' } } });
  for (const { settings } of [agreed, withSharedChanges(state, { acks: '2' }, DEFAULT_SETTINGS)])
    expect(settings).toMatchObject({ version: 2, later: 1 });
});
