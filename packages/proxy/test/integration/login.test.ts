import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { connect } from 'node:net';
import { TESTING_APPLICATION_NAME } from '@understudy/core/cluster';
import { backend, encodeStartupMessage, frontend, readErrorFields, SSL_REQUEST } from '@understudy/wire';
import pg from 'pg';
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest';
import { CREDENTIALS, sql } from '../../../../test/support/postgres-fixture.ts';
import {
  connectClient,
  lastRoute,
  ManualTopology,
  type ProxyFixture,
  startExtraProxy,
  startProxyFixture,
  testProxyOptions,
  topologyWithPrimary,
  toRoutableServer,
} from '../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../test/support/wait.ts';
import { WireClient } from '../../../../test/support/wire-client.ts';
import { GSSENC_REQUEST } from '../../../../test/support/wire-messages.ts';

/** Returns the largest number of received but unread bytes on any connection to this local port. */
function unreadBytes(port: number): number {
  const local = `:${port.toString(16).toUpperCase().padStart(4, '0')}`;
  const waiting = readFileSync('/proc/net/tcp', 'utf8')
    .split('\n')
    .map(line => line.trim().split(/\s+/))
    .filter(([, address, , state]) => address?.endsWith(local) && state === '01')
    .map(fields => Number.parseInt(fields[4]?.split(':')[1] ?? '0', 16));
  return Math.max(0, ...waiting);
}

