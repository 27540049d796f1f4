import type { Socket } from 'node:net';
import { frontend, readErrorFields } from '@understudy/wire';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { CREDENTIALS, eventually, sql } from '../../../../../test/support/postgres-fixture.ts';
import {
  connectClient,
  type ProxyFixture,
  startExtraProxy,
  startProxyFixture,
  testProxyOptions,
} from '../../../../../test/support/proxy-fixture.ts';
import { WireClient } from '../../../../../test/support/wire-client.ts';
import { ProxyServer } from '../../../src/proxy/proxy-server.ts';

// Each limit gets its own proxy. On a slow machine it would otherwise trigger in the tests of the other limits.
describe('limits of the proxy', () => {
  let fixture: ProxyFixture;

  beforeAll(async () => {
    fixture = await startProxyFixture(1);
  });

  afterAll(() => fixture?.close());

  const login = ({ port }: ProxyFixture): Promise<WireClient> =>
    WireClient.login(port, 'postgres', CREDENTIALS.superuser);
  /** Returns the SQLSTATE of the next error, and checks that the connection is closed right after it. */
  const fatalErrorCode = async (c: WireClient): Promise<string> => {
    const received = await c.until('E');
    await expect(c.next()).rejects.toThrow('closed');
    return readErrorFields((received.at(-1) as { frame: Buffer }).frame).code;
  };

  test('a stopping proxy disconnects idle clients, and lets an open transaction finish first', async () => {
    const stopping = new ProxyServer(testProxyOptions({}), fixture.topology);
    const { port } = await stopping.start();
    const [idle, writing] = [
      await WireClient.login(port, 'postgres', CREDENTIALS.superuser),
      await WireClient.login(port, 'postgres', CREDENTIALS.superuser),
    ];
    writing.send(frontend.encodeQuery('begin'), frontend.encodeQuery('create table drained (i int)'));
    await writing.untilReady(2);
    const drained = stopping.drain(3_600_000);
    expect(await fatalErrorCode(idle)).toBe('57P01');
    await expect(WireClient.login(port, 'postgres', CREDENTIALS.superuser)).rejects.toThrow();
    writing.send(frontend.encodeQuery('commit'));
    await writing.untilReady(1);
    expect(await fatalErrorCode(writing)).toBe('57P01');
    await drained;
    await stopping.stop();
    expect(await sql(fixture.primary, "select to_regclass('drained') is not null as there")).toEqual([{ there: true }]);
  });

  test('a proxy that stops during a write does not claim that it was rolled back', async () => {
    const stopping = new ProxyServer(testProxyOptions({}), fixture.topology);
    const { port } = await stopping.start();
    const writing = await WireClient.login(port, 'postgres', CREDENTIALS.superuser);
    writing.send(frontend.encodeQuery('create table interrupted as select pg_sleep(60)::text'));
    const sleeping = "from pg_stat_activity where wait_event = 'PgSleep' and query like 'create table interrupted%'";
    await eventually(async () => (await sql(fixture.primary, `select pid ${sleeping}`)).length > 0, 'the write runs');
    const [code] = await Promise.all([fatalErrorCode(writing), stopping.stop()]);
    expect(code).toBe('08007');
    await sql(fixture.primary, `select pg_terminate_backend(pid) ${sleeping}`);
  });

  test('an idle client is disconnected', async () => {
    expect(await fatalErrorCode(await login(await startExtraProxy(fixture, { idleTimeoutMs: 300 })))).toBe('57P05');
  });

  test('an idle transaction is terminated and its locks are released', async () => {
    await sql(fixture.primary, 'CREATE TABLE locked (i int)');
    const c = await login(await startExtraProxy(fixture, { idleInTransactionTimeoutMs: 300 }));
    c.send(frontend.encodeQuery('begin'), frontend.encodeQuery('lock table locked'));
    await c.untilReady(2);
    expect(await fatalErrorCode(c)).toBe('25P03');
    await sql(fixture.primary, "SET lock_timeout = '20s'; LOCK TABLE locked");
  });

  test('a statement that takes too long is cancelled, and the session continues', async () => {
    const withTimeout = await startExtraProxy(fixture, { queryTimeoutMs: 500 });
    const c = await login(withTimeout);
    c.send(frontend.encodeQuery('select pg_sleep(60)'));
    const error = (await c.untilReady()).find(m => m.type === 'E');
    expect(error && readErrorFields(error.frame).code).toBe('57014');
    await withTimeout.proxy.reload(testProxyOptions({}));
    c.send(frontend.encodeQuery('select 1'));
    expect((await c.untilReady()).map(m => m.type).join('')).toBe('TDCZ');
    await c.end();
  });

  test('clients beyond maxClients get 53300 until another one disconnects', async () => {
    const small = await startExtraProxy(fixture, { maxClients: 6 });
    const all = await Promise.all(Array.from({ length: 6 }, () => login(small)));
    await expect(login(small)).rejects.toThrow('too many clients');
    await all[0]?.end();
    await eventually(async () => small.proxy.stats().clients === 5, 'the member has left');
    all[0] = await login(small);
    await Promise.all(all.map(c => c.end()));
  });

  test('connections that never log in do not block other clients', async () => {
    const small = await startExtraProxy(fixture, { maxClients: 6, loginTimeoutMs: 3_600_000 });
    const silent: Socket[] = [];
    for (let i = 0; i < 30; i++) silent.push((await WireClient.raw(small.port)).socket);
    const c = await login(small);
    await c.end();
    await eventually(
      async () => silent.filter(socket => !socket.destroyed).length <= 6,
      'the connections over the limit are closed',
    );
    for (const socket of silent) socket.destroy();
  });

  test('SHOW understudy.clients, servers, pools and stats are tables', async () => {
    const c = await connectClient(fixture, { application_name: 'looker' });
    await c.query('SELECT 1');
    const clients = (await c.query('SHOW understudy.clients')).rows;
    expect(clients).toContainEqual(
      expect.objectContaining({
        user: 'postgres',
        database: 'postgres',
        application_name: 'looker',
        tls: 'off',
        last_route: expect.stringMatching(/^n2: /),
      }),
    );
    expect((await c.query('SHOW understudy.servers')).rows.map(row => [row.member, row.role])).toEqual([
      ['n1', 'primary'],
      ['n2', 'replica'],
    ]);
    const stats = Object.fromEntries(
      (await c.query('SHOW understudy.stats')).rows.map(row => [row.name, Number(row.value)]),
    );
    expect(stats['reads.n2']).toBeGreaterThan(0);
    const pools = (await c.query('SHOW understudy.pools')).rows.map(({ member, role, user, database }) =>
      [member, role, user, database].join(' '),
    );
    expect(pools).toContain('n2 replica postgres postgres');
  });
});
