import { once } from 'node:events';
import type pg from 'pg';
import { expect, test } from 'vitest';
import { connectClient, toRoutableServer } from '../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../test/support/wait.ts';
import { fixture, useFailoverFixture } from '../support/failover-fixture.ts';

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
  until('the primary is drained', async () => fixture.proxy.busyOnPrimaryCount === 0);

test('G6: a listener is closed when the drained primary shuts down', async () => {
  const closed = once((await listen()).client, 'error');
  beginDrain();
  await waitUntilDrained();
  await fixture.primary.server.stop(60_000);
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
