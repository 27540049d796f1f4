import { expect, onTestFinished, test } from 'vitest';
import {
  connectClient,
  lastRoute,
  startProxyFixture,
  testProxyOptions,
} from '../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../test/support/wait.ts';

const POLL = 'SELECT id FROM outbox WHERE NOT sent ORDER BY id LIMIT 10';

test('G11: the poll of an outbox runs on the primary while replicas must visit its dead index entries', async () => {
  const fixture = await startProxyFixture(1);
  onTestFinished(() => fixture.close());
  const client = await connectClient(fixture);
  const pollUntil = (route: RegExp) =>
    until(`the route ${route}`, async () => {
      for (let i = 0; i < 50; i++) expect((await client.query(POLL)).rows).toEqual([{ id: 100_000 }]);
      return route.test(await lastRoute(client));
    });
  await client.query(`CREATE TABLE outbox WITH (autovacuum_enabled = off) AS
    SELECT id, false AS sent FROM generate_series(1, 100000) id; CREATE INDEX ON outbox (id) WHERE NOT sent`);
  await client.query('UPDATE outbox SET sent = true WHERE id < 100000');
  await client.query('SET enable_seqscan = off; SET enable_bitmapscan = off');

  await pollUntil(/^n1: a read that costs a replica several times more/);
  const [explanation] = (await client.query(`SET understudy.explain = '${POLL}'`)).rows;
  expect(explanation).toMatchObject({ reason: 'cheaper-on-primary', advice: expect.stringContaining('VACUUM') });
  await client.query("SET understudy.route = 'replica'");
  await client.query(POLL);
  expect(await lastRoute(client)).toMatch(/^n2: /);
  await client.query('RESET understudy.route');

  // The read does not wait for the primary while a transaction has the only connection.
  await fixture.proxy.reload(testProxyOptions({ roleConnections: { '*': 1 }, queueTimeoutMs: 5_000 }));
  const writer = await connectClient(fixture);
  await writer.query('BEGIN; DELETE FROM outbox WHERE false');
  await pollUntil(/^n2: /);
  await writer.query('COMMIT');
  await fixture.proxy.reload(testProxyOptions({}));

  await client.query('VACUUM (INDEX_CLEANUP ON) outbox');
  await until('the return to the replica', async () => {
    await pollUntil(/^n2: /);
    return (await client.query(`SET understudy.explain = '${POLL}'`)).rows[0].destination === 'replica';
  });
});
