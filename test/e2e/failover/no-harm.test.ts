// Understudy lets slow work finish, and copies data again only on evidence. The tests share one cluster.

import { mkdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, beforeAll, expect, it } from 'vitest';
import { TestCluster } from '../../support/cluster.ts';
import { expectSuccess } from '../../support/program.ts';
import { useDefaultTimeouts } from '../../support/relaxed-timeouts.ts';
import { until } from '../../support/wait.ts';
import { crash, dataOf, runSql, waitForAlarm, watchInterventions } from './no-harm.ts';

useDefaultTimeouts();

let cluster: TestCluster;
beforeAll(async () => {
  // Each promotion takes longer than `electionTimeoutMs`.
  const postgres = { recovery_end_command: '/bin/sleep 4' };
  cluster = await TestCluster.start({ replicas: 2, postgres, failover: { repairAttempts: 3 } });
});
afterAll(() => cluster?.destroy());

it('G15: a setting that keeps the first server from starting is rolled back, and no other setting with it', async () => {
  const before = await cluster.waitUntilHealthy();
  const interventions = await watchInterventions(cluster);
  await runSql(cluster, 'alter system set max_files_per_process = 900');
  expectSuccess(await cluster.command('config', 'set', 'superuser_reserved_connections', '5000'));
  expect(await cluster.command('cluster', 'restart', '--yes')).toMatchObject({
    code: 6,
    stderr: expect.stringMatching(/must\s+be\s+less\s+than/),
  });
  const { members } = await cluster.waitUntilHealthy();
  expect(members.filter((member, i) => member.postmasterPid !== before.members[i]!.postmasterPid)).toHaveLength(1);
  for (const { id } of members) {
    const settings = readFileSync(join(dataOf(cluster, id), 'postgresql.auto.conf'), 'utf8');
    expect(settings).toContain('max_files_per_process');
    expect(settings).not.toContain('superuser_reserved_connections');
  }
  expect(await interventions()).toEqual([]);
});

it("G15: a replica that fails to start for another cause keeps its data, and the alarm has PostgreSQL's message", async () => {
  const interventions = await watchInterventions(cluster);
  const path = join(dataOf(cluster, 'n3'), 'postgresql.conf');
  const original = readFileSync(path, 'utf8');
  writeFileSync(path, `${original}\nshared_preload_libraries = 'not_installed'\n`);
  await crash(cluster, 'n3');
  expect(await waitForAlarm(cluster, 'repair-failed')).toContain('could not access file "not_installed"');
  writeFileSync(path, original);
  await cluster.waitUntilHealthy();
  expect(readFileSync(join(dataOf(cluster, 'n3'), 'postgresql.auto.conf'), 'utf8')).toContain('max_files_per_process');
  expect(await interventions()).toEqual([]);
});

it('G15: damaged data is copied again, but only once for the same symptom', async () => {
  const interventions = await watchInterventions(cluster);
  const directory = join(dataOf(cluster, 'n3'), 'pg_notify');
  rmSync(directory, { recursive: true });
  await crash(cluster, 'n3');
  await until('the copy', async () => (await interventions())[0] ?? null);
  await cluster.waitUntilHealthy();
  rmSync(directory, { recursive: true });
  await crash(cluster, 'n3');
  expect(await waitForAlarm(cluster, 'rebuild-ineffective')).toContain('could not open directory "pg_notify"');
  mkdirSync(directory, { mode: 0o755 });
  await cluster.waitUntilHealthy();
  expect(await interventions()).toEqual(['clone-started n3']);
});

it('G15: a slow promotion is allowed to finish', async () => {
  const interventions = await watchInterventions(cluster);
  const primary = await cluster.killPrimary();
  await runSql(cluster, 'create table written()');
  expect(await interventions()).toEqual([`primary-promoted ${primary}`]);
});
