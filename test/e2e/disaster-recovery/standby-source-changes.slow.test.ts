// A standby cluster whose source changes in ways that the WAL does not carry.

import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { readdirSync, readlinkSync, statSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import pg from 'pg';
import { expect, it, onTestFinished } from 'vitest';
import { TestCluster } from '../../support/cluster.ts';
import { expectSuccess } from '../../support/program.ts';
import { has } from '../../support/requirements.ts';
import { until } from '../../support/wait.ts';

async function start(...flags: string[]): Promise<TestCluster> {
  const cluster = await TestCluster.prepare();
  onTestFinished(() => cluster.destroy());
  expectSuccess(await cluster.up('--replicas', '0', '--consistency', 'eventual', ...flags));
  return cluster;
}

async function standbyOf(source: TestCluster): Promise<string[]> {
  const { members } = await source.status();
  return ['--standby-of', `host=${members.map(({ host }) => host)} port=${members.map(({ port }) => port)}`];
}

const startStandby = async (source: TestCluster, ...flags: string[]): Promise<TestCluster> =>
  await start(...(await standbyOf(source)), '--standby-secrets', join(source.data, 'secrets.json'), ...flags);

async function ask(target: TestCluster | pg.Client, text: string): Promise<unknown> {
  const client = target instanceof TestCluster ? target.client() : target;
  await client.connect();
  return (await client.query({ text, rowMode: 'array' }).finally(() => client.end())).rows[0]?.[0];
}

const waitForAnswer = (cluster: TestCluster, text: string, answer: unknown) =>
  until(`${text} = ${answer}`, async () => (await ask(cluster, text)) === answer);

async function reject(cluster: TestCluster, roles: string): Promise<void> {
  const file = join(cluster.parent, 'rules');
  writeFileSync(file, `host all ${roles} all reject\nhost all all all scram-sha-256\n`);
  expectSuccess(await cluster.command('config', 'access', 'set', file));
}

function admitsIntern({ port }: TestCluster): Promise<unknown> {
  const client = new pg.Client(`postgresql://intern:pw@127.0.0.1:${port}/postgres`);
  return ask(client, 'select true').catch((error: pg.DatabaseError) => (error.code === '28000' ? false : error));
}

it("G16: has the source's access rules and settings, and names its own, also after a swap", async () => {
  const east = await start();
  await ask(east, "create role intern login password 'pw'");
  await reject(east, 'intern,postgres');
  expectSuccess(await east.command('config', 'set', 'app.tenant', 'a'));
  const west = await startStandby(east);
  expect(await admitsIntern(west)).toBe(false);
  expectSuccess(await east.command('config', 'access', 'reset'));
  await until('the reset', async () => (await admitsIntern(west)) === true);

  expectSuccess(await east.command('config', 'set', 'timezone', 'Asia/Tokyo'));
  expectSuccess(await east.command('config', 'unset', 'app.tenant'));
  await waitForAnswer(west, 'show timezone', 'Asia/Tokyo');
  await waitForAnswer(west, "select coalesce(current_setting('app.tenant', true), '')", '');

  expectSuccess(await west.command('config', 'set', 'timezone', 'Europe/Rome'));
  await reject(west, 'intern');
  const differences = /access\s+rules\s+differ.*timezone/s;
  await west.waitForStatus('the differences', ({ summary }) => differences.test(summary));
  expect((await west.command('standby', 'promote', '--split', '--dry-run')).stdout).toMatch(differences);
  expectSuccess(await west.command('config', 'unset', 'timezone'));
  expectSuccess(await west.command('config', 'access', 'reset'));
  await west.waitForStatus('no difference', ({ summary }) => summary.endsWith('writes go to the source.'));

  expectSuccess(await east.command('standby', 'demote', '--yes', ...(await standbyOf(west))));
  expectSuccess(await west.command('standby', 'promote', '--yes'));
  expect(await ask(west, 'show timezone')).toBe('Asia/Tokyo');
  expectSuccess(await west.command('config', 'set', 'timezone', 'Africa/Lagos'));
  await reject(west, 'intern');
  await until('the rules', async () => (await admitsIntern(east)) === false);
  await waitForAnswer(east, 'show timezone', 'Africa/Lagos');

  expectSuccess(await west.command('down'));
  expect((await east.command('config', 'access', 'reset')).stdout).toContain("The source's access rules");
  expect(await admitsIntern(east)).toBe(false);
  expectSuccess(await east.command('config', 'unset', 'timezone'));
  await waitForAnswer(east, 'show timezone', 'Africa/Lagos');
});

it('G14: is not promoted on an old shutdown beside a source that refuses logins, and asks if none answers', async () => {
  const east = await start('--provider', 'embedded');
  const west = await startStandby(east, '--provider', 'embedded');
  await ask(east, 'create table orders as select 1 as n');
  await waitForAnswer(west, "select count(*)::int from pg_class where relname = 'orders'", 1);
  const { port, postmasterPid } = (await east.status()).members[0]!;
  const program = readlinkSync(`/proc/${postmasterPid}/exe`);
  expectSuccess(await east.command('down'));

  // Without hot standby, a server in recovery answers each login with 57P03, as one that is starting up does.
  const data = join(east.memberDirectory('n1'), 'data');
  const { uid, gid } = statSync(data);
  writeFileSync(join(data, 'standby.signal'), '');
  const server = spawn(program, ['-D', data, '-p', `${port}`, '-c', 'hot_standby=off'], { uid, gid, stdio: 'ignore' });
  const exited = once(server, 'exit');
  try {
    const login = () => ask(new pg.Client({ host: '127.0.0.1', port, user: 'postgres' }), 'select');
    await until('the refusal', () => login().catch((error: pg.DatabaseError) => error.code === '57P03'));
    expect(await west.command('standby', 'promote', '--yes')).toMatchObject({
      code: 6,
      stderr: expect.stringMatching(/is\s+running/),
    });
  } finally {
    server.kill('SIGINT');
    await exited;
  }

  const doubt = /could\s+not\s+be\s+checked.*made\s+at\s+\d{4}-/s;
  expect(await west.command('standby', 'promote')).toMatchObject({ code: 2, stderr: expect.stringMatching(doubt) });
  expect(await west.command('standby', 'promote', '--yes')).toMatchObject({
    code: 0,
    stdout: expect.stringMatching(doubt),
  });
});

it('drops its slot on each server of the source when it is destroyed, or names the slot', async () => {
  const east = await start('--replicas', '1');
  const west = await startStandby(east);
  const slots = "/* understudy:primary */ select count(*)::int from pg_replication_slots where slot_name ~ '^standby'";
  expect((await west.command('destroy', '--dry-run')).stdout).toContain('replication slot');
  expect(await ask(east, slots)).toBe(1);
  expect(await west.command('destroy', '--yes')).toMatchObject({
    code: 0,
    stderr: expect.not.stringContaining('slot'),
  });
  expect(await ask(east, slots)).toBe(0);
  expectSuccess(await east.command('switchover', '--yes'));
  expect(await ask(east, slots)).toBe(0);

  const north = await startStandby(east);
  expectSuccess(await east.command('down'));
  expect(await north.command('destroy', '--yes')).toMatchObject({
    code: 0,
    stderr: expect.stringContaining('pg_drop_replication_slot'),
  });
});

it.runIf(has('micromamba'))(
  'is not promoted after an upgrade or rollback of its source, and is copied again',
  { timeout: 400_000 },
  async () => {
    const binaries = ['--provider', 'conda', '--postgres', '17'];
    const east = await start(...binaries);
    const west = await startStandby(east, ...binaries, '--replicas', '1');
    const upgrade = (cluster: TestCluster, major: number, flag = '--yes') =>
      cluster.command('cluster', 'upgrade', '--postgres', `${major}`, flag);
    const waitForAdvice = (major: number) =>
      west.waitForStatus('the advice', ({ alarms }) =>
        alarms.some(({ message }) => message.includes(`--postgres ${major}`)),
      );
    await ask(east, 'create table t as select 1 as i');
    await ask(east, "select pg_create_physical_replication_slot('barman')");
    expect(await upgrade(west, 18)).toMatchObject({ code: 6 });
    expect(await upgrade(east, 18)).toMatchObject({
      code: 0,
      stderr: expect.stringMatching(/standby cluster.*barman/s),
    });
    await ask(east, 'update t set i = 2');
    expect(await waitForAdvice(18)).toMatchObject({
      standby: { lagBytes: null },
      members: [{ lagBytes: null }, { lagBytes: null }],
    });
    expect(await west.command('standby', 'promote', '--yes', '--accept-data-loss')).toMatchObject({ code: 6 });

    for (const cluster of [east, west]) expectSuccess(await cluster.command('down'));
    expectSuccess(await west.up('--consistency', 'eventual'));
    expect(await west.command('standby', 'promote', '--yes')).toMatchObject({
      code: 6,
      stderr: expect.stringContaining('could not follow'),
    });

    expectSuccess(await east.up());
    await waitForAdvice(18);
    expectSuccess(await upgrade(west, 18, '--dry-run'));
    expect(await ask(west, 'table t')).toBe(1);
    expectSuccess(await upgrade(west, 18));
    expect(await ask(west, 'table t')).toBe(2);
    expect(readdirSync(join(west.data, 'members', 'n1')).join()).toContain('data.before-copy-');

    expectSuccess(await east.command('cluster', 'upgrade', '--rollback', '--yes'));
    await waitForAdvice(17);
    expectSuccess(await upgrade(west, 17));
    expectSuccess(await east.command('down'));
    expectSuccess(await west.command('standby', 'promote', '--yes'));
    expect(await ask(west, 'update t set i = i + 10 returning i')).toBe(11);
  },
);
