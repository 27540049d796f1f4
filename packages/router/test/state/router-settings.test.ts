import { expect, test } from 'vitest';
import {
  applyRouterSetting,
  type RouterSettings,
  resolveLoginSettings,
  showRouterVariable,
  toConsistencyLevel,
} from '../../src/state/router-settings.ts';

const DEFAULTS = {
  consistency: 'strong',
  continuity: 'on',
  maxLagMs: 1000,
  roleConsistency: { reporting: 'eventual' },
  databaseConsistency: { archive: 'bounded' },
} as const;

const ROUTER_SETTINGS: RouterSettings = { route: 'auto', consistency: 'strong', continuity: 'on', maxLagMs: 1000 };

const login = (parameters: Record<string, string>) =>
  resolveLoginSettings(new Map(Object.entries(parameters)), DEFAULTS);
const consistencyAtLogin = (parameters: Record<string, string>): unknown => {
  const resolved = login(parameters);
  return resolved.ok ? resolved.routerSettings.consistency : resolved.message;
};

test('the consistency level comes from the client, else the role, else the database, else the cluster', () => {
  expect(consistencyAtLogin({ user: 'app' })).toBe('strong');
  expect(consistencyAtLogin({ user: 'app', database: 'archive' })).toBe('bounded');
  expect(consistencyAtLogin({ user: 'archive' })).toBe('bounded');
  expect(consistencyAtLogin({ user: 'reporting', database: 'archive' })).toBe('eventual');
  expect(consistencyAtLogin({ user: 'reporting', 'understudy.consistency': 'session' })).toBe('session');
  expect(consistencyAtLogin({ user: 'constructor', database: '__proto__' })).toBe('strong');
});

test('role and database settings override the configuration, and the client overrides both', () => {
  const stored = [
    'continuity=off',
    'continuity=commits',
    'consistency=session',
    'max_lag_ms=much',
    'nothing=1',
    'token=x',
  ];
  const resolved = (parameters: Record<string, string>) =>
    resolveLoginSettings(new Map(Object.entries(parameters)), DEFAULTS, stored);
  const routerSettings = { route: 'auto', consistency: 'session', continuity: 'commits', maxLagMs: 1000 };
  expect(resolved({ user: 'reporting' })).toEqual({ ok: true, routerSettings, token: null });
  expect(resolved({ user: 'reporting', 'understudy.continuity': 'on' })).toMatchObject({
    routerSettings: { ...routerSettings, continuity: 'on' },
  });
});

test('router settings are accepted as parameters or options, in every form that libpq sends', () => {
  const options =
    "-c understudy.route=replica --understudy.max_lag_ms=250 -cunderstudy.token=u1:7:1:0/10 -c work_mem='4MB'";
  expect(login({ user: 'app', options, 'understudy.consistency': 'bounded' })).toEqual({
    ok: true,
    routerSettings: { route: 'replica', consistency: 'bounded', continuity: 'on', maxLagMs: 250 },
    token: 'u1:7:1:0/10',
  });
});

test('an invalid setting gives the same message as SET', () => {
  expect(login({ user: 'app', 'understudy.consistency': 'perfect' })).toMatchObject({
    ok: false,
    message: expect.stringContaining('eventual, bounded'),
  });
  expect(login({ user: 'app', options: '-c understudy.nonsense=1' })).toMatchObject({
    ok: false,
    message: expect.stringContaining('nonsense'),
  });
});

test('router settings are applied, reset and shown', () => {
  const next = applyRouterSetting(ROUTER_SETTINGS, { name: 'route', value: 'primary' }, ROUTER_SETTINGS);
  expect(showRouterVariable('route', next, '', null)).toEqual({
    columns: ['understudy.route'],
    rows: [['primary']],
    tag: 'SHOW',
  });
  expect(applyRouterSetting(next, { name: 'route', value: null }, ROUTER_SETTINGS)).toEqual(ROUTER_SETTINGS);
  expect(
    showRouterVariable('last_route', next, '', { member: 'n2', reason: { code: 'replica-behind', detail: 'n3' } }).rows,
  ).toEqual([['n2: the replica on which it began is behind: n3']]);
  expect(showRouterVariable('token', next, 'u1:1:1:0/1', null).rows).toEqual([['u1:1:1:0/1']]);
  expect([toConsistencyLevel('bounded', 5), toConsistencyLevel('strong', 5)]).toEqual([
    { kind: 'bounded', maxLagMs: 5 },
    { kind: 'strong' },
  ]);
});
