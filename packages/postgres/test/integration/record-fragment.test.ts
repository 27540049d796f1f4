import { readdir, readFile, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { expect, onTestFinished, test } from 'vitest';
import {
  availableProviders,
  connect,
  createSandbox,
  sql,
  startPrimary,
  type TestMember,
} from '../../../../test/support/postgres-fixture.ts';
import { until } from '../../../../test/support/wait.ts';
import { cloneServer } from '../../src/datadir/clone.ts';

const endpointOf = ({ spec }: TestMember) => ({ host: '127.0.0.1', port: spec.settings.port });
const upstreamOf = (primary: TestMember, { id }: TestMember) => ({
  ...endpointOf(primary),
  applicationName: id,
  slotName: `slot_${id}`,
});

async function observe({ id, server }: TestMember) {
  const seen = await server.observe(20_000);
  if (seen.kind !== 'replica') throw new Error(`${id} is a ${seen.kind}`);
  return seen;
}

test.each(availableProviders())(
  'a replica reports that it ends with the beginning of a record, and follows the next timeline (%s)',
  async kind => {
    const sandbox = await createSandbox(kind);
    onTestFinished(() => sandbox.close());
    const [n1, n2, n3] = [await sandbox.member('n1'), await sandbox.member('n2'), await sandbox.member('n3')];
    const n0 = await sandbox.member('n0');
    await startPrimary(n0);
    const systemId = await n0.server.systemId();
    // The cluster has had a failover before.
    await cloneServer(n1.spec, { source: endpointOf(n0), systemId, slotName: null });
    await n0.server.fence();
    await n1.server.start({ role: 'replica', upstream: null });
    await n1.server.waitUntilReady(20_000);
    await n1.server.setSynchronousNames({ kind: 'none' }, 5000);
    await n1.server.promote(2, AbortSignal.timeout(60_000));
    await sql(n1, 'ALTER SYSTEM SET wal_writer_flush_after = 0');
    n1.server.reload();
    await sql(n1, 'CREATE TABLE t (i int)');
    for (const member of [n2, n3]) {
      await cloneServer(member.spec, { source: endpointOf(n1), systemId, slotName: `slot_${member.id}` });
      await member.server.start({ role: 'replica', upstream: upstreamOf(n1, member) });
      await member.server.waitUntilReady(20_000);
    }

    // The WAL writer flushes only the full pages of a record that no commit follows. A background record can follow it
    // at any time, so the test looks at the replicas only after they have stopped receiving.
    const writer = await connect(n1);
    await writer.query('BEGIN');
    const fragment = await until('both replicas end with a fragment', async () => {
      for (const member of [n2, n3]) await member.server.streamFrom(upstreamOf(n1, member), 5000);
      const { rows } = await writer.query(
        "SELECT pg_logical_emit_message(false, 't', repeat('x', 40000)) - '0/0' AS lsn",
      );
      const lastPageLsn = ((BigInt(rows[0].lsn) - 1n) / 8192n) * 8192n;
      for (const member of [n2, n3]) {
        await until('the pages arrive', async () => ((await observe(member)).receiveLsn ?? 0n) >= lastPageLsn);
        await member.server.stopReceivingWal(5000);
      }
      const hasFragment = [await observe(n2), await observe(n3)].every(seen => seen.receiveLsn === lastPageLsn);
      return hasFragment ? { lastPageLsn } : null;
    });
    await writer.end();
    await n1.server.fence();
    await n2.server.setSynchronousNames({ kind: 'quorum', acks: 1, names: ['n3'] }, 5000);
    const { switchLsn } = await n2.server.promote(3, AbortSignal.timeout(60_000));
    expect(switchLsn).toBeLessThan(fragment.lastPageLsn);

    await until('n3 has replayed its records', async () => (await observe(n3)).replayLsn === switchLsn);
    expect(await observe(n3)).toMatchObject({
      walEnd: { timeline: 2, lsn: fragment.lastPageLsn },
      endsWithFragment: true,
    });
    await sql(n2, "SELECT pg_create_physical_replication_slot('slot_n3', true)");
    await n3.server.streamFrom(upstreamOf(n2, n3), 5000);
    await sql(n2, 'INSERT INTO t VALUES (1)');
    await until('n3 has the row', async () => (await sql(n3, 'SELECT FROM t')).length === 1);
    await n3.server.stopReceivingWal(5000);
    expect(await observe(n3)).not.toHaveProperty('endsWithFragment');
  },
);

test.each(availableProviders())(
  "a replica that was stopped while it received a new timeline's first segment starts without an upstream (%s)",
  async kind => {
    const sandbox = await createSandbox(kind);
    onTestFinished(() => sandbox.close());
    const [n1, n2, n3] = [await sandbox.member('n1'), await sandbox.member('n2'), await sandbox.member('n3')];
    await startPrimary(n1);
    const systemId = await n1.server.systemId();
    for (const member of [n2, n3]) {
      await cloneServer(member.spec, { source: endpointOf(n1), systemId, slotName: `slot_${member.id}` });
      await member.server.start({ role: 'replica', upstream: upstreamOf(n1, member) });
      await member.server.waitUntilReady(20_000);
    }
    await sql(n1, 'CREATE TABLE t AS SELECT generate_series(1, 1000)');
    const countRows = async (member: TestMember) => (await sql(member, 'SELECT FROM t').catch(() => [])).length;
    for (const member of [n3, n2]) {
      await until('the rows arrive', async () => (await countRows(member)) === 1000);
      if (member === n3) await n3.server.fence();
    }
    await n1.server.fence();
    await n2.server.setSynchronousNames({ kind: 'none' }, 5000);
    await n2.server.promote(2, AbortSignal.timeout(60_000));

    // The walreceiver fetches the history, fills a segment with zeros, and then writes the pages that arrive.
    const [from, to] = [n2, n3].map(({ spec }) => join(spec.paths.dataDirectory, 'pg_wal')) as [string, string];
    const name = (await readdir(from)).sort().find(each => /^00000002\w{16}$/.test(each))!;
    await writeFile(join(to, name), (await readFile(join(from, name))).fill(0, 8192));
    await writeFile(join(to, '00000002.history'), 'damaged');
    await expect(n3.server.start({ role: 'replica', upstream: null })).rejects.toThrow('history of timeline 2');
    await writeFile(join(to, '00000002.history'), await readFile(join(from, '00000002.history')));

    await n3.server.start({ role: 'replica', upstream: null });
    await n3.server.waitUntilReady(20_000);
    await until('n3 has replayed its WAL', async () => (await observe(n3)).walEnd !== null);
    expect(await countRows(n3)).toBe(1000);
  },
);
