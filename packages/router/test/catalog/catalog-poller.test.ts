import { performance } from 'node:perf_hooks';
import { expect, test, vi } from 'vitest';
import { fixedLookupServers } from '../../../../test/support/lookup-servers.ts';
import { CatalogPoller } from '../../src/catalog/catalog-poller.ts';

test('waiting repeatedly on a stopped poller does not starve the event loop', async () => {
  const poller = new CatalogPoller({
    servers: fixedLookupServers(() => []),
    open: () => Promise.reject(new Error('nobody')),
    mayPoll: () => true,
    idleMs: () => 60_000,
    onUpdate: () => undefined,
    onNewStatefulCode: () => undefined,
    onReadability: () => undefined,
  });
  poller.stop();
  let others = 0;
  setImmediate(() => (others += 1));
  for (let calls = 0; calls < 3; calls++) await poller.waitForLoad(1);
  expect(others).toBe(1);
});

test('reads wait longer for the first poll, but only shortly after it began', () => {
  const now = vi.spyOn(performance, 'now').mockReturnValue(1_000);
  const poller = new CatalogPoller({
    servers: fixedLookupServers(() => [{ host: 'silent', port: 1 }]),
    open: () => new Promise(() => undefined),
    mayPoll: () => true,
    idleMs: () => 60_000,
    onUpdate: () => undefined,
    onNewStatefulCode: () => undefined,
    onReadability: () => undefined,
  });
  poller.recordUse([]);
  const waits = [1_100, 9_000].flatMap(nowMs => {
    now.mockReturnValue(nowMs);
    return [poller.getReadWaitMs(20), poller.getReadWaitMs(0)];
  });
  now.mockRestore();
  expect(waits).toEqual([400, 0, 20, 0]);
});
