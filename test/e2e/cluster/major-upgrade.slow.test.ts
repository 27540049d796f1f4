// `understudy cluster upgrade --postgres` on real servers: under load, with refusals, with a rollback, and killed in
// each step.

import { existsSync, readFileSync, realpathSync, renameSync, symlinkSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { type UpgradeStep } from '@understudy/core/cluster';
import pg from 'pg';
import { afterEach, describe, expect, it } from 'vitest';
import { TestCluster } from '../../support/cluster.ts';
import { expectSuccess } from '../../support/program.ts';
import { has } from '../../support/requirements.ts';
import { until } from '../../support/wait.ts';

const TIMEOUT_MS = 400_000;
const UPGRADE = ['cluster', 'upgrade', '--postgres', '18', '--yes'];
const ROLLBACK = ['cluster', 'upgrade', '--rollback', '--yes'];

let cluster: TestCluster;
afterEach(() => cluster.destroy());

async function start(...options: string[]): Promise<void> {
  cluster = await TestCluster.prepare();
  const archive = ['--backups-to', join(cluster.parent, 'archive')];
  expectSuccess(await cluster.up('--postgres', '17', '--replicas', '1', ...archive, ...options));
  await query('CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (0)');
}

async function query(sql: string, url: string = cluster.url): Promise<unknown> {
  const client = new pg.Client({ connectionString: url });
  await client.connect();
  const { rows = [] } = await client.query({ text: sql, rowMode: 'array' }).finally(() => client.end());
  return rows[0]?.[0];
}

const VERSION_AND_ROWS = "SELECT current_setting('server_version_num')::int / 10000 || ' ' || count(*) FROM t";

function readStep(): UpgradeStep | null {
  return JSON.parse(readFileSync(join(cluster.data, 'state.json'), 'utf8')).state.upgrade?.step ?? null;
}

/** Returns a moment after the newest base backup and all commits so far, once the archive covers it. */
async function awaitRestorableMoment(): Promise<string> {
  await cluster.waitForStatus('a base backup', ({ archive }) => (archive?.backups ?? 0) > 0);
  const atMs = Date.now() + 1;
  await cluster.waitForStatus('archived WAL', ({ archive }) => (archive?.newestAtMs ?? 0) > atMs);
  return new Date(atMs).toISOString();
}

async function queryFork(at: string): Promise<unknown> {
  const fork = await TestCluster.prepare();
  try {
    expectSuccess(await cluster.command('fork', '--at', at, '--into', fork.data));
    return await query(VERSION_AND_ROWS, (await fork.command('url')).stdout.trim());
  } finally {
    await fork.destroy();
  }
}

describe.runIf(has('micromamba'))('a major upgrade', { timeout: TIMEOUT_MS }, () => {
  it('keeps clients, rows, settings and the archive, and can be rolled back', async () => {
    await start('--provider', 'conda');
    expectSuccess(await cluster.command('config', 'set', 'work_mem', '7MB'));
    const before = await awaitRestorableMoment();
    const writer = cluster.client();
    await writer.connect();
    let [rows, isWriting] = [1, true];
    const writing = (async () => {
      for (; isWriting; rows++) {
        await writer.query('INSERT INTO t VALUES ($1)', [rows]);
        expect((await writer.query('SELECT max(id) FROM t')).rows).toEqual([{ max: rows }]);
      }
    })();
    const upgrading = cluster.command(...UPGRADE).finally(() => {
      isWriting = false;
    });
    expectSuccess((await Promise.all([upgrading, writing]))[0]);
    await until('a read on the new replica', async () => {
      await writer.query('SELECT max(id) FROM t');
      return JSON.stringify((await writer.query('SHOW understudy.last_route')).rows).includes('n2') || null;
    });
    await writer.end();
    expect(await query(VERSION_AND_ROWS)).toBe(`18 ${rows}`);
    expect(await query('SHOW work_mem')).toBe('7MB');
    expect((await cluster.waitUntilHealthy()).durability.protected).toBe(true);
    const after = await awaitRestorableMoment();
    expect(await queryFork(before)).toBe('17 1');
    expect((await cluster.command('restore', '--to', before, '--yes')).stderr).toContain('major upgrade');
    await query('DELETE FROM t');
    expectSuccess(await cluster.command('restore', '--to', after, '--yes'));
    expect(await query(VERSION_AND_ROWS)).toBe(`18 ${rows}`);

    await query('INSERT INTO t VALUES (-1)');
    expectSuccess(await cluster.command(...ROLLBACK));
    expect(await query('SELECT min(id) FROM t')).toBe(0);
    await query('DELETE FROM t WHERE id > 1');
    expect(await queryFork(await awaitRestorableMoment())).toBe('17 2');
    expect(await queryFork(after)).toBe(`18 ${rows}`);
  });

  it('refuses without changing anything', async () => {
    await start('--provider', 'conda');
    const { members } = await cluster.status();
    for (const [sql, undo, message] of [
      ['CREATE TABLE r (p regproc)', 'DROP TABLE r', 'public.r.p'],
      [
        "SELECT pg_create_logical_replication_slot('s', 'pgoutput')",
        "SELECT pg_drop_replication_slot('s')",
        'slots: s',
      ],
    ] as const) {
      await query(sql);
      expect(await cluster.command(...UPGRADE)).toMatchObject({ code: 6, stderr: expect.stringContaining(message) });
      await query(undo);
    }
    expect((await cluster.command(...ROLLBACK)).code).toBe(6);
    expectSuccess(await cluster.command(...UPGRADE, '--dry-run'));
    expect(existsSync(join(cluster.data, 'members/n1/upgrade'))).toBe(false);
    const pids = (list: typeof members): unknown => list.map(({ postmasterPid }) => postmasterPid);
    expect(pids((await cluster.status()).members)).toEqual(pids(members));
  });

  it('keeps the old version if pg_upgrade fails on a view that was created after the rehearsal', async () => {
    await start('--provider', 'conda');
    const client = new pg.Client((await cluster.command('url', '--role', 'primary')).stdout.trim());
    await client.connect();
    // The rehearsal reads template1 first, and then waits for this lock.
    await client.query('BEGIN; LOCK t');
    const upgrading = cluster.command(...UPGRADE);
    await until('the dump waits', () => query('SELECT true FROM pg_locks WHERE NOT granted').then(Boolean));
    await query(
      'CREATE VIEW v AS SELECT wal_write FROM pg_stat_wal',
      Object.assign(new URL(cluster.url), { pathname: '/template1' }).href,
    );
    await client.end();
    expect(await upgrading).toMatchObject({ code: 1, stderr: expect.stringContaining('wal_write') });
    await cluster.waitUntilHealthy();
    expect(await query(VERSION_AND_ROWS)).toBe('17 1');
  });

  it('refuses an index whose collation has another version in the new programs', async () => {
    await start('--provider', 'embedded');
    await query('CREATE TABLE words (word text COLLATE "en-x-icu" PRIMARY KEY)');
    expect(await cluster.command(...UPGRADE)).toMatchObject({ code: 6, stderr: expect.stringContaining('words_pkey') });
  });

  it('gives up if a logical slot is created after the check', async () => {
    cluster = await TestCluster.prepare();
    writeFileSync(join(cluster.parent, 'understudy.yaml'), 'failover:\n  drainTimeoutMs: 60000\n');
    expectSuccess(await cluster.up('--provider', 'conda', '--postgres', '15', '--replicas', '0'));
    const client = cluster.client();
    await client.connect();
    await client.query('BEGIN; SELECT pg_advisory_xact_lock(1)');
    const upgrading = cluster.command(...UPGRADE);
    await until('the step drain', () => readStep() === 'drain');
    await client.query("SELECT pg_create_logical_replication_slot('late', 'pgoutput')");
    await client.query('COMMIT').finally(() => client.end());
    expect(await upgrading).toMatchObject({ code: 1, stderr: expect.stringContaining('slots: late') });
    await cluster.waitUntilHealthy();
    expect(await query('SELECT slot_name FROM pg_replication_slots WHERE database IS NOT NULL')).toBe('late');
  });

  it('ignores timeouts, keeps a linked pg_wal and unlogged rows, and rolls back after a failover', async () => {
    await start('--provider', 'conda');
    await query('CREATE UNLOGGED TABLE u AS SELECT 1 AS n');
    await query('CREATE DATABASE strict');
    // The ANALYZE of this table divides by zero if a timeout is in effect.
    await query(
      `CREATE FUNCTION untimed(int) RETURNS int IMMUTABLE LANGUAGE sql
         RETURN $1 / (current_setting('statement_timeout') = '0' AND current_setting('transaction_timeout') = '0')::int;
       CREATE TABLE s AS SELECT 1 AS n; CREATE STATISTICS ON untimed(n) FROM s`,
      Object.assign(new URL(cluster.url), { pathname: '/strict' }).href,
    );
    for (const name of ['statement', 'transaction']) await query(`ALTER DATABASE strict SET ${name}_timeout = '1s'`);
    expectSuccess(await cluster.command('down'));
    const [link, location] = [join(cluster.data, 'members/n1/data/pg_wal'), join(cluster.parent, 'wal')];
    renameSync(link, location);
    symlinkSync(location, link);
    expectSuccess(await cluster.up());
    expectSuccess(await cluster.command(...UPGRADE));
    expect(realpathSync(link)).toBe(realpathSync(location));
    expect(await query('SELECT n FROM u')).toBe(1);
    const { primary, members } = await cluster.waitUntilHealthy();
    process.kill(members.find(({ id }) => id === primary)!.postmasterPid!, 'SIGKILL');
    await cluster.waitForStatus('a failover', status => status.primary !== primary && status.verdict === 'healthy');
    expectSuccess(await cluster.command(...ROLLBACK));
    expect(await query(VERSION_AND_ROWS)).toBe('17 1');
    expect(realpathSync(link)).toBe(realpathSync(location));
  });

  it('takes the programs from elsewhere for the npm build, and keeps whenAlone: block', async () => {
    cluster = await TestCluster.prepare();
    writeFileSync(join(cluster.parent, 'understudy.yaml'), 'whenAlone: block\n');
    expectSuccess(await cluster.up('--provider', 'embedded', '--postgres', '17', '--replicas', '1'));
    await query("CREATE TABLE t (id int); SELECT lo_from_bytea(7, 'kept')");
    // conda-forge's releases may be older than npm's. The check must then refuse, instead of pg_upgrade failing later.
    const { code, stderr } = await cluster.command(...UPGRADE);
    if (code !== 0) {
      expect([code, stderr]).toEqual([6, expect.stringContaining('later minor release')]);
      await query('DROP TABLE t');
      expectSuccess(await cluster.command(...UPGRADE));
    }
    expect((await cluster.command('status')).stdout).toContain('warning The upgrade to PostgreSQL 18 is not confirmed');
    expectSuccess(await cluster.command('cluster', 'upgrade', '--confirm', '--yes'));
    expect((await cluster.status()).majorUpgrade?.step).toBe('confirmed');
    expect(await query("SELECT current_setting('server_version') || encode(lo_get(7), 'escape')")).toMatch(
      /^18.*kept$/,
    );
    expect(existsSync(join(cluster.data, 'members/n2/data.before-upgrade'))).toBe(false);
  });

  it('copies the data of a cluster without replicas, and rolls back to the original', async () => {
    await start('--provider', 'conda', '--replicas', '0');
    expectSuccess(await cluster.command(...UPGRADE));
    await query('DELETE FROM t; CHECKPOINT');
    const previous = join(cluster.data, 'members/n1/data.before-upgrade');
    renameSync(previous, `${previous}.away`);
    expect((await cluster.command(...ROLLBACK)).stderr).toContain('is gone');
    expect(await query(VERSION_AND_ROWS)).toBe('18 0');
    renameSync(`${previous}.away`, previous);
    expectSuccess(await cluster.command(...ROLLBACK));
    expect(await query(VERSION_AND_ROWS)).toBe('17 1');
  });

  /** Runs the command, and kills the supervisor at a step, or once a file exists in the primary's directory. */
  async function killAt(moment: string, command: string[]): Promise<void> {
    const { supervisorPid, primary } = await cluster.waitForStatus(
      'no work',
      s => s.ready && !s.majorUpgrade?.pending.length,
    );
    let hasEnded = false;
    const running = cluster.command(...command).finally(() => {
      hasEnded = true;
    });
    await until(
      moment,
      () => hasEnded || readStep() === moment || existsSync(join(cluster.memberDirectory(primary!), moment)),
    );
    expect(hasEnded, moment).toBe(false);
    process.kill(supervisorPid, 'SIGKILL');
    await running;
    await cluster.waitForStatus('another supervisor', s => s.supervisorPid !== supervisorPid && s.ready);
  }

  it('goes back if the supervisor is killed during the conversion', async () => {
    await start('--provider', 'conda');
    await query('CREATE UNLOGGED TABLE u AS SELECT 1 AS n');
    for (const moment of ['convert', 'data/global/pg_control.old']) {
      await killAt(moment, UPGRADE);
      expect([await query(VERSION_AND_ROWS), await query('TABLE u')], moment).toEqual(['17 1', 1]);
    }
  });

  it.each([
    ['check', 'roll-back'],
    ['upgraded', 'rolled-back'],
    ['data.before-upgrade', 'data.before-rollback-6'],
  ])('finishes if the supervisor is killed at %s, and in the rollback at %s', async (first, second) => {
    await start('--provider', 'conda');
    await killAt(first, UPGRADE);
    expectSuccess(await cluster.command(...UPGRADE));
    await query('INSERT INTO t VALUES (1)');
    expect(await query(VERSION_AND_ROWS)).toBe('18 2');
    await killAt(second, ROLLBACK);
    expectSuccess(await cluster.command(...ROLLBACK));
    expect(await query(VERSION_AND_ROWS)).toBe('17 1');
  });
});
