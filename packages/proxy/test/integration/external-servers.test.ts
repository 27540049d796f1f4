import { once } from 'node:events';
import { createServer, type Server } from 'node:http';
import type { AddressInfo } from 'node:net';
import pg from 'pg';
import { afterAll, afterEach, beforeAll, beforeEach, describe, expect, it } from 'vitest';
import { tryQuery } from '../../../../test/support/logins.ts';
import {
  HAS_REPLAYED_ALL,
  promoteExternally,
  waitForPositionPoll,
  waitForReplicaCatchUp,
} from '../../../../test/support/manual-failover.ts';
import { CREDENTIALS, sql } from '../../../../test/support/postgres-fixture.ts';
import { lastRoute, testProxyOptions } from '../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../test/support/wait.ts';
import { checkExternalServer, decideProxyReadiness } from '../../../server/src/supervisor/server-check.ts';
import type { ProxyOptions, VerifierSource } from '../../src/options.ts';
import { addressOf, ExternalServers, nameOf } from './external-fixture.ts';

describe('a proxy that discovers the roles of external servers', () => {
  let fixture: ExternalServers;

  beforeAll(async () => {
    fixture = await ExternalServers.open();
  });
  afterEach(() => fixture.closeProxies());
  afterAll(() => fixture.sandbox.close());

  it('sends writes to the primary and reads to the replica, with read-your-writes', async () => {
    const c = await fixture.client(await fixture.proxy());
    await c.query('create table t(i int)');
    for (let i = 0; i < 20; i++) {
      await c.query('insert into t values ($1)', [i]);
      const { rows } = await c.query('select count(*)::int as n, pg_is_in_recovery() as r from t');
      expect(rows).toEqual([{ n: i + 1, r: true }]);
    }
    expect(await lastRoute(c)).toContain(nameOf(fixture.replica));
    const { rows } = await c.query('show understudy.servers');
    expect(rows.map(({ member, role }) => `${member} ${role}`)).toEqual([
      `${nameOf(fixture.primary)} primary`,
      `${nameOf(fixture.replica)} replica`,
    ]);
  });

  it('derives the verifier for a password of the users file again, also under frequent logins', async () => {
    const admin = await fixture.client(await fixture.proxy());
    await admin.query("create role salted login password 'pw'; grant connect on database understudy_agent to salted");
    const port = await fixture.proxy({ secrets: { kind: 'users', passwords: { salted: 'pw' } } });
    const logIn = () => tryQuery({ port, user: 'salted' });
    expect(await logIn()).toBe('admitted');
    await admin.query("alter role salted password 'other'");
    await until('a refusal', async () => (await logIn()).includes('password authentication failed'));
  });

  it('shows the same salt for an unknown role as another proxy does', async () => {
    const readSalt = async (): Promise<string> => {
      const client = new pg.Client({ host: '127.0.0.1', port: await fixture.proxy(), user: 'unknown', password: 'x' });
      let challenge = '';
      client.connection.on('authenticationSASLContinue', ({ data }: { data: string }) => {
        challenge = data;
      });
      await expect(client.connect()).rejects.toMatchObject({ code: '28P01' });
      return /,s=([^,]+)/.exec(challenge)![1]!;
    };
    expect(await readSalt()).toBe(await readSalt());
  });

  it('losing an internal connection blocks no request and ends no transaction', async () => {
    const c = await fixture.client(await fixture.proxy());
    await c.query('create table kept(i int)');
    await c.query('begin');
    await c.query('insert into kept values (1)');
    await sql(
      fixture.primary,
      "select pg_terminate_backend(pid) from pg_stat_activity where application_name like 'understudy router%'",
    );
    await c.query('insert into kept values (2)');
    await c.query('commit');
    expect((await c.query('select count(*)::int as n from kept')).rows).toEqual([{ n: 2 }]);
  });

  it('finds the members of a Patroni cluster through its REST API, including those added later', async () => {
    const members = [addressOf(fixture.primary)];
    const api: Server = createServer((_request, response) => response.end(JSON.stringify({ members })));
    await new Promise<void>(resolve => api.listen(0, '127.0.0.1', resolve));
    fixture.addCleanup(() => new Promise(resolve => api.close(resolve)));
    const apis = [1, (api.address() as AddressInfo).port].map(port => `http://127.0.0.1:${port}/cluster`);
    const c = await fixture.client(await fixture.proxy({}, { kind: 'patroni', apis }));
    await c.query('create table named(i int)');
    members.push(addressOf(fixture.replica));
    await until(
      'the new member takes reads',
      async () => (await c.query('select pg_is_in_recovery() as r from pg_am limit 1')).rows[0].r === true,
    );
  });

  it('waits when there is no primary yet, and uses the first one that starts', async () => {
    await fixture.primary.server.fence();
    const port = await fixture.proxy();
    // A strong read would also wait for the primary.
    const c = await fixture.client(port, { options: '-c understudy.consistency=eventual' });
    expect((await c.query('select pg_is_in_recovery() as r from pg_am limit 1')).rows).toEqual([{ r: true }]);
    const writing = c.query('create table later(i int)');
    await fixture.primary.server.start({ role: 'primary', synchronousNames: { kind: 'none' } });
    await writing;
    expect(await lastRoute(c)).toContain(nameOf(fixture.primary));
  });

  describe('the source of client credentials', () => {
    beforeAll(async () => {
      await sql(fixture.primary, "create role app login password 'app-secret'");
      // External servers do not have the objects that Understudy creates in its own clusters.
      await sql(fixture.primary, 'drop schema understudy cascade', 'understudy_agent');
      await waitForReplicaCatchUp({ primary: fixture.primary, replicas: [fixture.replica] });
    });

    const router = { user: 'postgres', password: CREDENTIALS.superuser, database: 'postgres' };
    const superuser = { router, secrets: { kind: 'catalog' } } as const;
    const withUserList = (passwords: Record<string, string>): Partial<ProxyOptions> => ({
      // The listed users must be able to connect to this database too, because that is how their passwords are checked.
      router: { user: 'understudy_router', password: CREDENTIALS.router, database: 'postgres' },
      secrets: { kind: 'users', passwords } satisfies VerifierSource,
    });

    it('is pg_authid if the router role may read it', async () => {
      const port = await fixture.proxy(superuser);
      const c = await fixture.client(port, { user: 'app', password: 'app-secret' });
      expect((await c.query('select current_user as u, pg_is_in_recovery() as r from pg_am limit 1')).rows).toEqual([
        { u: 'app', r: true },
      ]);
      await expect(fixture.client(port, { user: 'app', password: 'wrong' })).rejects.toMatchObject({ code: '28P01' });
      await expect(fixture.client(port, { user: 'nobody-at-all', password: 'wrong' })).rejects.toMatchObject({
        code: '28P01',
      });
    });

    it('is a user list with passwords if the router role may not read verifiers', async () => {
      const port = await fixture.proxy(withUserList({ app: 'app-secret', stale: 'no-such-role' }));
      for (let i = 0; i < 2; i++) {
        const c = await fixture.client(port, { user: 'app', password: 'app-secret' });
        expect((await c.query('select current_user as u, pg_is_in_recovery() as r from pg_am limit 1')).rows).toEqual([
          { u: 'app', r: true },
        ]);
      }
      await expect(fixture.client(port, { user: 'app', password: 'wrong' })).rejects.toMatchObject({ code: '28P01' });
      // A user that is only on the list, one that is only on the servers, and one that is on neither.
      await expect(fixture.client(port, { user: 'stale', password: 'no-such-role' })).rejects.toMatchObject({
        code: '28P01',
      });
      await expect(fixture.client(port)).rejects.toMatchObject({ code: '28P01' });
      await expect(fixture.client(port, { user: '__proto__', password: 'x' })).rejects.toMatchObject({ code: '28P01' });
    });

    it('can be a user list with the same verifiers as on the servers', async () => {
      const [role] = await sql(fixture.primary, "select rolpassword from pg_authid where rolname = 'app'");
      const c = await fixture.client(await fixture.proxy(withUserList({ app: String(role?.['rolpassword']) })), {
        user: 'app',
        password: 'app-secret',
      });
      expect((await c.query('select current_user as u')).rows).toEqual([{ u: 'app' }]);
    });

    it('is chosen at startup by checking the servers, or the reason for failure is reported', async () => {
      const evaluate = async (
        options: Partial<ProxyOptions>,
        passwords: Record<string, string> | null = null,
      ): Promise<unknown> => {
        const complete = testProxyOptions(options);
        const checks = await Promise.all(
          [fixture.primary, fixture.replica].map(member => checkExternalServer(addressOf(member), complete)),
        );
        return decideProxyReadiness(checks, complete.router, passwords !== null);
      };
      expect(await evaluate(superuser)).toEqual({ kind: 'ready', secrets: 'catalog' });
      await expect(evaluate({})).rejects.toMatchObject({
        code: 'no-user-secrets',
        details: { role: 'understudy_router' },
      });
      expect(await evaluate({}, { app: 'x' })).toMatchObject({ kind: 'ready', secrets: 'users' });
      const wrong = { router: { ...router, password: 'wrong' } };
      await expect(evaluate(wrong)).rejects.toMatchObject({ code: 'router-refused' });
      await fixture.primary.server.fence();
      expect(await evaluate(superuser)).toMatchObject({
        kind: 'ready',
      });
      await fixture.replica.server.fence();
      expect(await evaluate(superuser)).toMatchObject({
        kind: 'wait',
        reason: expect.stringContaining(nameOf(fixture.replica)),
      });
    });
  });
});

