// After a FATAL 57P01, the router logs in to find out whether the server has restarted. Some tests block that login.

import { once } from 'node:events';
import { existsSync } from 'node:fs';
import { type AddressInfo, connect, createServer } from 'node:net';
import { pipeline } from 'node:stream';
import pg from 'pg';
import { beforeEach, describe, expect, onTestFinished, test, vi } from 'vitest';
import { CREDENTIALS, sql, type TestMember } from '../../../../../test/support/postgres-fixture.ts';
import { connectClient, testProxyOptions } from '../../../../../test/support/proxy-fixture.ts';
import { byTier } from '../../../../../test/support/tier.ts';
import { until } from '../../../../../test/support/wait.ts';
import { stopInSystemCall } from '../../../../../test/twin/stop-process.ts';
import type { BackendConnectOptions } from '../../../src/backend/connect-options.ts';
import { isServerStillRunning } from '../../../src/backend/ping.ts';
import {
  blockCatalogRefresh,
  FAILOVER_OPTIONS,
  fixture,
  n2,
  openTransaction,
  useFailoverFixture,
  waitForCatalog,
} from '../support/failover-fixture.ts';

useFailoverFixture();
beforeEach(() => fixture.proxy.reload(testProxyOptions({ ...FAILOVER_OPTIONS, connectTimeoutMs: 600_000 })));

async function connectTo(member: TestMember): Promise<pg.Client> {
  const { port } = member.spec.settings;
  const client = new pg.Client({ host: '127.0.0.1', port, user: 'postgres', password: CREDENTIALS.superuser });
  client.on('error', () => undefined);
  await client.connect();
  onTestFinished(() => client.end());
  return client;
}

const terminate = (marker: string): string =>
  `SELECT pg_terminate_backend(pid) FROM pg_stat_get_activity(NULL) WHERE query = 'select ''${marker}'' from t'`;

const POOLED = 'FROM pg_stat_activity WHERE usename = user AND state IS NOT NULL AND pid <> pg_backend_pid()';

/** Returns the PID of the backend that waits for a lock. */
const waitForBlockedLogin = (admin: pg.Client): Promise<number> =>
  until('a login waits', async () => (await admin.query('SELECT pid FROM pg_locks WHERE NOT granted')).rows[0]?.pid);

test('a locked database does not delay the termination of a session in another database', {
  tags: 'slow',
}, async () => {
  await sql(fixture.primary, 'CREATE DATABASE locked');
  const first = await connectClient(fixture, { database: 'locked' });
  for (const text of ['begin', 'create table t ()']) await first.query(text);
  const second = await openTransaction("select 'second' from t");
  const [firstEnded, secondEnded] = [once(first, 'error'), once(second, 'error')];
  const admin = await connectTo(fixture.primary);
  // The command takes its lock, and then waits for the database's sessions to end.
  const renamed = admin.query('BEGIN; ALTER DATABASE locked RENAME TO renamed');
  const findLock = "SELECT FROM pg_locks WHERE locktype = 'object' AND mode = 'AccessExclusiveLock' AND database = 0";
  await until('the database is locked', async () => (await sql(fixture.primary, findLock)).length > 0);
  await sql(fixture.primary, "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = 'locked'");
  await renamed;
  await waitForBlockedLogin(admin);

  await admin.query(terminate('second'));
  expect(await secondEnded).toMatchObject([{ code: '57P01' }]);
  await admin.query('COMMIT');
  expect(await firstEnded).toMatchObject([{ code: '57P01' }]);
});

