import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { connect } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import pg from 'pg';
import { describe, expect, onTestFinished, test } from 'vitest';
import type { ExternalProxyStatus } from '../../packages/server/src/api/external-proxy-status.ts';
import { UNDERSTUDY_BIN } from '../support/cluster.ts';
import { freePort } from '../support/free-port.ts';
import { CUSTOMER, configure, HostedService } from '../support/hosted-service.ts';
import { waitForReplicaCatchUp, waitForSleepingQueries } from '../support/manual-failover.ts';
import { sql, type TestMember } from '../support/postgres-fixture.ts';
import { run } from '../support/program.ts';
import { until } from '../support/wait.ts';
import { Workload } from './workload.ts';

const portOf = (member: TestMember): number => member.spec.settings.port;

async function startService(replicaCount: number): Promise<HostedService> {
  const service = await HostedService.start(replicaCount);
  onTestFinished(() => service.close());
  return service;
}

function makeHome(): string {
  const home = mkdtempSync(join(tmpdir(), 'understudy-hosted-'));
  onTestFinished(() => rmSync(home, { recursive: true, force: true }));
  return home;
}

const runCommand = (home: string, ...args: string[]) =>
  run(process.execPath, [UNDERSTUDY_BIN, ...args], { cwd: home, env: { ...process.env, HOME: home, NO_COLOR: '1' } });

/** Runs `understudy proxy` until the test ends. Resolves when it listens. */
async function startProxy(servers: readonly string[], env: NodeJS.ProcessEnv = {}, home = makeHome(), port?: number) {
  port ??= await freePort();
  const httpPort = await freePort();
  const args = ['proxy', '--servers', servers.join(), '--port', String(port), '--http-port', String(httpPort)];
  const child = spawn(process.execPath, [UNDERSTUDY_BIN, ...args], {
    cwd: home,
    env: { ...process.env, HOME: home, ...env },
  });
  const exited = once(child, 'exit');
  onTestFinished(async () => void (child.kill('SIGKILL'), await exited));
  let log = '';
  child.stderr.on('data', chunk => (log += chunk));
  await until('the proxy listens', async () => log.includes('listens on') || child.exitCode !== null);
  expect(log).toContain('The proxy listens on');
  const get = (path: string): Promise<Response> => fetch(`http://127.0.0.1:${httpPort}${path}`);
  const newClient = (): pg.Client =>
    new pg.Client({ host: '127.0.0.1', port, ...CUSTOMER }).on('error', () => undefined);
  return {
    home,
    port,
    stop: () => (child.kill('SIGTERM'), exited),
    get,
    newClient,
    log: () => log,
    connect: async (): Promise<pg.Client> => {
      const client = newClient();
      await client.connect();
      return client;
    },
    waitForAlarm: (code: string) =>
      until(code, async () => {
        const { alarms } = (await (await get('/status')).json()) as ExternalProxyStatus;
        return alarms.find(alarm => alarm.code === code)?.message ?? null;
      }),
  };
}

async function startWorkload(service: HostedService, name: string, newClient: () => pg.Client): Promise<Workload> {
  const workload = new Workload(name, newClient);
  await workload.prepare();
  await waitForReplicaCatchUp(service);
  workload.start();
  return workload;
}

async function waitForProgress(workload: Workload, strongReadsOn: TestMember): Promise<void> {
  const count = (): number => workload.reads.strong.get(portOf(strongReadsOn)) ?? 0;
  const [reads, writes] = [count(), workload.writes];
  await until(`writes, and strong reads on ${strongReadsOn.id}`, async () => {
    expect(workload.unexpectedErrors).toEqual([]);
    return (count() > reads + 20 && workload.writes > writes + 20) || null;
  });
}

async function expectConsistent(workload: Workload): Promise<void> {
  await workload.stop();
  expect(workload.anomalies.broken).toEqual([]);
  expect(workload.unexpectedErrors).toEqual([]);
  expect(await workload.missing()).toEqual([]);
}

/**
 * The workload switches to these roles. The first must not be inherited, because it may read pg_authid. The second also
 * shows the timeline that a replica streams.
 */
const GRANT_ROLES = 'create role gate noinherit in role pg_read_all_data; grant gate, pg_monitor to app';

