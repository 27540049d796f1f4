import { type ChildProcess, spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { DEFAULT_SETTINGS } from '@understudy/core/cluster';
import pg from 'pg';
import { afterAll, beforeAll, expect, onTestFinished, test } from 'vitest';
import { UNDERSTUDY_BIN } from '../../support/cluster.ts';
import { freePort } from '../../support/free-port.ts';
import { sql } from '../../support/postgres-fixture.ts';
import { run } from '../../support/program.ts';
import { type RunningCluster, startTestCluster } from '../../support/proxy-fixture.ts';
import { until } from '../../support/wait.ts';

const directory = mkdtempSync(join(tmpdir(), 'understudy-proxy-'));
let cluster: RunningCluster;
let proxy: ChildProcess;
let port: number;
let log = '';

const write = (name: string, text: string): void => writeFileSync(join(directory, name), text, { mode: 0o600 });
const command = (...args: string[]) => run(process.execPath, [UNDERSTUDY_BIN, ...args], { cwd: directory });

/** Resolves to null if the login or a first statement fails. The proxy's end closes the client. */
async function logIn(user: string): Promise<pg.Client | null> {
  const client = new pg.Client({ host: '127.0.0.1', port, user, password: 'secret', database: 'postgres' });
  try {
    await client.on('error', () => undefined).connect();
    await client.query('select');
    return client;
  } catch {
    return null;
  }
}

beforeAll(async () => {
  cluster = await startTestCluster(0);
  for (const role of ['app', 'leaver', 'joiner', 'latecomer'])
    await sql(cluster.primary, `create role ${role} login password 'secret'`);
  write('users', '"leaver" "secret"\n');
  write('pgpass', '*:*:*:app:secret\n');
  port = await freePort();
  const servers = `postgresql://app@127.0.0.1:${cluster.primary.spec.settings.port}/postgres?passfile=pgpass`;
  const flags = ['--servers', servers, '--users', 'users', '--port', String(port), '--http-port', '0'];
  proxy = spawn(process.execPath, [UNDERSTUDY_BIN, 'proxy', ...flags], { cwd: directory });
  proxy.stderr!.on('data', text => (log += text));
  await until(
    'the proxy listens',
    () => log.includes('The proxy listens'),
    undefined,
    () => log,
  );
});
afterAll(async () => {
  if (proxy.kill()) await once(proxy, 'exit');
  await cluster.sandbox.close();
  rmSync(directory, { recursive: true });
});

test('an edit of the users file applies, and `activity terminate` ends the clients of a removed role', async () => {
  const ended = once((await logIn('leaver'))!, 'error');
  write('users', '"joiner" "secret"\n');
  await until('the new role logs in', () => logIn('joiner'));
  expect(await logIn('leaver')).toBeNull();
  expect(JSON.parse((await command('activity', 'list', '--role', 'leaver', '--json')).stdout)).toMatchObject({
    sessions: [{ state: 'idle', statement: 'select' }],
    missingMembers: [],
  });
  expect((await command('activity', 'terminate', '--role', 'leaver')).stdout).toContain('1 client was terminated');
  expect(await ended).toMatchObject([{ code: '57P01' }]);
  expect((await command('activity', 'terminate', '--role', 'leaver')).stdout).toContain('Nothing matched');
});

test("an edit of the password file applies to all of the proxy's own connections", async () => {
  await sql(cluster.primary, "alter role app password 'next'");
  await sql(cluster.primary, "select pg_terminate_backend(pid) from pg_stat_activity where usename = 'app'");
  await until('the proxy has lost its server', async () => (await command('status')).code === 4);
  write('pgpass', '*:*:*:app:next\n');
  await until('the proxy is healthy', async () => (await command('status')).code === 0);
  expect(await logIn('joiner')).not.toBeNull();
});

test('a broken configuration file does not hold up an edit of the users file', async () => {
  write('understudy.yaml', 'proxy: [');
  onTestFinished(() => rmSync(join(directory, 'understudy.yaml')));
  write('users', '"joiner" "secret"\n"latecomer" "secret"\n');
  await until('the added role logs in', () => logIn('latecomer'));
});

test('the proxy keeps its password while the password file has none', async () => {
  write('pgpass', '');
  onTestFinished(() => write('pgpass', '*:*:*:app:next\n'));
  await until('a warning', () => log.includes('no longer has a password for app'));
  await sql(cluster.primary, "select pg_terminate_backend(pid, 60000) from pg_stat_activity where usename = 'app'");
  const listSessions = () => sql(cluster.primary, "select pid from pg_stat_activity where usename = 'app'");
  await until('the proxy logs in again', async () => (await listSessions())[0] ?? null);
});

test('`config get` shows the connection limit that the proxy derived from the servers', async () => {
  const limit = Number(/uses at most (\d+) connections/.exec(log)![1]);
  expect(limit).toBeLessThan(DEFAULT_SETTINGS.proxy.maxServerConnections);
  expect((await command('config', 'get', 'proxy.maxServerConnections')).stdout).toMatch(new RegExp(`\\b${limit}\\b`));
});

test('that limit follows a server that has restarted with fewer connections', { tags: 'slow' }, async () => {
  const { server } = cluster.primary;
  await sql(cluster.primary, 'alter system set max_connections = 30');
  await server.stop(60_000);
  await server.start({ role: 'primary', synchronousNames: { kind: 'none' } });
  const readLimit = async () => /\b\d+\b/.exec((await command('config', 'get', 'proxy.maxServerConnections')).stdout);
  await until('a lower limit', async () => Number((await readLimit())?.[0]) < 30, 30_000);
});

test('a hung router is replaced', { tags: 'slow' }, async () => {
  process.kill(JSON.parse((await command('status', '--json')).stdout).router.pid, 'SIGSTOP');
  await until('the watchdog acts', () => log.includes('killed and restarted'));
  await until('the next router serves', () => logIn('joiner'));
});
