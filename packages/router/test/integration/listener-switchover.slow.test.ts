import { once } from 'node:events';
import type pg from 'pg';
import { expect, test } from 'vitest';
import { failOverTo, waitForReplicaCatchUp } from '../../../../test/support/manual-failover.ts';
import { eventually, sql } from '../../../../test/support/postgres-fixture.ts';
import { connectClient, toRoutableServer } from '../../../../test/support/proxy-fixture.ts';
import { fixture, n2, n3, useFailoverFixture } from './support/failover-fixture.ts';

useFailoverFixture();

const CHANNEL = '"Nachricht für ""alle"""';
const CLOSED = [{ severity: 'FATAL', code: '57P01', message: expect.stringContaining('notifications') }];
const notify = (payload: string): string => `notify ${CHANNEL}, '${payload}'`;

interface Listener {
  readonly client: pg.Client;
  readonly received: string[];
}

async function listen(): Promise<Listener> {
  const client = await connectClient(fixture);
  const received: string[] = [];
  client.on('notification', ({ payload = '' }) => received.push(payload));
  await client.query(`set geqo_effort = 7; listen other; listen ${CHANNEL}`);
  return { client, received };
}

function beginDrain(): void {
  const primary = { kind: 'draining', server: toRoutableServer(fixture.primary), drainUntilMs: Infinity } as const;
  fixture.topology.set({ ...fixture.topology.current(), primary });
}

const waitUntilDrained = (): Promise<unknown> =>
  eventually(async () => fixture.proxy.busyOnPrimaryCount === 0, 'the primary is drained');

async function shutDown(): Promise<void> {
  await waitForReplicaCatchUp(fixture);
  await fixture.primary.server.stop(60_000);
}

test('a listener stays connected in a switchover, and receives the notifications of both primaries', async () => {
  // The promotion advances a sequence that has been used, which takes a transaction ID.
  await sql(fixture.primary, 'INSERT INTO post DEFAULT VALUES');
  const [{ client, received }, sender] = [await listen(), await connectClient(fixture)];
  await sender.query(`begin; ${notify('old')}`);
  beginDrain();
  await sender.query('commit');
  const held = sender.query(notify('held'));
  const heldForListener = client.query("/* understudy:primary */ select current_setting('geqo_effort') as effort");
  await waitUntilDrained();
  expect(received).toEqual(['old']);
  await shutDown();
  expect(await failOverTo(fixture, n2, n3)).toMatchObject({ switchoverXidCount: 1 });
  await held;
  expect((await heldForListener).rows).toEqual([{ effort: '7' }]);
  await eventually(async () => received.length > 1, 'the second notification arrives');
  expect(received).toEqual(['old', 'held']);
  // The next loss is no switchover.
  const closed = once(client, 'error');
  await n2.server.stop(60_000);
  expect(await closed).toMatchObject(CLOSED);
});

test.each(['before it opens', 'after it has opened'])(
  'a listener is closed if a direct client notifies on the new primary %s',
  async when => {
    const closed = once((await listen()).client, 'error');
    beginDrain();
    await waitUntilDrained();
    await shutDown();
    const send = (): Promise<unknown> => sql(n2, notify('missed'));
    await (when === 'before it opens'
      ? failOverTo(fixture, n2, n3, send)
      : failOverTo(fixture, n2, n3, undefined, send));
    expect(await closed).toMatchObject(CLOSED);
  },
);

test('a listener is closed if a direct client notifies on the old primary after the last delivery', async () => {
  const closed = once((await listen()).client, 'error');
  beginDrain();
  await waitUntilDrained();
  const pollers = "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE query LIKE '%backend_xmin%'";
  await sql(fixture.primary, `${pollers} AND pid <> pg_backend_pid()`);
  await sql(fixture.primary, notify('unconfirmed'));
  await shutDown();
  await failOverTo(fixture, n2, n3);
  expect(await closed).toMatchObject(CLOSED);
});

test('a listener is closed at once if the drained primary crashes', async () => {
  const closed = once((await listen()).client, 'error');
  beginDrain();
  await waitUntilDrained();
  await fixture.primary.server.fence();
  expect(await closed).toMatchObject(CLOSED);
});

test('a listener keeps its connection if the switchover is called off, and is closed by a later shutdown', async () => {
  const { client, received } = await listen();
  const open = fixture.topology.current();
  beginDrain();
  await waitUntilDrained();
  fixture.topology.set(open);
  await client.query(notify('own'));
  expect(received).toEqual(['own']);
  const closed = once(client, 'error');
  await fixture.primary.server.stop(60_000);
  expect(await closed).toMatchObject(CLOSED);
});
