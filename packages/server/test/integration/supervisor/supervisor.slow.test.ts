import { chmodSync, existsSync, mkdtempSync, readFileSync, renameSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { UnderstudyError } from '@understudy/core/cluster';
import { listServerProcesses } from '@understudy/os';
import pg from 'pg';
import { afterAll, beforeAll, beforeEach, describe, expect, onTestFinished, test } from 'vitest';
import { freePort } from '../../../../../test/support/free-port.ts';
import { signalAll } from '../../../../../test/support/freeze.ts';
import { RELAXED_TIMEOUTS } from '../../../../../test/support/relaxed-timeouts.ts';
import { until } from '../../../../../test/support/wait.ts';
import { Archive } from '../../../../archive/src/archive.ts';
import { openArchiveStorage } from '../../../../archive/src/storage/open.ts';
import { findLockHolderPid, lockDirectory } from '../../../src/cluster-dir/lock.ts';
import { type ClusterPaths, clusterPaths, memberDirectory } from '../../../src/cluster-dir/paths.ts';
import { prepareNewOrExistingCluster } from '../../../src/provision/prepare-cluster.ts';
import { loadSettings } from '../../../src/settings/load.ts';
import { startSupervisor } from '../../../src/supervisor/start-supervisor.ts';
import { type Supervisor } from '../../../src/supervisor/supervisor.ts';

const root = mkdtempSync(join(tmpdir(), 'understudy-test-'));
chmodSync(root, 0o711);
const configPath = join(root, 'relaxed.yaml');
writeFileSync(configPath, JSON.stringify({ failover: RELAXED_TIMEOUTS }));
afterAll(() => rmSync(root, { recursive: true, force: true }));

let paths: ClusterPaths;
let flags: Record<string, unknown>;

async function newDirectory(): Promise<void> {
  const data = join(mkdtempSync(join(root, 'case-')), 'data');
  chmodSync(join(data, '..'), 0o711);
  paths = clusterPaths(data);
  flags = {
    data,
    replicas: 1,
    port: await freePort(),
    httpPort: await freePort(),
    memberPort: await freePort(),
  };
}

const settings = (change: Record<string, unknown> = {}) =>
  loadSettings({ flags: { ...flags, ...change }, env: {}, cwd: root, command: 'up', configPath });

async function start(): Promise<Supervisor> {
  const { supervisor } = await startSupervisor(await settings(), paths.root, '0.0.0', {
    origin: null,
    progress: () => undefined,
  });
  onTestFinished(() => supervisor.stop());
  return supervisor;
}

async function countServerProcesses(...ids: readonly string[]): Promise<number> {
  const found = await Promise.all(ids.map(id => listServerProcesses(join(memberDirectory(paths, id), 'data'))));
  return found.flat().length;
}

/** Checks what must hold after every stop: no processes, no lock and no runtime file. */
async function expectNothingLeft(): Promise<void> {
  expect(await countServerProcesses('n1', 'n2', 'n3')).toBe(0);
  expect(findLockHolderPid(paths.lock)).toBeNull();
  expect(existsSync(paths.runtimeFile)).toBe(false);
}

// Each test starts the cluster that the previous test left behind.
describe('a supervisor', () => {
  beforeAll(newDirectory);

  test('that is stopped during a clone leaves nothing running, and the next one finishes the clone', async () => {
    await (await start()).stop();
    rmSync(memberDirectory(paths, 'n2'), { recursive: true });
    const first = await start();
    await until(
      'a copy in progress',
      async () => first.operator.eventsAfter(0, 1000).some(({ kind }) => kind === 'clone-started'),
      60_000,
    );
    await Promise.all([first.stop(), first.stop()]);
    expect(await first.whenStopped).toBe(0);
    await expectNothingLeft();
    const second = await start();
    expect((await second.whenHealthy(60_000)).verdict).toBe('healthy');
    await second.stop();
    await expectNothingLeft();
  });

  test('stops a server whose agent was dead when the stop began', async () => {
    const supervisor = await start();
    const { members } = await supervisor.whenHealthy(60_000);
    for (const { agentPid } of members) process.kill(agentPid!, 'SIGKILL');
    await until('the agents have exited', async () =>
      supervisor.status().members.every((m, i) => m.agentPid !== members[i]!.agentPid),
    );
    await supervisor.stop();
    await expectNothingLeft();
  });

  test('reuses a member name only after the previous member is completely removed', async () => {
    const supervisor = await start();
    await supervisor.whenHealthy(60_000);
    for (let round = 0; round < 2; round++) {
      await supervisor.operator.perform({ kind: 'remove-replica', id: 'n2' }, 60_000);
      expect(await supervisor.operator.perform({ kind: 'add-replica' }, 60_000)).toMatchObject({ member: 'n2' });
      expect((await supervisor.whenHealthy(60_000)).members.map(m => m.id)).toEqual(['n1', 'n2']);
      expect(existsSync(join(memberDirectory(paths, 'n2'), 'data', 'PG_VERSION'))).toBe(true);
    }
  });

  test('gives different ports to two replicas that are added concurrently', async () => {
    const supervisor = await start();
    await supervisor.whenHealthy(60_000);
    const add = () => supervisor.operator.perform({ kind: 'add-replica' }, 60_000);
    const added = await Promise.all([add(), add()]);
    expect(new Set(added.map(({ member }) => member)).size).toBe(2);
    const { members } = supervisor.status();
    expect(new Set(members.map(m => m.port)).size).toBe(4);
  });
});

test('a replica that accepts no connections when its primary is lost takes over with every acknowledged commit', async () => {
  await newDirectory();
  const supervisor = await start();
  await supervisor.whenHealthy(60_000);
  const postmasterOf = (id: string): number => supervisor.status().members.find(m => m.id === id)!.postmasterPid!;
  const open = async (role: 'primary' | 'replica'): Promise<pg.Client> => {
    const client = new pg.Client(supervisor.operator.url(role));
    client.on('error', () => undefined);
    await client.connect();
    return client;
  };
  const [writer, other, replica] = [await open('primary'), await open('primary'), await open('replica')];
  await other.query('CREATE TABLE t (i int)');
  // Use more subtransactions than PostgreSQL caches. A replica that starts from a checkpoint inside this transaction
  // accepts no connections until it ends.
  await writer.query(
    `BEGIN; ${Array.from({ length: 70 }, (_, i) => `SAVEPOINT s${i}; INSERT INTO t VALUES (-1)`).join('; ')}`,
  );
  await other.query('CHECKPOINT');
  const { rows } = await other.query('SELECT pg_current_wal_flush_lsn() AS lsn');
  const hasReplayed = async () =>
    (await replica.query('SELECT pg_last_wal_replay_lsn() >= $1 AS yes', [rows[0].lsn])).rows[0].yes;
  await until('n2 has replayed the checkpoint', hasReplayed);
  await replica.query('CHECKPOINT');
  process.kill(postmasterOf('n2'), 'SIGKILL');
  const isClosed = async () =>
    supervisor.status().members.some(m => m.id === 'n2' && m.detail?.startsWith('closed until'));
  await until('n2 is closed', isClosed);
  await other.query('INSERT INTO t VALUES (1)');

  const lost = join(memberDirectory(paths, 'n1'), 'data');
  const postmaster = postmasterOf('n1');
  renameSync(lost, `${lost}.lost`);
  signalAll([postmaster], 'SIGKILL');
  await until('n2 is the primary', async () => supervisor.status().primary === 'n2', 60_000);
  const after = await open('primary');
  expect((await after.query('SELECT i FROM t')).rows).toEqual([{ i: 1 }]);
  await Promise.all([writer, other, replica, after].map(client => client.end().catch(() => undefined)));
});

describe('a cluster directory', () => {
  beforeEach(newDirectory);

  test('that another supervisor has locked is not touched, even with different ports', async () => {
    const cluster = await prepareNewOrExistingCluster(await settings(), paths.root);
    const before = readFileSync(paths.marker, 'utf8');
    const again = prepareNewOrExistingCluster(await settings({ port: await freePort() }), paths.root);
    await expect(again).rejects.toMatchObject({ code: 'already-running', details: { pid: process.pid } });
    expect(readFileSync(paths.marker, 'utf8')).toBe(before);
    expect(findLockHolderPid(paths.lock)).toBe(process.pid);
    await cluster.lock.release();
  });

  test('is read only while its lock is held', async () => {
    const first = await prepareNewOrExistingCluster(await settings(), paths.root);
    await first.lock.release();
    const lock = await lockDirectory(paths.lock);
    await expect(prepareNewOrExistingCluster(await settings(), paths.root)).rejects.toThrow(UnderstudyError);
    const { revision, state } = first.store.current;
    await first.store.compareAndSwap(revision, { ...state, paused: { atMs: 1 } });
    await lock.release();
    const second = await prepareNewOrExistingCluster(await settings(), paths.root);
    expect(second.store.current).toEqual(first.store.current);
    expect([first.isNewCluster, second.isNewCluster]).toEqual([true, false]);
    expect(second.secrets).toEqual(first.secrets);
    await second.lock.release();
  });

  test('can be traversed by the PostgreSQL account and keeps its secrets private, under any umask', async () => {
    const umask = process.umask(0o077);
    try {
      const cluster = await prepareNewOrExistingCluster(await settings(), paths.root);
      await cluster.lock.release();
    } finally {
      process.umask(umask);
    }
    const mode = (path: string): string => (statSync(path).mode & 0o777).toString(8);
    expect([paths.root, paths.members, paths.run, paths.log].map(mode)).toEqual(['711', '711', '711', '711']);
    expect([paths.secrets, paths.state].map(mode)).toEqual(['600', '600']);
  });

  test('with an unfinished import does not become an empty cluster', async () => {
    // An archive whose base backup has a record but no data.
    const directory = mkdtempSync(join(root, 'backup-'));
    const owner = { schema: 1, id: 'a', cluster: 'main', systemId: '1', segmentBytes: 1 << 20 } as const;
    const archive = await Archive.openOrCreate(await openArchiveStorage(directory, null), owner, true);
    const id = '19700101T000000.000Z';
    const record = {
      schema: 1,
      id,
      sequence: 1,
      from: 'n1',
      bytes: 1,
      storedBytes: 1,
      files: 1,
      serverVersion: '18.0',
      timeline: 1,
      startLsn: '0/28',
      endLsn: '0/40',
      endedAtMs: 1,
      pieces: [`base/${id}/lost.gz`],
    };
    await archive.storage.create(`base/${id}/backup.json`, Buffer.from(JSON.stringify(record)));
    await archive.putWal({ timeline: 1, startLsn: 0n, endLsn: 64n }, Buffer.alloc(64));
    await archive.writePosition({ timeline: 1, lsn: 64n, history: [], atMs: 1, sinceLsn: 0n });
    const restoring = prepareNewOrExistingCluster(await settings(), paths.root, {
      origin: { kind: 'archive', from: directory, keyFile: null, target: { kind: 'newest' } },
      progress: () => undefined,
    });
    await expect(restoring).rejects.toThrow(/lost\.gz is missing/);
    await expect(prepareNewOrExistingCluster(await settings(), paths.root)).rejects.toMatchObject({
      code: 'copy-unfinished',
      details: { server: directory },
    });
    expect(existsSync(paths.state)).toBe(false);
  });

  test('is not created when a port of the new cluster is in use', async () => {
    const holder = await prepareNewOrExistingCluster(await settings(), paths.root);
    await holder.lock.release();
    const elsewhere = clusterPaths(join(root, 'never-made'));
    const server = (await import('node:net')).createServer();
    await new Promise<void>(resolve => server.listen(Number(flags['port']), '127.0.0.1', resolve));
    onTestFinished(() => void server.close());
    await expect(
      prepareNewOrExistingCluster(await settings({ data: elsewhere.root }), elsewhere.root),
    ).rejects.toMatchObject({
      code: 'port-taken',
    });
    expect(existsSync(elsewhere.root)).toBe(false);
  });
});

describe('a hung router', () => {
  beforeAll(newDirectory);

  test('is reported, killed and replaced', async () => {
    const supervisor = await start();
    await until('a healthy cluster', async () => supervisor.status().ready, 60_000);
    const { router, endpoints } = supervisor.status();
    process.kill(router.pid!, 'SIGSTOP');
    await until('a failing check', async () => (await fetch(`${endpoints.http}/health`)).status === 503, 60_000);
    expect(supervisor.status()).toMatchObject({ verdict: 'degraded', router: { outages: [expect.any(String)] } });
    await until('a new router', async () => supervisor.status().ready, 60_000);
    expect(supervisor.status().router.pid).not.toBe(router.pid);
    const client = new pg.Client(supervisor.operator.url('router'));
    await client.connect();
    expect((await client.query('select 1 as one')).rows).toEqual([{ one: 1 }]);
    await client.end();
  });
});
