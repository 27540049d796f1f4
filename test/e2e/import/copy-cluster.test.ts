import { rm, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { readControlFile } from '@understudy/postgres/formats';
import { expect, it, onTestFinished } from 'vitest';
import { inspectLocalCluster } from '../../../packages/server/src/cli/client/target.ts';
import { TestCluster } from '../../support/cluster.ts';
import { expectSuccess } from '../../support/program.ts';
import { has } from '../../support/requirements.ts';
import { until } from '../../support/wait.ts';

const SLOTS = "select slot_name from pg_replication_slots where slot_name ~ '^(understudy_copy|pg)_' and not temporary";

async function psql(cluster: TestCluster, sql: string): Promise<string> {
  const outcome = await cluster.command('psql', '--', '-Atc', sql);
  expectSuccess(outcome);
  return outcome.stdout.trim();
}

/** Starts a cluster, and a copy that follows it. */
async function follow(oldOptions: readonly string[], copyOptions: readonly string[]) {
  const [old, copy] = [await TestCluster.prepare(), await TestCluster.prepare()];
  onTestFinished(() => copy.destroy().finally(() => old.destroy()));
  expectSuccess(await old.up('--replicas', '0', ...oldOptions));
  await psql(old, 'create table t (n int primary key)');
  const primary = (await old.command('url', '--role', 'primary')).stdout.trim();
  expectSuccess(await copy.up('--replicas', '0', '--from', primary, '--follow', ...copyOptions));
  return { old, copy };
}

it("G15, G16: a cluster's agent keeps the slot of a copy until the cutover, which has the last write and rules", async () => {
  const { old, copy } = await follow([], []);
  const slot = await psql(old, SLOTS);
  // The agent drops the second of these, which shows that it has seen the first.
  await psql(
    old,
    "select pg_create_physical_replication_slot(unnest('{understudy_copy_0,understudy_n9}'::name[]), true)",
  );
  await until(
    'the surplus slot is gone',
    async () => (await psql(old, "select 1 from pg_replication_slots where slot_name = 'understudy_n9'")) === '',
  );
  await until('the slot is named', async () => (await copy.command('status')).stdout.includes(`${slot} keeps`));
  await psql(old, 'insert into t values (7)');
  const rules = 'host all intern all reject\nhost all,replication all all scram-sha-256\n';
  await writeFile(join(old.parent, 'rules.conf'), rules);
  expectSuccess(await old.command('config', 'access', 'set', join(old.parent, 'rules.conf')));
  expectSuccess(await copy.command('cluster', 'finish-import'));
  expect([await psql(copy, 'table t'), await psql(old, SLOTS)]).toEqual(['7', 'understudy_copy_0']);
  expect((await copy.command('config', 'access', 'get')).stdout).toBe(rules);
});

it.runIf(has('postgresql-15', 'psql'))(
  'a killed logical copy leaves no slot of its table sync',
  { tags: 'slow' },
  async () => {
    const { old, copy } = await follow(['--provider', 'system'], ['--provider', 'embedded', '--postgres', '18']);
    const { systemId } = await readControlFile(join(copy.data, 'members', 'n1', 'data'));
    await psql(old, `select pg_create_logical_replication_slot('pg_1_sync_2_${systemId}', 'pgoutput')`);
    // During the table sync, a copy has no record to continue from.
    await rm(inspectLocalCluster(copy.data).paths.importRecord);
    process.kill(inspectLocalCluster(copy.data).supervisorPid!, 'SIGKILL');
    await until('the next supervisor drops it', async () => !(await psql(old, SLOTS)).includes(systemId));
    expectSuccess(await copy.command('destroy', '--yes'));
    expect([await psql(old, SLOTS), await psql(old, 'select pubname from pg_publication')]).toEqual(['', '']);
  },
);
