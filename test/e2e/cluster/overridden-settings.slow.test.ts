import { spawn } from 'node:child_process';
import {
  appendFileSync,
  chmodSync,
  mkdirSync,
  readFileSync,
  renameSync,
  rmSync,
  statSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs';
import { join } from 'node:path';
import pg from 'pg';
import { afterEach, beforeEach, expect, it } from 'vitest';
import { fetchAllEvents } from '../../chaos/run.ts';
import { TestCluster } from '../../support/cluster.ts';
import { expectSuccess } from '../../support/program.ts';
import { isSettled } from '../../support/settled.ts';
import { until } from '../../support/wait.ts';
import { crash, dataOf, runSql, waitForAlarm } from '../failover/no-harm.ts';

let cluster: TestCluster;
beforeEach(async () => {
  cluster = await TestCluster.start();
  await whenProtected();
});
afterEach(() => cluster.destroy());

const pathOf = (id: string, name = 'postgresql.conf') => join(dataOf(cluster, id), name);
const read = (id: string, name?: string) => readFileSync(pathOf(id, name), 'utf8');
const reload = (id: string) => process.kill(Number.parseInt(read(id, 'postmaster.pid'), 10), 'SIGHUP');
const whenProtected = () => cluster.waitForStatus('protection', s => isSettled(s) && s.durability.protected);
const whenUnprotected = () => cluster.waitForStatus('no protection', s => !s.durability.protected);
const listEvents = async (...kinds: string[]) => (await fetchAllEvents(cluster)).filter(e => kinds.includes(e.kind));
const run = async (...args: string[]) => expectSuccess(await cluster.command(...args));

function override(id: string, lines: string): void {
  appendFileSync(pathOf(id), `${lines}\n`);
  reload(id);
}

async function connect(id: string): Promise<pg.Client> {
  const { port } = (await cluster.status()).members.find(member => member.id === id)!;
  const client = new pg.Client({ connectionString: Object.assign(new URL(cluster.url), { port }).href });
  await client.on('error', () => undefined).connect();
  return client;
}

async function show(id: string, name: string): Promise<string> {
  const client = await connect(id);
  return (await client.query(`SHOW ${name}`).finally(() => client.end())).rows[0][name];
}

it('G2, G14: overrides raise an alarm during a pause, and are undone after it', async () => {
  const include = (id: string, line: string): void => {
    mkdirSync(pathOf(id, 'conf.d'));
    // PostgreSQL's account removes the directory in the end.
    chmodSync(pathOf(id, 'conf.d'), 0o777);
    writeFileSync(pathOf(id, 'conf.d/tuning.conf'), line);
    appendFileSync(pathOf(id), "include_dir 'conf.d'");
  };
  const append = (name?: string) => (id: string, line: string) => appendFileSync(pathOf(id, name), line);
  const replace = (name?: string) => (id: string, line: string) => writeFileSync(pathOf(id, name), line);
  const template = (id: string, line: string) => replace()(id, read(id).replace(/^include.*/gm, '') + line);
  for (const [id, name, value, edit, isProtected] of [
    ['n1', 'synchronous_commit', 'local', append(), false],
    ['n1', 'synchronous_standby_names', '', include, false],
    ['n1', 'full_page_writes', 'off', append('understudy.conf'), false],
    ['n2', 'fsync', 'off', append('postgresql.auto.conf'), false],
    ['n2', 'recovery_min_apply_delay', '1h', append(), true],
    ['n3', 'primary_conninfo', 'port=1', append(), true],
    ['n1', 'fsync', 'off', template, false],
    ['n1', 'fsync', 'off', replace('understudy.conf'), false],
  ] as const) {
    const before = await show(id, name);
    await run('cluster', 'pause');
    edit(id, `${name.toUpperCase()}\t'${value}'\n`);
    reload(id);
    expect(await waitForAlarm(cluster, 'settings-overridden')).toContain(name);
    const { durability, summary, verdict } = await cluster.status();
    expect([durability.protected, /every commit/.test(summary), verdict]).toEqual([
      isProtected,
      isProtected,
      'degraded',
    ]);
    expect(await show(id, name)).toBe(value);
    await run('cluster', 'resume');
    await whenProtected();
    expect(await show(id, name)).toBe(before);
  }
  await cluster.killPrimary();
  expect((await whenProtected()).primarySince).toMatchObject({ from: 'n1', isLossless: true });
});

it('G11: deleted files come back, and an appended setting of the user stays in force', async () => {
  for (const id of ['n1', 'n2']) {
    for (const name of ['understudy.conf', 'understudy-defaults.conf']) rmSync(pathOf(id, name));
    override(id, 'work_mem = 77MB\nfsync = off');
    await until('the repair', async () => (await show(id, 'work_mem')) === '77MB');
    await whenProtected();
    expect(await show(id, 'fsync')).toBe('on');
  }
  await runSql(cluster, 'CREATE TABLE t ()');
  rmSync(pathOf('n1', 'understudy.conf'));
  await cluster.killPrimary();
  await whenProtected();
});

it('G14: an alarm names a line that makes reloads fail, or that a restart would apply', async () => {
  const original = read('n2', 'user.conf');
  for (const line of ['not = a = setting', 'no_such_setting = 1', "recovery_target = 'immediate'"]) {
    writeFileSync(pathOf('n2', 'user.conf'), line);
    expect(await waitForAlarm(cluster, 'settings-overridden')).toContain('user.conf');
    writeFileSync(pathOf('n2', 'user.conf'), original);
    await whenProtected();
  }
});

it('G14: an override that cannot be repaired keeps its alarm, and a switchover away from it loses nothing', async () => {
  const [directory, target] = [pathOf('n1', '../locked'), pathOf('n1', '../locked/postgresql.conf')];
  mkdirSync(directory);
  renameSync(pathOf('n1'), target);
  symlinkSync(target, pathOf('n1'));
  chmodSync(directory, 0o555);
  try {
    override('n1', "synchronous_standby_names = ''");
    await cluster.waitForStatus('the cause', s =>
      s.alarms.some(({ message }) => /could not be restored/.test(message)),
    );
    expect((await cluster.status()).durability.protected).toBe(false);
    await run('switchover', '--yes');
  } finally {
    chmodSync(directory, 0o777);
  }
  expect((await whenProtected()).primarySince).toMatchObject({ from: 'n1', isLossless: true });
});

/** Pauses the cluster, and replaces the member's server with one that has more options. */
async function startByHand(id: string, ...options: string[]): Promise<void> {
  await run('cluster', 'pause');
  const [program, ...args] = read(id, 'postmaster.opts')
    .trim()
    .split(' "')
    .map(word => word.replace(/"$/, ''));
  await crash(cluster, id);
  await cluster.waitForStatus('the exit', s => s.members.some(m => m.id === id && m.state === 'stopped'));
  const { uid, gid } = statSync(pathOf(id));
  spawn(program!, [...args, ...options], { uid, gid, cwd: '/', stdio: 'ignore' });
  await until('the start', () => show(id, 'fsync').catch(() => null));
}

it('G2: the failover of a primary that was started by hand with unsafe options is not called lossless', async () => {
  await startByHand('n1', '--synchronous-commit=off');
  await cluster.waitForStatus('the cause', s => /synchronous_commit on n1/.test(s.durability.doubt ?? ''));
  await run('cluster', 'resume');
  const { primarySince } = await cluster.waitForStatus('the failover', s => s.primarySince?.from === 'n1');
  expect(primarySince!.isLossless).toBe(false);
  await whenProtected();
});

it("G14: a default for all roles does not hide the primary's command line, which a restart removes", async () => {
  await runSql(cluster, 'ALTER ROLE ALL SET synchronous_commit = on');
  await startByHand('n1', '-c', 'synchronous_commit=off', '-c', 'fsync=off');
  // A new agent attaches to the running server.
  process.kill((await cluster.status()).members[0]!.agentPid!, 'SIGKILL');
  expect(await waitForAlarm(cluster, 'settings-overridden')).toContain('synchronous_commit');
  await run('cluster', 'resume');
  await cluster.waitForStatus('the advice', s => s.alarms.some(a => a.message.includes('cluster restart n1')));
  await run('cluster', 'restart', 'n1', '--yes');
  await whenProtected();
  expect(await listEvents('alarm')).toHaveLength(1);
});

it('G14: options of a server that was started by hand are named, and the advised restart removes them', async () => {
  await startByHand('n2', '-c', 'fsync=off', '-c', 'wal_log_hints=off');
  await run('cluster', 'resume');
  await cluster.waitForStatus('the cause', s =>
    s.alarms.some(a => /wal_log_hints is set on the command/.test(a.message)),
  );
  await whenUnprotected();
  await run('cluster', 'restart', 'n2', '--yes');
  await whenProtected();
});

it('G2: a failover right after an override is not called lossless, and applies no override', async () => {
  for (const id of ['n2', 'n3']) appendFileSync(pathOf(id), "synchronous_standby_names = ''\n");
  override('n1', 'synchronous_commit = off');
  await crash(cluster, 'n1');
  const { primarySince } = await cluster.waitForStatus('the failover', s => s.primarySince?.from === 'n1');
  expect(primarySince!.isLossless).toBe(false);
  expect(await show(primarySince!.to, 'synchronous_standby_names')).toMatch(/^ANY 1/);
  await whenProtected();
});

it('G14: protection waits for a statement that still runs with the overridden value', async () => {
  await run('cluster', 'pause');
  override('n1', 'synchronous_commit = off');
  await whenUnprotected();
  const [holder, waiter] = [await connect('n1'), await connect('n1')];
  await holder.query('SELECT pg_advisory_lock(1)');
  const waiting = waiter.query("SELECT pg_advisory_lock(1), current_setting('synchronous_commit') AS level");
  await run('cluster', 'resume');
  const status = await cluster.waitForStatus('the statement', s => /statement/.test(s.alarms[0]?.message ?? ''));
  expect(status.durability.protected).toBe(false);
  await holder.end();
  expect((await waiting).rows[0].level).toBe('off');
  await waiter.end();
  await whenProtected();
});

it("G14: defaults of roles and databases are named, and neither hide nor fake the server's value", async () => {
  const reconnectAgents =
    "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'understudy_observer'";
  await runSql(
    cluster,
    'CREATE ROLE careful; ALTER ROLE careful SET synchronous_commit = remote_apply',
    "CREATE ROLE batch; ALTER ROLE batch IN DATABASE postgres SET synchronous_commit = 'No'",
    'ALTER DATABASE postgres SET synchronous_commit = local; ALTER ROLE ALL SET synchronous_commit = off',
    `DO $$ BEGIN FOR i IN 1..2000 LOOP
      EXECUTE format('CREATE ROLE r%s; ALTER ROLE r%1$s SET synchronous_commit = off', i); END LOOP; END $$`,
    reconnectAgents,
  );
  const status = await until('the warning', async () => {
    const document = JSON.parse((await cluster.command('status', '--json')).stdout);
    return document.warnings.length > 0 && document;
  });
  expect(JSON.stringify(status.warnings)).toMatch(
    /all roles \(off\), database postgres \(local\), role batch in database postgres \(no\), role r1 .* 1993 more/,
  );
  expect((await cluster.status()).summary).toMatch(/; commits wait for 2 servers, except .*: all roles/);
  await cluster.killPrimary();
  const { primary, primarySince } = await whenProtected();
  expect([primarySince!.isLossless, await listEvents('alarm')]).toEqual([true, []]);
  await runSql(cluster, 'ALTER ROLE ALL SET synchronous_commit = on', reconnectAgents);
  await run('cluster', 'pause');
  await runSql(cluster, 'ALTER ROLE ALL RESET synchronous_commit');
  override(primary!, 'synchronous_commit = off');
  expect((await whenUnprotected()).summary).toContain('synchronous_commit');
});

it('G19: planned changes raise no alarm, and nothing is changed back', async () => {
  await cluster.setLag(50);
  await run('config', 'set', 'acks', '2');
  await run('config', 'set', 'acks', '1');
  await run('config', 'set', 'hot_standby_feedback', 'off');
  await run('config', 'set', 'max_connections', '150');
  await run('cluster', 'restart', '--yes');
  await run('config', 'set', 'durability', 'async');
  await run('config', 'set', 'durability', 'quorum');
  await whenProtected();
  await run('switchover', '--yes');
  expect((await whenProtected()).primarySince!.isLossless).toBe(true);
  expect(await listEvents('alarm', 'objects-restored')).toEqual([]);
});
