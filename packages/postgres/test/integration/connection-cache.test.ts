import { expect, onTestFinished, test, vi } from 'vitest';
import { createSandbox, startPrimary } from '../../../../test/support/postgres-fixture.ts';
import { ConnectionCache } from '../../src/client/connection-cache.ts';

test('short tasks that are due at the same time take turns on one backend', async () => {
  const sandbox = await createSandbox('embedded');
  const cache = new ConnectionCache();
  onTestFinished(async () => {
    vi.useRealTimers();
    cache.closeIdle();
    await sandbox.close();
  });
  const primary = await sandbox.member('n1');
  await startPrimary(primary);
  const readPid = () =>
    cache.use(primary.server.endpoint, 'cached', 30_000, connection => connection.query('SELECT pg_backend_pid()'));
  const first = await readPid();
  // On a slow machine, a task could otherwise stop waiting and connect.
  vi.useFakeTimers({ toFake: ['setTimeout'] });
  expect(await Promise.all([readPid(), readPid(), readPid(), readPid()])).toEqual([first, first, first, first]);
});
