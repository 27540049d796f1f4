import { expect, onTestFinished, test } from 'vitest';
import { TestCluster } from '../../support/cluster.ts';
import { has } from '../../support/requirements.ts';

test.runIf(has('ps'))('a password from the command line is not in the process list', async () => {
  const cluster = await TestCluster.prepare();
  onTestFinished(() => cluster.destroy());
  const password = `secret${cluster.port}`;
  const options = ['--port', '0', '--http-port', '0', '--replicas', '0', '--password', password];
  const { stdout } = await cluster.command('run', ...options, '--', 'ps', '-axww', '-o', 'args');
  expect(stdout).toContain(cluster.data);
  expect(stdout.includes(password)).toBe(false);
});