async function readUntilOnReplica(client: pg.Client): Promise<void> {
  const read = 'select pg_is_in_recovery() as r from pg_am limit 1';
  await until('a read on a replica', async () => (await client.query(read)).rows[0].r);
}

describe('a hosted service', () => {
  test('G1, G4: the proxy gives no stale read behind a reader endpoint, and follows a failover', async () => {
    const service = await startService(2);
    await sql(service.primary, GRANT_ROLES);
    const proxy = await startProxy([service.url(service.writer), service.url(service.reader)]);
    expect(proxy.log()).toMatch(/balances over 2 servers.*certificate and name verified/);
    expect(proxy.log()).toContain('Only the role app can log in');
    expect(proxy.log()).toContain('refuse none of the functions');
    expect(proxy.log()).toContain('hot_standby_feedback is off');
    expect(proxy.log()).toContain('at most 75 connections');
    const workload = await startWorkload(service, 'proxy', proxy.newClient);
    await configure(service.replicas[1]!, { recovery_min_apply_delay: '300ms' });
    await until('a stale read where that is allowed', async () => workload.anomalies.counts.eventual.stale);
    await waitForProgress(workload, service.replicas[0]!);
    await service.failOver();
    await configure(service.replicas[0]!, { recovery_min_apply_delay: '0' });
    await waitForProgress(workload, service.replicas[0]!);
    service.moveNames();
    await waitForProgress(workload, service.replicas[0]!);
    await expectConsistent(workload);
  });

  test('G1, G4: a detached replica gets no write, even after a failover', {
    tags: 'slow',
  }, async () => {
    const service = await startService(3);
    await sql(service.primary, GRANT_ROLES);
    const proxy = await startProxy([service.url(service.writer), service.url(service.reader)], {
      UNDERSTUDY_PROXY_WORKERS: '2',
    });
    const workload = await startWorkload(service, 'proxy', proxy.newClient);
    const [copy, kept] = service.replicas as [TestMember, TestMember];
    await waitForProgress(workload, copy);
    // An automatic ANALYZE would take transaction IDs too.
    await configure(copy, { autovacuum: 'off' });
    await service.detach(copy);
    const readNextXid = () => sql(copy, 'select pg_snapshot_xmax(pg_current_snapshot())::text');
    const nextXid = await readNextXid();
    expect(await proxy.waitForAlarm('several-primaries')).toContain(`Writes stay on ${service.writer.address}`);
    await waitForProgress(workload, kept);
    await service.failOver();
    service.moveNames();
    await waitForProgress(workload, service.replicas[0]!);
    await expectConsistent(workload);
    expect(await readNextXid()).toEqual(nextXid);
  });

  test('status, explain, health checks, metrics and cancels work without any grant', { tags: 'slow' }, async () => {
    const service = await startService(2);
    const home = makeHome();
    writeFileSync(join(home, '.pgpass'), `127.0.0.1:*:*:app:${CUSTOMER.password.replace(':', '\\:')}\n`, {
      mode: 0o600,
    });
    const urls = [service.writer, service.reader].map(({ address }) => `postgresql://${address}`);
    const proxy = await startProxy(urls, { PGUSER: 'app', PGDATABASE: 'postgres' }, home);
    expect(proxy.log()).toContain('certificate not verified (sslmode=prefer)');
    expect(proxy.log()).toContain('GRANT pg_read_all_stats TO app');
    const client = await proxy.connect();
    await client.query('create table t as select 1 as i');
    await readUntilOnReplica(client);
    await until('the share in the status', async () =>
      /Replicas answered/.exec((await runCommand(home, 'status')).stdout),
    );
    expect(await runCommand(home, 'status')).toMatchObject({
      code: 0,
      stdout: expect.stringContaining(`${service.reader.address}#2`),
    });
    expect((await runCommand(home, 'explain', 'select * from t')).stdout).toMatch(/^goes to +a replica/);
    expect((await runCommand(home, 'explain', 'copy t to stdout')).stdout).not.toContain('text only');
    for (const path of ['/health', '/readiness', '/liveness', '/primary', '/replica'])
      expect((await proxy.get(path)).status).toBe(200);
    expect(await (await proxy.get('/metrics')).text()).toMatch(/^understudy_router_replica_reads_total [1-9]/m);
    expect((await proxy.get('/url')).status).toBe(401);

    await client.query("set understudy.route = 'replica'");
    for (let i = 0; i < 4; i++) {
      const sleeping = client.query('select pg_sleep(100) from t').catch((error: unknown) => error);
      await waitForSleepingQueries(service.replicas);
      // @ts-expect-error pg's type definitions omit this method.
      proxy.newClient().cancel(client, client.activeQuery);
      expect(await sleeping).toMatchObject({ code: '57014' });
    }

    await service.primary.server.fence();
    await proxy.waitForAlarm('no-primary');
    expect((await runCommand(home, 'status')).code).toBe(4);
    expect([(await proxy.get('/primary')).status, (await proxy.get('/readiness')).status]).toEqual([503, 200]);
  });

  test('a stopping proxy with several workers refuses connections, and gets cancels through its peer', {
    tags: 'slow',
  }, async () => {
    const service = await startService(1);
    const [peerPort, port] = [await freePort(), await freePort()];
    const env = {
      UNDERSTUDY_PROXY_WORKERS: '2',
      UNDERSTUDY_PROXY_DRAIN_TIMEOUT_MS: '600000',
      UNDERSTUDY_PROXY_PEERS: `127.0.0.1:${peerPort},127.0.0.1:${port}`,
    };
    const peer = await startProxy([service.url(service.writer)], env, makeHome(), peerPort);
    const proxy = await startProxy([service.url(service.writer)], env, makeHome(), port);
    await sql(service.primary, 'create table t (i int); grant all on t to app');
    const clients = await Promise.all(Array.from({ length: 8 }, proxy.connect));
    const writes = clients.map(client => client.query('insert into t select 1 from pg_sleep(600)').catch(e => e.code));
    const countWrites = async (): Promise<number> =>
      (await sql(service.primary, "select 1 from pg_stat_activity where wait_event = 'PgSleep'")).length;
    await until('the writes run', async () => (await countWrites()) === clients.length);
    const stopped = proxy.stop();
    await until('a refused connection', () => {
      const socket = connect(proxy.port, '127.0.0.1');
      return once(socket, 'connect').then(
        () => (socket.destroy(), null),
        ({ code }) => code === 'ECONNREFUSED' || null,
      );
    });
    // The caller stays on one worker, whereas the stopping workers may have connected to either.
    const caller = await peer.connect();
    for (const { processID } of clients as unknown as { processID: number }[])
      await until('the peer has found the client', () =>
        caller.query(`select pg_cancel_backend(${processID})`).then(
          ({ rows }) => rows[0].pg_cancel_backend || null,
          error => (error.code === '42704' ? null : Promise.reject(error)),
        ),
      );
    expect(new Set(await Promise.all(writes))).toEqual(new Set(['57014']));
    await stopped;
  });

  test('reads run on the primary while a function is refused, and bad settings stop the start', {
    tags: 'slow',
  }, async () => {
    const service = await startService(1);
    const home = makeHome();
    const failure = async (url: string): Promise<string> => (await runCommand(home, 'proxy', '--servers', url)).stderr;
    const byName = { address: service.writer.address.replace('127.0.0.1', 'localhost') };
    expect(await failure(service.url(byName))).toMatch(/cannot use these servers.*localhost/s);
    expect(await failure(service.url(service.writer, 'sslmode=disable'))).toContain('pg_hba.conf rejects');
    expect(await failure(service.url(service.writer, 'sslmode=verify-ca'))).toContain('needs sslrootcert');
    expect(await failure(service.url(service.writer, 'sslrootcert=system'))).toContain('cannot use these servers');
    await startProxy([service.url(byName, `sslmode=verify-ca&sslrootcert=${service.caFile}`)]);

    for (const name of ['pg_last_wal_replay_lsn', 'pg_current_wal_insert_lsn']) {
      await sql(service.primary, `revoke execute on function ${name} from public`);
      await waitForReplicaCatchUp(service);
      const proxy = await startProxy([service.writer, service.reader].map(each => service.url(each, 'sslmode=allow')));
      expect(proxy.log()).toMatch(new RegExp(`gets no reads: .*refuses ${name}`));
      const client = await proxy.connect();
      await client.query(`create table t_${name} as select 1 as i`);
      expect((await client.query(`select i, pg_is_in_recovery() as r from t_${name}`)).rows).toEqual([
        { i: 1, r: false },
      ]);
      await sql(service.primary, `grant execute on function ${name} to public`);
    }
  });
});
