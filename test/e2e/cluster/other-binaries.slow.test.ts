import { readFileSync, renameSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import pg from 'pg';
import { expect, onTestFinished, test } from 'vitest';
import { TestCluster } from '../../support/cluster.ts';
import { expectSuccess } from '../../support/program.ts';
import { useRelaxedTimeouts } from '../../support/relaxed-timeouts.ts';
import { has } from '../../support/requirements.ts';

useRelaxedTimeouts();

test.runIf(has('micromamba'))('G14: a build with another ICU is refused, and the advice leads through', async () => {
  const cluster = await TestCluster.prepare();
  onTestFinished(() => cluster.destroy());
  const run = async (database: string, ...statements: string[]): Promise<void> => {
    const url = Object.assign(new URL(cluster.url), { pathname: database }).href;
    const client = new pg.Client(url).on('error', () => undefined);
    await client.connect();
    for (const statement of statements) await client.query(statement);
    await client.end();
  };
  expectSuccess(await cluster.up('--provider', 'embedded', '--replicas', '1'));
  await run(
    'postgres',
    'create database shop',
    "create database books template template0 locale_provider icu icu_locale 'de'",
  );
  await run('shop', 'create table people (name text collate "en-x-icu" primary key)');
  await run('books', 'create table titles (name text primary key)');
  expectSuccess(await cluster.command('down'));
  writeFileSync(join(cluster.data, 'members', '.DS_Store'), '');

  const indexes = /shop, the collation \S*en-x-icu.*public.people_pkey.*books, the default .*public.titles_pkey/;
  const { code, stderr } = await cluster.up('--provider', 'conda');
  expect([code, stderr.replace(/\s+/g, ' ')]).toEqual([6, expect.stringMatching(indexes)]);
  expectSuccess(await cluster.up());
  expectSuccess(await cluster.command('down'));

  // An upgrade of the operating system leaves the directory and version of the binaries as they are.
  const recordFile = join(cluster.data, 'members', 'n1', 'binaries.json');
  const record = readFileSync(recordFile, 'utf8');
  writeFileSync(recordFile, record.replaceAll(/Version":"[\d.]+"/g, 'Version":"1.0"'));
  rmSync(join(cluster.data, 'members', 'n2', 'binaries.json'));
  expect((await cluster.up()).stderr.replace(/\s+/g, ' ')).toMatch(indexes);
  writeFileSync(recordFile, record);

  await cluster.up('--provider', 'conda', '--binary-check', 'off');
  await cluster.waitForStatus('an alarm for each member', ({ alarms }) => {
    return alarms.filter(({ code, message }) => code === 'collation-changed' && indexes.test(message)).length === 2;
  });
  await run('shop', 'reindex index people_pkey', 'alter collation "en-x-icu" refresh version');
  await run('books', 'reindex index titles_pkey', 'alter database books refresh collation version');
  await cluster.waitForStatus('no alarm', ({ alarms }) => alarms.length === 0);
});

test.runIf(has('micromamba'))('G14: no restart brings a build with another ICU to a running cluster', async () => {
  const findInstallation = async (provider: string) => {
    const other = await TestCluster.prepare();
    onTestFinished(() => other.destroy());
    expectSuccess(await other.up('--provider', provider, '--replicas', '0'));
    const { postmasterPid, version } = (await other.status()).members[0]!;
    const [program] = readFileSync(`/proc/${postmasterPid}/cmdline`, 'utf8').split('\0');
    expectSuccess(await other.command('down'));
    return { directory: dirname(dirname(program!)), minor: Number(version!.split('.')[1]) };
  };
  const builds = [await findInstallation('embedded'), await findInstallation('conda')];
  // A step to an older release would be refused for that reason.
  const [older, newer] = builds.sort((a, b) => a.minor - b.minor).map(({ directory }) => directory);
  const cluster = await TestCluster.prepare();
  onTestFinished(() => cluster.destroy());
  const link = join(cluster.parent, 'postgres');
  const install = (directory: string): void => {
    symlinkSync(directory, `${link}.new`);
    renameSync(`${link}.new`, link);
  };
  const up = () => cluster.up('--provider', 'system', '--bin-dir', join(link, 'bin'), '--replicas', '0');
  install(older!);
  expectSuccess(await up());
  const client = cluster.client();
  await client.connect();
  await client.query('create table people (name text collate "en-x-icu" primary key)');
  await client.end();

  install(newer!);
  expect((await cluster.command('cluster', 'restart', '--all', '--yes')).stderr.replace(/\s+/g, ' ')).toMatch(
    /would sort text differently.*people_pkey/,
  );
  expectSuccess(await cluster.command('down'));
  expect((await up()).stderr).toContain('people_pkey');

  install(older!);
  expectSuccess(await up());
  expectSuccess(await cluster.command('cluster', 'restart', '--all', '--yes'));
});
