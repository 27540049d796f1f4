import { expect, test } from 'vitest';
import { wishesAtLogin } from '../../src/session/router-state.ts';

const DEFAULTS = {
  consistency: 'strong',
  continuity: 'on',
  maxLagMs: 1000,
  levels: { roles: { reporting: 'eventual' }, databases: { archive: 'bounded' } },
} as const;

const login = (parameters: Record<string, string>) => wishesAtLogin(new Map(Object.entries(parameters)), DEFAULTS);
const levelOf = (parameters: Record<string, string>): unknown => {
  const asked = login(parameters);
  return asked.ok ? asked.wishes.consistency : asked.message;
};

test('the consistency level comes from the client, else the role, else the database, else the cluster', () => {
  expect(levelOf({ user: 'app' })).toBe('strong');
  expect(levelOf({ user: 'app', database: 'archive' })).toBe('bounded');
  expect(levelOf({ user: 'archive' })).toBe('bounded');
  expect(levelOf({ user: 'reporting', database: 'archive' })).toBe('eventual');
  expect(levelOf({ user: 'reporting', 'understudy.consistency': 'session' })).toBe('session');
  expect(levelOf({ user: 'constructor', database: '__proto__' })).toBe('strong');
});

test('role and database settings override the configuration, and the client overrides both', () => {
  const stored = ['continuity=off', 'continuity=commits', 'consistency=session', 'max_lag_ms=much', 'nothing=1', 'token=x'];
  const asked = (parameters: Record<string, string>) => wishesAtLogin(new Map(Object.entries(parameters)), DEFAULTS, stored);
  const wishes = { route: 'auto', consistency: 'session', continuity: 'commits', maxLagMs: 1000 };
  expect(asked({ user: 'reporting' })).toEqual({ ok: true, wishes, token: null });
  expect(asked({ user: 'reporting', 'understudy.continuity': 'on' })).toMatchObject({ wishes: { ...wishes, continuity: 'on' } });
});

test('router settings are accepted as parameters or options, in every form that libpq sends', () => {
  const options = "-c understudy.route=replica --understudy.max_lag_ms=250 -cunderstudy.token=u1:7:1:0/10 -c work_mem='4MB'";
  expect(login({ user: 'app', options, 'understudy.consistency': 'bounded' })).toEqual({
    ok: true,
    wishes: { route: 'replica', consistency: 'bounded', continuity: 'on', maxLagMs: 250 },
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
