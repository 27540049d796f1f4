import { expect, onTestFinished, test, vi } from 'vitest';
import { TestCluster } from '../../support/cluster.ts';
import { preload } from '../../support/preload.ts';
import { expectSuccess } from '../../support/program.ts';

test('without private APIs of Node.js, the proxy serves with one worker and says so', async () => {
  const cluster = await TestCluster.prepare();
  onTestFinished(() => cluster.destroy());
  preload("import net from 'node:net'; delete net._createServerHandle;");
  vi.stubEnv('UNDERSTUDY_PROXY_WORKERS', '2');
  expectSuccess(await cluster.up('--replicas', '0'));
  expect((await cluster.command('psql', '--', '-Atc', 'select 7')).stdout).toBe('7\n');
  expect((await cluster.command('events')).stdout).toContain('one worker instead of 2');
});
