import { existsSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterEach, beforeEach, expect, it } from 'vitest';
import type { DoctorResult } from '../../../packages/server/src/cli/doctor/check.ts';
import { TestCluster } from '../../support/cluster.ts';
import { expectSuccess } from '../../support/program.ts';
import { has } from '../../support/requirements.ts';
import { until } from '../../support/wait.ts';

let cluster: TestCluster;
beforeEach(async () => {
  cluster = await TestCluster.prepare();
});
afterEach(() => cluster.destroy());

async function query(sql: string): Promise<unknown> {
  const client = cluster.client();
  await client.connect();
  return (await client.query(sql).finally(() => client.end())).rows[0];
}

const TEXT_SQL = `SELECT to_tsvector('english', 'She said “hello”') @@ to_tsquery('english', 'hello') AS finds,
  'É' ILIKE 'é' AS folds, 'Z' < 'a' AS "byCodePoint"`;

it('doctor names a logical slot whose plugin PostgreSQL would not load', async () => {
  expectSuccess(await cluster.up('--provider', 'embedded', '--replicas', '0'));
  await query("SELECT pg_create_logical_replication_slot('feed', 'pgoutput')");
  expect((await cluster.command('doctor')).stdout).toMatch(/ok +slot plugins/);
  expectSuccess(await cluster.command('config', 'set', 'output_plugin_libraries', 'test_decoding'));
  expect((await cluster.command('doctor')).stdout).toMatch(/warn +slot plugins .* pgoutput \(slot feed\)/);
});

it('a new cluster knows letters beyond ASCII, follows `memory`, and writes JSON logs through a failover', async () => {
  writeFileSync(join(cluster.parent, 'understudy.yaml'), 'postgresLogFormat: jsonlog\nmemory: 2400MB\n');
  expectSuccess(await cluster.up());
  expect(await query(TEXT_SQL)).toEqual({ finds: true, folds: true, byCodePoint: true });
  expect(await query('SHOW shared_buffers')).toEqual({ shared_buffers: '200MB' });
  expect((await cluster.command('doctor')).stdout).toMatch(/memory .*divided by 3.*shared_buffers 200MB/);
  expect((await cluster.command('doctor', '--production')).stdout).toMatch(
    /understudy config access set --data \S+ FILE/,
  );

  const readiness = await cluster.command('doctor', '--production', '--json');
  const failed = JSON.parse(readiness.stdout).checks.filter(({ result }: DoctorResult) => result === 'fail');
  expect([readiness.code, failed.slice(0, 2).map(({ name }: DoctorResult) => name)]).toEqual([
    1,
    ['machines', 'backups'],
  ]);

  expect(await cluster.killPrimary()).not.toBe('n1');
  const { primary, members } = await cluster.waitUntilHealthy();
  expect(members.flatMap(({ pendingRestart = [] }) => pendingRestart)).toEqual([]);
  await query("DO $$ BEGIN RAISE WARNING 'marker'; END $$");
  const entry = await until('the entry in the log', async () => {
    const lines = (await cluster.command('logs', '--json')).stdout.trim().split('\n');
    return lines.map(line => JSON.parse(line)).find(({ message }) => message === 'marker') ?? null;
  });
  expect(entry).toMatchObject({ member: primary, error_severity: 'WARNING' });
  await until('the line in the log', async () =>
    (await cluster.command('logs', primary!)).stdout.includes('WARNING:  marker'),
  );
  expect((await cluster.command('logs', 'n9')).code).toBe(2);
});

it('--locale chooses the locale, and one that is not installed creates nothing', async () => {
  expect(await cluster.up('--locale', 'xx_XX.UTF-8')).toMatchObject({
    code: 2,
    stderr: expect.stringContaining('not installed'),
  });
  expect(existsSync(cluster.data)).toBe(false);
  expectSuccess(await cluster.up('--locale', 'C', '--replicas', '1'));
  expect(await query(TEXT_SQL)).toMatchObject({ folds: false });
});

it.runIf(has('postgresql-15'))("the system's PostgreSQL is used if it has the major version, and is kept", async () => {
  expect((await cluster.up('--postgres', '15', '--replicas', '1')).stderr).toMatch(
    /using PostgreSQL 15\..* from the system/,
  );
  expect(await query(TEXT_SQL)).toEqual({ finds: true, folds: true, byCodePoint: true });
  expectSuccess(await cluster.command('down'));
  expectSuccess(await cluster.up());
  expect(await query("SELECT current_setting('server_version_num')::int / 10000 AS major")).toEqual({ major: 15 });
});
