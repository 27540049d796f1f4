// Restores and continues the archives that an earlier release has written.

import { cpSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import type { RecoveryTarget } from '@understudy/core/archive';
import { expect, onTestFinished, test } from 'vitest';
import { checkArchive } from '../../packages/archive/src/index.ts';
import { restoreAndStart } from '../../packages/archive/test/integration/archiver-fixture.ts';
import { clusterPaths } from '../../packages/server/src/cluster-dir/paths.ts';
import { claimClusterArchive } from '../../packages/server/src/provision/restore.ts';
import { TestCluster } from '../support/cluster.ts';
import { freePort } from '../support/free-port.ts';
import { createSandbox, sql, type TestMember } from '../support/postgres-fixture.ts';
import { expectSuccess } from '../support/program.ts';
import { openSampleArchive, readJson } from './samples.ts';

type Sample = Awaited<ReturnType<typeof openSampleArchive>>;

async function restore({ storage }: Sample, target: RecoveryTarget, backupId?: string): Promise<TestMember> {
  const sandbox = await createSandbox('embedded');
  onTestFinished(() => sandbox.close());
  const copy = await sandbox.member('copy');
  await restoreAndStart(storage, target, copy, backupId);
  return copy;
}

/** Compares the rows, their physical locations, and the sizes with what `describe_tables` in make-samples.sh saw. */
async function expectTables(copy: TestMember, { directory }: Sample, file: string): Promise<void> {
  for (const [name, description] of Object.entries(readJson(directory, file))) {
    const query = `SELECT concat_ws(' ', count(*), md5(string_agg(ctid || t || n, '' ORDER BY ctid)),
      pg_relation_size('${name}'), (SELECT count(n) FROM ${name} WHERE n BETWEEN 490 AND 510)) AS description FROM ${name}`;
    expect(await sql(copy, query), name).toEqual([{ description }]);
  }
}

test.each(['plain', 'encrypted'] as const)('the %s archive is restored to its newest state', async name => {
  const sample = await openSampleArchive(name);
  await expectTables(await restore(sample, { kind: 'newest' }), sample, 'newest.json');
});

test('a full backup is restored by its ID', async () => {
  const sample = await openSampleArchive('plain');
  const [full] = await sample.archive.listBackups();
  await expectTables(
    await restore(sample, { kind: 'backup', id: full!.id, atMs: full!.endedAtMs }),
    sample,
    'full.json',
  );
});

test('an incremental backup is restored by its ID, without the visibility map of a changed table', async () => {
  const sample = await openSampleArchive('plain');
  const [, incremental] = await sample.archive.listBackups();
  const copy = await restore(sample, { kind: 'backup', id: incremental!.id, atMs: incremental!.endedAtMs });
  const maps =
    "SELECT pg_relation_size('untouched', 'vm')::int AS untouched, pg_relation_size('far', 'vm')::int AS far";
  expect(await sql(copy, maps)).toEqual([{ untouched: 8192, far: 0 }]);
  await expectTables(copy, sample, 'incremental.json');
});

test('the cluster of the sample is restored in place, and continues its archive', async () => {
  const sample = await openSampleArchive('encrypted');
  const [backup] = await sample.archive.listBackups();
  const cluster = await TestCluster.prepare();
  onTestFinished(() => cluster.destroy());
  const paths = clusterPaths(cluster.data);
  cpSync(join(sample.directory, 'cluster'), cluster.data, { recursive: true });
  // Git does not store an empty directory.
  mkdirSync(paths.run);
  const state = readFileSync(paths.state, 'utf8')
    .replaceAll('/srv/shop', sample.directory)
    .replace('"port": 5433', `"port": ${cluster.memberPort}`)
    .replace('"port": 5434', `"port": ${await freePort()}`);
  writeFileSync(paths.state, state);
  await claimClusterArchive(paths, null);

  expectSuccess(await cluster.command('restore', '--to', 'latest', '--yes'));
  expectSuccess(await cluster.up());
  const pool = cluster.pool(1);
  expect((await pool.query('SELECT current_user')).rows).toEqual([{ current_user: 'shop' }]);
  await pool.query("INSERT INTO orders VALUES (-1, 'by this release')");
  await pool.end();
  const writtenAtMs = Date.now();
  await cluster.waitForStatus('the row is archived', ({ archive }) => (archive?.newestAtMs ?? 0) > writtenAtMs);
  expectSuccess(await cluster.command('down'));

  expect((await checkArchive(sample.archive)).problems).toEqual([]);
  const copy = await restore(sample, { kind: 'newest' }, backup!.id);
  expect(await sql(copy, 'SELECT t FROM orders WHERE n <= 0 ORDER BY n')).toEqual([
    { t: 'by this release' },
    { t: 'on the second timeline' },
  ]);
});
