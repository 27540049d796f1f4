import { type Settings, UnderstudyError } from '@understudy/core/cluster';
import { parseSettings } from '@understudy/core/schemas';
import { describe, expect, test } from 'vitest';
import {
  countActivatedSockets,
  takeActivatedSocket,
  withActivatedSocketAddress,
} from '../../src/supervisor/socket-activation.ts';

function settingsOf(given: Record<string, unknown>): Settings {
  const result = parseSettings(given);
  if (!result.ok) throw new Error(JSON.stringify(result.issues));
  return result.settings;
}

describe('sockets that systemd passes', () => {
  test.each([
    ['none', {}, 0],
    ['one', { LISTEN_PID: '7', LISTEN_FDS: '1' }, 1],
    ['two', { LISTEN_PID: '7', LISTEN_FDS: '2', LISTEN_FDNAMES: 'a:b' }, 2],
    ['those of a parent', { LISTEN_PID: '6', LISTEN_FDS: '1' }, 0],
    ['no process named', { LISTEN_FDS: '1' }, 0],
    ['no number', { LISTEN_PID: '7', LISTEN_FDS: 'all' }, 0],
    ['a negative number', { LISTEN_PID: '7', LISTEN_FDS: '-1' }, 0],
  ])('are counted: %s', (_what, env: Record<string, string>, count) => {
    expect(countActivatedSockets(env, 7)).toBe(count);
  });

  test('have their variables removed from the environment, even if meant for another process', () => {
    const env: Record<string, string | undefined> = {
      LISTEN_PID: '6',
      LISTEN_FDS: '1',
      LISTEN_FDNAMES: 'port',
      LISTEN_PIDFDID: '9',
      PATH: '/bin',
    };
    expect(takeActivatedSocket(env, 7)).toBeNull();
    expect(env).toEqual({ PATH: '/bin' });
  });

  test('are refused if there are several, because only one would be served', () => {
    const env = { LISTEN_PID: '7', LISTEN_FDS: '2' };
    expect(() => takeActivatedSocket(env, 7)).toThrow(UnderstudyError);
    expect(env).toEqual({});
  });
});

describe('settings with an activated socket', () => {
  const passed = (host: string) => ({ fd: 3, host, port: 6432 });

  test("use the socket's port and keep the machine's address", () => {
    const settings = settingsOf({ host: '10.0.0.1', port: 5432 });
    expect(withActivatedSocketAddress(settings, passed('::'))).toEqual({ ...settings, port: 6432 });
    expect(withActivatedSocketAddress(settings, null)).toBe(settings);
  });

  test("use the socket's address if it accepts remote clients, so that TLS is offered", () => {
    expect(withActivatedSocketAddress(settingsOf({}), passed('0.0.0.0')).host).toBe('0.0.0.0');
    expect(withActivatedSocketAddress(settingsOf({}), passed('127.0.0.1')).host).toBe('127.0.0.1');
  });
});
