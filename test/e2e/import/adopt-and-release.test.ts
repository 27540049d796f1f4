import { existsSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { expect, it, onTestFinished } from 'vitest';
import { TestCluster } from '../../support/cluster.ts';
import { expectSuccess } from '../../support/program.ts';
import { has } from '../../support/requirements.ts';
import { UnmanagedCluster } from '../../support/unmanaged-cluster.ts';

// test/long/adopt-one-machine.slow.test.ts covers failovers, restarts and the other refused commands.
it.runIf(has('postgresql-15'))('a local server is adopted without etcd, and outlives its cluster', async () => {
  const [unmanaged, cluster] = [await UnmanagedCluster.prepare(), await TestCluster.prepare()];
  const server = await unmanaged.primary('mine');
  onTestFinished(async () => {
    await cluster.command('down');
    rmSync(cluster.parent, { recursive: true, force: true });
    if (existsSync(join(server.data, 'postmaster.pid'))) unmanaged.stop(server);
    unmanaged.remove();
  });
  const pid = unmanaged.pid(server);
  expectSuccess(
    await cluster.command(
      'cluster',
      'adopt',
      '--replicas=1',
      `--pgdata=${server.data}`,
      `--port=${cluster.port}`,
      `--http-port=${cluster.httpPort}`,
    ),
  );
  expect((await cluster.command('destroy', '--yes')).stderr).toContain('is your own server');
  expectSuccess(await cluster.command('cluster', 'release', '--yes'));
  expectSuccess(await cluster.command('destroy', '--yes'));
  await unmanaged.asSuperuser(server, client => client.query('create table still_writable()'));
  expect(unmanaged.pid(server)).toBe(pid);
});
