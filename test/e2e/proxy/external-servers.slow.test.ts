import { type ChildProcess, spawn } from 'node:child_process';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import pg from 'pg';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import {
  type BoundAddress,
  bindSocketHandle,
} from '../../../packages/server/src/proxy-process/workers/bound-handle.ts';
import { UNDERSTUDY_BIN } from '../../support/cluster.ts';
import { freePort } from '../../support/free-port.ts';
import { waitForReplicaCatchUp } from '../../support/manual-failover.ts';
import { type Sandbox, sql, type TestMember } from '../../support/postgres-fixture.ts';
import { type ProcessResult, run, waitForExit } from '../../support/program.ts';
import { startTestCluster } from '../../support/proxy-fixture.ts';

const ROUTER_PASSWORD = 'chosen by the operator';
const addressOf = (member: TestMember): string => `127.0.0.1:${member.spec.settings.port}`;

/** Tests `understudy proxy --servers` from the view of a user who already has a primary and a replica. */
describe('understudy proxy in front of servers that Understudy did not start', () => {
  const directory = mkdtempSync(join(tmpdir(), 'understudy-proxy-'));
  let sandbox: Sandbox;
  let primary: TestMember;
  let replica: TestMember;

  beforeAll(async () => {
    const cluster = await startTestCluster(1);
    sandbox = cluster.sandbox;
    primary = cluster.primary;
    replica = cluster.replicas[0] as TestMember;
    // Remove Understudy's objects, so that the servers look like external ones.
    await sql(primary, 'alter database understudy_agent is_template false');
    await sql(primary, 'drop database understudy_agent with (force)');
    await sql(primary, 'drop role understudy_router');
    await sql(primary, "create role app login password 'app-secret'");
    await waitForReplicaCatchUp(cluster);
  });
  afterAll(async () => {
    await sandbox.close();
    rmSync(directory, { recursive: true, force: true });
  });

  const servers = (): string => [replica, primary].map(addressOf).join(',');
  const environment = (password: string | null): NodeJS.ProcessEnv => ({
    ...process.env,
    NO_COLOR: '1',
    UNDERSTUDY_PROXY_WORKERS: '2',
    UNDERSTUDY_ROUTER_PASSWORD: password ?? '',
  });

  const proxy = (args: readonly string[], password: string | null = ROUTER_PASSWORD): Promise<ProcessResult> =>
    run(process.execPath, [UNDERSTUDY_BIN, 'proxy', ...args], { cwd: directory, env: environment(password) });

  it('reports what is missing, and how to fix it', async () => {
    const named = ['--servers', servers()];
    const refused = await proxy(named);
    expect(refused).toMatchObject({ code: 1, stdout: '' });
    expect(refused.stderr).toContain('The servers rejected the login of the role understudy_router');
    expect(refused.stderr).toContain('understudy proxy --setup-sql');
    expect((await proxy(named, null)).stderr).toContain('the proxy was given no password');
    expect((await proxy(['--port', '1234'])).stderr).toContain('--port can only be used with --servers');
    expect((await proxy(['--servers', 'db1,:9'])).stderr).toContain('":9" is not host, host:port');
    writeFileSync(join(directory, 'users.txt'), 'app app-secret\n');
    expect((await proxy([...named, '--users', 'users.txt'])).stderr).toContain('line 1 is not "role" "password"');
  });

  it('finds a free HTTP port for each of several proxies that start together', async () => {
    const ports = [await freePort(), await freePort(), await freePort(), await freePort()];
    const results = await Promise.all(ports.map(port => proxy(['--servers', servers(), '--port', String(port)])));
    // A proxy logs in only after it has started its HTTP API.
    for (const { stderr } of results) expect(stderr).toContain('The servers rejected the login');
  });

  it('works with the role from --setup-sql, serves reads and writes across a promotion, and stops cleanly', async () => {
    await sql(primary, 'create database "My Shop"');
    await sql(primary, 'revoke connect on database "My Shop" from public');
    const setup = await proxy(['--setup-sql'], null);
    await sql(primary, setup.stdout.replace("'choose-a-password'", `'${ROUTER_PASSWORD}'`));
    const mayConnect = "select has_database_privilege('understudy_router', 'My Shop', 'connect') as may";
    expect(await sql(primary, mayConnect)).toEqual([{ may: true }]);
    await waitForReplicaCatchUp({ primary, replicas: [replica] });
    const port = await freePort();
    const child = spawn(process.execPath, [UNDERSTUDY_BIN, 'proxy', '--servers', servers(), '--port', String(port)], {
      cwd: directory,
      env: environment(ROUTER_PASSWORD),
    });
    const ended = waitForExit(child, '', 120_000);
    await waitForStderr(child, /The proxy listens on/);

    const pool = new pg.Pool({
      host: '127.0.0.1',
      port,
      user: 'app',
      password: 'app-secret',
      database: 'postgres',
      max: 6,
    });
    const failures: Error[] = [];
    pool.on('error', error => failures.push(error));
    await sql(primary, 'create table posts(id int primary key); grant all on posts to app');
    let writes = 0;
    const served = new Set<number>();
    /** Writes posts and reads each one back. The post must be visible whichever server serves the read. */
    const author = async (first: number, until: () => boolean): Promise<void> => {
      for (let id = first; !until(); id++) {
        try {
          await pool.query('insert into posts values ($1)', [id]);
        } catch (error) {
          // The primary died during the write and the outcome is unknown, so repeat it idempotently.
          if ((error as { code?: string }).code !== '08007') throw error;
          await pool.query('insert into posts values ($1) on conflict do nothing', [id]);
        }
        writes += 1;
        const { rows } = await pool.query('select inet_server_port() as port from posts where id = $1', [id]);
        expect(rows).toHaveLength(1);
        served.add(rows[0].port);
      }
    };
    const authors = async (until: () => boolean): Promise<unknown> =>
      Promise.all([1, 2, 3].map(n => author(n * 1_000_000 + writes, until)));

    await authors(() => writes >= 300 && served.has(replica.spec.settings.port));
    // Let the replica catch up with no writes running, because WAL that an asynchronous replica has not received is
    // lost with its primary.
    await waitForReplicaCatchUp({ primary, replicas: [replica] });
    await primary.server.fence();
    const before = writes;
    const writing = authors(() => writes >= before + 300);
    await replica.server.stopReceivingWal(5_000);
    await replica.server.setSynchronousNames({ kind: 'none' }, 60_000);
    await replica.server.promote(null, AbortSignal.timeout(60_000));
    await writing;
    expect(writes).toBeGreaterThanOrEqual(600);
    expect(failures.map(error => error.message)).toEqual([]);
    await pool.end();

    child.kill('SIGTERM');
    const outcome = await ended;
    expect(outcome.code).toBe(0);
    expect(outcome.stderr).toContain(`The router sends writes to ${addressOf(replica)}`);
    expect(outcome.stdout).toBe('');
  });

  it('with socket activation, serves clients that connected while it was restarting', async () => {
    const boundPort = bindSocketHandle('127.0.0.1', 0, 4);
    const at: Partial<BoundAddress> = {};
    boundPort.getsockname(at);
    const start = (): ChildProcess =>
      spawn(
        'sh',
        [
          '-c',
          'LISTEN_PID=$$ LISTEN_FDS=1 exec "$0" "$@"',
          process.execPath,
          UNDERSTUDY_BIN,
          'proxy',
          '--servers',
          addressOf(replica),
        ],
        {
          cwd: directory,
          env: environment(ROUTER_PASSWORD),
          stdio: ['ignore', 'pipe', 'pipe', boundPort.fd],
        },
      );
    const queryProxy = async (): Promise<unknown> => {
      const client = new pg.Client({
        host: '127.0.0.1',
        port: at.port!,
        user: 'app',
        password: 'app-secret',
        database: 'postgres',
      });
      await client.connect();
      const { rows } = await client.query('select 1 as one');
      await client.end();
      return rows;
    };
    const first = start();
    const firstEnded = waitForExit(first, null, 120_000);
    await waitForStderr(first, /The proxy listens on/);
    expect(await queryProxy()).toEqual([{ one: 1 }]);
    first.kill('SIGTERM');
    expect((await firstEnded).code).toBe(0);
    const waiting = queryProxy();
    const second = start();
    const secondEnded = waitForExit(second, null, 120_000);
    expect(await waiting).toEqual([{ one: 1 }]);
    second.kill('SIGTERM');
    expect((await secondEnded).code).toBe(0);
    boundPort.close();
  });
});

/** Resolves when the program's stderr matches `pattern`. Rejects if the program exits first. */
function waitForStderr(child: ChildProcess, pattern: RegExp): Promise<void> {
  return new Promise((resolve, reject) => {
    let text = '';
    child.stderr?.on('data', (data: Buffer) => {
      text += data.toString();
      if (pattern.test(text)) resolve();
    });
    child.once('close', () => reject(new Error(`the process exited with this output: ${text}`)));
  });
}