describe('an external promotion', () => {
  let fixture: ExternalServers;

  beforeEach(async () => {
    fixture = await ExternalServers.open();
  });
  afterEach(async () => {
    await fixture.closeProxies();
    await fixture.sandbox.close();
  });

  it.each([
    ['keeps', 'replays only after the primary has stopped', true],
    ['closes', 'never receives', false],
  ])('%s a session whose last commit the replica %s', async (_outcome, _case, isReceived) => {
    const { primary, replica } = fixture;
    const writer = await fixture.client(await fixture.proxy());
    await sql(replica, 'select pg_wal_replay_pause()');
    if (!isReceived) await replica.server.stopReceivingWal(5_000);
    // The router does not ask for the transaction ID of DDL, so the replica's position is its only evidence.
    await writer.query('create table t(i int)');
    await writer.query('show understudy.token');
    await sql(primary, 'checkpoint');
    const [flushed] = await sql(primary, 'select pg_current_wal_flush_lsn()::text as lsn');
    const hasReceived = `select where pg_last_wal_receive_lsn() >= '${String(flushed?.['lsn'])}'`;
    if (isReceived) await until('the replica has the commit', async () => (await sql(replica, hasReceived)).length);
    await primary.server.fence();
    await until('the proxy has no primary', () => fixture.alarms().includes('no-primary'));
    await sql(replica, 'select pg_wal_replay_resume()');
    await until('the end of replay', async () => (await sql(replica, HAS_REPLAYED_ALL)).length);
    if (isReceived) await waitForPositionPoll(replica);
    const closed = once(writer, 'error');
    await promoteExternally(replica);
    if (isReceived) expect((await writer.query('insert into t values (1)')).rowCount).toBe(1);
    else expect((await closed)[0].message).toContain('commits that no standby may have');
  });

  it('is followed: held writes resume, reads never fail, an open transaction continues, and the old primary is never used again', async () => {
    const port = await fixture.proxy();
    const writer = await fixture.client(port);
    const reader = await fixture.client(port);
    await writer.query('create table t(i int)');
    await writer.query('insert into t values (1)');
    expect((await reader.query('select pg_is_in_recovery() as r from t')).rows).toEqual([{ r: true }]);
    const open = await fixture.client(port);
    await open.query('begin');
    await open.query('insert into t values (9)');
    await fixture.primary.server.fence();
    const atSessionLevel = '/* understudy:consistency=session */ select i, pg_is_in_recovery() as r from t';
    expect((await reader.query(atSessionLevel)).rows).toEqual([{ i: 1, r: true }]);
    const reading = reader.query('select i from t where i = 1');
    const writing = writer.query('insert into t values (2)');
    await promoteExternally(fixture.replica);
    expect((await reading).rows).toEqual([{ i: 1 }]);
    expect((await writing).rowCount).toBe(1);
    expect(await lastRoute(writer)).toContain(nameOf(fixture.replica));
    expect((await reader.query('select count(*)::int as n from t')).rows).toEqual([{ n: 2 }]);
    await open.query('insert into t values (9)');
    await open.query('rollback');

    await fixture.primary.server.start({ role: 'primary', synchronousNames: { kind: 'none' } });
    await fixture.primary.server.waitUntilReady(20_000);
    await writer.query('insert into t values (3)');
    expect((await reader.query('select count(*)::int as n from t')).rows).toEqual([{ n: 3 }]);
    expect(await sql(fixture.primary, 'select count(*)::int as n from t')).toEqual([{ n: 1 }]);
  });
});
