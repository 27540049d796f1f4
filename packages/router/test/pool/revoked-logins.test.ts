import { performance } from 'node:perf_hooks';
import type { Topology } from '@understudy/core/routing';
import { expect, onTestFinished, test, vi } from 'vitest';
import { LoginRefused } from '../../src/backend/login.ts';
import type { PoolKey } from '../../src/pool/open-connection.ts';
import { type PoolClient, RevokedLogins } from '../../src/pool/revoked-logins.ts';
import { BackgroundTimer } from '../../src/stats/background-timer.ts';

test.each([
  ['28P01', 59_999, false],
  ['28P01', 60_000, true],
  ['28000', 0, true],
])('a transaction whose login has been refused with %s for %i ms is ended: %s', (code, elapsedMs, isEnded) => {
  const key = { role: 'primary', user: { identity: { user: 'app' } } } as PoolKey;
  const fail = vi.fn();
  const client: PoolClient = {
    user: key.user,
    isStarting: false,
    activeAtMs: 0,
    awaitsOwnDatabase: false,
    terminate: vi.fn(),
    pinned: false,
    activity: 'in-transaction',
    fail,
  };
  const logins = new RevokedLogins(new Map(), () => expect.unreachable(), new Set([client]), new BackgroundTimer());
  logins.stop();
  logins.onTopology({ primary: { kind: 'open' } } as Topology);
  const now = vi.spyOn(performance, 'now');
  onTestFinished(() => now.mockRestore());
  for (const atMs of [0, elapsedMs]) {
    now.mockReturnValue(atMs);
    logins.onRefused(key, new LoginRefused({ severity: 'FATAL', code, message: '' }));
  }
  expect(fail.mock.calls.length > 0).toBe(isEnded);
});
