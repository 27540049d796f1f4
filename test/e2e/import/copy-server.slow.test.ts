import { appendFileSync, existsSync, readFileSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import pg from 'pg';
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest';
import { TestCluster } from '../../support/cluster.ts';
import { DirectWriter } from '../../support/direct-writer.ts';
import { expectSuccess, type ProcessResult } from '../../support/program.ts';
import { has } from '../../support/requirements.ts';
import { PASSWORD, UnmanagedCluster, type UnmanagedServer } from '../../support/unmanaged-cluster.ts';
import { until } from '../../support/wait.ts';

const APP = { host: '127.0.0.1', user: 'app', password: PASSWORD, database: 'shop' };

/** The role of the copy is no superuser, so it cannot read pg_hba.conf. */
const PHYSICAL = ['--replicas', '1', '--provider', 'system', '--access-rules', 'none'];

let unmanaged: UnmanagedCluster;
let server: UnmanagedServer;
let from: string;

beforeAll(async () => {
  unmanaged = await UnmanagedCluster.prepare();
  server = await unmanaged.primary('old');
  appendFileSync(join(server.config, 'pg_hba.conf'), 'host postgres copier 127.0.0.1/32 scram-sha-256\n');
  await unmanaged.asSuperuser(server, async client => {
    await client.query('grant pg_monitor to copier');
    await client.query(
      "create subscription news connection 'host=127.0.0.1 port=1' publication news with (connect = false)",
    );
    await client.query('alter subscription news enable');
    await client.query('select pg_reload_conf()');
  });
  from = `postgres://copier@127.0.0.1:${server.port}/postgres`;
});

afterAll(() => {
  if (server) unmanaged.stop(server);
  unmanaged?.remove();
});

/** Starts a command with the password in PGPASSWORD, so that it does not show in the process list. */
function withPassword<T>(startCommand: () => Promise<T>): Promise<T> {
  process.env['PGPASSWORD'] = PASSWORD;
  try {
    return startCommand();
  } finally {
    delete process.env['PGPASSWORD'];
  }
}

async function rowsOf(config: pg.ClientConfig): Promise<number[]> {
  const client = new pg.Client(config);
  await client.connect();
  try {
    return (await client.query<{ n: number }>('select n from ledger order by n')).rows.map(({ n }) => n);
  } finally {
    await client.end();
  }
}

describe('up --from postgresql://…', () => {
  it('copies a server under write load, with its databases, roles and passwords', async () => {
    const writer = new DirectWriter(APP, [server.port]);
    await writer.start();
    await writer.waitForWrites(100);
    const before = [...writer.acknowledged];
    const cluster = await TestCluster.prepare();
    try {
      expectSuccess(await withPassword(() => cluster.up(...PHYSICAL, '--from', from)));
      const rows = await rowsOf({ ...APP, port: cluster.port });
      expect(rows.slice(0, before.length)).toEqual(before);
      // If the primary's agent had to create its roles, a replica that was cloned earlier would refuse its own agent.
      expect((await cluster.command('events')).stdout).not.toContain('the role understudy_');
      // The copied subscription is disabled. Otherwise it would consume the changes that are meant for the old server.
      const owner = cluster.client();
      await owner.connect();
      expect((await owner.query('select subname, subenabled from pg_subscription')).rows).toEqual([
        { subname: 'news', subenabled: false },
      ]);
      await owner.end();
      // The old server keeps running, and the copy does not follow it.
      await writer.waitForWrites(10);
      expect(await rowsOf({ ...APP, port: cluster.port })).toEqual(rows);
      const again = await withPassword(() => cluster.up('--from', from));
      expect([again.code, again.stderr]).toEqual([6, expect.stringContaining('restore-into-existing')]);
      expect(await cluster.command('cluster', 'finish-import')).toMatchObject({
        code: 6,
        stderr: expect.stringContaining('does not follow another server') as string,
      });
    } finally {
      await writer.stop();
      await cluster.destroy();
    }
    await unmanaged.asSuperuser(server, client => client.query('drop database shop with (force)'));
    await unmanaged.asSuperuser(server, client => client.query('create database shop owner app'));
  });

  it('follows the server until the switch, and loses nothing', async () => {
    const writer = new DirectWriter(APP, [server.port]);
    await writer.start();
    const cluster = await TestCluster.prepare();
    try {
      const up = withPassword(() => cluster.up(...PHYSICAL, '--from', from, '--follow'));
      await until('the copy follows', () => existsSync(join(cluster.data, 'run', 'following')), 60_000);
      expectSuccess(await cluster.command('cluster', 'finish-import', '--dry-run'));
      expect(await cluster.command('status')).toMatchObject({
        code: 4,
        stdout: expect.stringContaining('cluster finish-import') as string,
      });
      await writer.waitForWrites(200);
      await writer.stop();
      // The copy's role cannot disable the subscription, which could still commit.
      expect(await cluster.command('cluster', 'finish-import')).toMatchObject({
        code: 6,
        stderr: expect.stringContaining('(news)') as string,
      });
      await unmanaged.asSuperuser(server, client => client.query('alter subscription news disable'));
      expectSuccess(await cluster.command('cluster', 'finish-import'));
      expectSuccess(await up);
      expect(await rowsOf({ ...APP, port: cluster.port })).toEqual(writer.acknowledged);
    } finally {
      await writer.stop();
      await cluster.destroy();
    }
  });

  it('can be stopped and restarted while it follows, and takes over from a server that was shut down first', async () => {
    const cluster = await TestCluster.prepare();
    const options = [...PHYSICAL, '--from', from, '--follow'];
    /** Starts following and returns the `up` command, which keeps running until the switch. */
    const follow = async (...more: string[]): Promise<{ readonly up: Promise<ProcessResult> }> => {
      // Remove the marker that a killed run may have left.
      rmSync(join(cluster.data, 'run', 'following'), { force: true });
      const ports = ['--port', String(cluster.port), '--http-port', String(cluster.httpPort)];
      const up = withPassword(() => cluster.command('up', '--json', ...ports, ...options, ...more));
      await until('the copy follows', () => existsSync(join(cluster.data, 'run', 'following')), 60_000);
      return { up };
    };
    try {
      const { up: stopped } = await follow();
      expectSuccess(await cluster.command('down'));
      expect((await stopped).code).toBe(0);
      const { up: killed } = await follow();
      process.kill(Number(readFileSync(join(cluster.data, 'run', 'supervisor.lock'), 'utf8').split(' ')[0]), 'SIGKILL');
      await killed;
      expect(await cluster.up()).toMatchObject({
        code: 6,
        stderr: expect.stringContaining('copy-unfinished') as string,
      });
      const { up } = await follow('--detach');
      const rows = await rowsOf({ ...APP, port: server.port });
      const streams = async (): Promise<true | null> => {
        const { rowCount } = await unmanaged.asSuperuser(server, client =>
          client.query(
            "select from pg_stat_replication where state = 'streaming' and application_name ~ '^understudy_copy_'",
          ),
        );
        return rowCount === 1 ? true : null;
      };
      await until('the copy streams', streams);
      unmanaged.stop(server, 'immediate');
      expect(await cluster.command('cluster', 'finish-import', '--dry-run')).toMatchObject({
        code: 6,
        stderr: expect.stringContaining('does not answer') as string,
      });
      unmanaged.start(server);
      await until('the copy streams again', streams, 60_000);
      unmanaged.stop(server);
      expectSuccess(await cluster.command('cluster', 'finish-import', '--yes'));
      expectSuccess(await up);
      expect(await rowsOf({ ...APP, port: cluster.port })).toEqual(rows);
    } finally {
      unmanaged.start(server);
      await cluster.destroy();
    }
  });

  it('reports what is wrong, and creates nothing', async () => {
    const cluster = await TestCluster.prepare();
    const refused = await cluster.up('--from', from);
    expect([refused.code, refused.stderr]).toEqual([1, expect.stringContaining('server-uncopyable')]);
    const other = await withPassword(() => cluster.up('--from', from, '--postgres', '18'));
    expect([other.code, other.stderr]).toEqual([1, expect.stringContaining('it is PostgreSQL 15')]);
    expect(existsSync(cluster.data)).toBe(false);
    rmSync(cluster.parent, { recursive: true });
  });
});

// The 18.6 of conda-forge, which comes first, cannot load the tables of 15.20.
it.runIf(has('micromamba'))('a copy to a newer major version uses an installation that can load the dump', async () => {
  const cluster = await TestCluster.prepare();
  onTestFinished(() => cluster.destroy());
  await unmanaged.asSuperuser(server, async client => {
    await client.query('create table notes as select 1 as n');
    await client.query('alter role copier superuser');
    // Only a copy without subscriptions is loaded without WAL, and its replica must start all the same.
    for (const action of ['disable', 'set (slot_name = none)']) await client.query(`alter subscription news ${action}`);
    await client.query('drop subscription news');
  });
  appendFileSync(join(server.config, 'pg_hba.conf'), 'host all copier 127.0.0.1/32 scram-sha-256\n');
  await unmanaged.asSuperuser(server, client => client.query('select pg_reload_conf()'));
  expectSuccess(await withPassword(() => cluster.up('--replicas', '1', '--postgres', '18', '--from', from)));
  const { port } = (await cluster.waitUntilHealthy()).members.find(({ role }) => role === 'replica')!;
  const client = new pg.Client(Object.assign(new URL(cluster.url), { port }).href);
  await client.connect();
  expect((await client.query('table notes').finally(() => client.end())).rows).toEqual([{ n: 1 }]);
});
