import type { Topology } from '@understudy/core/routing';
import { afterAll, beforeAll, expect, test } from 'vitest';
import { waitForReplicaCatchUp } from '../../../../../test/support/manual-failover.ts';
import { sql } from '../../../../../test/support/postgres-fixture.ts';
import {
  connectClient,
  lastRoute,
  type ProxyFixture,
  startProxyFixture,
  topologyWithPrimary,
} from '../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../test/support/wait.ts';

let fixture: ProxyFixture;

beforeAll(async () => {
  fixture = await startProxyFixture(2);
  await sql(fixture.primary, 'CREATE TABLE t AS SELECT 7 AS i');
});
afterAll(() => fixture.close());

/** Lets a read wait for a lock, and takes its replica out of the topology until it has failed or is on its fourth. */
async function readWhileReplicasLeave(change: Partial<Topology>): Promise<unknown> {
  const { primary, replicas, topology } = fixture;
  const offer = (turn: number, more = change): void =>
    topology.set({ ...topologyWithPrimary(1, primary, [replicas[turn % 2]!]), ...more });
  offer(0, {});
  const client = await connectClient(fixture);
  await client.query("SET understudy.consistency = 'eventual'");
  await until('reads use a replica', async () => {
    await client.query('TABLE t');
    return (await lastRoute(client)).startsWith('n2');
  });
  await client.query("SET understudy.route = 'replica'");
  const locker = await connectClient(fixture, { port: primary.spec.settings.port });
  await locker.query('BEGIN; LOCK t');
  await sql(primary, 'CREATE TABLE flush_the_lock (); DROP TABLE flush_the_lock');
  await waitForReplicaCatchUp(fixture);

  let outcome: unknown;
  void client.query('TABLE t').then(
    ({ rows }) => (outcome = rows),
    ({ code }) => (outcome = code),
  );
  const seen = new Set<unknown>();
  for (let turn = 0; turn < 4; turn++) {
    await until('the read waits on the next replica', async () => {
      // A held read is routed again at each topology, and by then the router knows the replica's position.
      if (turn > 0) offer(turn);
      const waiting = await sql(replicas[turn % 2]!, 'SELECT pid FROM pg_locks WHERE NOT granted');
      const before = seen.size;
      for (const { pid } of waiting) seen.add(pid);
      return seen.size > before || outcome !== undefined;
    });
  }
  await locker.query('ROLLBACK');
  await sql(primary, 'CREATE TABLE flush_the_lock (); DROP TABLE flush_the_lock');
  return await until('the read has ended', async () => outcome);
}

test('G20: a read does not use up its attempts on replicas that an election takes away', async () => {
  expect(await readWhileReplicasLeave({ primary: { kind: 'absent', reason: 'an election' } })).toEqual([{ i: 7 }]);
});

test('G14: a read whose replicas fail one after another gets an error, which is counted', async () => {
  expect(await readWhileReplicasLeave({})).toBe('57P03');
  expect(fixture.proxy.stats().retries).toMatchObject({ failed: 1 });
});
