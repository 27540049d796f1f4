import { afterAll, beforeAll, expect, test } from 'vitest';
import { tryQuery } from '../../../../test/support/logins.ts';
import { sql } from '../../../../test/support/postgres-fixture.ts';
import {
  connectClient,
  type ProxyFixture,
  startExtraProxy,
  startProxyFixture,
} from '../../../../test/support/proxy-fixture.ts';

let fixture: ProxyFixture;
beforeAll(async () => {
  fixture = await startProxyFixture(0);
});
afterAll(() => fixture?.close());

test('G9: a first login waits for a server that can check its password, up to the hold timeout', async () => {
  const impatient = await startExtraProxy(fixture, { holdTimeoutMs: 200 });
  const open = fixture.topology.current();
  fixture.topology.set({ ...open, primary: { kind: 'absent', reason: 'a failover is in progress' } });
  const [client] = await Promise.all([
    connectClient(fixture),
    expect(connectClient(impatient))
      .rejects.toMatchObject({ code: '57P03' })
      .then(() => fixture.topology.set(open)),
  ]);
  expect((await client.query('SELECT 1 AS one')).rows).toEqual([{ one: 1 }]);
});

test('G16: while no server answers, the password from before the last login does not count', async () => {
  const { primary, port, topology } = fixture;
  const impatient = await startExtraProxy(fixture, { holdTimeoutMs: 200 });
  const logIn = (to: number, password: string) => tryQuery({ port: to, user: 'ada', password });
  await sql(primary, "CREATE ROLE ada LOGIN PASSWORD 'old'");
  expect([await logIn(port, 'old'), await logIn(impatient.port, 'old')]).toEqual(['admitted', 'admitted']);
  await sql(primary, "ALTER ROLE ada PASSWORD 'new'");
  const open = topology.current();
  topology.set({ ...open, primary: { kind: 'absent', reason: 'a failover is in progress' } });
  const logins = Promise.all([logIn(port, 'old'), logIn(port, 'new')]);
  await logIn(impatient.port, 'old');
  topology.set(open);
  expect(await logins).toEqual([expect.stringContaining('password authentication failed'), 'admitted']);
});

test('G18: the router keeps running when the catalog is polled after its last server has left', async () => {
  const client = await connectClient(await startExtraProxy(fixture, { holdTimeoutMs: 200 }));
  await client.query('SELECT count(*) FROM pg_class');
  const open = fixture.topology.current();
  fixture.topology.set({ ...open, primary: { kind: 'absent', reason: 'a failover is in progress' } });
  await expect(client.query('SELECT * FROM not_looked_up_yet')).rejects.toMatchObject({ code: '57P03' });
  fixture.topology.set(open);
  // A read of an unknown relation may be a write.
  await client.query('ROLLBACK');
  await expect(client.query('SELECT * FROM not_looked_up_yet')).rejects.toMatchObject({ code: '42P01' });
});
