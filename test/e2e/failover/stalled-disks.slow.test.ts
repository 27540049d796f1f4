// Each file system of a one-machine cluster stalls in turn, and then all at once.

import { execFileSync } from 'node:child_process';
import { chownSync, mkdirSync, readFileSync, rmSync, statSync, symlinkSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import type { ClusterEvent } from '@understudy/core/cluster';
import pg from 'pg';
import { afterAll, afterEach, beforeAll, beforeEach, describe, expect, it, vi } from 'vitest';
import type { StatusDocument } from '../../../packages/server/src/api/types.ts';
import { hasLoopDisks, LoopDisk } from '../../chaos/loop-disk.ts';
import { primaryOf, TestCluster } from '../../support/cluster.ts';
import { expectSuccess } from '../../support/program.ts';
import { until } from '../../support/wait.ts';

describe.runIf(hasLoopDisks())('stalled disks', () => {
  let cluster: TestCluster;
  let pool: pg.Pool;
  let before: StatusDocument;
  let lastEventId: number;
  /** `root` holds the state and Understudy's logs. The others belong to n1. */
  let disks: Record<'root' | 'data' | 'wal' | 'tablespace', LoopDisk>;

  const events = (): readonly ClusterEvent[] =>
    readFileSync(join(cluster.data, 'events.jsonl'), 'utf8')
      .trim()
      .split('\n')
      .map(line => JSON.parse(line) as ClusterEvent);
  const newEvents = (kinds: RegExp): readonly string[] =>
    events()
      .filter(({ id, kind }) => id > lastEventId && kinds.test(kind))
      .map(({ message }) => message);
  const write = (): Promise<unknown> => pool.query('insert into notes values (1)');
  const thawAll = async (): Promise<void> => {
    for (const disk of Object.values(disks)) await disk.thaw();
  };
  const makePrimary = async (id: string): Promise<void> => {
    if ((await cluster.waitUntilHealthy()).primary !== id)
      expectSuccess(await cluster.command('switchover', '--to', id, '--yes'));
    before = await cluster.waitUntilHealthy();
    lastEventId = events().at(-1)!.id;
  };

  beforeAll(async () => {
    cluster = await TestCluster.prepare();
    const root = await new LoopDisk(cluster.data).create();
    const [wal, tablespace] = [
      await new LoopDisk(join(cluster.parent, 'wal')).create(),
      await new LoopDisk(join(cluster.parent, 'space')).create(),
    ];
    expectSuccess(await cluster.up('--replicas', '0'));
    const member = join(cluster.data, 'members', 'n1');
    const location = join(tablespace.path, 'location');
    const { uid, gid } = statSync(join(member, 'data'));
    mkdirSync(location, { mode: 0o700 });
    chownSync(location, uid, gid);
    pool = cluster.pool(2);
    await pool.query(`create tablespace other location '${location}'`);
    await pool.query('create table notes (n int)');
    expectSuccess(await cluster.command('down'));
    execFileSync('mv', [join(member, 'data', 'pg_wal'), wal.path]);
    symlinkSync(join(wal.path, 'pg_wal'), join(member, 'data', 'pg_wal'));
    execFileSync('mv', [member, cluster.parent]);
    disks = { data: await new LoopDisk(member, join(cluster.parent, 'member.img')).create(), root, wal, tablespace };
    execFileSync('cp', ['-a', `${cluster.parent}/n1/.`, member]);
    vi.stubEnv('NODE_OPTIONS', `--require ${fileURLToPath(new URL('./trace-blocking-calls.cjs', import.meta.url))}`);
    vi.stubEnv('BLOCKING_CALLS_FILE', join(cluster.parent, 'blocking-calls'));
    expectSuccess(await cluster.up());
    vi.unstubAllEnvs();
    for (let i = 0; i < 2; i++) expectSuccess(await cluster.command('replica', 'add'));
  });
  beforeEach(() => makePrimary('n1'));
  afterEach(thawAll);
  afterAll(async () => {
    await pool.end();
    await cluster.command('down');
    for (const disk of Object.values(disks)) await disk.remove();
    await cluster.destroy();
  });

  it.each(['data', 'wal', 'tablespace'] as const)(
    'a primary whose %s disk stalls is replaced, and rejoins without a copy',
    async name => {
      await write();
      const trace = join(cluster.parent, 'blocking-calls');
      writeFileSync(trace, '');
      await disks[name].freeze();
      await write();
      await cluster.waitForStatus(
        'another primary, and the cause',
        ({ primary, summary }) =>
          primary !== null && primary !== 'n1' && summary.includes('n1 is unable to write to its disk'),
      );
      await write();
      expect.soft(readFileSync(trace, 'utf8')).toBe('');
      rmSync(trace);
      await thawAll();
      expect((await cluster.waitUntilHealthy()).term).toBe(before.term + 1);
      expect(newEvents(/^clone/)).toEqual([]);
    },
  );

  it('a stalled replica is reported, and blocks neither commits nor a failover', async () => {
    await makePrimary('n2');
    await disks.wal.freeze();
    await cluster.waitForStatus(
      'n1 outside the cohort',
      ({ alarms, durability }) =>
        alarms.some(({ code }) => code === 'replica-failing') && !durability.cohort.includes('n1'),
    );
    await write();
    process.kill(before.members.find(({ id }) => id === 'n2')!.postmasterPid!, 'SIGKILL');
    await cluster.waitForStatus('n3 as the primary', ({ primary }) => primary === 'n3');
    await write();
    await thawAll();
    await cluster.waitUntilHealthy();
    expect(newEvents(/^clone/)).toEqual([]);
  });

  it('nothing is killed or replaced when all disks stall together', async () => {
    // An agent that is still changing the synchronous standbys would decide nothing.
    const standbys = `select from pg_stat_replication where sync_state = 'quorum'`;
    await until('two standbys', async () => (await pool.query(standbys)).rowCount === 2);
    await cluster.waitForStatus('idle agents', ({ members }) => members.every(({ detail }) => detail === null));
    for (const disk of Object.values(disks)) await disk.freeze();
    const written = write();
    await cluster.waitForStatus(
      'three alarms',
      ({ alarms }) => alarms.filter(({ code }) => code.endsWith('-failing')).length === 3,
    );
    await thawAll();
    await written;
    const after = await cluster.waitUntilHealthy();
    expect(newEvents(/term-raised|server-fenced|agent-exited/)).toEqual([]);
    expect(after.members.map(member => member.postmasterPid)).toEqual(
      before.members.map(member => member.postmasterPid),
    );
  });

  it('a primary whose agent has stopped with its disk is replaced', async () => {
    const agentPid = primaryOf(before).agentPid!;
    process.kill(agentPid, 'SIGSTOP');
    await disks.wal.freeze();
    await write().finally(() => process.kill(agentPid, 'SIGCONT'));
    expect((await cluster.status()).term).toBe(before.term + 1);
  });

  it('a primary is replaced if a stuck process keeps its WAL from being flushed', async () => {
    const url = new URL(cluster.url);
    url.port = String(primaryOf(before).port);
    const direct = new pg.Client(url.href).on('error', () => undefined);
    await direct.connect();
    const { pid } = (await direct.query('select pg_backend_pid() as pid')).rows[0];
    // The backend holds WALWriteLock during commit_delay, and is stopped while it does.
    await direct.query('set commit_delay = 100000; set commit_siblings = 0');
    direct.query(`do $$ begin loop insert into notes values (2); commit; end loop; end $$`).catch(() => undefined);
    await until('a backend that is stopped in its sleep', async () => {
      process.kill(pid, 'SIGCONT');
      if (!readFileSync(`/proc/${pid}/wchan`, 'utf8').includes('nanosleep')) return null;
      process.kill(pid, 'SIGSTOP');
      const unflushed = await pool.query('select where pg_current_wal_insert_lsn() > pg_current_wal_flush_lsn()');
      return unflushed.rowCount === 1 || null;
    });
    await write();
    expect((await cluster.status()).term).toBe(before.term + 1);
  });

  it('a primary without synchronous standbys is replaced too', async () => {
    expectSuccess(await cluster.command('down'));
    expectSuccess(await cluster.up('--durability', 'async'));
    await cluster.waitForStatus('asynchronous commits', ({ durability }) => durability.acks === 0);
    await makePrimary('n1');
    await disks.data.freeze();
    await cluster.waitForStatus('another primary', ({ primary }) => primary !== null && primary !== 'n1');
    await write();
    await thawAll();
    await cluster.waitUntilHealthy();
  });
});
