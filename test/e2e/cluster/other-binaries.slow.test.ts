// A cluster on one machine meets another C library. test/long/maintenance.slow.test.ts does so on several.

import { rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import pg from 'pg';
import { afterEach, beforeEach, describe, expect, onTestFinished, test } from 'vitest';
import { TestCluster } from '../../support/cluster.ts';
import { TestInstallation } from '../../support/installation.ts';
import { expectSuccess } from '../../support/program.ts';
import { has } from '../../support/requirements.ts';

describe.runIf(has('micromamba', 'cc', 'as', 'ld'))('another C library', () => {
  let cluster: TestCluster;
  let installation: TestInstallation;
  async function run(database: string, text: string, port = cluster.port): Promise<unknown> {
    const client = new pg.Client(Object.assign(new URL(cluster.url), { pathname: database, port }).href);
    await client.connect();
    return (await client.query({ text, rowMode: 'array' }).finally(() => client.end())).rows?.[0]?.[0];
  }
  const checkIndexes = () =>
    run(
      'shop',
      '/* understudy:primary */ select bt_index_check(indexrelid, true) from pg_index where indexrelid > 16383',
    );
  const awaitAlarm = (pattern: RegExp) =>
    cluster.waitForStatus(`the alarm ${pattern}`, ({ alarms }) => alarms.some(({ message }) => pattern.test(message)));

  beforeEach(async () => {
    cluster = await TestCluster.prepare();
    installation = await TestInstallation.create(join(cluster.parent, 'postgres'), 18);
    expectSuccess(await cluster.up('--bin-dir', installation.binDirectory, '--locale', 'en_US.UTF-8'));
    await run('postgres', 'create database shop');
    await run(
      'shop',
      `create extension amcheck;
        create table people as select n, md5(n::text) as name, to_jsonb(md5(n::text)) as doc from generate_series(1, 999) n;
        alter table people add primary key (name); create index on people (doc); create index on people (n) where name > '8'`,
    );
  });
  afterEach(() => cluster.destroy());

  test('G14: a start rebuilds the indexes, and clients wait while a row is in the wrong partition', async () => {
    await run(
      'shop',
      `create table words (word text) partition by range (word);
        create table early partition of words for values from (minvalue) to ('m'); insert into words values ('a')`,
    );
    expectSuccess(await cluster.command('down'));
    writeFileSync(join(cluster.data, 'members', '.DS_Store'), '');
    installation.replaceLibrary();
    const starting = cluster.up();
    const { verdict, members } = await awaitAlarm(/early.*another partition/);
    expect(verdict).toBe('no-primary');
    await run('shop', 'drop table words', members[0]!.port);
    expectSuccess(await starting);
    await checkIndexes();
    await run('postgres', 'create database tenant');
    await cluster.waitUntilHealthy();
  });

  test('G14: with binaryCheck off, the alarm names all that the operator must repair', async () => {
    expectSuccess(await cluster.command('down'));
    installation.replaceLibrary();
    await cluster.up('--binary-check', 'off');
    await awaitAlarm(/template1.*shop.*people_pkey/);
    await expect(checkIndexes()).rejects.toMatchObject({ code: 'XX002' });
    await run('shop', 'reindex table people');
    const names = await run('postgres', 'select array_agg(datname::text) from pg_database where datallowconn');
    for (const name of names as string[]) await run('postgres', `alter database ${name} refresh collation version`);
    await cluster.waitUntilHealthy();
  });

  test('a rolling restart is refused if a replica cannot check a database', async () => {
    await run('postgres', "update pg_database set datctype = 'xx_XX.UTF-8' where datname = 'shop'");
    installation.replaceLibrary();
    expect((await cluster.command('cluster', 'restart', '--all', '--yes')).code).toBe(6);
    await awaitAlarm(/n2.*cannot be checked.*locale/);
  });

  test('a restart visits no database, and a rolling restart keeps another library from the primary', async () => {
    expectSuccess(await cluster.command('cluster', 'restart', 'n2', '--yes'));
    const { members } = await cluster.waitUntilHealthy();
    expect(
      await run('postgres', "select sessions from pg_stat_database where datname = 'shop'", members[1]!.port),
    ).toBe('0');
    installation.replaceLibrary();
    expect((await cluster.command('cluster', 'restart', '--all', '--yes')).stderr).toContain('sorts text differently');
    await awaitAlarm(/n2.*people_pkey/);
    expectSuccess(await cluster.command('failover', '--to', 'n2', '--yes'));
    await checkIndexes();
  });
});

test.runIf(has('micromamba'))('G14: a build with another ICU rebuilds the indexes that use it', async () => {
  const cluster = await TestCluster.prepare();
  onTestFinished(() => cluster.destroy());
  const sql = async (text: string) => (await cluster.command('psql', '--', '-Atc', text)).stdout.trim();
  expectSuccess(await cluster.up('--provider', 'embedded', '--replicas', '0'));
  await sql('create table people (name text collate "en-x-icu" primary key, id text unique)');
  expectSuccess(await cluster.command('down'));
  // conda-forge's minor release may be the older one.
  rmSync(join(cluster.memberDirectory('n1'), 'binaries.json'));
  expectSuccess(await cluster.up('--provider', 'conda'));
  expect(await sql("select relname from pg_class where relname like 'people%' and relfilenode <> oid")).toBe(
    'people_pkey',
  );
});
