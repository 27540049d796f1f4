import { appendFileSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import pg from 'pg';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { TestCluster } from '../../support/cluster.ts';
import { expectSuccess } from '../../support/program.ts';
import { until } from '../../support/wait.ts';

// Each test continues with the state that the previous test left.
describe("the cluster's PostgreSQL settings", () => {
  let cluster: TestCluster;

  async function query(sql: string, port = cluster.port): Promise<unknown> {
    const client = new pg.Client(Object.assign(new URL(cluster.url), { port: String(port) }).href);
    await client.connect();
    const { rows } = await client.query({ text: sql, rowMode: 'array' }).finally(() => client.end());
    return rows[0]?.[0];
  }
  const valuesOf = async (name: string): Promise<unknown[]> =>
    Promise.all((await cluster.status()).members.map(({ port }) => query(`SHOW ${name}`, port)));
  const whenAllHave = (name: string, value: string) =>
    until(`${name} = ${value}`, async () => (await valuesOf(name)).every(each => each === value));
  const config = (...args: string[]) => cluster.command('config', ...args);
  const fileOf = (member: string, name: string): string => join(cluster.data, 'members', member, 'data', name);

  beforeAll(async () => {
    cluster = await TestCluster.start();
  });
  afterAll(() => cluster.destroy());

  it('do not differ in a new cluster', async () => {
    expect(await config('diff')).toMatchObject({ code: 0, stdout: '' });
  });

  it('G10: follow ALTER SYSTEM SET and RESET on every member', async () => {
    await query("ALTER SYSTEM SET timezone = 'Pacific/Auckland'");
    await query(`ALTER SYSTEM SET search_path = "It's", public`);
    await whenAllHave('timezone', 'Pacific/Auckland');
    await whenAllHave('search_path', `"It's", public`);
    await query('ALTER SYSTEM RESET search_path');
    await whenAllHave('search_path', '"$user", public');
    expect((await config('get')).stdout).toBe('timezone = Pacific/Auckland\n');
  });

  it('are in effect when `config set` returns, or are reported as awaiting a restart', async () => {
    expectSuccess(await config('set', 'log_min_duration_statement', '-1'));
    expect((await config('set', 'Work_Mem', '9MB')).stdout).toBe('Changed work_mem on n1, n2, n3.\n');
    expect(await valuesOf('work_mem')).toEqual(['9MB', '9MB', '9MB']);
    expect((await config('get', 'work_mem')).stdout).toMatch(/work_mem +n3 +9MB +postgresql.auto.conf/);
    expect((await config('set', 'shared_buffers', '33MB')).stdout).toContain('run `understudy cluster restart`');
    expect((await config('diff')).stdout).toMatch(/shared_buffers +n1 .*awaits a restart/);
    expect((await config('unset', 'shared_buffers')).stdout).not.toContain('restart');
  });

  it.each([
    [['set', 'work_mem', 'plenty'], 'invalid value for parameter "work_mem"'],
    [['set', 'wrok_mem', '1MB'], 'unrecognized configuration parameter'],
    [['unset', 'wrok_mem'], 'unrecognized configuration parameter'],
    [['set', 'app.price$', '1'], 'is not the name of a PostgreSQL setting'],
    [['set', 'fsync', 'off'], 'set by Understudy itself'],
    [['set', 'shared_preload_libraries', 'plpgsql, missing'], 'the library missing is not installed on n1'],
  ])('refuse %j', async (args, message) => {
    const before = (await config('get')).stdout;
    const { code, stderr } = await config(...args);
    expect([code, stderr.replace(/\s+/g, ' ')]).toEqual([2, expect.stringContaining(message)]);
    expect((await config('get')).stdout).toBe(before);
  });

  it.each([
    ['work_mem = = 1', 'syntax error'],
    ['wrok_mem = 1', 'unrecognized configuration parameter'],
  ])('refuse a change that a member would ignore because of the line %j', async (line, error) => {
    const file = fileOf('n2', 'user.conf');
    const text = readFileSync(file, 'utf8');
    appendFileSync(file, `${line}\n`);
    const { code, stderr } = await config('set', 'work_mem', '8MB');
    writeFileSync(file, text);
    expect(code).toBe(2);
    expect(stderr.replace(/\s+/g, ' ')).toMatch(new RegExp(`n2 cannot reload .*: ${error} in line .*user.conf`));
  });

  it('G14: a replica that would answer differently gets no reads and raises an alarm', async () => {
    const { members } = await cluster.status();
    for (const { id, port } of members.filter(({ role }) => role === 'replica')) {
      appendFileSync(fileOf(id, 'user.conf'), 'bytea_output = escape\n');
      await query('SELECT pg_reload_conf()', port);
    }
    const status = await cluster.waitForStatus('two alarms', ({ alarms }) => alarms.length === 2);
    expect([status.verdict, status.alarms[0]?.message]).toEqual(['degraded', expect.stringContaining('bytea_output')]);
    expect(await query(`SELECT 'a'::bytea::text`)).toBe('\\x61');
    expect(await config('diff')).toMatchObject({ code: 3, stdout: expect.stringMatching(/n2 +escape +user.conf/) });
    expectSuccess(await config('set', 'bytea_output', 'hex'));
    await cluster.waitUntilHealthy();
  });

  it('survive a failover, reach the old primary and a new replica, and override a change on a replica', async () => {
    const { primary } = await cluster.status();
    expect(await cluster.killPrimary()).not.toBe(primary);
    await query("ALTER SYSTEM SET work_mem = '10MB'");
    await cluster.waitUntilHealthy();
    await cluster.addReplica();
    const { members } = await cluster.waitUntilHealthy();
    await query("ALTER SYSTEM SET work_mem = '1MB'", members.find(({ role }) => role === 'replica')!.port);
    await query('ALTER SYSTEM SET jit = off');
    await whenAllHave('jit', 'off');
    expect(await valuesOf('work_mem')).toEqual(members.map(() => '10MB'));
    expect(await valuesOf('timezone')).toEqual(members.map(() => 'Pacific/Auckland'));
  });

  it("take in a change of the stopped primary's file", async () => {
    const { primary } = await cluster.status();
    expectSuccess(await cluster.command('down'));
    appendFileSync(fileOf(primary!, 'postgresql.auto.conf'), "work_mem = '11MB'\n");
    expectSuccess(await cluster.up());
    await whenAllHave('work_mem', '11MB');
  });
});
