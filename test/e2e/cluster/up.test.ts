import { appendFileSync, readFileSync, rmSync, statSync, symlinkSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import type { StatusDocument } from '../../../packages/server/src/api/types.ts';
import { isProcessAlive } from '../../../packages/server/src/cluster-dir/lock.ts';
import { primaryOf, TestCluster } from '../../support/cluster.ts';
import { expectSuccess } from '../../support/program.ts';
import { has } from '../../support/requirements.ts';
import { until } from '../../support/wait.ts';

describe('one command starts a cluster', () => {
  let cluster: TestCluster;
  let status: StatusDocument;

  beforeAll(async () => {
    cluster = await TestCluster.prepare();
    const outcome = await cluster.up();
    expect(outcome.stderr).not.toMatch(/^error:/m);
    expect(outcome.code).toBe(0);
    status = JSON.parse(outcome.stdout) as StatusDocument;
  });
  afterAll(() => cluster.destroy());

  it('prints a healthy status of schema 1', () => {
    expect(status).toMatchObject({
      schema: 1,
      cluster: 'main',
      verdict: 'healthy',
      term: 1,
      primary: 'n1',
      paused: false,
      durability: { mode: 'quorum', acks: 1, cohort: ['n2', 'n3'], protected: true },
    });
    expect(status.members.map(m => [m.id, m.role, m.state])).toEqual([
      ['n1', 'primary', 'running'],
      ['n2', 'replica', 'running'],
      ['n3', 'replica', 'running'],
    ]);
    expect(status.endpoints.router).toContain(`:${cluster.port}/`);
  });

  it('accepts flags that match the running cluster, and refuses those that need a restart', async () => {
    expect(await cluster.up('--durability', 'quorum', '--host', '127.0.0.1')).toMatchObject({ code: 0 });
    for (const flag of [
      ['--durability', 'async'],
      ['--host', '127.0.0.2'],
    ])
      expect((await cluster.up(...flag)).stderr).toContain('needs-restart');
  });

  it('a read sees a preceding write, on the same connection and on another', async () => {
    const writer = cluster.client();
    const reader = cluster.client();
    await writer.connect();
    await reader.connect();
    await writer.query('create table posts(id int primary key, title text)');
    for (let id = 1; id <= 50; id++) {
      await writer.query('insert into posts values ($1, $2)', [id, `post ${id}`]);
      const own = await writer.query('select title from posts where id = $1', [id]);
      const other = await reader.query('select title from posts where id = $1', [id]);
      expect([own.rows, other.rows]).toEqual([[{ title: `post ${id}` }], [{ title: `post ${id}` }]]);
    }
    await writer.end();
    await reader.end();
  });

  it('sends autocommit reads to replicas, and reads after a write in a transaction to the primary', async () => {
    const pool = cluster.pool(8);
    const ports = new Set<number>();
    // Repeat, because a replica whose first response was slow is skipped for a few milliseconds, and the primary may
    // serve reads right after a write.
    let areAllOnReplicas = false;
    while (ports.size < 2 || !areAllOnReplicas) {
      const results = await Promise.all(
        Array.from({ length: 80 }, () =>
          pool.query('select pg_is_in_recovery() as recovering, inet_server_port() as port from pg_am limit 1'),
        ),
      );
      areAllOnReplicas = results.every(({ rows }) => rows[0].recovering === true);
      for (const { rows } of results) if (rows[0].recovering === true) ports.add(rows[0].port);
    }
    await pool.end();

    const client = cluster.client();
    await client.connect();
    await client.query('begin');
    await client.query('select pg_current_xact_id()');
    expect((await client.query('select pg_is_in_recovery() as recovering from pg_am limit 1')).rows).toEqual([
      { recovering: false },
    ]);
    await client.query('commit');
    await client.end();
  });

  it('is idempotent: a second up prints the status of the running cluster', async () => {
    const outcome = await cluster.up();
    expect(outcome.code).toBe(0);
    expect(JSON.parse(outcome.stdout)).toMatchObject({ verdict: 'healthy', supervisorPid: status.supervisorPid });
  });

  it('reports the same in status --json, and a summary in status', async () => {
    const json = await cluster.command('status', '--json');
    expect([json.code, JSON.parse(json.stdout).primary]).toEqual([0, 'n1']);
    const text = await cluster.command('status');
    expect(text.stdout).toContain('n1 is the primary, with 2 replicas');
  });

  it.runIf(has('psql'))('runs psql against the endpoint', async () => {
    const outcome = await cluster.command('psql', '--', '-Atc', 'select 6 * 7');
    expect([outcome.code, outcome.stdout.trim()]).toEqual([0, '42']);
  });

  it('a report of doctor has the logs, but no secret', async () => {
    const { superuserRole: _name, ...secrets } = JSON.parse(readFileSync(join(cluster.data, 'secrets.json'), 'utf8'));
    appendFileSync(join(cluster.data, 'members/n2/postgres.log'), `logged by mistake: ${Object.values(secrets)}\n`);
    const file = join(cluster.parent, 'report');
    await cluster.command('doctor', '--report', file);
    const report = readFileSync(file, 'utf8');
    expect(report).toContain('logged by mistake');
    for (const secret of Object.values(secrets)) expect(report).not.toContain(secret);
  });

  it('only their owners can read the secrets and enter the directory of a member', () => {
    for (const name of ['secrets.json', 'run/supervisor.json', 'members/n1', 'members/n2'])
      expect(statSync(join(cluster.data, name)).mode & 0o077, name).toBe(0);
  });

  it.runIf(has('root'))("under root, agents and commands have only the rights of PostgreSQL's account", async () => {
    const member = join(cluster.data, 'members', 'n3');
    const { uid } = statSync(member);
    for (const { agentPid } of (await cluster.status()).members)
      expect(readFileSync(`/proc/${agentPid}/status`, 'utf8')).toContain(`Uid:${`\t${uid}`.repeat(4)}`);
    symlinkSync(join(cluster.data, 'secrets.json'), join(member, 'postgres.log.1'));
    const outcome = await cluster.command('logs', 'n3', '--lines', '1000');
    rmSync(join(member, 'postgres.log.1'));
    expect(outcome).toMatchObject({ stdout: '', stderr: expect.stringContaining('EACCES') });
  });

  it('keeps its data across down and up', async () => {
    const down = await cluster.command('down');
    expect(down.code).toBe(0);
    expect((await cluster.command('status')).code).toBe(4);
    const up = await cluster.up();
    expect([up.code, JSON.parse(up.stdout).verdict]).toEqual([0, 'healthy']);
    const client = cluster.client();
    await client.connect();
    expect((await client.query('select count(*)::int as n from posts')).rows).toEqual([{ n: 50 }]);
    await client.end();
  });

  it('G14: is not reported as healthy until a killed router is listening again', async () => {
    const { pid } = (await cluster.status()).router;
    process.kill(pid!, 'SIGKILL');
    await cluster.waitForStatus('another router', ({ router, verdict }) => router.pid !== pid && verdict === 'healthy');
    expect((await cluster.command('events')).stdout).toMatch(/The router exited.*router-recovered/s);
    const client = cluster.client();
    await client.connect();
    await client.end();
  });

  it('survives a killed supervisor: PostgreSQL keeps running and nothing is lost', async () => {
    const before = await cluster.status();
    process.kill(before.supervisorPid, 'SIGKILL');
    // A new supervisor takes over automatically.
    const after = await cluster.waitForStatus(
      'another supervisor',
      ({ supervisorPid, verdict }) => supervisorPid !== before.supervisorPid && verdict === 'healthy',
    );
    expect(after.members.map(m => m.postmasterPid)).toEqual(before.members.map(m => m.postmasterPid));
    expect([after.term, primaryOf(after).id]).toEqual([before.term, primaryOf(before).id]);
    const client = cluster.client();
    await client.connect();
    expect((await client.query('select count(*)::int as n from posts')).rows).toEqual([{ n: 50 }]);
    await client.end();
  });

  // Further attempts would start the cluster again after a `down`.
  it.runIf(process.platform === 'linux')('stops restarting a killed supervisor that `up` has replaced', async () => {
    const { supervisorPid } = await cluster.status();
    const loopPid = Number(/^PPid:\s+(\d+)/m.exec(readFileSync(`/proc/${supervisorPid}/status`, 'utf8'))![1]);
    const countRestarts = (): number =>
      readFileSync(join(cluster.data, 'log', 'supervisor.log'), 'utf8').split('is started again').length;
    const restarts = countRestarts();
    process.kill(loopPid, 'SIGSTOP');
    process.kill(supervisorPid, 'SIGKILL');
    expectSuccess(await cluster.up().finally(() => process.kill(loopPid, 'SIGCONT')));
    await until('the end of the restart loop', async () => !isProcessAlive(loopPid));
    expect(countRestarts()).toBe(restarts + 1);
  });
});
