import { execFileSync } from 'node:child_process';
import { appendFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import pg from 'pg';
import { afterEach, beforeEach, describe, expect, it } from 'vitest';
import type { ImportStatus } from '../../../packages/server/src/cluster-dir/import-status.ts';
import { TestCluster } from '../../support/cluster.ts';
import { expectSuccess } from '../../support/program.ts';
import { has } from '../../support/requirements.ts';
import { PASSWORD, UnmanagedCluster, type UnmanagedServer } from '../../support/unmanaged-cluster.ts';
import { until } from '../../support/wait.ts';

describe.runIf(has('postgresql-15'))('the cutover', () => {
  let unmanaged: UnmanagedCluster;
  let server: UnmanagedServer;
  let cluster: TestCluster;

  const onSource = (...statements: readonly string[]): Promise<void> =>
    unmanaged.asSuperuser(server, async client => {
      for (const statement of statements) await client.query(statement);
    });
  const finish = (...flags: string[]) => cluster.command('cluster', 'finish-import', ...flags);
  const refusal = (text: string | RegExp) => ({ code: 6, stderr: expect.stringMatching(text) });
  const whenImport = (what: string, matches: (status: ImportStatus) => unknown): Promise<unknown> =>
    until(what, async () => matches(JSON.parse((await cluster.command('status', '--json')).stdout).import));

  async function query(user: string, port: number, database: string, text: string): Promise<unknown[]> {
    const client = new pg.Client({ host: '127.0.0.1', port, user, password: PASSWORD, database });
    await client.connect();
    return (await client.query({ text, rowMode: 'array' }).finally(() => client.end())).rows?.flat();
  }

  async function follow(kind: 'physical' | 'logical' = 'physical'): Promise<void> {
    const from = `postgres://copier:${encodeURIComponent(PASSWORD)}@127.0.0.1:${server.port}/postgres`;
    const programs = kind === 'physical' ? ['--provider', 'system'] : ['--provider', 'embedded', '--postgres', '18'];
    expectSuccess(await cluster.up('--replicas', '0', ...programs, '--from', from, '--follow'));
    await whenImport('the copy follows', ({ lagBytes, obstacle }) => lagBytes !== null && !obstacle);
  }

  /** Stops the source, and returns a function that puts its present files back in place of later ones. */
  function takeSnapshot(): () => void {
    unmanaged.stop(server);
    execFileSync('cp', ['-a', server.data, `${server.data}.snapshot`]);
    unmanaged.start(server);
    return () => {
      unmanaged.stop(server, 'immediate');
      execFileSync('rm', ['-r', server.data]);
      execFileSync('mv', [`${server.data}.snapshot`, server.data]);
    };
  }

  beforeEach(async () => {
    unmanaged = await UnmanagedCluster.prepare();
    server = await unmanaged.primary('old');
    appendFileSync(join(server.config, 'pg_hba.conf'), 'host all copier 127.0.0.1/32 scram-sha-256\n');
    await onSource('alter role copier superuser', 'alter system set wal_level = logical');
    unmanaged.stop(server);
    unmanaged.start(server);
    await query('app', server.port, 'shop', 'create table marks (n serial primary key)');
    cluster = await TestCluster.prepare();
  });
  afterEach(async () => {
    await cluster.destroy();
    await Promise.resolve()
      .then(() => unmanaged.stop(server, 'immediate'))
      .catch(() => undefined);
    unmanaged.remove();
  });

  it('G14: takes a source that refuses the login for running, and then does not trust its earlier shutdown', async () => {
    await follow();
    await onSource("alter role copier password 'rotated'");
    unmanaged.stop(server);
    unmanaged.start(server);
    await whenImport('the obstacle', ({ obstacle }) => obstacle?.includes("refuses the copy's login"));
    expect(await finish('--yes')).toMatchObject(refusal('password authentication failed'));
    unmanaged.stop(server);
    expect(await finish('--yes')).toMatchObject(refusal('It has run since'));
  });

  it('G14: asks after a clean stop of the source, and names its time', async () => {
    await follow();
    await query('app', server.port, 'shop', 'insert into marks default values');
    const beforeMs = Date.now() - 1000;
    unmanaged.stop(server);
    const afterMs = Date.now();
    const asked = await finish();
    expect(asked).toMatchObject(refusal(/could not be checked[^]*--yes/));
    const shutdownMs = Date.parse(/clean\s+shutdown\s+of\s+(\S+Z)/.exec(asked.stderr)![1]!);
    expect([beforeMs < shutdownMs, shutdownMs <= afterMs]).toEqual([true, true]);
    const confirmed = await finish('--yes');
    expect(confirmed).toMatchObject({ code: 0, stderr: expect.stringContaining('cannot be inspected') });
    expect(confirmed.stderr).not.toContain('everything that was written');
    expect(await query('app', cluster.port, 'shop', 'table marks')).toEqual([1]);
  });

  it.each([
    ['physical', 'a failover to a replica that lags'],
    ['physical', 'a restore from a snapshot'],
    ['logical', 'a restore from a snapshot'],
  ] as const)('G14: of a %s copy is refused after %s', async (kind, event) => {
    await follow(kind);
    const restore = takeSnapshot();
    await query('app', server.port, 'shop', 'insert into marks select generate_series(1, 20000)');
    expectSuccess(await finish('--dry-run'));
    restore();
    if (event.includes('failover')) writeFileSync(join(server.data, 'standby.signal'), '', { mode: 0o666 });
    unmanaged.start(server);
    if (event.includes('failover')) await onSource('select pg_promote()');
    await query('app', server.port, 'shop', 'insert into marks values (0)');
    await whenImport('the obstacle', ({ obstacle }) => obstacle?.includes('start again'));
    expect(await finish()).toMatchObject(refusal('start again'));
  });

  it('of a logical copy compares the rows after a restart of the source', async () => {
    await follow('logical');
    unmanaged.stop(server);
    unmanaged.start(server);
    const reports: string[] = [];
    await until('the cutover passes', async () => {
      const { code, stderr } = await finish();
      reports.push(stderr);
      return code === 0;
    });
    expect(reports.join()).toMatch(/has restarted, so the rows were compared/);
  });

  it.each(['physical', 'logical'] as const)(
    'G14: of a %s copy is refused by writers that are not named',
    async kind => {
      await query('app', server.port, 'shop', 'create table beat as select 1 n');
      await follow(kind);
      const open = new pg.Client({
        host: '127.0.0.1',
        port: server.port,
        user: 'app',
        password: PASSWORD,
        database: 'shop',
      });
      await open.on('error', () => undefined).connect();
      await open.query('begin; insert into marks default values');
      const stop = new AbortController();
      const beat = async (): Promise<void> => {
        while (!stop.signal.aborted) await query('app', server.port, 'shop', 'update beat set n = n + 1');
      };
      const request = async (): Promise<void> => {
        const dryRun = await finish('--dry-run');
        expect(dryRun).toMatchObject({ code: 0, stderr: expect.stringMatching(/public.beat.*open transactions/) });
        expect(await finish('--ignore', 'shop.public.beat')).toMatchObject(refusal(/it has open transactions.*shop/));
        await open.query('commit').then(() => open.end());
        const { code, stderr } = await finish('--ignore', 'shop.public.beat');
        expect(code, stderr).toBe(0);
        expect(stderr).toMatch(/up to \S+Z is here\.\nThe old server still accepts writes.*ALTER SYSTEM/);
      };
      await Promise.all([beat(), request().finally(() => stop.abort())]);
      expect(await query('app', cluster.port, 'shop', 'table marks')).toEqual([1]);
    },
  );

  it('is refused while the source needs a library that is not installed', async () => {
    await follow();
    await onSource('create extension citext');
    const rename = (from: string, to: string) =>
      onSource(`update pg_proc set probin = '${to}' where probin = '${from}'`);
    await rename('$libdir/citext', '$libdir/absent');
    expect(await finish()).toMatchObject(refusal(/lacks the library \S+absent/));
    await rename('$libdir/absent', '$libdir/citext');
    expectSuccess(await finish('--dry-run'));
  });

  it('takes the present settings, and names every way in which the writers were stopped', async () => {
    await query('app', server.port, 'shop', 'create unlogged table cache ()');
    await follow();
    await query('app', server.port, 'shop', 'revoke insert on marks, cache from app');
    await onSource(
      "alter system set timezone = 'Asia/Tokyo'",
      'alter system set default_transaction_read_only = on',
      'alter role app nologin connection limit 0',
      'alter role app in database shop set default_transaction_read_only = on',
      'alter database shop set default_transaction_read_only = on',
      'alter database shop connection limit 0 allow_connections false',
      'revoke connect on database shop from public, app',
      'alter role all set default_transaction_read_only = on',
      'select pg_reload_conf()',
    );
    const { code, stderr } = await finish();
    expect(code, stderr).toBe(0);
    expect(stderr).toMatch(/cannot connect to the database shop[^]*EMPTY here: any in the database shop/);
    const admin = new pg.Client((await cluster.command('url')).stdout.trim());
    await admin.connect();
    await admin.query(/To undo that here: (.*)\./.exec(stderr)![1]!);
    await admin.end();
    await query('app', cluster.port, 'shop', 'grant insert on marks to app; insert into marks default values');
    expect(await query('app', cluster.port, 'shop', 'show timezone')).toEqual(['Asia/Tokyo']);
  });

  it('of a logical copy takes the present settings, and leaves behind what has stopped the writers', async () => {
    await follow('logical');
    await onSource(
      "alter system set timezone = 'Asia/Tokyo'",
      'alter role app set default_transaction_read_only = on',
      'alter database shop set default_transaction_read_only = on',
      'select pg_reload_conf()',
    );
    expectSuccess(await finish());
    await query('app', cluster.port, 'shop', 'insert into marks default values');
    expect(await query('app', cluster.port, 'shop', 'show timezone')).toEqual(['Asia/Tokyo']);
  });
});