describe('logging in through the proxy', () => {
  let fixture: ProxyFixture;

  beforeAll(async () => {
    fixture = await startProxyFixture(1);
  });

  afterAll(() => fixture?.close());

  const login = (user: string, password: string, database = 'postgres'): Promise<pg.Client> =>
    connectClient(fixture, { user, password, database });

  test('new roles and changed passwords work immediately', async () => {
    await sql(fixture.primary, "CREATE ROLE ann LOGIN PASSWORD 'first'");
    expect((await (await login('ann', 'first')).query('SELECT current_user::text AS u')).rows).toEqual([{ u: 'ann' }]);
    await sql(fixture.primary, "ALTER ROLE ann PASSWORD 'second'");
    await login('ann', 'second');
    await expect(login('ann', 'first')).rejects.toMatchObject({ code: '28P01' });
    await sql(fixture.primary, 'ALTER ROLE ann NOLOGIN');
    await expect(login('ann', 'second')).rejects.toMatchObject({
      code: '28000',
      message: 'role "ann" is not permitted to log in',
    });
  });

  test('ALTER ROLE and ALTER DATABASE set router settings for new sessions', async () => {
    const admin = await connectClient(fixture);
    await admin.query("CREATE ROLE careful LOGIN PASSWORD 'pw'");
    const continuity = async (): Promise<unknown> =>
      (await (await login('careful', 'pw')).query({ text: 'SHOW understudy.continuity', rowMode: 'array' }))
        .rows[0]?.[0];
    expect(await continuity()).toBe('on');
    await admin.query('ALTER DATABASE postgres SET understudy.continuity = off');
    expect(await continuity()).toBe('off');
    await admin.query("ALTER ROLE careful SET understudy.continuity TO 'commits'");
    expect(await continuity()).toBe('commits');
    await admin.query('ALTER ROLE careful RESET understudy.continuity');
    await admin.query('ALTER DATABASE postgres RESET understudy.continuity');
    expect(await continuity()).toBe('on');
  });

  // Only Linux shows the bytes that a suspended process has not read yet.
  test.runIf(process.platform === 'linux')(
    'a backend that exits while it is being set up for a client does not fail the login',
    async () => {
      const before = await login('postgres', CREDENTIALS.superuser);
      await before.query('BEGIN');
      const { rows } = await before.query('SELECT pg_backend_pid() AS pid FROM pg_am LIMIT 1');
      await before.query('ROLLBACK');
      const pid = rows[0].pid as number;
      await before.end();
      process.kill(pid, 'SIGSTOP');
      const connecting = connectClient(fixture, { application_name: 'another', options: '-c work_mem=7MB' });
      await until('a query is sent to the server', async () => unreadBytes(fixture.primary.spec.settings.port) > 0);
      process.kill(pid, 'SIGTERM');
      process.kill(pid, 'SIGCONT');
      expect((await (await connecting).query('SHOW work_mem')).rows).toEqual([{ work_mem: '7MB' }]);
    },
  );

  test('trap 38: an expired password, a role without a password and an unknown role get the same error', async () => {
    await sql(fixture.primary, "CREATE ROLE old LOGIN PASSWORD 'pw' VALID UNTIL '2001-01-01'");
    await sql(fixture.primary, 'CREATE ROLE bare LOGIN');
    for (const user of ['old', 'bare', 'nobody-at-all']) {
      await expect(login(user, 'pw')).rejects.toMatchObject({
        code: '28P01',
        message: `password authentication failed for user "${user}"`,
      });
    }
  });

  test('names and passwords with odd characters', async () => {
    await sql(fixture.primary, `CREATE ROLE "o'Brien \\ ü" LOGIN PASSWORD 'p''w \\ ü'`);
    const c = await login("o'Brien \\ ü", "p'w \\ ü");
    expect((await c.query('SELECT current_user::text AS u')).rows).toEqual([{ u: "o'Brien \\ ü" }]);
  });

  test('login errors of the server are passed on: unknown database, too many connections', async () => {
    await expect(login('postgres', CREDENTIALS.superuser, 'nowhere')).rejects.toMatchObject({ code: '3D000' });
    await sql(fixture.primary, "CREATE ROLE few LOGIN PASSWORD 'pw' CONNECTION LIMIT 0");
    await expect(login('few', 'pw')).rejects.toMatchObject({ code: '53300' });
  });

  test('writing clients get their own backends while there are few, and share one at the connection limit', async () => {
    await sql(fixture.primary, "CREATE ROLE pair LOGIN PASSWORD 'pw' CONNECTION LIMIT 2");
    await sql(fixture.primary, 'CREATE SEQUENCE drawn; GRANT ALL ON SEQUENCE drawn TO pair');
    const [a, b] = [await login('pair', 'pw'), await login('pair', 'pw')];
    const draw = async (c: pg.Client): Promise<unknown> =>
      (await c.query("SELECT nextval('drawn')::int AS n")).rows[0]?.n;
    const last = async (c: pg.Client): Promise<unknown> =>
      (await c.query("SELECT currval('drawn')::int AS n")).rows[0]?.n;
    expect([await draw(a), await draw(b), await last(a), await last(b)]).toEqual([1, 2, 1, 2]);
    await Promise.all([a.end(), b.end()]);
    await sql(fixture.primary, "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE usename = 'pair'");
    const other = new pg.Client({
      host: '127.0.0.1',
      port: fixture.primary.spec.settings.port,
      user: 'pair',
      password: 'pw',
      database: 'postgres',
    });
    await other.connect();
    const [c, d] = [await login('pair', 'pw'), await login('pair', 'pw')];
    expect([await draw(c), await draw(d), await draw(c)]).toEqual([3, 4, 5]);
    await other.end();
  });

  test('trap 36: SSLRequest and GSSENCRequest are declined when there is no certificate', async () => {
    const socket = connect(fixture.port, '127.0.0.1');
    socket.write(GSSENC_REQUEST);
    expect(String((await once(socket, 'data'))[0])).toBe('N');
    socket.write(SSL_REQUEST);
    expect(String((await once(socket, 'data'))[0])).toBe('N');
    socket.write(encodeStartupMessage(new Map([['user', 'postgres']])));
    expect((await once(socket, 'data'))[0][0]).toBe(0x52);
    socket.destroy();
  });

  test('trap 36: bytes pipelined behind an SSLRequest are rejected', async () => {
    const c = await WireClient.raw(fixture.port);
    c.send(SSL_REQUEST, encodeStartupMessage(new Map([['user', 'postgres']])));
    const { type, frame } = await c.next();
    expect([type, readErrorFields(frame).code]).toEqual(['E', '08P01']);
  });

  test.each([
    ['protocol 2', Buffer.from([0, 0, 0, 9, 0, 2, 0, 0, 0])],
    ['no user', encodeStartupMessage(new Map([['database', 'postgres']]))],
  ])('%s: a clear error and a closed connection', async (_name, bytes) => {
    const c = await WireClient.raw(fixture.port);
    c.send(bytes);
    const { type, frame } = await c.next();
    expect(type).toBe('E');
    expect(readErrorFields(frame).severity).toBe('FATAL');
    await expect(c.next()).rejects.toThrow('closed');
  });

  test('garbage after login ends only that session', async () => {
    const c = await WireClient.login(fixture.port, 'postgres', CREDENTIALS.superuser);
    c.send(Buffer.from([0x51, 0, 0, 0, 1]));
    const { type, frame } = await c.next();
    expect([type, readErrorFields(frame).code]).toEqual(['E', '08P01']);
    await expect(c.next()).rejects.toThrow('closed');
    await login('postgres', CREDENTIALS.superuser);
  });

  test('a client that sends no startup message, or half of one, is disconnected', async () => {
    const { port } = await startExtraProxy(fixture, { loginTimeoutMs: 300 });
    const silent = await WireClient.raw(port);
    const half = await WireClient.raw(port);
    half.send(encodeStartupMessage(new Map([['user', 'postgres']])).subarray(0, 10));
    await expect(silent.next()).rejects.toThrow('closed');
    await expect(half.next()).rejects.toThrow('closed');
  });

  test('trap 35: protocol versions and options are negotiated', async () => {
    const c = await WireClient.raw(fixture.port);
    c.send(
      encodeStartupMessage(
        new Map([
          ['user', 'postgres'],
          ['_pq_.grease', '1'],
        ]),
        9999,
      ),
    );
    const { type, frame } = await c.next();
    expect(type).toBe('v');
    expect([frame.readInt32BE(5), frame.readInt32BE(9)]).toEqual([0x30002, 1]);
    await c.authenticate(CREDENTIALS.superuser);
    expect(c.key?.secret.length).toBe(32);
    await c.end();
  });

  test('clients receive the parameter status of the primary', async () => {
    const c = await WireClient.login(fixture.port, 'postgres', CREDENTIALS.superuser);
    const direct = await WireClient.login(fixture.primary.spec.settings.port, 'postgres', CREDENTIALS.superuser);
    expect(c.parameters).toEqual(direct.parameters);
    await c.end();
    await direct.end();
  });

  test('clients can log in, ping and read at the level `session` without a primary', async () => {
    const topology = fixture.topology.current();
    fixture.topology.set({ ...topology, primary: { kind: 'absent', reason: 'an election is under way' } });
    try {
      const c = await connectClient(fixture);
      expect((await c.query('SELECT 1 AS one')).rows).toEqual([{ one: 1 }]);
      await c.query("SET understudy.consistency = 'session'");
      expect((await c.query('SELECT pg_is_in_recovery() AS r FROM pg_am LIMIT 1')).rows).toEqual([{ r: true }]);
    } finally {
      fixture.topology.set(topology);
    }
  });

  test('trap 40: replication connections reach the primary', async () => {
    const c = await WireClient.login(fixture.port, 'postgres', CREDENTIALS.superuser, { replication: 'database' });
    c.send(frontend.encodeQuery('IDENTIFY_SYSTEM'));
    const row = (await c.untilReady()).find(m => m.type === 'D');
    expect(row && backend.readDataRow(row.frame)[3]).toBe('postgres');
    await c.end();
  });

  test.each([
    ['open', '57P01'],
    ['draining', 'closed'],
  ] as const)('a logical stream that is terminated while the primary is %s ends with: %s', async (kind, expected) => {
    const open = topologyWithPrimary(1, fixture.primary, []);
    const topology = new ManualTopology(open);
    const { port } = await startExtraProxy({ ...fixture, topology }, {});
    const parameters = { replication: 'database', application_name: `stream_${kind}` };
    const c = await WireClient.login(port, 'postgres', CREDENTIALS.superuser, parameters);
    topology.set({ ...open, primary: { kind, server: toRoutableServer(fixture.primary), drainUntilMs: Infinity } });
    await sql(
      fixture.primary,
      `SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'stream_${kind}'`,
    );
    expect(
      await c.next().then(
        ({ frame }) => readErrorFields(frame).code,
        () => 'closed',
      ),
    ).toBe(expected);
  });

  test('a database can be dropped as soon as its last client has left', async () => {
    await sql(fixture.primary, 'CREATE DATABASE brief');
    // Without replicas the lane is on the primary, and it outlives the clients that used it.
    const alone = await startExtraProxy(
      { ...fixture, topology: new ManualTopology(topologyWithPrimary(1, fixture.primary, [])) },
      {},
    );
    const [reading, dropping] = [await connectClient(alone, { database: 'brief' }), await connectClient(alone)];
    for (let i = 0; i < 300; i++) await reading.query('SELECT 1');
    await reading.end();
    await dropping.query('DROP DATABASE brief');
  });

  test('a client is never moved to a new database with the same name as its dropped one', async () => {
    const admin = await connectClient(fixture);
    await admin.query('CREATE DATABASE live');
    // Another client's FORCE would end the client at once.
    await admin.query(`SET application_name = ${TESTING_APPLICATION_NAME}`);
    const before = await connectClient(fixture, { database: 'live' });
    const ended = new Promise(resolve => before.once('end', resolve));
    await admin.query('DROP DATABASE live WITH (FORCE)');
    await admin.query('CREATE DATABASE live');
    await expect(before.query('CREATE TABLE astray (i int)')).rejects.toMatchObject({
      severity: 'FATAL',
      code: '3D000',
    });
    await ended;
    await (await connectClient(fixture, { database: 'live' })).query('CREATE TABLE astray (i int)');
  });

  test('clients that lost the CONNECT privilege share the existing backends', async () => {
    await sql(fixture.primary, "CREATE ROLE lodger LOGIN PASSWORD 'pw'");
    await sql(fixture.primary, 'CREATE DATABASE inn');
    const both = [await login('lodger', 'pw', 'inn'), await login('lodger', 'pw', 'inn')];
    await sql(fixture.primary, 'REVOKE CONNECT ON DATABASE inn FROM PUBLIC');
    await Promise.all(both.map(c => c.query('SELECT txid_current(), pg_sleep(0.1)')));
  });

  describe('G16: a client whose login is revoked', () => {
    const WRITE = 'SELECT txid_current()';
    const terminate = (role: string, members = [fixture.primary]) =>
      Promise.all(
        members.map(member =>
          sql(member, `SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE usename = '${role}'`),
        ),
      );

    test('does not come back with the new password of another client', async () => {
      await sql(fixture.primary, "CREATE ROLE leaked LOGIN PASSWORD 'old'");
      const old = await login('leaked', 'old');
      await sql(fixture.primary, "ALTER ROLE leaked PASSWORD 'new'");
      await terminate('leaked', [fixture.primary, ...fixture.replicas]);
      const current = await login('leaked', 'new');
      await expect(old.query(WRITE)).rejects.toMatchObject({ severity: 'FATAL', code: '28P01' });
      await current.query(WRITE);
    });

    test.each([
      ['locked', 'NOLOGIN', '28000'],
      ['expired', "VALID UNTIL '2001-01-01'", '28P01'],
    ])('loses its transaction on a replica when the primary terminates the role: %s', async (role, change, code) => {
      await sql(fixture.primary, `CREATE ROLE ${role} LOGIN PASSWORD 'pw'`);
      const old = await login(role, 'pw');
      await until(
        'a read on the replica',
        async () => (await old.query('SELECT pg_is_in_recovery() AS r FROM pg_am LIMIT 1')).rows[0].r,
      );
      await old.query('/* understudy:replica */ BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY');
      await old.query('SELECT 1');
      expect(await lastRoute(old)).toMatch(/^n2/);
      const ended = once(old, 'error');
      await sql(fixture.primary, `ALTER ROLE ${role} ${change}`);
      await terminate(role);
      expect(await ended).toMatchObject([{ severity: 'FATAL', code }]);
    });

    test('finishes its transaction after a rotation, even if it has to wait for a connection', async () => {
      await sql(fixture.primary, "CREATE ROLE rotated LOGIN PASSWORD 'old'");
      const [writer, reader] = [await login('rotated', 'old'), await login('rotated', 'old')];
      await writer.query(`BEGIN; ${WRITE}`);
      await reader.query('BEGIN');
      await sql(fixture.primary, "ALTER ROLE rotated PASSWORD 'new'");
      await (await login('rotated', 'new')).query(WRITE);
      await Promise.all([reader.query(WRITE), writer.query('SELECT pg_sleep(1.6); COMMIT')]);
      expect((await reader.query('COMMIT')).command).toBe('COMMIT');
    });

    const untilDisconnected = (role: string) =>
      until(
        `${role} has no backend on the primary`,
        async () => (await sql(fixture.primary, `SELECT FROM pg_stat_activity WHERE usename = '${role}'`)).length === 0,
      );

    test('can write in its transaction after a rotation, although unused connections are closed', async () => {
      await sql(fixture.primary, "CREATE ROLE slow LOGIN PASSWORD 'old'; CREATE ROLE unused LOGIN PASSWORD 'pw'");
      const extra = await startExtraProxy(fixture, {});
      const old = await connectClient(extra, { user: 'slow', password: 'old' });
      await old.query('BEGIN');
      await sql(fixture.primary, "ALTER ROLE slow PASSWORD 'new'");
      await connectClient(extra, { user: 'unused', password: 'pw' });
      await extra.proxy.reload(testProxyOptions({ serverIdleMs: 100 }));
      await untilDisconnected('unused');
      await old.query(WRITE);
      expect((await old.query('COMMIT')).command).toBe('COMMIT');
    });

    // The smaller limit leaves room for one connection of clients.
    test.each([100, 5])('keeps its last connection beyond the lifetime after a rotation, of %i', async limit => {
      const [user, options] = [`aged_${limit}`, { maxServerConnections: limit }];
      await sql(fixture.primary, `CREATE ROLE ${user} LOGIN PASSWORD 'old'`);
      const extra = await startExtraProxy(fixture, options);
      const old = await connectClient(extra, { user, password: 'old' });
      await sql(fixture.primary, `ALTER ROLE ${user} PASSWORD 'new'`);
      await extra.proxy.reload(testProxyOptions({ ...options, serverLifetimeMs: 0 }));
      for (let i = 0; i < 5; i++) expect((await old.query(WRITE)).rowCount).toBe(1);
    });

    test('finishes its transaction on a replica after a rotation without a connection to the primary', async () => {
      await sql(fixture.primary, "CREATE ROLE evicted LOGIN PASSWORD 'old'");
      const extra = await startExtraProxy(fixture, { roleConnections: { evicted: 1 } });
      const connectWith = (password: string) => connectClient(extra, { user: 'evicted', password });
      const [reader, idle] = [await connectWith('old'), await connectWith('old')];
      const isOnReplica = async () =>
        (await reader.query('SELECT pg_is_in_recovery() AS r FROM pg_am LIMIT 1')).rows[0].r;
      await until('a read on the replica', isOnReplica);
      await reader.query('BEGIN READ ONLY');
      expect(await isOnReplica()).toBe(true);
      const ended = once(idle, 'error');
      await sql(fixture.primary, "ALTER ROLE evicted PASSWORD 'new'");
      await connectWith('new');
      expect(await ended).toMatchObject([{ code: '28P01' }]);
      expect(await isOnReplica()).toBe(true);
      await reader.query('COMMIT');
      await expect(reader.query(WRITE)).rejects.toMatchObject({ severity: 'FATAL', code: '28P01' });
    });
  });

  test("G16: Understudy's own roles cannot log in", async () => {
    await expect(login('understudy_router', CREDENTIALS.router)).rejects.toThrow('belongs to Understudy');
    for (const replication of ['true', 'database', 'false'])
      await expect(
        WireClient.login(fixture.port, 'understudy_replication', CREDENTIALS.replication, { replication }),
      ).rejects.toThrow('belongs to Understudy');
  });

  test('G16: a long name counts as the name to which the server shortens it', async () => {
    const name = 'n'.repeat(63);
    await sql(fixture.primary, `CREATE ROLE ${name} LOGIN PASSWORD 'pw' CONNECTION LIMIT 1`);
    await login(`${name}a`, 'pw');
    const page = await fixture.proxy.askClients({ kind: 'list-clients', workerIndex: 0, after: 0 });
    expect(page?.clients?.map(({ role }) => role)).toContain(name);
  });

  test('G16: a REVOKE reaches reads at once at strong consistency, and otherwise with replay', async () => {
    await sql(
      fixture.primary,
      "CREATE ROLE viewer LOGIN PASSWORD 'pw'; CREATE TABLE seen (); GRANT SELECT ON seen TO viewer",
    );
    const viewer = await connectClient(await startExtraProxy(fixture, { freshWaitMs: 50 }), {
      user: 'viewer',
      password: 'pw',
    });
    await until('a read on the replica', () =>
      viewer.query('TABLE seen').then(async () => (await lastRoute(viewer)).startsWith('n2')),
    );
    const replica = fixture.replicas[0]!;
    const delayReplay = async (delay: string): Promise<void> => {
      await sql(replica, `ALTER SYSTEM SET recovery_min_apply_delay = '${delay}'`);
      await sql(replica, 'SELECT pg_reload_conf()');
      await until(
        'the reload',
        async () => (await sql(replica, "SELECT current_setting('recovery_min_apply_delay') AS d"))[0]?.['d'] === delay,
      );
    };
    await delayReplay('1h');
    onTestFinished(() => delayReplay('0'));
    await sql(fixture.primary, 'REVOKE SELECT ON seen FROM viewer');
    await viewer.query('SET understudy.consistency = eventual');
    await viewer.query('TABLE seen');
    await viewer.query('SET understudy.consistency = strong');
    await expect(viewer.query('TABLE seen')).rejects.toMatchObject({ code: '42501' });
  });

  describe('a client that connects after a change sees no stale state', () => {
    /**
     * Logs in and runs the query twice, in autocommit mode and in a transaction. Returns both results, or the error.
     */
    const seen = async (port: number, database: string, queryText: string): Promise<unknown> => {
      const c = new pg.Client({ host: '127.0.0.1', port, user: 'member', password: 'pw', database });
      c.on('error', () => undefined);
      try {
        await c.connect();
        const alone = (await c.query(queryText)).rows;
        await c.query('/* understudy:primary */ BEGIN');
        const within = (await c.query(queryText)).rows;
        await c.query('COMMIT');
        return [alone, within];
      } catch (error) {
        const { code, message } = error as pg.DatabaseError;
        return { code, message };
      } finally {
        await c.end().catch(() => undefined);
      }
    };
    const path =
      "SELECT current_setting('search_path') AS s, current_setting('work_mem') AS w, current_user::text AS u";

    beforeAll(async () => {
      await sql(fixture.primary, "CREATE ROLE member LOGIN PASSWORD 'pw'");
      await sql(fixture.primary, 'CREATE DATABASE house');
    });

    test.each([
      ['ALTER ROLE … SET', ['ALTER ROLE member SET search_path = tenant7'], path],
      ['ALTER ROLE … RESET', ['ALTER ROLE member RESET ALL'], path],
      ['ALTER DATABASE … SET', ["ALTER DATABASE house SET work_mem = '7MB'"], path],
      ['ALTER ROLE … IN DATABASE … SET', ["ALTER ROLE member IN DATABASE house SET work_mem = '8MB'"], path],
      ['ALTER ROLE ALL SET', ['ALTER ROLE ALL SET search_path = everybody'], path],
      ['settings for all roles reset', ['ALTER ROLE ALL RESET ALL', 'ALTER DATABASE house RESET ALL'], path],
      [
        'another role of the same name',
        ['DROP OWNED BY member', 'DROP ROLE member', "CREATE ROLE member LOGIN PASSWORD 'pw'"],
        path,
      ],
      [
        'a role renamed, and another created with its name',
        [
          'ALTER ROLE member RENAME TO former',
          "ALTER ROLE former SET work_mem = '9MB'",
          "CREATE ROLE member LOGIN PASSWORD 'pw'",
        ],
        `${path}, (SELECT rolname::text FROM pg_roles WHERE oid = current_user::regrole) AS r`,
      ],
      [
        'another database of the same name',
        ['DROP DATABASE house WITH (FORCE)', 'CREATE DATABASE house'],
        'SELECT oid FROM pg_database WHERE datname = current_database()',
      ],
      ['no CONNECT privilege', ['REVOKE CONNECT ON DATABASE house FROM PUBLIC'], path],
      [
        'the privilege granted through a group',
        ['CREATE ROLE guests', 'GRANT CONNECT ON DATABASE house TO guests', 'GRANT guests TO member'],
        path,
      ],
      ['no logins', ['ALTER ROLE member NOLOGIN'], path],
      ['logins again, as a superuser', ['ALTER ROLE member LOGIN SUPERUSER'], 'SHOW is_superuser'],
    ])('%s', async (_name, changes, queryText) => {
      await Promise.all([1, 2, 3].map(() => seen(fixture.port, 'house', queryText)));
      for (const change of changes) await sql(fixture.primary, change);
      const direct = await seen(fixture.primary.spec.settings.port, 'house', queryText);
      // Connect several clients at once, so that any stale connection in the pools would be used.
      expect(await Promise.all([1, 2, 3].map(() => seen(fixture.port, 'house', queryText)))).toEqual([
        direct,
        direct,
        direct,
      ]);
    });

    test('an existing session is not affected', async () => {
      await sql(fixture.primary, "CREATE ROLE early LOGIN PASSWORD 'first'");
      const before = await login('early', 'first');
      await before.query('BEGIN; COMMIT');
      await sql(fixture.primary, "ALTER ROLE early PASSWORD 'second'");
      await sql(fixture.primary, 'ALTER ROLE early SET search_path = later');
      const after = await login('early', 'second');
      const paths = await Promise.all([before, after].map(c => c.query('BEGIN; SHOW search_path; COMMIT')));
      expect(paths.map(results => (results as unknown as pg.QueryResult[])[1]?.rows[0].search_path)).toEqual([
        '"$user", public',
        'later',
      ]);
    });

    test('new clients receive the parameters of a reloaded configuration', { tags: 'slow' }, async () => {
      await sql(fixture.primary, "ALTER SYSTEM SET timezone = 'Asia/Tokyo'");
      const port = fixture.primary.spec.settings.port;
      const zone = async (at: number): Promise<string | undefined> => {
        const c = await WireClient.login(at, 'postgres', CREDENTIALS.superuser);
        await c.end();
        return c.parameters.get('TimeZone');
      };
      await zone(fixture.port);
      await sql(fixture.primary, 'SELECT pg_reload_conf()');
      await until('the server has read its configuration', async () => (await zone(port)) === 'Asia/Tokyo');
      await until(
        'the router reports the new time zone',
        async () => (await zone(fixture.port)) === 'Asia/Tokyo',
        60_000,
      );
      await sql(fixture.primary, 'ALTER SYSTEM RESET timezone');
      await sql(fixture.primary, 'SELECT pg_reload_conf()');
    });

    test('a login trigger sees each client with its own parameters', async () => {
      await sql(fixture.primary, 'CREATE DATABASE lodge');
      const lodge = (port: number, name: string): Promise<pg.Client> =>
        connectClient({ ...fixture, port }, { database: 'lodge', application_name: name });
      const owner = await lodge(fixture.primary.spec.settings.port, 'maker');
      await owner.query(
        `CREATE FUNCTION enter() RETURNS event_trigger LANGUAGE plpgsql AS $$
           BEGIN PERFORM set_config('app.tenant', split_part(current_setting('application_name'), '-', 2), false); END $$;
         CREATE EVENT TRIGGER enter ON login EXECUTE FUNCTION enter(); ALTER EVENT TRIGGER enter ENABLE ALWAYS`,
      );
      // All settings go into the startup message here, beside the fields that say who logs in.
      for (const extra of [{ options: '-c database=postgres' }, { USER: 'postgres' }, { Replication: 'database' }])
        await expect(
          WireClient.login(fixture.port, 'postgres', CREDENTIALS.superuser, { database: 'lodge', ...extra }),
        ).rejects.toThrow('unrecognized configuration parameter');
      const clients = await Promise.all([1, 2, 3, 4].map(i => lodge(fixture.port, `web-${i}`)));
      const tenants = "SELECT current_setting('app.tenant', true) AS t, current_setting('application_name') AS a";
      for (let round = 0; round < 3; round++) {
        const rows = await Promise.all(clients.map(async c => (await c.query(tenants)).rows[0]));
        expect(rows).toEqual([1, 2, 3, 4].map(i => ({ t: String(i), a: `web-${i}` })));
      }
      await clients[0]?.query("SET application_name = 'other'; RESET application_name");
      expect((await clients[0]?.query(tenants))?.rows).toEqual([{ t: '1', a: 'web-1' }]);
      await Promise.all(clients.map(c => c.end()));
      await owner.query(
        `CREATE OR REPLACE FUNCTION enter() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN RAISE EXCEPTION 'closed on Sundays'; END $$`,
      );
      await expect(lodge(fixture.port, 'web-5')).rejects.toMatchObject({ message: 'closed on Sundays' });
    });
  });
});
