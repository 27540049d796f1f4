import { DEFAULT_FAILOVER_CONFIG } from '@understudy/core/cluster';
import { isProcessSuspended } from '@understudy/os';
import { expect, onTestFinished, test } from 'vitest';
import { createSandbox, startPrimary } from '../../../../test/support/postgres-fixture.ts';
import { until } from '../../../../test/support/wait.ts';
import { ServerMonitor } from '../../src/monitoring/server-monitor.ts';

test.runIf(process.platform === 'linux')('G14: a hang lasts from its first sign, in unweighted time', async () => {
  const sandbox = await createSandbox('embedded');
  onTestFinished(() => sandbox.close());
  const n1 = await sandbox.member('n1', 30);
  await startPrimary(n1);
  let nowMs = 0;
  const monitor = new ServerMonitor(
    n1.server,
    DEFAULT_FAILOVER_CONFIG,
    () => nowMs,
    () => true,
  );
  await until('an observation', () => monitor.observe().then(() => monitor.observation));
  const pid = n1.server.pid!;
  process.kill(pid, 'SIGSTOP');
  onTestFinished(() => void process.kill(pid, 'SIGCONT'));
  await until('a stopped postmaster', async () => isProcessSuspended(pid));

  // The server was idle for two seconds, and got no query.
  for (nowMs of [2000, 2100, 2200]) monitor.updateHangTimers();
  expect(monitor.report()).toMatchObject({ kind: 'unresponsive', forMs: 500 + 8 * 200, elapsedMs: 200 });
});

test("G15: the agent's sleep between two observations does not count as a hang", async () => {
  const sandbox = await createSandbox('embedded');
  onTestFinished(() => sandbox.close());
  const n1 = await sandbox.member('n1', 30);
  await startPrimary(n1);
  let nowMs = 0;
  const monitor = new ServerMonitor(
    n1.server,
    { ...DEFAULT_FAILOVER_CONFIG, hangTimeoutMs: 500 },
    () => nowMs,
    () => true,
  );
  await until('an observation', () => monitor.observe().then(() => monitor.observation));

  nowMs = 10_000;
  monitor.updateHangTimers();
  expect(monitor.report()).toMatchObject({ kind: 'primary' });

  nowMs = 20_000;
  const observing = monitor.observe();
  monitor.updateHangTimers();
  expect(monitor.report()?.kind).not.toBe('unresponsive');
  await observing;
});
