import { once } from 'node:events';
import { appendFileSync, existsSync, readFileSync, statSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:net';
import { join } from 'node:path';
import pg from 'pg';
import { afterAll, afterEach, beforeAll, beforeEach, describe, expect, it } from 'vitest';
import { inspectLocalCluster } from '../../../packages/server/src/cli/client/target.ts';
import type { ImportStatus } from '../../../packages/server/src/cluster-dir/import-status.ts';
import { TestCluster } from '../../support/cluster.ts';
import { expectSuccess } from '../../support/program.ts';
import { has } from '../../support/requirements.ts';
import { PASSWORD, UnmanagedCluster, type UnmanagedServer } from '../../support/unmanaged-cluster.ts';
import { until } from '../../support/wait.ts';

describe.runIf(has('postgresql-15'))('a physical copy that follows', () => {
  let unmanaged: UnmanagedCluster;
  let server: UnmanagedServer;
  let cluster: TestCluster;

  const onSource = async (sql: string): Promise<unknown[]> =>
    (await unmanaged.asSuperuser(server, client => client.query({ text: sql, rowMode: 'array' }))).rows?.flat();
  const slotNames = () => onSource('select slot_name from pg_replication_slots where not temporary');
  const staging = (...path: string[]): string => join(cluster.data, 'members', 'n1', 'data.unfinished', ...path);
  const pidIn = (file: string): number => Number.parseInt(readFileSync(file, 'utf8'), 10);
  const supervisorPid = (): number => pidIn(join(cluster.data, 'run', 'supervisor.lock'));
  const finish = (...flags: string[]) => cluster.command('cluster', 'finish-import', ...flags);
  const whenImport = (what: string, matches: (status: ImportStatus) => unknown): Promise<ImportStatus> =>
    until(what, async () => {
      const status: ImportStatus = JSON.parse((await cluster.command('status', '--json')).stdout).import;
      return matches(status) ? status : null;
    });
  const whenStreaming = () =>
    whenImport('the copy streams', ({ lagBytes, obstacle, slots }) => lagBytes === 0 && !obstacle && slots.length > 0);

  async function expectCompleteCutover(): Promise<string> {
    await onSource('insert into marks values (default)');
    const outcome = await finish();
    expectSuccess(outcome);
    const client = new pg.Client((await cluster.command('url')).stdout.trim());
    await client.connect();
    const { rows } = await client.query('select n from marks order by n').finally(() => client.end());
    expect(rows.map(({ n }) => n)).toEqual(await onSource('select n from marks order by n'));
    expect(await slotNames()).toEqual([]);
    return outcome.stderr;
  }

  async function lockOut(): Promise<void> {
    await onSource('alter role copier nologin');
    await onSource("select pg_terminate_backend(pid, 10000) from pg_stat_activity where usename = 'copier'");
    await whenImport('the obstacle', ({ obstacle }) => obstacle?.includes('not permitted to log in'));
  }

  /** Makes the source remove all earlier WAL that no slot keeps. */
  async function recycleWal(): Promise<void> {
    for (let i = 0; i < 3; i++)
      await onSource('insert into marks values (default); select pg_switch_wal(); checkpoint');
  }

  beforeAll(async () => {
    unmanaged = await UnmanagedCluster.prepare();
    server = await unmanaged.primary('old');
    appendFileSync(join(server.config, 'pg_hba.conf'), 'host postgres copier 127.0.0.1/32 scram-sha-256\n');
    await onSource('grant pg_monitor to copier; create table marks (n serial); select pg_reload_conf()');
  });
  afterAll(() => {
    if (server) unmanaged.stop(server);
    unmanaged?.remove();
  });
  beforeEach(async () => {
    cluster = await TestCluster.prepare();
    const from = `postgres://copier:${encodeURIComponent(PASSWORD)}@127.0.0.1:${server.port}/postgres`;
    expectSuccess(
      await cluster.up('--replicas', '0', '--provider', 'system', '--from', from, '--follow', '--access-rules', 'none'),
    );
    await whenStreaming();
  });
  afterEach(async () => {
    await onSource('alter role copier login');
    await cluster.command('down');
    await cluster.destroy();
  });

  it('G15: names an interruption and its slot, and continues although the source has made checkpoints', async () => {
    const [slot] = await slotNames();
    expect((await cluster.command('status')).stdout).toMatch(new RegExp(`0 B behind[^]*${slot} keeps .*B of WAL`));
    await lockOut();
    await recycleWal();
    expect((await finish('--dry-run')).code).toBe(6);
    expect((await finish()).code).toBe(6);
    await onSource('alter role copier login');
    expect(await expectCompleteCutover()).toContain('everything that was written');
  });

  it('G15: continues with the same files after its server and its supervisor were killed', async () => {
    const createdAt = (): number => statSync(staging('PG_VERSION')).mtimeMs;
    const before = createdAt();
    const postmaster = pidIn(staging('postmaster.pid'));
    process.kill(postmaster, 'SIGKILL');
    await recycleWal();
    expectSuccess(await finish('--dry-run'));
    const killed = supervisorPid();
    process.kill(killed, 'SIGKILL');
    await whenImport('the next supervisor', ({ pid, lagBytes }) => pid !== killed && lagBytes === 0);
    expect(createdAt()).toBe(before);
    await expectCompleteCutover();
  });

  it('follows again after a kill during which the source was down', async () => {
    unmanaged.stop(server);
    const killed = supervisorPid();
    process.kill(killed, 'SIGKILL');
    await whenImport('the next supervisor', ({ pid, phase }) => pid !== killed && phase === 'following').finally(() =>
      unmanaged.start(server),
    );
    await whenStreaming();
    await expectCompleteCutover();
    expect(await finish()).toMatchObject({ code: 0, stderr: expect.stringContaining('everything that was written') });
  });

  it('stays when the source has removed its WAL, and says so', async () => {
    await lockOut();
    await onSource('select pg_drop_replication_slot(slot_name) from pg_replication_slots');
    await recycleWal();
    await onSource('alter role copier login');
    await whenImport('the obstacle', ({ obstacle }) => obstacle?.includes('has removed WAL'));
    expect(await finish()).toMatchObject({ code: 6, stderr: expect.stringContaining('has removed WAL') });
    expect(existsSync(staging('PG_VERSION'))).toBe(true);
  });

  it('finds a taken port and unreadable unlogged data in the dry run', async () => {
    const other = createServer().listen(cluster.port, '127.0.0.1');
    await once(other, 'listening');
    const refused = await finish('--dry-run').finally(() => other.close());
    expect(refused).toMatchObject({ code: 6, stderr: expect.stringContaining(`uses 127.0.0.1:${cluster.port}`) });
    await onSource('create unlogged table cache ()');
    expect(await finish('--dry-run')).toMatchObject({ code: 0, stderr: expect.stringMatching(/EMPTY: public.cache/) });
    expect(await expectCompleteCutover()).toMatch(/EMPTY here: public.cache/);
  });

  it('continues after a kill although the source has no slot to spare', async () => {
    await until('one slot is left', async () => (await onSource('select 1 from pg_replication_slots')).length === 1);
    await onSource("select pg_create_physical_replication_slot('other' || n) from generate_series(1, 8) n");
    try {
      const killed = supervisorPid();
      process.kill(killed, 'SIGKILL');
      await whenImport('the next supervisor', ({ pid, lagBytes }) => pid !== killed && lagBytes === 0);
    } finally {
      await onSource("select pg_drop_replication_slot('other' || n) from generate_series(1, 8) n");
    }
  });

  it('accepts a loss only for the request that says so, and then does not claim to be complete', async () => {
    await lockOut();
    await onSource('insert into marks values (default)');
    const other = createServer().listen(cluster.port, '127.0.0.1');
    await once(other, 'listening');
    expect((await finish('--accept-data-loss').finally(() => other.close())).code).toBe(6);
    const plain = await finish();
    expect(plain.code, plain.stderr).toBe(6);
    const forced = await finish('--accept-data-loss');
    await onSource('select pg_drop_replication_slot(slot_name) from pg_replication_slots');
    expect(forced).toMatchObject({ code: 0, stderr: expect.stringContaining('may be missing') });
    expect(forced.stderr).not.toContain('everything that was written');
  });

  it('refuses the cutover while the source is a replica without a primary', async () => {
    unmanaged.stop(server);
    writeFileSync(join(server.data, 'standby.signal'), '', { mode: 0o666 });
    unmanaged.start(server);
    const refused = await finish().finally(() => onSource('select pg_promote()'));
    expect(refused).toMatchObject({ code: 6, stderr: expect.stringContaining('does not stream from its primary') });
    await expectCompleteCutover();
  });

  it('stays out of a tablespace that the source creates on the same machine', async () => {
    const location = `${server.data}-space`;
    await onSource(`copy (select where false) to program 'mkdir ${location}'`);
    await onSource(`create tablespace space location '${location}'`);
    await onSource('create table spaced tablespace space as select 1 as n');
    expect(await finish()).toMatchObject({ code: 6, stderr: expect.stringContaining(location) });
    await onSource('alter table spaced set tablespace pg_default');
    await onSource('drop tablespace space');
    await expectCompleteCutover();
  });

  it('G15: stays with its slot after SIGTERM, as at a reboot, until `down` gives it up', async () => {
    process.kill(supervisorPid(), 'SIGTERM');
    await until('the supervisor has ended', () => inspectLocalCluster(cluster.data).supervisorPid === null);
    expect((await cluster.command('status')).stdout).toContain(`${(await slotNames())[0]} keeps`);
    expect(existsSync(staging('PG_VERSION'))).toBe(true);
    expectSuccess(await cluster.command('down'));
    expect([await slotNames(), existsSync(staging())]).toEqual([[], false]);
  });

  it('drops its slot after Ctrl-C', async () => {
    process.kill(supervisorPid(), 'SIGINT');
    await until('the slot is gone', async () => (await slotNames()).length === 0);
    expect(existsSync(staging())).toBe(false);
  });

  it('names a slot that it cannot drop, and `destroy` drops it later', async () => {
    await lockOut();
    expect((await cluster.command('down')).stderr).toContain('pg_drop_replication_slot');
    expect((await cluster.command('status')).stdout).toContain(`${(await slotNames())[0]} keeps`);
    await onSource('alter role copier login');
    expectSuccess(await cluster.command('destroy', '--yes'));
    expect(await slotNames()).toEqual([]);
  });
});
