import { existsSync, readFileSync, renameSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import pg from 'pg';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { Cluster } from '../support/cluster.ts';
import { HandMadeCluster, type HandMadeServer, PASSWORD } from '../support/hand-made.ts';
import { usePatientClusters } from '../support/patient.ts';
import { expectDone, type Outcome } from '../support/program.ts';
import { has } from '../support/requirements.ts';

usePatientClusters();

describe.runIf(has('postgresql-15')).each(['debian', 'plain'] as const)('one running server (%s layout), without etcd', layout => {
  let own: HandMadeCluster;
  let server: HandMadeServer;
  let cluster: Cluster;
  let original: string;
  const config = (): string => readFileSync(join(server.config, 'postgresql.conf'), 'utf8');
  const adopt = (...more: string[]): Promise<Outcome> =>
    cluster.command(
      'adopt',
      `--pgdata=${server.data}`,
      '--replicas=1',
      `--port=${cluster.port}`,
      `--http-port=${cluster.httpPort}`,
      ...more,
    );
  const asApp = (port: number, sql: string): Promise<unknown[]> =>
    ask(`postgres://app:${encodeURIComponent(PASSWORD)}@127.0.0.1:${port}/shop`, sql);

  beforeAll(async () => {
    [own, cluster] = [await HandMadeCluster.prepare(), await Cluster.prepare()];
    server = await own.primary('mine', layout);
    original = config();
    await asApp(server.port, 'create table orders as select 1 as id');
  });
  afterAll(async () => {
    await cluster.command('down');
    rmSync(cluster.parent, { recursive: true, force: true });
    if (existsSync(join(server.data, 'postmaster.pid'))) own.stop(server);
    own.remove();
  });

  it('is not changed by a dry run', async () => {
    const outcome = await adopt('--dry-run');
    expectDone(outcome);
    expect(outcome.stdout).toContain(`It stays in ${server.data}`);
    expect([existsSync(cluster.data), config()]).toEqual([false, original]);
  });

  it('gets a router and a replica with its settings, without a restart', async () => {
    const pid = own.pid(server);
    expectDone(await adopt());
    expect(own.pid(server)).toBe(pid);
    await asApp(cluster.port, 'insert into orders values (2)');
    const replica = (await cluster.command('url', '--role', 'replica')).stdout.trim();
    expect(await ask(replica, 'show shared_buffers')).toEqual(['32MB']);
  });

  it.each(['destroy --yes', 'replica remove n1 --yes', 'restore --to 1m-ago --yes', 'demote --standby-of host=other --yes'])(
    'is protected from %s',
    async command => {
      const { code, stderr } = await cluster.command(...command.split(' '));
      expect(stderr).toContain('is your own server');
      expect(code).toBe(6);
    },
  );

  it('fails over, and is not released while it is a replica', async () => {
    process.kill(own.pid(server), 'SIGKILL');
    await cluster.whenStatus('a new healthy term', ({ term, verdict }) => term > 1 && verdict === 'healthy');
    // Either member may have won the election.
    if ((await cluster.status()).primary === 'n1') expectDone(await cluster.command('switchover', '--to', 'n2', '--yes'));
    await asApp(cluster.port, 'insert into orders values (3)');
    await cluster.whenHealthy();
    expect((await cluster.command('release', '--yes')).stderr).toContain('is not the primary');
    expectDone(await cluster.command('switchover', '--to', 'n1', '--yes'));
    await asApp(cluster.port, 'insert into orders values (4)');
  });

  it('stops and starts with the cluster, but not without its state', async () => {
    expectDone(await cluster.command('down'));
    expect(existsSync(join(server.data, 'postmaster.pid'))).toBe(false);
    const state = join(cluster.data, 'state.json');
    renameSync(state, `${state}.away`);
    const { stdout, stderr } = await cluster.up();
    renameSync(`${state}.away`, state);
    expect(stdout + stderr).toContain('was interrupted');
    expectDone(await cluster.up());
  });

  it('is released with every row, and outlives the cluster', async () => {
    const pid = own.pid(server);
    expectDone(await cluster.command('release', '--yes'));
    expectDone(await cluster.command('destroy', '--yes'));
    expect([existsSync(cluster.data), own.pid(server), config()]).toEqual([false, pid, original]);
    own.stop(server);
    own.start(server);
    await asApp(server.port, 'insert into orders values (5)');
    expect(await asApp(server.port, 'select id from orders order by id')).toEqual([1, 2, 3, 4, 5]);
    expect(await asApp(server.port, 'select slot_name from pg_replication_slots')).toEqual([]);
  });
});

async function ask(url: string, text: string): Promise<unknown[]> {
  const client = new pg.Client(url);
  await client.connect();
  try {
    return (await client.query({ text, rowMode: 'array' })).rows.flat();
  } finally {
    await client.end();
  }
}
