// Reads whose first rows have reached the client when their replica leaves the topology. They cannot be retried.

import type { Socket } from 'node:net';
import { frontend } from '@understudy/wire';
import { expect, onTestFinished, test } from 'vitest';
import { failOverTo } from '../../../../../test/support/manual-failover.ts';
import { CREDENTIALS, sql, type TestMember } from '../../../../../test/support/postgres-fixture.ts';
import { connectClient, lastRoute, toRoutableServer } from '../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../test/support/wait.ts';
import { formatWireMessage, WireClient } from '../../../../../test/support/wire-client.ts';
import { fixture, n2, n3, rowsOnNewPrimary, useFailoverFixture, waitForCatalog } from '../support/failover-fixture.ts';

useFailoverFixture();

async function useOnlyReplica(replica: TestMember): Promise<void> {
  fixture.topology.set({ ...fixture.topology.current(), replicas: [toRoutableServer(replica)] });
  await waitForCatalog(await connectClient(fixture));
}

/** As in a managed cluster, no replica is listed between the election and the opening of the new primary. */
async function failOver(): Promise<void> {
  await fixture.primary.server.fence();
  fixture.topology.set({ term: 2, primary: { kind: 'absent', reason: 'an election' }, replicas: [], history: [] });
  await failOverTo(fixture, n2, n3);
}

/** Returns a client that has fetched the first of three rows from the replica, without a Sync, as postgres.js does. */
async function startFetching(replica: TestMember): Promise<WireClient> {
  await useOnlyReplica(replica);
  const c = await WireClient.login(fixture.port, 'postgres', CREDENTIALS.superuser);
  onTestFinished(() => c.end());
  const parse = frontend.encodeParse('', 'select inet_server_port() from generate_series(1, 3)');
  c.send(parse, frontend.encodeBind('', ''), frontend.encodeExecute('', 1), frontend.FLUSH);
  const messages = await c.until('s');
  expect(formatWireMessage(messages.at(-2)!)).toContain(String(replica.spec.settings.port));
  return c;
}

async function fetchRest(c: WireClient): Promise<string> {
  c.send(frontend.encodeExecute(), frontend.SYNC);
  return (await c.untilReady()).map(({ type }) => type).join('');
}

const REPLICAS = [
  ['is promoted', () => n2],
  ['follows the new primary', () => n3],
] as const;

test.each(REPLICAS)('G9: a portal returns its other rows after a failover if its replica %s', async (_, replica) => {
  const c = await startFetching(replica());
  await failOver();
  expect(await fetchRest(c)).toBe('DDCZ');
});

test.each(REPLICAS)('G9: a further read before the Sync sees new commits if its replica %s', async (_, replica) => {
  const c = await startFetching(replica());
  await failOver();
  await (await connectClient(fixture)).query('insert into t values (4711)');
  c.send(frontend.encodeParse('', 'table t'), frontend.encodeBind('', ''), frontend.encodeExecute(), frontend.SYNC);
  expect((await c.untilReady()).map(formatWireMessage).join()).toContain('4711');
});

test.each(REPLICAS)('G9: a transaction finishes its read and can then write if its replica %s', async (_, replica) => {
  await useOnlyReplica(replica());
  const c = await connectClient(fixture);
  await c.query('begin');
  await c.query("set local app.n = '7'");
  // The result is larger than the socket buffers, so the replica cannot finish while the client does not read.
  const { stream } = (c as unknown as { connection: { stream: Socket } }).connection;
  const reading = c.query("select repeat('x', 1000) from generate_series(1, 60000)");
  await new Promise(resolve => void stream.once('data', () => resolve(stream.pause())));
  const isBlocked = "SELECT FROM pg_stat_activity WHERE wait_event = 'ClientWrite'";
  await until('the replica waits for the client', async () => (await sql(replica(), isBlocked)).length);
  await failOver();
  stream.resume();
  expect((await reading).rowCount).toBe(60_000);
  await c.query("insert into t values (current_setting('app.n')::int)");
  expect(await lastRoute(c)).toMatch(/^n2/);
  await c.query('commit');
  expect(await rowsOnNewPrimary()).toEqual([7]);
});

test('a read fails if its replica stays out of the topology', async () => {
  const c = await startFetching(n2);
  fixture.topology.set({ ...fixture.topology.current(), replicas: [toRoutableServer(n3)] });
  expect(formatWireMessage((await c.until('E')).at(-1)!)).toContain('40001');
});

test('the error for a transaction that was lost with its replica does not name the primary', async () => {
  await useOnlyReplica(n2);
  const c = await connectClient(fixture);
  await c.query('/* understudy:replica */ begin isolation level repeatable read read only');
  // The router does not record a response of this size, so it cannot replay the transaction.
  await c.query("select repeat('x', 1000) from generate_series(1, 20000)");
  expect(await lastRoute(c)).toMatch(/^n2/);
  await n2.server.fence();
  await expect(c.query('table t')).rejects.toThrow('could not continue on another server, and is rolled back');
});