test('a restart right after the termination of one session closes no other session', async () => {
  await openTransaction("select 'terminated' from t");
  const other = await openTransaction('table t');
  const admin = await connectTo(fixture.primary);
  const otherPid = (await admin.query("SELECT pid FROM pg_stat_activity WHERE query = 'table t'")).rows[0].pid;
  await admin.query(`BEGIN; LOCK pg_db_role_setting; ${terminate('terminated')}`);
  const loginPid = await waitForBlockedLogin(admin);

  // The login must outlast the other session, so that both share its result.
  process.kill(loginPid, 'SIGSTOP');
  const { server } = fixture.primary;
  const stopped = server.stop(60_000);
  await until('the other backend has exited', async () => !existsSync(`/proc/${otherPid}`)).finally(() =>
    process.kill(loginPid, 'SIGCONT'),
  );
  await stopped;
  await server.start({ role: 'primary', synchronousNames: { kind: 'none' } });
  await other.query('insert into t values (1)');
  expect((await other.query('commit')).command).toBe('COMMIT');
});

// With log messages, the router applies the client's settings in an exchange of their own, before the request.
test('a transaction survives the checkout of a backend that was terminated while idle', async () => {
  await fixture.proxy.reload(testProxyOptions({ ...FAILOVER_OPTIONS, poolSize: 1 }));
  const c = await connectClient(fixture, { options: '-c client_min_messages=log' });
  const other = await connectClient(fixture);
  await waitForCatalog(other);
  await other.query('insert into t values (0)');
  await c.query('begin');
  const admin = await connectTo(fixture.primary);
  const pids = (await admin.query(`SELECT pid ${POOLED}`)).rows.map(({ pid }) => pid as number);
  await Promise.all(pids.map(stopInSystemCall));
  await admin.query(`SELECT pg_terminate_backend(pid) ${POOLED}`);

  const inserted = c.query('insert into t values (1)');
  await until('the request waits for its backend', async () => {
    const { rows } = await other.query('SHOW understudy.pools');
    return rows.some(({ role, connections, idle }) => role === 'primary' && idle !== connections);
  }).finally(() => {
    for (const pid of pids) process.kill(pid, 'SIGCONT');
  });
  await inserted;
  await c.query('commit');
  expect((await admin.query('table t')).rows).toEqual([{ i: 0 }, { i: 1 }]);
});

test('a pinned session keeps its lock when its idle backend on a replica is terminated', async () => {
  await fixture.proxy.reload(
    testProxyOptions({ ...FAILOVER_OPTIONS, lanes: 'off', roleReplicas: { postgres: n2.id } }),
  );
  const [c, other, admin] = [await connectClient(fixture), await connectClient(fixture), await connectTo(n2)];
  await c.query('select pg_advisory_lock(1)');
  await waitForCatalog(c);
  const pids = (await admin.query(`SELECT pid ${POOLED}`)).rows.map(({ pid }) => pid as number);
  expect(pids).not.toEqual([]);
  await Promise.all(pids.map(stopInSystemCall));
  await admin.query(`SELECT pg_terminate_backend(pid) ${POOLED}`);

  // The router learns of the termination only when the session has checked that backend out again.
  let isAnswered = false;
  const read = c.query('table t').finally(() => (isAnswered = true));
  await until('the read waits for its backend, or has moved on', async () => {
    const { rows } = await other.query('SHOW understudy.pools');
    return isAnswered || rows.some(({ role, connections, idle }) => role === 'replica' && idle !== connections);
  }).finally(() => {
    for (const pid of pids) process.kill(pid, 'SIGCONT');
  });
  await read;
  await waitForCatalog(c);
  expect((await c.query('select pg_advisory_unlock(1) as held')).rows).toEqual([{ held: true }]);
});

test('a transaction that begins after the termination of a backend that its session held without state survives', async () => {
  const c = await connectClient(fixture);
  await waitForCatalog(c);
  const resumeCatalog = await blockCatalogRefresh();
  // The session keeps its backend until the router has read this definition.
  await c.query('create view v as select');
  await c.query('table v');
  expect((await c.query('SHOW understudy.clients')).rows.filter(row => row.proxy)).toMatchObject([
    { pinned_by: 'definitions that the router is reading' },
  ]);
  const admin = await connectTo(fixture.primary);
  await admin.query(`BEGIN; LOCK pg_db_role_setting; SELECT pg_terminate_backend(pid) ${POOLED}`);
  await waitForBlockedLogin(admin);

  await c.query('begin');
  const set = c.query("set local work_mem = '5MB'");
  await admin.query('COMMIT');
  resumeCatalog();
  await set;
  expect((await c.query('show work_mem')).rows).toEqual([{ work_mem: '5MB' }]);
});

