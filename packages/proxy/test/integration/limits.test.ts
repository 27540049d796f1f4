import { rename } from 'node:fs/promises';
import type { Socket } from 'node:net';
import { CorruptionScan } from '@understudy/postgres/instance';
import { frontend, readErrorFields } from '@understudy/wire';
import pg from 'pg';
import { afterAll, beforeAll, describe, expect, onTestFinished, test, vi } from 'vitest';
import { CREDENTIALS, sql } from '../../../../test/support/postgres-fixture.ts';
import {
  connectClient,
  lastRoute,
  type ProxyFixture,
  startExtraProxy,
  startProxyFixture,
  testProxyOptions,
} from '../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../test/support/wait.ts';
import { formatWireMessage, WireClient } from '../../../../test/support/wire-client.ts';
import { MIN_PENDING_SOCKETS } from '../../src/auth/pending-sockets.ts';
import { ProxyServer } from '../../src/proxy-server.ts';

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

  test('a stopping proxy fails no statement of a pool that is in constant use', { tags: 'slow' }, async () => {
    const stopping = new ProxyServer(testProxyOptions({}), fixture.topology);
    const { port } = await stopping.start();
    const options = { host: '127.0.0.1', port, user: 'postgres', password: CREDENTIALS.superuser };
    const pools = Array.from({ length: 8 }, () => new pg.Pool(options).on('error', () => undefined));
    await Promise.all(pools.map(pool => pool.query('select')));
    const useUntilClosed = async (pool: pg.Pool): Promise<void> => {
      while (pool.totalCount > 0) await pool.query('select');
    };
    await Promise.all([...pools.map(useUntilClosed), stopping.drain(3_600_000)]).finally(() => stopping.stop());
  });

  test('a stopping proxy serves a client whose login waits for a server', { tags: 'slow' }, async () => {
    const stopping = await startExtraProxy(fixture, {});
    // The delay is longer than the proxy waits before it closes idle or busy connections.
    const result = connectClient(stopping, { options: '-c post_auth_delay=3 -c understudy.route=primary' }).then(c =>
      c.query('select 1 as n'),
    );
    await until('the client is authenticated', async () => stopping.proxy.stats().clients === 1);
    const [{ rows }] = await Promise.all([result, stopping.proxy.drain(3_600_000)]);
    expect(rows).toEqual([{ n: 1 }]);
  });

  test('a proxy that stops during a write does not claim that it was rolled back', async () => {
    const stopping = new ProxyServer(testProxyOptions({}), fixture.topology);
    const { port } = await stopping.start();
    const writing = await WireClient.login(port, 'postgres', CREDENTIALS.superuser);
    writing.send(frontend.encodeQuery('create table interrupted as select pg_sleep(60)::text'));
    const sleeping = "from pg_stat_activity where wait_event = 'PgSleep' and query like 'create table interrupted%'";
    await until('the write runs', async () => (await sql(fixture.primary, `select pid ${sleeping}`)).length > 0);
    const [code] = await Promise.all([fatalErrorCode(writing), stopping.stop()]);
    expect(code).toBe('08007');
    expect(await sql(fixture.primary, `select pid ${sleeping}`)).toEqual([]);
  });

  test.each<[string, (stopping: ProxyServer, client: WireClient) => unknown]>([
    ['a stop', stopping => stopping.stop()],
    ['a protocol violation', (_, client) => client.send(Buffer.from('?\0\0\0\x04'))],
  ])('G9: a write in a lock queue has ended when %s closes its client', async (_, close) => {
    const stopping = new ProxyServer(testProxyOptions({}), fixture.topology);
    const { port } = await stopping.start();
    onTestFinished(() => stopping.stop());
    await sql(fixture.primary, 'drop table if exists paid; create table paid ()');
    const holder = await connectClient(fixture);
    await holder.query('begin; lock paid');
    const writing = await WireClient.login(port, 'postgres', CREDENTIALS.superuser);
    writing.send(frontend.encodeQuery('insert into paid default values'));
    const listWaiting = (): Promise<readonly unknown[]> =>
      sql(fixture.primary, 'select from pg_locks where not granted');
    await until('the write waits', async () => (await listWaiting()).length > 0);
    await Promise.all([close(stopping, writing), fatalErrorCode(writing)]);
    await holder.query('commit');
    expect(await sql(fixture.primary, 'begin; lock paid; commit').then(() => holder.query('table paid'))).toMatchObject(
      { rowCount: 0 },
    );
  });

  test('G9: a write that outlives its cancel is confirmed before its client is closed', async () => {
    const stopping = new ProxyServer(testProxyOptions({}), fixture.topology);
    const writing = await WireClient.login((await stopping.start()).port, 'postgres', CREDENTIALS.superuser);
    writing.send(frontend.encodeQuery('do $$begin perform pg_sleep(60); exception when query_canceled then end$$'));
    const sleeping = "select from pg_stat_activity where wait_event = 'PgSleep' and query like 'do %'";
    await until('the write runs', async () => (await sql(fixture.primary, sleeping)).length > 0);
    const stopped = stopping.stop();
    expect((await writing.untilReady()).map(formatWireMessage)).toEqual(['C DO\0', 'Z I']);
    expect(await fatalErrorCode(writing)).toBe('57P01');
    await stopped;
  });

  test('an idle client is disconnected, but not while its login waits for a server', async () => {
    const { port } = await startExtraProxy(fixture, { idleTimeoutMs: 300 });
    const c = await WireClient.login(port, 'postgres', CREDENTIALS.superuser, { options: '-c post_auth_delay=1' });
    expect(await fatalErrorCode(c)).toBe('57P05');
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
    expect(error && readErrorFields(error.frame)).toMatchObject({
      code: '57014',
      message: 'canceling statement due to statement timeout',
    });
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
    await until('the member has left', async () => small.proxy.stats().clients === 5);
    all[0] = await login(small);
    await Promise.all(all.map(c => c.end()));
  });

  test('the response times in the statistics keep their values, so that the load can be computed', async () => {
    const client = await connectClient(fixture);
    await client.query('SELECT txid_current()');
    const earlier = fixture.proxy.stats();
    await client.query('SELECT txid_current()');
    expect(fixture.proxy.stats().answers).not.toEqual(earlier.answers);
  });

  test('connections that never log in do not block other clients', async () => {
    const small = await startExtraProxy(fixture, { maxClients: 6, loginTimeoutMs: 3_600_000 });
    const silent: Socket[] = [];
    for (let i = 0; i < MIN_PENDING_SOCKETS + 24; i++) silent.push((await WireClient.raw(small.port)).socket);
    const c = await login(small);
    await c.end();
    await until(
      'the connections over the limit are closed',
      async () => silent.filter(socket => !socket.destroyed).length <= MIN_PENDING_SOCKETS,
    );
    for (const socket of silent) socket.destroy();
  });

  /** Sends the messages, and returns the types of the responses up to ReadyForQuery, with any SQLSTATE. */
  const exchange = async (c: WireClient, ...messages: Buffer[]): Promise<string> => {
    c.send(...messages);
    const responses = await c.untilReady();
    return responses.map(({ type, frame }) => (type === 'E' ? `E(${readErrorFields(frame).code})` : type)).join('');
  };
  const run = (name: string): Buffer[] => [frontend.encodeBind('', name), frontend.encodeExecute(), frontend.SYNC];

  test('a prepared statement beyond the limit gets an error, and the session continues', async () => {
    const c = await login(fixture);
    const parses = Array.from({ length: 10_000 }, (_, i) => frontend.encodeParse(`s${i}`, 'select 1'));
    expect(await exchange(c, ...parses, frontend.SYNC)).toBe(`${'1'.repeat(10_000)}Z`);
    expect(await exchange(c, frontend.encodeParse('more', 'select 1'), ...run('more'))).toBe('E(54000)Z');
    expect(await exchange(c, frontend.encodeParse('more', 'begin'), frontend.SYNC)).toBe('E(54000)Z');
    expect(await exchange(c, ...run('more'))).toBe('E(26000)Z');
    expect(await exchange(c, frontend.encodeParse('', 'select 2'), ...run(''))).toBe('12DCZ');
    expect(await exchange(c, frontend.encodeClose({ kind: 'statement', name: 's0' }), ...run('s1'))).toBe('32DCZ');
    expect(await exchange(c, frontend.encodeParse('more', 'select 1'), ...run('more'))).toBe('12DCZ');
    await c.end();
  });

  test('a message that is too large gets an error, which aborts the transaction', async () => {
    const c = await login(await startExtraProxy(fixture, { maxMessageBytes: 100_000 }));
    const large = `select '${'x'.repeat(300_000)}'`;
    expect(await exchange(c, frontend.encodeParse('', 'select 1'), ...run(''))).toBe('12DCZ');
    expect(await exchange(c, frontend.encodeParse('', large), ...run(''))).toBe('E(54000)Z');
    expect(await exchange(c, ...run(''))).toBe('E(26000)Z');
    await exchange(c, frontend.encodeQuery('begin'));
    expect(await exchange(c, frontend.encodeQuery(large))).toBe('E(54000)Z');
    expect(await exchange(c, frontend.encodeQuery('select 1'))).toBe('E(54000)Z');
    await exchange(c, frontend.encodeQuery('rollback'));
    expect(await exchange(c, frontend.encodeQuery('select 1'))).toBe('TDCZ');
    await c.end();
  });

  test.each(['SyncRepWaitForLSN', 'MarkGUCPrefixReserved "a.b"', 'parse <unnamed>: x'])(
    'a notice with the text %s is only forwarded',
    async text => {
      const c = await login(fixture);
      c.send(frontend.encodeParse('mine', `do $$ begin raise notice '${text}'; end $$`), ...run('mine'));
      expect((await c.untilReady()).map(formatWireMessage).slice(2, -1)).toEqual([`N NOTICE 00000 ${text}`, 'C DO\0']);
      await c.end();
    },
  );

  test('a SET on which the parser fails is neither lost nor leaked', async () => {
    const [owner, other] = [await connectClient(fixture), await connectClient(fixture)];
    const { parse } = JSON;
    const spy = vi.spyOn(JSON, 'parse').mockImplementation((text, reviver) => {
      if (text.includes('app.injected') && text.includes('VariableSetStmt')) throw new Error('injected');
      return parse(text, reviver);
    });
    onTestFinished(() => spy.mockRestore());
    await Promise.all([owner.query("set app.injected = 'mine'"), other.query("set understudy.route = 'primary'")]);
    const show = async (c: typeof owner): Promise<unknown> =>
      (await c.query("select current_setting('app.injected', true) as value")).rows[0].value;
    expect([await show(other), await show(owner)]).toEqual([null, 'mine']);
    await owner.end();
    expect(await show(other)).toBeNull();
    expect(fixture.events).toContainEqual({ kind: 'warning', message: expect.stringContaining('SQL parser failed') });
  });

  test('the constants of a statement that is too long to be parsed do not pin the session', async () => {
    const c = await connectClient(fixture);
    await c.query(`select length('; reset all ${'x'.repeat(300_000)}')`);
    await until('a read runs on the replica', async () => {
      await c.query('select 1');
      return (await lastRoute(c)).startsWith('n2');
    });
  });

  test("a path in a client's error text is reported as corrupt only if the server needs the file", async () => {
    const { dataDirectory, logFile } = fixture.primary.server.spec.paths;
    const scan = new CorruptionScan({ dataDirectory, logFile, endpoint: () => fixture.primary.server.endpoint });
    await sql(fixture.primary, 'create table mentioned (i int)');
    const [row] = await sql(fixture.primary, "select pg_relation_filepath('mentioned') as path");
    const path = String(row?.['path']);
    const mention = async (paths: string): Promise<string | null> => {
      await sql(fixture.primary, `do $$ begin raise warning '${paths} '; end $$`);
      return await scan.step(0);
    };
    await scan.step(0);
    const invented = [`${path}_vm`, path.replace('base', 'pg_tblspc/1663/PG_1'), 'base/4711/pg_filenode.map'];
    expect(await mention(invented.join(' '))).toBeNull();
    await rename(`${dataDirectory}/${path}`, `${dataDirectory}/${path}_away`);
    expect(await mention(path)).toContain('mentioned');
    await rename(`${dataDirectory}/${path}_away`, `${dataDirectory}/${path}`);
  });

  test('SHOW understudy.clients and pools hide the activity of other roles, as pg_stat_activity does', async () => {
    await sql(fixture.primary, "create role visitor login password 'pw'");
    const [admin, visitor] = [
      await connectClient(fixture),
      await connectClient(fixture, { user: 'visitor', password: 'pw' }),
    ];
    await Promise.all([admin.query('select 1'), visitor.query('select 1')]);
    const usersWithDetails = async (c: typeof admin): Promise<string[]> => {
      const rows = [
        ...(await c.query('show understudy.clients')).rows,
        ...(await c.query('show understudy.pools')).rows,
      ];
      const detailed = rows.filter(row => (row.from ?? row.state ?? row.last_route ?? row.waiting ?? null) !== null);
      return [...new Set(detailed.map(row => row.user))].sort();
    };
    expect(await usersWithDetails(admin)).toEqual(['postgres', 'visitor']);
    expect(await usersWithDetails(visitor)).toEqual(['visitor']);
    await admin.query('grant pg_monitor to visitor');
    expect(await usersWithDetails(visitor)).toEqual(['postgres', 'visitor']);
    await admin.query('revoke pg_monitor from visitor');
    expect(await usersWithDetails(visitor)).toEqual(['visitor']);
    await admin.query('set role visitor');
    expect(await usersWithDetails(admin)).toEqual(['visitor']);
  });

  test("PgBouncer's SHOW commands keep the server's error, and get a hint", async () => {
    const c = await connectClient(fixture);
    const failureOf = (query: string | { name: string; text: string }) =>
      c.query(query).catch(({ code, message, hint }) => ({ code, message, hint }));
    const unrecognized = (name: string, hint?: string) => ({
      code: '42704',
      message: `unrecognized configuration parameter "${name}"`,
      hint: hint && expect.stringContaining(hint),
    });
    expect(await failureOf('SHOW POOLS')).toEqual(unrecognized('pools', 'SHOW understudy.pools'));
    expect(await failureOf('select 1; show stats_totals')).toEqual(unrecognized('stats_totals', 'understudy.stats'));
    expect(await failureOf({ name: 'a', text: 'show clients' })).toEqual(unrecognized('clients', 'understudy.clients'));
    expect(await failureOf('show config')).toEqual(unrecognized('config', 'understudy config get'));
    expect(await failureOf('show nothing_known')).toEqual(unrecognized('nothing_known'));
    expect(await failureOf('show nothing_known; show pools')).toEqual(unrecognized('nothing_known'));
    expect(await failureOf('show app.pools')).toEqual(unrecognized('app.pools'));
    expect(await failureOf('show timezone; select 1::users')).toMatchObject({ code: '42704', hint: undefined });
    expect(await failureOf('set pools = 1')).toEqual(unrecognized('pools'));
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
