import { afterAll, beforeAll, expect, test } from 'vitest';
import {
  connect,
  createSandbox,
  type Sandbox,
  sql,
  startPrimary,
  type TestMember,
} from '../../../../test/support/postgres-fixture.ts';
import { until } from '../../../../test/support/wait.ts';
import { cloneServer } from '../../src/datadir/clone.ts';
import { readWalEndFromFiles } from '../../src/formats/wal-reader.ts';

/**
 * Number of subtransactions per transaction that PostgreSQL caches in memory (PGPROC_MAX_CACHED_SUBXIDS). With more, a
 * starting replica cannot build a snapshot and so accepts no connections.
 */
const CACHED_SUBTRANSACTIONS = 64;

let sandbox: Sandbox;
let n1: TestMember;
let n2: TestMember;

beforeAll(async () => {
  sandbox = await createSandbox('embedded');
  [n1, n2] = [await sandbox.member('n1'), await sandbox.member('n2')];
  await startPrimary(n1);
  await sql(n1, 'CREATE TABLE t (i int)');
});

afterAll(() => sandbox?.close());

test('a replica that never accepted connections reports the end of its WAL, and is promoted with all of it', async () => {
  const client = await connect(n1);
  const savepoints = Array.from(
    { length: CACHED_SUBTRANSACTIONS + 6 },
    (_, i) => `SAVEPOINT s${i}; INSERT INTO t VALUES (-1)`,
  );
  await client.query(`BEGIN; ${savepoints.join('; ')}`);
  const source = { host: '127.0.0.1', port: n1.spec.settings.port };
  await cloneServer(n2.spec, { source, systemId: await n1.server.systemId(), slotName: 'slot_n2' });

  await n2.server.start({ role: 'replica', upstream: { ...source, applicationName: 'n2_t1', slotName: 'slot_n2' } });
  await until('n2 is closed', () => n2.server.isUnqueryableReplica());
  expect(await n2.server.observeUnqueryableReplica()).toEqual({
    kind: 'starting',
    closed: { followsAs: 'n2_t1' },
  });

  // Cross page and segment boundaries, with records that are longer than a page.
  await sql(n1, "SELECT pg_logical_emit_message(false, 'understudy', repeat('x', 30000)) FROM generate_series(1, 400)");
  await sql(n1, 'SELECT pg_switch_wal()');
  await sql(n1, 'INSERT INTO t VALUES (1)');
  const [{ lsn: committed } = {}] = await sql(n1, "SELECT pg_current_wal_flush_lsn() - '0/0' AS lsn");
  const hasFlushed = `SELECT 1 FROM pg_stat_replication WHERE flush_lsn - '0/0' >= ${committed}`;
  await until('n2 has flushed the commit', async () => (await sql(n1, hasFlushed)).length === 1);
  await n1.server.fence();

  await n2.server.fence();
  await n2.server.start({ role: 'replica', upstream: null });
  await until('n2 is closed again', () => n2.server.isUnqueryableReplica());
  const isolated = await n2.server.observeUnqueryableReplica();
  if (isolated.kind !== 'replica') throw new Error(`n2 is ${isolated.kind}`);
  expect(isolated).toMatchObject({
    followsAs: null,
    receiver: null,
    timeline: 1,
    walEnd: { timeline: 1, history: [] },
  });
  expect(isolated.walEnd?.lsn).toBeGreaterThanOrEqual(BigInt(String(committed)));

  const { timeline, switchLsn, xidBoundary } = await n2.server.promote(5, AbortSignal.timeout(60_000));
  expect([timeline, switchLsn, xidBoundary]).toEqual([5, isolated.walEnd?.lsn, null]);
  expect(await sql(n2, 'SELECT i FROM t')).toEqual([{ i: 1 }]);
  expect(await n2.server.isUnqueryableReplica()).toBe(false);
});

test('the WAL files of an isolated replica give the same end position as the server, on a timeline newer than its last restartpoint', async () => {
  const n3 = await sandbox.member('n3');
  const follow = async (member: TestMember, source: TestMember): Promise<void> => {
    const upstream = { host: '127.0.0.1', port: source.spec.settings.port, applicationName: member.id, slotName: null };
    await member.server.start({ role: 'replica', upstream });
    await member.server.waitUntilReady(20_000);
    await until(`${member.id} streams`, async () => {
      const seen = await member.server.observe(20_000);
      return seen.kind === 'replica' && seen.receiver?.streaming;
    });
  };
  await n2.server.setSynchronousNames({ kind: 'none' }, 20_000);
  await cloneServer(n3.spec, {
    source: { host: '127.0.0.1', port: n2.spec.settings.port },
    systemId: await n2.server.systemId(),
    slotName: null,
  });
  await follow(n3, n2);
  // A clean shutdown sends all WAL first, so n2 can follow n3 later without a rewind.
  await n2.server.stop(20_000);
  await n3.server.stopReceivingWal(20_000);
  await n3.server.promote(7, AbortSignal.timeout(60_000));
  await n3.server.setSynchronousNames({ kind: 'none' }, 20_000);
  await follow(n2, n3);
  await sql(n3, 'INSERT INTO t VALUES (2)');
  await until('n2 has the row', async () => (await sql(n2, 'SELECT 1 FROM t WHERE i = 2')).length === 1);
  await n2.server.stopReceivingWal(20_000);
  const seen = await until('n2 reports the end of its WAL', async () => {
    const now = await n2.server.observe(20_000);
    return now.kind === 'replica' ? now.walEnd : null;
  });
  expect(await readWalEndFromFiles(n2.spec.paths.dataDirectory)).toEqual({ timeline: 7, lsn: seen.lsn });
});
