import { readdirSync } from 'node:fs';
import { join } from 'node:path';
import pg from 'pg';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { parseLsn } from '../../../packages/core/src/cluster/lsn.ts';
import type { StatusDocument } from '../../../packages/server/src/api/types.ts';
import { primaryOf, TestCluster } from '../../support/cluster.ts';
import { until } from '../../support/wait.ts';

/** Returns the connection string with which another cluster follows this cluster's servers. */
function toConninfo({ members }: StatusDocument): string {
  return `host=${members.map(({ host }) => host).join(',')} port=${members.map(({ port }) => port).join(',')}`;
}

function pidOf({ members }: StatusDocument, id: string | null | undefined): number {
  const pid = members.find(member => member.id === id)?.postmasterPid;
  if (!pid) throw new Error(`${id} does not run`);
  return pid;
}

const timelineOf = ({ members }: StatusDocument, id: string | null): number | null =>
  members.find(member => member.id === id)?.timeline ?? null;

async function runQueries<T extends pg.QueryResultRow>(
  cluster: TestCluster,
  ...texts: readonly string[]
): Promise<readonly T[]> {
  const client = cluster.client();
  await client.connect();
  try {
    let rows: readonly T[] = [];
    for (const text of texts) rows = (await client.query<T>(text)).rows;
    return rows;
  } finally {
    await client.end();
  }
}

/**
 * Waits until every member of `follower` has replayed the current WAL of `followed`, because any of them may serve a
 * read.
 */
async function waitForCatchUp(follower: TestCluster, followed: TestCluster): Promise<void> {
  const [end] = await runQueries<{ lsn: string }>(
    followed,
    '/* understudy:primary */ select pg_current_wal_flush_lsn() as lsn',
  );
  const { timeline } = primaryOf(await followed.waitUntilHealthy());
  await follower.waitForStatus('all replayed', ({ members }) =>
    members.every(m => m.timeline === timeline && parseLsn(m.replayLsn ?? '0/0') >= parseLsn(end!.lsn)),
  );
}

/** Inserts consecutive numbers, one per statement, and tracks the last one that was acknowledged. */
class Writer {
  readonly #pool: pg.Pool;
  acknowledged = 0;
  readonly #end = new AbortController();
  readonly #done: Promise<void>;

  constructor(cluster: TestCluster) {
    this.#pool = cluster.pool(1);
    this.#done = this.#work();
  }

  async #work(): Promise<void> {
    for (let i = 1; !this.#end.signal.aborted; i++) {
      // Retry the same number until the insert is acknowledged.
      await until(`row ${i}`, async () => {
        const text = `insert into t values (${i}) on conflict do nothing`;
        return await this.#pool.query(text).then(
          () => true,
          () => null,
        );
      });
      this.acknowledged = i;
    }
  }

  async stop(): Promise<void> {
    this.#end.abort();
    await this.#done;
    await this.#pool.end();
  }
}

