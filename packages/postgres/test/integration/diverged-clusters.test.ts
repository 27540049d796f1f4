import { findForkPoint, type WalPosition } from '@understudy/core/cluster';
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
import { findLostChange } from '../../src/rewind/lost-changes.ts';

/** Flushes a primary's WAL with a commit like Understudy's own, and returns its end. */
async function flushWal(member: TestMember): Promise<WalPosition> {
  await sql(member, "SELECT pg_logical_emit_message(true, 'understudy', '')");
  const seen = await member.server.observe(20_000);
  if (seen.kind !== 'primary') throw new Error(`${member.id} is a ${seen.kind}`);
  return { ...seen, lsn: seen.flushLsn };
}

test.each(availableProviders())(
  'G8: two servers that take one timeline number at one point have diverged (%s)',
  async kind => {
    const sandbox = await createSandbox(kind);
    onTestFinished(() => sandbox.close());
    const [source, a, b] = [await sandbox.member('n1'), await sandbox.member('n2'), await sandbox.member('n3')];
    await startPrimary(source);
    const address = { host: '127.0.0.1', port: source.spec.settings.port };
    for (const { id, spec, server } of [a, b]) {
      await cloneServer(spec, { source: address, systemId: await source.server.systemId(), slotName: id });
      await server.start({ role: 'replica', upstream: { ...address, applicationName: id, slotName: id } });
      await server.waitUntilReady(20_000);
    }
    const streaming = "SELECT FROM pg_stat_replication WHERE state = 'streaming'";
    await until('both stream', async () => (await sql(source, streaming)).length === 2);
    await source.server.stop(20_000);
    for (const { server } of [a, b]) {
      await server.setSynchronousNames({ kind: 'none' }, 5000);
      await server.promote(12, AbortSignal.timeout(60_000));
    }
    const [first, second] = [await flushWal(a), await flushWal(b)];
    expect(first.history[0]!.endLsn).toBe(second.history[0]!.endLsn);
    expect(findForkPoint(first, second)).toBe(first.history[0]!.endLsn);
  },
);

test.each(availableProviders())('G8: WAL counts as lost only if it commits a change of data (%s)', async kind => {
  const sandbox = await createSandbox(kind);
  onTestFinished(() => sandbox.close());
  const member = await sandbox.member('n1');
  await startPrimary(member);
  const { paths, provider } = member.spec;
  const findAfter = async ({ lsn }: WalPosition, extraBytes = 0n) => {
    const end = await flushWal(member);
    return await findLostChange(
      paths.dataDirectory,
      provider.version.major,
      { ...end, lsn: end.lsn + extraBytes },
      lsn,
    );
  };
  const client = await connect(member);
  for (const [beforeFork, afterFork, isLost] of [
    ['', 'CREATE TABLE t (i serial)', true],
    ['', 'INSERT INTO t VALUES (1)', true],
    ['', 'VACUUM ANALYZE', false],
    ['', 'SELECT pg_current_xact_id(); CHECKPOINT', false],
    ['', 'BEGIN; DELETE FROM t; ROLLBACK', false],
    ['BEGIN; SAVEPOINT s; UPDATE t SET i = 2', 'ANALYZE t; COMMIT', true],
    ['BEGIN; DELETE FROM t; CHECKPOINT', 'COMMIT', true],
    ['', "COPY t FROM PROGRAM 'echo 1'", true],
    ['', "SELECT setval('t_i_seq', 99)", true],
    ['', 'TRUNCATE t', true],
    ['', "SELECT pg_logical_emit_message(true, 'outbox', 'order 1')", true],
  ] as const) {
    await client.query(beforeFork);
    const fork = await flushWal(member);
    await client.query(afterFork);
    expect(await findAfter(fork), afterFork).toEqual(isLost ? expect.stringContaining('committed here') : null);
  }
  await client.end();
  expect(await findAfter(await flushWal(member), 1n << 30n)).toContain('cannot be checked');
});
