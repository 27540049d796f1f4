// The first start of a cluster, which may be killed at any step.

import { existsSync, mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { setImmediate as nextTurn } from 'node:timers/promises';
import { choosePostgresOsAccount, chownToAccount } from '@understudy/os';
import { expect, it, onTestFinished } from 'vitest';
import { findLockHolderPid } from '../../../packages/server/src/cluster-dir/lock.ts';
import { clusterPaths } from '../../../packages/server/src/cluster-dir/paths.ts';
import { TestCluster } from '../../support/cluster.ts';
import { expectSuccess } from '../../support/program.ts';

async function prepare(): Promise<TestCluster> {
  const cluster = await TestCluster.prepare();
  onTestFinished(() => cluster.destroy());
  return cluster;
}

async function queryRow(cluster: TestCluster, sql: string): Promise<Record<string, string>> {
  const pool = cluster.pool(1);
  return (await pool.query(sql).finally(() => pool.end())).rows.at(-1);
}

const countClones = (cluster: TestCluster): number =>
  readFileSync(clusterPaths(cluster.data).events, 'utf8').split('"clone-finished"').length - 1;

it('starts the replicas from a copy, with the same limits as the primary', async () => {
  const cluster = await TestCluster.start({ postgres: { max_connections: 60, max_worker_processes: 4 } });
  onTestFinished(() => cluster.destroy());
  expect(countClones(cluster)).toBe(0);
  const { primarySince } = await cluster.status();
  expect(primarySince).toMatchObject({ cause: 'the cluster was created', restartedAtMs: null });
  await cluster.switchover();
  const sql = "SELECT current_setting('max_connections') AS a, current_setting('max_worker_processes') AS b";
  expect(await queryRow(cluster, sql)).toEqual({ a: '60', b: '4' });
});

it('clones the replicas if an init file has created a tablespace', async () => {
  const cluster = await prepare();
  const [init, location] = [join(cluster.parent, 'init.sql'), join(cluster.parent, 'space')];
  mkdirSync(location);
  await chownToAccount(await choosePostgresOsAccount(), location);
  writeFileSync(init, `CREATE TABLESPACE space LOCATION '${location}'; CREATE TABLE t TABLESPACE space AS SELECT 1;`);
  expectSuccess(await cluster.up('--replicas', '1', '--init', init));
  expect(countClones(cluster)).toBe(1);
});

it.each([
  ['the directory is marked', 'understudy.json'],
  ['initdb runs', 'members/n1/initdb-'],
  ['the first data directory is written', 'members/n1/data/global'],
  ['the replicas are copied', 'members/n3/copy-'],
  ['the state is stored', 'state.json'],
  ['the servers start', 'members/n2/data/postmaster.pid'],
])('recovers from a kill while %s', async (_step, prefix) => {
  const cluster = await prepare();
  const [directory, name] = [join(cluster.data, prefix, '..'), prefix.split('/').at(-1)!];
  let hasEnded = false;
  const killed = cluster.command('up', '--port', '0', '--http-port', '0').finally(() => (hasEnded = true));
  // If this process is too slow to see the step, the kill comes later, which must be recoverable as well.
  const hasBegun = (): boolean =>
    existsSync(join(cluster.data, 'members/n2/data/postmaster.pid')) ||
    (existsSync(directory) && readdirSync(directory).some(each => each.startsWith(name)));
  while (!hasEnded && !hasBegun()) await nextTurn();
  process.kill(findLockHolderPid(clusterPaths(cluster.data).lock)!, 'SIGKILL');
  await killed;
  expectSuccess(await cluster.up());
  await queryRow(cluster, 'CREATE TABLE t AS SELECT 1');
  expect((await cluster.waitUntilHealthy()).members).toHaveLength(3);
});

it('keeps the data if the state is lost and the marker of an unfinished start is still there', async () => {
  const cluster = await prepare();
  expectSuccess(await cluster.up('--replicas', '0'));
  expectSuccess(await cluster.command('down'));
  const paths = clusterPaths(cluster.data);
  writeFileSync(paths.copyMarker, 'an empty database\n');
  rmSync(paths.state);
  expect((await cluster.up()).stderr).toContain('state-corrupt');
  expect(existsSync(join(paths.members, 'n1/data/PG_VERSION'))).toBe(true);
});

it('begins again if a power failure during the first start has left empty files', async () => {
  const cluster = await prepare();
  expectSuccess(await cluster.up('--replicas', '0'));
  expectSuccess(await cluster.command('down'));
  const paths = clusterPaths(cluster.data);
  writeFileSync(paths.copyMarker, 'an empty database\n');
  for (const path of [paths.state, paths.events]) rmSync(path);
  writeFileSync(join(paths.members, 'n1/data/PG_VERSION'), '');
  expectSuccess(await cluster.up('--replicas', '0'));
});

it('does not replace an interrupted copy with an empty database because the settings name a user', async () => {
  const cluster = await prepare();
  const { copyMarker, run } = clusterPaths(cluster.data);
  mkdirSync(run, { recursive: true });
  writeFileSync(copyMarker, 'db.example.com:5432\n');
  const { stdout, stderr } = await cluster.up('--replicas', '0', '--user', 'shop');
  expect(stdout + stderr).toContain('copy-unfinished');
});