describe('a standby cluster', () => {
  let source: TestCluster;
  let standby: TestCluster;
  let secrets: string;
  const rowsOn = async (cluster: TestCluster): Promise<number> =>
    (await runQueries<{ n: number }>(cluster, 'select count(*)::int as n from t'))[0]!.n;

  beforeAll(async () => {
    source = await TestCluster.start({ replicas: 1 });
    standby = await TestCluster.prepare();
    secrets = join(source.data, 'secrets.json');
    await runQueries(source, 'create table t (i int primary key)');
  });
  afterAll(async () => {
    await source.destroy();
    await standby.destroy();
  });

  it('is not created for a source that cannot be followed', async () => {
    const of = toConninfo(await source.status());
    const noSecrets = await standby.up('--standby-of', of);
    expect([noSecrets.code, noSecrets.stderr]).toEqual([2, expect.stringContaining('--standby-secrets: is missing')]);
    const password = await standby.up('--standby-of', `${of} password=x`, '--standby-secrets', secrets);
    expect([password.code, password.stderr]).toEqual([2, expect.stringContaining('must not hold a password')]);
    const unreachable = await standby.up('--standby-of', 'host=127.0.0.1 port=1', '--standby-secrets', secrets);
    expect([unreachable.code, unreachable.stderr]).toEqual([
      1,
      expect.stringContaining('cannot replicate from any server of its source: 127.0.0.1:1'),
    ]);
    expect(readdirSync(standby.parent).filter(name => name === 'data')).toEqual([]);
  });

  it('is not created if an index would miss rows here', async () => {
    const collation = "create collation old (provider = icu, locale = 'en', version = '1')";
    await runQueries(source, collation, 'create table words (word text collate old primary key)');
    const up = await standby.up('--standby-of', toConninfo(await source.status()), '--standby-secrets', secrets);
    await runQueries(source, 'drop table words', 'drop collation old');
    expect([up.code, up.stderr]).toEqual([1, expect.stringContaining('words_pkey')]);
    expect(readdirSync(standby.parent)).not.toContain('data');
  });

  it('copies the source, serves its data, and rejects writes', async () => {
    const of = toConninfo(await source.status());
    const up = await standby.up(
      '--replicas',
      '1',
      '--consistency',
      'eventual',
      '--standby-of',
      of,
      '--standby-secrets',
      secrets,
    );
    expect(up).toMatchObject({ code: 0 });
    const status = await standby.waitForStatus(
      'a stream from the primary',
      s => s.verdict === 'healthy' && s.standby?.streamsFromRole === 'primary',
    );
    expect(status).toMatchObject({ primary: null, standby: { leader: 'n1' } });
    expect(status.members.map(({ role, standbyLeader }) => [role, standbyLeader])).toEqual([
      ['replica', true],
      ['replica', undefined],
    ]);
    const responses = await Promise.all(
      ['primary', 'replica', 'standby-leader'].map(path => fetch(`http://127.0.0.1:${standby.httpPort}/${path}`)),
    );
    expect(responses.map(response => response.status)).toEqual([503, 200, 200]);
    await runQueries(source, 'insert into t values (0)');
    await waitForCatchUp(standby, source);
    expect(await rowsOn(standby)).toBe(1);

    await expect(runQueries(standby, 'insert into t values (-1)')).rejects.toMatchObject({
      code: '25006',
      message: expect.stringContaining('its primary cluster is at 127.0.0.1:'),
    });
    for (const level of ['strong', 'session'])
      await expect(runQueries(standby, `set understudy.consistency = '${level}'`, 'select 1')).rejects.toMatchObject({
        code: '55000',
      });
    const levels = ["set understudy.consistency = 'bounded'", 'set understudy.max_lag_ms = 10000'];
    expect(await runQueries(standby, ...levels, 'select count(*)::int as n from t')).toEqual([{ n: 1 }]);
    expect(
      await runQueries(standby, "set timezone = 'Asia/Tokyo'", 'begin', "select current_setting('timezone') as zone"),
    ).toEqual([{ zone: 'Asia/Tokyo' }]);
    await expect(runQueries(standby, 'begin', 'insert into t values (-1)')).rejects.toMatchObject({ code: '25006' });
    const metrics = await (await fetch(`http://127.0.0.1:${standby.httpPort}/metrics`)).text();
    expect(metrics).toContain('understudy_standby_leader{member="n1"} 1');
  });

  it('refuses operations that need a primary, and is not promoted while its source accepts writes', async () => {
    const switchover = await standby.command('switchover');
    expect([switchover.code, switchover.stderr]).toEqual([
      6,
      expect.stringContaining('it has no primary, so there is no switchover'),
    ]);
    for (const flags of [['--dry-run'], ['--yes'], ['--accept-data-loss', '--yes']]) {
      const promote = await standby.command('standby', 'promote', ...flags);
      expect([promote.code, promote.stderr]).toEqual([
        6,
        expect.stringContaining('The source takes writes: its primary answers at'),
      ]);
    }
    const demote = await source.command(
      'standby',
      'demote',
      '--standby-of',
      toConninfo(await source.status()),
      '--yes',
    );
    expect([demote.code, demote.stderr]).toEqual([6, expect.stringContaining('is its own member')]);
  });

  it('follows a failover of its source, and replaces its standby leader when that dies', async () => {
    const writer = new Writer(source);
    try {
      const before = await source.waitUntilHealthy();
      await until('rows', async () => writer.acknowledged > 20);
      process.kill(primaryOf(before).postmasterPid!, 'SIGKILL');
      const after = await source.waitForStatus(
        'another primary',
        s => s.primary !== null && s.primary !== before.primary,
      );
      const timeline = timelineOf(after, after.primary);
      await standby.waitForStatus(
        'the new timeline everywhere',
        s => s.verdict === 'healthy' && s.members.every(m => m.timeline === timeline),
      );

      const beforeKill = await standby.status();
      const leader = beforeKill.standby?.leader ?? null;
      process.kill(pidOf(beforeKill, leader), 'SIGKILL');
      const next = await standby.waitForStatus(
        'another leader',
        s => s.standby?.leader != null && s.standby.leader !== leader,
      );
      expect(next.term).toBeGreaterThan(beforeKill.term);
      await standby.waitUntilHealthy();
    } finally {
      await writer.stop();
    }
    const rows = await rowsOn(source);
    expect(rows).toBe(writer.acknowledged + 1);
    await until('all rows on the standby', async () => (await rowsOn(standby)) === rows);
  });

  it('is promoted without data loss after a clean shutdown of its source', async () => {
    const rows = await rowsOn(source);
    await source.waitUntilHealthy();
    await standby.waitForStatus(
      'a stream from the primary',
      s => s.verdict === 'healthy' && s.standby?.streamsFromRole === 'primary',
    );
    expect((await source.command('down')).code).toBe(0);
    const promoted = await standby.command('standby', 'promote', '--yes');
    expect(promoted.code, promoted.stderr).toBe(0);
    expect(promoted.stdout).toContain('The WAL here ends with a clean shutdown of the source');
    const status = await standby.waitUntilHealthy();
    expect(status.standby).toBeUndefined();
    expect(status.durability).toMatchObject({ acks: 1, protected: true });
    expect(timelineOf(status, status.primary)).toBeGreaterThan(10);
    await runQueries(standby, 'insert into t values (1000000)');
    expect(await rowsOn(standby)).toBe(rows + 1);
  });

  it('the former source rejoins as its standby', async () => {
    const flag = await source.up('--standby-of', toConninfo(await standby.status()), '--standby-secrets', secrets);
    expect([flag.code, flag.stderr]).toEqual([6, expect.stringContaining('--standby-of only works for a new cluster')]);
    const demoted = await source.command(
      'standby',
      'demote',
      '--standby-of',
      toConninfo(await standby.status()),
      '--yes',
    );
    expect([demoted.code, demoted.stdout]).toEqual([0, expect.stringContaining('Start it with `understudy up`')]);
    expect((await source.up('--consistency', 'eventual')).code).toBe(0);
    await source.waitUntilHealthy();
    const rows = await rowsOn(standby);
    await until('the new row on the former source', async () => (await rowsOn(source)) === rows);
    await expect(runQueries(source, 'insert into t values (-2)')).rejects.toMatchObject({ code: '25006' });
  });

  it('needs --accept-data-loss to be promoted without its source, whose diverged WAL is saved when it rejoins', async () => {
    // The roles are swapped now: `source` is the standby cluster.
    const lost = await standby.status();
    expect(lost.primarySince).toMatchObject({ kind: 'promotion', isLossless: true });
    expect((await source.command('down')).code).toBe(0);
    await runQueries(standby, 'insert into t values (2000000)');
    expect((await standby.command('down')).code).toBe(0);
    expect((await source.up('--consistency', 'eventual')).code).toBe(0);
    expect((await source.status()).alarms).toMatchObject([{ code: 'source-unreachable' }]);
    const refused = await source.command('standby', 'promote', '--yes');
    expect([refused.code, refused.stderr]).toEqual([6, expect.stringContaining('its last writes may be missing')]);
    const promoted = await source.command('standby', 'promote', '--accept-data-loss', '--yes');
    expect([promoted.code, promoted.stdout]).toEqual([
      0,
      expect.stringContaining('MAKE SURE THAT THE SOURCE STAYS OFF'),
    ]);
    expect((await source.waitUntilHealthy()).primarySince).toMatchObject({ kind: 'promotion', isLossless: false });
    await runQueries(source, 'insert into t values (3000000)');

    const demote = ['standby', 'demote', '--standby-of', toConninfo(await source.status()), '--yes'] as const;
    expect(await standby.command(...demote)).toMatchObject({
      code: 6,
      stderr: expect.stringContaining('a transaction committed here'),
    });
    expect(await standby.command(...demote, '--accept-data-loss')).toMatchObject({
      code: 0,
      stdout: expect.stringContaining('LOST'),
    });
    expect((await standby.up('--consistency', 'eventual')).code).toBe(0);
    await standby.waitUntilHealthy();
    await waitForCatchUp(standby, source);
    const kept = lost.members.flatMap(({ id }) => {
      try {
        return readdirSync(join(standby.data, 'members', id, 'diverged'));
      } catch {
        return [];
      }
    });
    expect(kept).not.toEqual([]);
    expect(await rowsOn(standby)).toBe(await rowsOn(source));
    expect(await runQueries(standby, 'select i from t where i >= 1000000 order by i')).toEqual([
      { i: 1_000_000 },
      { i: 3_000_000 },
    ]);
  });
});