test('sessions that are terminated together cause one ping of their server, and one login for each database', {
  tags: 'slow',
}, async () => {
  let pings = 0;
  const relay = createServer(socket => {
    pings++;
    pipeline(socket, connect(fixture.primary.spec.settings.port, '127.0.0.1'), socket, () => undefined);
  }).listen(0, '127.0.0.1');
  onTestFinished(() => void relay.close());
  await once(relay, 'listening');
  const address = { host: '127.0.0.1', port: (relay.address() as AddressInfo).port };
  const logins: string[] = [];
  const check = (database: string): Promise<boolean> => {
    const parameters: ReadonlyMap<string, string> = new Map([['database', database]]);
    const options = { address, parameters, tls: null, timeoutMs: 60_000 } as BackendConnectOptions;
    return isServerStillRunning(options, 1, async () => {
      logins.push(database);
      return 1;
    });
  };

  expect(await Promise.all(['a', 'b', 'a'].map(check))).toEqual([true, true, true]);
  expect({ pings, logins }).toEqual({ pings: 1, logins: ['a', 'b'] });
});

describe.each(byTier({ quick: ['replica'], full: ['primary', 'replica'] }))('on a %s', role => {
  test.each([
    [249, 'is retried, because the termination was probably meant for an earlier client', { rows: [] }],
    [250, 'ends its session', { severity: 'FATAL', code: '57P01' }],
  ])(
    'a usually quick read that is terminated after %i ms %s, however long the check takes',
    async (elapsedMs, _, outcome) => {
      const c = await connectClient(fixture);
      await waitForCatalog(c);
      await c.query(`set understudy.route = '${role}'`);
      const members = role === 'primary' ? [fixture.primary] : fixture.replicas;
      const observers = await Promise.all(members.map(connectTo));
      const admin = await connectTo(fixture.primary);
      /** Takes a lock that the replicas also hold, once they have replayed its WAL record. */
      const lock = async (table: string): Promise<void> => {
        await admin.query(`LOCK ${table}; SELECT pg_switch_wal()`);
        const findLock = `SELECT FROM pg_locks WHERE relation = '${table}'::regclass AND mode = 'AccessExclusiveLock'`;
        for (const observer of observers)
          await until(`${table} is locked`, async () => (await observer.query(findLock)).rowCount === 1);
      };
      const sentAtMs = Math.ceil(performance.now());
      const clock = vi.spyOn(performance, 'now').mockReturnValue(sentAtMs);
      onTestFinished(() => clock.mockRestore());
      await c.query("select 'slow' from t");
      await admin.query('BEGIN');
      await lock('t');
      const reading = c.query("select 'slow' from t").catch((error: Error) => error);
      const reader = "FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND query LIKE '%''slow'' from t%'";
      const observer = await until('the read waits', async () => {
        for (const candidate of observers)
          if ((await candidate.query(`SELECT ${reader}`)).rowCount === 1) return candidate;
        return undefined;
      });

      // The replicas replay this lock before the clock advances, because the router moves old reads if replay lags.
      await lock('pg_db_role_setting');
      clock.mockReturnValue(sentAtMs + elapsedMs);
      await observer.query(`SELECT pg_terminate_backend(pid, 60000) ${reader}`);
      await waitForBlockedLogin(observer);
      clock.mockReturnValue(sentAtMs + elapsedMs + 500);
      await admin.query('COMMIT');
      expect(await reading).toMatchObject(outcome);
    },
  );
});
