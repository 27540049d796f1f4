// One cluster goes through a major upgrade and back: each member's configuration, forks, and refused rollbacks.

import { appendFileSync, chownSync, mkdirSync, renameSync, statSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import pg from 'pg';
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest';
import { TestCluster } from '../../support/cluster.ts';
import { expectSuccess } from '../../support/program.ts';
import { has } from '../../support/requirements.ts';
import { until } from '../../support/wait.ts';

const TIMEOUT_MS = 400_000;
const UPGRADE = ['cluster', 'upgrade', '--postgres', '18', '--yes'];
const ROLLBACK = ['cluster', 'upgrade', '--rollback', '--yes'];
/** PostgreSQL 17 lacks this name, this value, and the second library. */
const NEW_SETTINGS = {
  io_workers: '4',
  log_connections: 'receipt',
  shared_preload_libraries: 'auto_explain,pg_overexplain',
};
const NEW_FILE = 'postgres: { autovacuum_vacuum_max_threshold: 5000, temp_buffers: 9MB }\n';

describe.runIf(has('micromamba'))('across a major upgrade', { timeout: TIMEOUT_MS }, () => {
  let cluster: TestCluster;
  let before: string;
  const fileOf = (id: string, name: string): string => join(cluster.memberDirectory(id), 'data', name);
  const listPids = async () => (await cluster.status()).members.map(({ postmasterPid }) => postmasterPid);

  async function show(target: TestCluster, role: string, ...names: string[]): Promise<string> {
    const client = new pg.Client((await target.command('url', '--role', role)).stdout.trim());
    await client.connect();
    const text = 'SELECT current_setting(unnest($1::text[]))';
    return (await client.query({ text, values: [names], rowMode: 'array' }).finally(() => client.end())).rows.join(' ');
  }

  async function expectRefusedRollback(reason: RegExp): Promise<void> {
    const pids = await listPids();
    for (const flags of [['--dry-run'], []])
      expect(await cluster.command(...ROLLBACK, ...flags)).toMatchObject({
        code: 6,
        stderr: expect.stringMatching(reason),
      });
    expect(await listPids()).toEqual(pids);
  }

  beforeAll(async () => {
    cluster = await TestCluster.prepare();
    const archive = ['--backups-to', join(cluster.parent, 'archive')];
    expectSuccess(await cluster.up('--provider', 'conda', '--postgres', '17', '--replicas', '1', ...archive));
    await cluster.waitForStatus('a base backup', status => (status.archive?.backups ?? 0) > 0);
    const atMs = Date.now() + 1;
    await cluster.waitForStatus('archived WAL', status => (status.archive?.newestAtMs ?? 0) > atMs);
    before = new Date(atMs).toISOString();
  }, TIMEOUT_MS);
  afterAll(() => cluster.destroy());

  it("a replica's configuration is checked beforehand", async () => {
    writeFileSync(fileOf('n2', 'user.conf'), "shared_preload_libraries = 'absent'\n");
    expect(await cluster.command(...UPGRADE, '--dry-run')).toMatchObject({
      code: 6,
      stderr: expect.stringMatching(/n2.*absent/s),
    });
  });

  it('each member keeps its own configuration', async () => {
    writeFileSync(fileOf('n1', 'user.conf'), 'work_mem = 11MB\n');
    writeFileSync(fileOf('n2', 'user.conf'), "work_mem = 12MB\ninclude_dir 'conf.d'\n");
    mkdirSync(fileOf('n2', 'conf.d'));
    const { uid, gid } = statSync(fileOf('n2', '.'));
    chownSync(fileOf('n2', 'conf.d'), uid, gid);
    writeFileSync(fileOf('n2', 'conf.d/cost.conf'), 'random_page_cost = 2\n');
    appendFileSync(fileOf('n2', 'postgresql.auto.conf'), 'seq_page_cost = 3\n');
    expectSuccess(await cluster.command(...UPGRADE));
    expect(await show(cluster, 'primary', 'work_mem', 'random_page_cost', 'seq_page_cost')).toBe('11MB 4 1');
    expect(await show(cluster, 'replica', 'work_mem', 'random_page_cost', 'seq_page_cost')).toBe('12MB 2 3');
  });

  it('G12: a fork has the settings of its moment, and names what the old version lacks of the present file', async () => {
    for (const entry of Object.entries(NEW_SETTINGS)) expectSuccess(await cluster.command('config', 'set', ...entry));
    writeFileSync(join(cluster.parent, 'understudy.yaml'), NEW_FILE);
    await until('the reload', async () => (await show(cluster, 'primary', 'temp_buffers')) === '9MB');
    const fork = await TestCluster.prepare();
    onTestFinished(() => fork.destroy());
    const result = await cluster.command('fork', '--at', before, '--into', fork.data);
    expectSuccess(result);
    expect(result.stderr).toContain('autovacuum_vacuum_max_threshold');
    expect(await show(fork, 'primary', 'shared_preload_libraries', 'temp_buffers', 'work_mem')).toBe(' 9MB 4MB');
  });

  it("G12: a cluster from the archive starts, and restarts, with the new version's understudy.yaml", async () => {
    const copy = await TestCluster.prepare();
    onTestFinished(() => copy.destroy());
    writeFileSync(join(copy.parent, 'understudy.yaml'), NEW_FILE);
    const options = ['--provider', 'conda', '--postgres', '17', '--replicas', '0'];
    expectSuccess(await copy.up(...options, '--from', join(cluster.parent, 'archive'), '--at', before));
    expectSuccess(await copy.command('down'));
    expect(await copy.up(...options)).toMatchObject({ code: 0, stderr: expect.stringContaining('max_threshold') });
    writeFileSync(join(copy.parent, 'understudy.yaml'), NEW_FILE.replace('9MB', '10MB'));
    await until('the reload', async () => (await show(copy, 'primary', 'temp_buffers')) === '10MB');
    expect((await copy.status()).settingsWarning).toBeUndefined();
  });

  it('a rollback with such settings is refused before a server stops', () =>
    expectRefusedRollback(/max_threshold.*io_workers.*pg_overexplain/s));

  it('a rollback without the old data is refused before a server stops', async () => {
    writeFileSync(join(cluster.parent, 'understudy.yaml'), 'postgres: {}\n');
    for (const name of Object.keys(NEW_SETTINGS)) expectSuccess(await cluster.command('config', 'unset', name));
    await until('the reload', async () => (await show(cluster, 'primary', 'temp_buffers')) === '8MB');
    const previous = join(cluster.memberDirectory('n2'), 'data.before-upgrade');
    renameSync(previous, `${previous}.away`);
    await expectRefusedRollback(/is gone/).finally(() => renameSync(`${previous}.away`, previous));
  });

  it('`replica remove` needs consent to delete the last old data', async () => {
    expect((await cluster.command('replica', 'remove', 'n2', '--dry-run')).stdout).toContain('ROLLBACK');
    expect(await cluster.command('replica', 'remove', 'n2')).toMatchObject({
      code: 2,
      stderr: expect.stringContaining('rollback'),
    });
  });

  it('a rollback works after `replica rebuild`, and each member keeps its configuration', async () => {
    expectSuccess(await cluster.command('replica', 'rebuild', 'n2'));
    expectSuccess(await cluster.command(...ROLLBACK));
    expect(await show(cluster, 'primary', 'server_version', 'work_mem')).toMatch(/^17.* 12MB$/);
    expect(await show(cluster, 'replica', 'work_mem', 'random_page_cost')).toBe('11MB 4');
  });
});
