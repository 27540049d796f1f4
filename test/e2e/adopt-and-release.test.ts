import { existsSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { expect, it, onTestFinished } from 'vitest';
import { Cluster } from '../support/cluster.ts';
import { HandMadeCluster } from '../support/hand-made.ts';
import { usePatientClusters } from '../support/patient.ts';
import { expectDone } from '../support/program.ts';
import { has } from '../support/requirements.ts';

usePatientClusters();

// test/long/adopt-one-machine.test.ts covers failovers, restarts and the other refused commands.
it.runIf(has('postgresql-15'))('a local server is adopted without etcd, and outlives its cluster', async () => {
  const [own, cluster] = [await HandMadeCluster.prepare(), await Cluster.prepare()];
  const server = await own.primary('mine');
  onTestFinished(async () => {
    await cluster.command('down');
    rmSync(cluster.parent, { recursive: true, force: true });
    if (existsSync(join(server.data, 'postmaster.pid'))) own.stop(server);
    own.remove();
  });
  const pid = own.pid(server);
  expectDone(
    await cluster.command('adopt', '--replicas=1', `--pgdata=${server.data}`, `--port=${cluster.port}`, `--http-port=${cluster.httpPort}`),
  );
  expect((await cluster.command('destroy', '--yes')).stderr).toContain('is your own server');
  expectDone(await cluster.command('release', '--yes'));
  expectDone(await cluster.command('destroy', '--yes'));
  await own.asSuperuser(server, client => client.query('create table still_writable()'));
  expect(own.pid(server)).toBe(pid);
});
