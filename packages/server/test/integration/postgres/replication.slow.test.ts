import { chown, mkdir, readFile, realpath, rm, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import type { Lsn, PrimaryServerReport } from '@understudy/core/cluster';
import type { Upstream } from '@understudy/postgres/config';
import { cloneServer, rewindServer, saveDivergedWalFiles } from '@understudy/postgres/datadir';
import { memberPaths, recordFormerPrimarySlots } from '@understudy/postgres/formats';
import { CorruptionScan, dropLeftoverSlots, listLinkedTablespaces } from '@understudy/postgres/instance';
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest';
import {
  availableProviders,
  connect,
  createSandbox,
  type Sandbox,
  sql,
  startPrimary,
  type TestMember,
} from '../../../../../test/support/postgres-fixture.ts';
import { until } from '../../../../../test/support/wait.ts';
import { TablespaceWatcher } from '../../../../agent/src/maintenance/tablespace-watcher.ts';

function upstreamOf(primary: TestMember, replica: TestMember, term: number): Upstream {
  return {
    host: '127.0.0.1',
    port: primary.spec.settings.port,
    applicationName: `${replica.id}_t${term}`,
    slotName: `slot_${replica.id}`,
  };
}

async function cloneFrom(primary: TestMember, replica: TestMember): Promise<void> {
  const source = { host: '127.0.0.1', port: primary.spec.settings.port };
  await cloneServer(replica.spec, {
    source,
    systemId: await primary.server.systemId(),
    slotName: `slot_${replica.id}`,
  });
}

async function startReplica(primary: TestMember, replica: TestMember, term: number): Promise<void> {
  await replica.server.start({ role: 'replica', upstream: upstreamOf(primary, replica, term) });
  await replica.server.waitUntilReady(20_000);
}

async function isStreaming(replica: TestMember): Promise<boolean> {
  const seen = await replica.server.observe(20_000);
  return seen.kind === 'replica' && seen.receiver?.streaming === true;
}

async function walEndLsn(replica: TestMember): Promise<Lsn> {
  const seen = await replica.server.observe(20_000);
  return seen.kind === 'replica' ? (seen.walEnd?.lsn ?? 0n) : 0n;
}

describe.each(availableProviders())('replication with the %s provider', kind => {
  let sandbox: Sandbox;
  let n1: TestMember;
  let n2: TestMember;
  let n3: TestMember;

  beforeAll(async () => {
    sandbox = await createSandbox(kind);
    [n1, n2, n3] = [await sandbox.member('n1'), await sandbox.member('n2'), await sandbox.member('n3')];
    await startPrimary(n1);
  });

  afterAll(() => sandbox?.close());

  test('clones under write load, reports progress, and then streams', async () => {
    await sql(n1, 'CREATE TABLE t (i bigint PRIMARY KEY, filler text)');
    await sql(n1, "INSERT INTO t SELECT i, repeat('x', 500) FROM generate_series(1, 20000) i");
    const writer = await connect(n1);
    let written = 20_000;
    const writing = new AbortController();
    const load = (async () => {
      while (!writing.signal.aborted)
        await writer.query('INSERT INTO t VALUES ($1, $2)', [(written += 1), 'y'.repeat(300)]);
    })();
    const progress: number[] = [];
    const result = await cloneServer(n2.spec, {
      source: { host: '127.0.0.1', port: n1.spec.settings.port },
      systemId: await n1.server.systemId(),
      slotName: 'slot_n2',
      onProgress: ({ bytesDone }) => progress.push(bytesDone),
    });
    writing.abort();
    await load;
    await writer.end();
    expect(result.files).toBeGreaterThan(900);
    expect(progress.at(-1)).toBe(result.bytes);
    expect(progress.length).toBeGreaterThan(10);

    await startReplica(n1, n2, 1);
    await until('n2 streams', () => isStreaming(n2));
    await until(
      'n2 has every row',
      async () => (await sql(n2, 'SELECT count(*)::int AS n FROM t'))[0]?.['n'] === written,
    );
    const seen = await n2.server.observe(20_000);
    expect(seen).toMatchObject({
      kind: 'replica',
      timeline: 1,
      followsAs: 'n2_t1',
      replayPaused: false,
      receiver: { applicationName: 'n2_t1', streaming: true },
    });
    expect(seen.synchronousNames).toBe('ANY 1 (understudy_nobody)');
  });

  test('each member, including a new clone, has its own directory for a tablespace', async () => {
    const directory = join(sandbox.directory, 'fast');
    await mkdir(directory);
    if (sandbox.account) await chown(directory, sandbox.account.uid, sandbox.account.gid);
    const separated: unknown[] = [];
    const watch = new TablespaceWatcher(n2.server, (_, outcome) => separated.push(outcome));
    watch.setEnabled(true);
    await sql(n1, `CREATE TABLESPACE fast LOCATION '${directory}'`);
    await until('n2 has its own tablespace directory', async () => separated.length > 0);
    expect(separated).toEqual(['separated']);
    await sql(n1, 'CREATE TABLE f TABLESPACE fast AS SELECT i FROM generate_series(1, 30000) i');
    const n5 = await sandbox.member('n5');
    await cloneFrom(n1, n5);
    await startReplica(n1, n5, 1);
    await sql(n1, 'INSERT INTO f SELECT i FROM generate_series(30001, 60000) i');
    const locations = new Set<string>();
    for (const member of [n1, n2, n5]) {
      await until(
        `${member.id} has every row`,
        async () => (await sql(member, 'SELECT count(*)::int AS n FROM f'))[0]?.['n'] === 60_000,
      );
      await sql(member, 'CHECKPOINT');
      locations.add(
        await realpath(
          join(
            member.spec.paths.dataDirectory,
            'pg_tblspc',
            (await listLinkedTablespaces(member.spec.paths.dataDirectory))[0]!.oid,
          ),
        ),
      );
    }
    expect(locations.size).toBe(3);
    watch.setEnabled(false);
    await n5.server.stop(10_000);
    await sql(n1, 'DROP TABLE f');
    await sql(n1, 'DROP TABLESPACE fast');
  });

  test('corruption on a replica is found and described, both from errors in the log and by a full scan', async () => {
    // Autovacuum is off because a vacuum would send full-page images.
    await sql(n1, 'CREATE TABLE d WITH (autovacuum_enabled = off) AS SELECT i FROM generate_series(1, 30000) i');
    const [row] = await sql(n1, "SELECT pg_relation_filepath('d') AS path");
    await until(
      'n2 has the table',
      async () => (await sql(n2, "SELECT 1 FROM pg_class WHERE relname = 'd'")).length > 0,
    );
    await until(
      'n2 has every row',
      async () => (await sql(n2, 'SELECT count(*)::int AS n FROM d'))[0]?.['n'] === 30_000,
    );
    // Without a checkpoint, the full-page images in the WAL would repair the corruption.
    await sql(n1, 'CHECKPOINT');
    await until('n2 begins its recovery after the table was made', async () => {
      await sql(n2, 'CHECKPOINT');
      const redo = (member: TestMember) => sql(member, 'SELECT redo_lsn FROM pg_control_checkpoint()');
      return (await redo(n1))[0]?.['redo_lsn'] === (await redo(n2))[0]?.['redo_lsn'];
    });
    await n2.server.stop(10_000);
    const { dataDirectory, logFile } = n2.spec.paths;
    const path = join(dataDirectory, String(row?.['path']));
    const intact = await readFile(path);
    const search = new CorruptionScan({ dataDirectory, logFile, endpoint: () => n2.server.endpoint });
    expect(await search.step(0)).toBeNull();
    const corrupted = Buffer.from(intact);
    corrupted.fill(7, 10 * 8192 + 100, 10 * 8192 + 4000);
    await writeFile(path, corrupted);
    await startReplica(n1, n2, 1);
    await expect(sql(n2, 'SELECT count(*) FROM d')).rejects.toThrow(/invalid page/);
    const expectedMessage = `Block 10 of public.d in database postgres (${row?.['path']}) is damaged`;
    expect(await search.step(0)).toBe(expectedMessage);
    const fullScan = new CorruptionScan({ dataDirectory, logFile, endpoint: () => n2.server.endpoint });
    await fullScan.beginPass();
    await until('the pass finds it', async () => (await fullScan.step(64)) === expectedMessage);
    await writeFile(path, intact);
    expect([await search.step(0), await fullScan.step(0)]).toEqual([null, null]);
    await n2.server.stop(10_000);
    await rm(path);
    await startReplica(n1, n2, 1);
    await expect(sql(n2, 'SELECT count(*) FROM d')).rejects.toThrow(/could not open file/);
    expect(await search.step(0)).toBe(`The file of public.d in database postgres (${row?.['path']}) is missing`);
    await n2.server.stop(10_000);
    await writeFile(path, intact, { mode: 0o600 });
    if (sandbox.account) await chown(path, sandbox.account.uid, sandbox.account.gid);
    await startReplica(n1, n2, 1);
  });

  test('a replica reports a setting that is lower than on its primary, and matches it after a restart', async () => {
    await sql(n1, 'ALTER SYSTEM SET max_connections = 60');
    await n1.server.stop(10_000);
    await n1.server.start({ role: 'primary', synchronousNames: { kind: 'none' } });
    await n1.server.waitUntilReady(20_000);
    const paused = await until('n2 stops replaying', async () => {
      const seen = await n2.server.observe(20_000);
      return seen.kind === 'replica' && seen.replayPaused ? seen : null;
    });
    expect(paused.lacks).toEqual(['max_connections is 30, the primary has 60']);
    await n2.server.stop(10_000);
    await startReplica(n1, n2, 1);
    expect(await n2.server.observe(20_000)).toMatchObject({ kind: 'replica', replayPaused: false });
    expect(await n2.server.readSettingsReport(20_000)).toMatchObject({ pendingRestart: [] });
    await sql(n1, 'CREATE TABLE after_it (i int)');
    await until(
      'n2 replays',
      async () => (await sql(n2, "SELECT 1 FROM pg_class WHERE relname = 'after_it'")).length > 0,
    );
  });

  test('reports settings anew after a change of the files, and after a reload', async () => {
    const read = () => n1.server.readSettingsReport(20_000);
    const before = await read();
    expect(await read()).toBe(before);
    await sql(n1, 'ALTER SYSTEM SET max_connections = 70');
    expect((await read()).limits).toMatchObject({
      running: { max_connections: 60 },
      configured: { max_connections: 70 },
    });
    await sql(n1, 'ALTER SYSTEM SET max_connections = 60');
    await sql(n1, 'ALTER SYSTEM SET array_nulls = off');
    expect((await read()).resultSettings).toEqual(before.resultSettings);
    n1.server.reload();
    await until('the report has the new value', async () => 'array_nulls' in (await read()).resultSettings);
    await sql(n1, 'ALTER SYSTEM RESET array_nulls');
    n1.server.reload();
  });

  test('leaves nothing in the log when it reads the settings', async () => {
    await n1.server.readSettingsReport(20_000);
    const log = await readFile(n1.spec.paths.logFile, 'utf8');
    expect(log).toContain('ready to accept connections');
    expect(log).not.toContain('skipping missing configuration file');
  });

  test('refuses to clone from a different cluster', async () => {
    const source = { host: '127.0.0.1', port: n1.spec.settings.port };
    await expect(cloneServer(n3.spec, { source, systemId: '1', slotName: null })).rejects.toMatchObject({
      code: 'system-identifier-mismatch',
    });
    expect(await n3.server.observeStoppedServer()).toEqual({ kind: 'absent' });
  });

  test('sets the synchronous standby, and waits until every walsender has applied the setting', async () => {
    // Later observations on the same connection run fewer statements than the first.
    await n1.server.observe(20_000, 'cached');
    await n1.server.setSynchronousNames({ kind: 'quorum', acks: 1, names: ['n2_t1'] }, 5000);
    const seen = await n1.server.observe(20_000, 'cached');
    expect(seen).toMatchObject({ kind: 'primary', synchronousNames: 'ANY 1 (n2_t1)', synchronousNamesInForce: true });
    expect(seen.kind === 'primary' && seen.senders).toMatchObject([
      { applicationName: 'n2_t1', state: 'streaming', syncPriority: 1 },
    ]);
    await sql(n1, 'INSERT INTO t VALUES (-1)');
  });

  test('an isolated replica receives and acknowledges no more WAL', async () => {
    await n2.server.stopReceivingWal(5000);
    const before = await n2.server.observe(20_000);
    expect(before).toMatchObject({ kind: 'replica', receiver: null, followsAs: null });
    const writer = await connect(n1);
    const pending = writer.query('INSERT INTO t VALUES (-2)').then(
      () => 'acknowledged',
      () => 'failed',
    );
    await until(
      'the commit waits',
      async () => (await sql(n1, "SELECT 1 FROM pg_stat_activity WHERE wait_event = 'SyncRep'")).length > 0,
    );
    const after = await n2.server.observe(20_000);
    expect(after.kind === 'replica' && before.kind === 'replica' && after.walEnd?.lsn).toBe(
      before.kind === 'replica' && before.walEnd?.lsn,
    );
    // When the replica reconnects under its old name, the waiting commit is acknowledged.
    await n2.server.streamFrom(upstreamOf(n1, n2, 1), 5000);
    expect(await pending).toBe('acknowledged');
    await writer.end();
  });

  test('a replica that restarts without an upstream reports the end of its WAL only after replaying it', async () => {
    await until('n2 streams again', () => isStreaming(n2));
    await sql(n1, "INSERT INTO t SELECT i, repeat('z', 500) FROM generate_series(100001, 120000) i");
    const end = await until('n2 has all WAL', async () => {
      const [primary, replica] = [await n1.server.observe(20_000), await n2.server.observe(20_000)];
      return primary.kind === 'primary' && replica.kind === 'replica' && replica.walEnd?.lsn === primary.insertLsn
        ? replica.walEnd
        : null;
    });
    await n2.server.fence();
    await n2.server.start({ role: 'replica', upstream: null });
    await n2.server.waitUntilReady(20_000);
    const known = await until('the end of WAL is known', async () => {
      const seen = await n2.server.observe(20_000);
      return seen.kind === 'replica' ? seen.walEnd : null;
    });
    // The primary writes some WAL in the background. What matters is that the reported end is never too low.
    expect(known.timeline).toBe(end.timeline);
    expect(known.lsn).toBeGreaterThanOrEqual(end.lsn);
  });

  test('a primary killed right after its promotion reports the new timeline, although pg_control has the old one', async () => {
    const n4 = await sandbox.member('n4');
    await cloneFrom(n1, n4);
    await n4.server.start({ role: 'replica', upstream: null });
    await n4.server.waitUntilReady(20_000);
    expect((await n4.server.promote(7, AbortSignal.timeout(60_000))).timeline).toBe(7);
    await n4.server.fence();
    expect(await n4.server.observeStoppedServer()).toMatchObject({ kind: 'stopped', timeline: 7, crashed: true });
  });

  test('promotes to the given timeline, and replicas follow across the skipped numbers', async () => {
    await n1.server.setSynchronousNames({ kind: 'none' }, 5000);
    await cloneFrom(n1, n3);
    await startReplica(n1, n3, 1);
    await n2.server.streamFrom(upstreamOf(n1, n2, 1), 5000);
    await until('both stream', async () => (await isStreaming(n2)) && (await isStreaming(n3)));
    // Isolate n3 first, or background WAL from the primary might reach only n3.
    await n3.server.stopReceivingWal(5000);
    const { flushLsn } = (await n1.server.observe(20_000)) as PrimaryServerReport;
    await until('n2 has all WAL that n3 may have', async () => (await walEndLsn(n2)) >= flushLsn);
    await n1.server.fence();
    await n2.server.stopReceivingWal(5000);
    await n2.server.setSynchronousNames({ kind: 'quorum', acks: 1, names: ['n3_t5'] }, 5000);
    const promotion = await n2.server.promote(5, AbortSignal.timeout(60_000));
    expect(promotion.timeline).toBe(5);
    const primary = await n2.server.observe(20_000);
    expect(primary).toMatchObject({
      kind: 'primary',
      timeline: 5,
      history: [{ timeline: 1, endLsn: promotion.switchLsn }],
      synchronousNames: 'ANY 1 (n3_t5)',
    });

    await n2.server.ensureSlot('slot_n3', 20_000);
    await n3.server.streamFrom(upstreamOf(n2, n3, 5), 5000);
    await sql(n2, 'INSERT INTO t VALUES (-5)');
    await until(
      'n3 replays the new timeline',
      async () => (await sql(n3, 'SELECT 1 FROM t WHERE i = -5')).length === 1,
    );
    expect(await n3.server.observe(20_000)).toMatchObject({
      kind: 'replica',
      timeline: 5,
      walEnd: { timeline: 5, history: primary.kind === 'primary' ? primary.history : [] },
    });
    // The replica can still start and stream after the skipped timeline numbers.
    await n3.server.fence();
    await startReplica(n2, n3, 5);
    await until('n3 streams after its restart', () => isStreaming(n3));
  });

  test('refuses to start a standby as a primary', async () => {
    await n3.server.stop(5000);
    await expect(n3.server.start({ role: 'primary', synchronousNames: { kind: 'none' } })).rejects.toMatchObject({
      code: 'standby-data-directory',
    });
    await startReplica(n2, n3, 5);
  });

  test('slots are created idempotently, advanced and dropped', async () => {
    // The member itself and the primary that maintains the slot for it may both create it at the same time.
    await Promise.all([1, 2, 3, 4].map(() => n2.server.ensureSlot('slot_n9', 5000)));
    await n2.server.ensureSlot('slot_n9', 20_000);
    const before = (await n2.server.listSlots(20_000)).find(slot => slot.name === 'slot_n9');
    await sql(n2, 'INSERT INTO t VALUES (-6)');
    const seen = await n2.server.observe(20_000);
    const flushed = seen.kind === 'primary' ? seen.flushLsn : 0n;
    await n2.server.advanceSlot('slot_n9', flushed, 20_000);
    const after = (await n2.server.listSlots(20_000)).find(slot => slot.name === 'slot_n9');
    expect(after?.restartLsn).toBe(flushed);
    expect(before?.restartLsn).toBeLessThan(flushed);
    await n2.server.dropSlot('slot_n9', 20_000);
    expect((await n2.server.listSlots(20_000)).map(slot => slot.name)).not.toContain('slot_n9');
  });

  test('saves the WAL of a diverged primary and rewinds it, after which it follows the new primary', async () => {
    await n1.server.start({ role: 'primary', synchronousNames: { kind: 'none' } });
    await n1.server.waitUntilReady(20_000);
    await sql(n1, 'INSERT INTO t VALUES (-7)');
    await n1.server.fence();
    const winner = await n2.server.observe(20_000);
    const forkLsn = winner.kind === 'primary' ? (winner.history[0]?.endLsn ?? 0n) : 0n;
    const kept = await saveDivergedWalFiles(n1.spec, { forkLsn, name: 'term-5', maxBytes: 1e9 });
    expect(kept.segments.length).toBeGreaterThan(0);
    expect(kept.directory).toBe(`${memberPaths(n1.spec.paths.memberDirectory).divergedDirectory}/term-5`);
    const writer = await connect(n2);
    const writing = new AbortController();
    const load = (async () => {
      for (let i = -100; !writing.signal.aborted; i--) {
        await writer.query('INSERT INTO t VALUES ($1)', [i]);
        if (i > -104) await writer.query('SELECT pg_switch_wal()');
      }
    })();
    const source = { host: '127.0.0.1', port: n2.spec.settings.port };
    await rewindServer(n1.spec, { source, slotName: 'slot_n1' });
    writing.abort();
    await load;
    await writer.end();
    // The rewind also fetched the WAL written in the meantime, so n1 becomes consistent without an upstream.
    await n1.server.start({ role: 'replica', upstream: null });
    await n1.server.waitUntilReady(60_000);
    await n1.server.streamFrom(upstreamOf(n2, n1, 5), 5000);
    await until('n1 streams', () => isStreaming(n1));
    await until('n1 has the new rows', async () => (await sql(n1, 'SELECT 1 FROM t WHERE i = -6')).length === 1);
    expect(await sql(n1, 'SELECT 1 FROM t WHERE i = -7')).toEqual([]);
  });
});

test('a former primary drops those of the given slots that it had as the primary, and no others', async () => {
  const sandbox = await createSandbox('embedded');
  onTestFinished(() => sandbox.close());
  const n1 = await sandbox.member('n1');
  await startPrimary(n1);
  for (const name of ['dropped', 'kept'])
    await sql(n1, `SELECT pg_create_logical_replication_slot('${name}', 'pgoutput')`);
  await n1.server.stop(10_000);
  await n1.server.start({ role: 'replica', upstream: null });
  await n1.server.waitUntilReady(20_000);
  // The installation of a handover adds to the record.
  await recordFormerPrimarySlots(n1.spec.paths, ['kept']);
  await sql(n1, "SELECT pg_copy_logical_replication_slot('kept', 'own')");
  const list = async () =>
    (await sql(n1, 'SELECT slot_name, restart_lsn FROM pg_replication_slots ORDER BY 1')).map(row => ({
      name: String(row['slot_name']),
      restartLsn: String(row['restart_lsn']),
    }));
  const candidates = (await list()).filter(({ name }) => name !== 'kept');
  expect(await dropLeftoverSlots(n1.server.endpoint, n1.spec.paths, candidates, 20_000)).toEqual(['dropped']);
  expect((await list()).map(({ name }) => name)).toEqual(['kept', 'own']);
});
