import { once } from 'node:events';
import type { ClientFilter, SessionActivity, StopRequest } from '@understudy/core/activity';
import pg from 'pg';
import { afterAll, beforeAll, expect, onTestFinished, test } from 'vitest';
import { sql } from '../../../../test/support/postgres-fixture.ts';
import {
  connectClient,
  type ProxyFixture,
  startExtraProxy,
  startProxyFixture,
  testProxyOptions,
  toRoutableServer,
} from '../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../test/support/wait.ts';
import { PAGE_SIZE } from '../../src/activity/collect.ts';
import { ActivityService } from '../../src/activity/index.ts';
import { createServerSource, createSingleWorkerContext, ProxyPeers } from '../../src/index.ts';
import type { ProxyOptions } from '../../src/options.ts';

let first: ProxyFixture;
let second: ProxyFixture;
let activity: ActivityService;

function createService(
  user: string,
  change: Partial<ProxyOptions> = {},
  beforeStop?: () => Promise<void>,
): ActivityService {
  const options = testProxyOptions({ peers: [first, first, second].map(({ port }) => `127.0.0.1:${port}`), ...change });
  const peers = new ProxyPeers(options, createSingleWorkerContext(), () => undefined);
  const login = { ...options, router: { user, password: 'pw', database: 'postgres' } };
  return new ActivityService({
    routers: async () =>
      (await peers.listRouters()).map(({ name, ask }) => ({
        name,
        ask: async request => {
          if (request.kind === 'stop-clients') await beforeStop?.();
          return await ask(request);
        },
      })),
    servers: () => [first.primary, ...first.replicas].map(m => createServerSource(m.id, toRoutableServer(m), login)),
  });
}

beforeAll(async () => {
  first = await startProxyFixture(1, { name: 'p1' });
  second = await startExtraProxy(first, { name: 'p2', peers: [`127.0.0.1:${first.port}`] });
  await sql(
    first.primary,
    `create role app login password 'pw'; create role dba superuser login password 'pw';
     create role plain login password 'pw'; create role signaller login password 'pw' in role pg_signal_backend;
     create role watcher login password 'pw' in role pg_monitor; create table t (i int); alter table t owner to app`,
  );
  activity = createService('dba');
  await until('the replica has the roles', async () => (await activity.list({})).missingMembers.length === 0);
});
afterAll(() => first.close());

async function open(name: string, port = first.port): Promise<pg.Client> {
  const login = { user: 'app', password: 'pw', database: 'postgres' };
  const client = new pg.Client({ host: '127.0.0.1', port, ...login, application_name: name });
  await client.on('error', () => undefined).connect();
  onTestFinished(() => client.end());
  return client;
}
const openDirect = (name: string): Promise<pg.Client> => open(name, first.primary.spec.settings.port);
const toCode = ({ code }: { code: string }): string => code;
const find = (filter: ClientFilter, accepts: (each: SessionActivity) => unknown = Boolean): Promise<SessionActivity> =>
  until(JSON.stringify(filter), async () => (await activity.list(filter)).sessions.find(accepts) ?? null);
const findBlocked = (application: string) => find({ application }, ({ blockedBy }) => blockedBy.length);

test('each client is listed once, and no pooled backend passes for a direct connection', async () => {
  const [listener, worker] = [await open('listener'), await open('worker', second.port), await openDirect('direct')];
  await listener.query('listen news');
  await worker.query('delete from t where i = 4711');
  const { sessions } = await activity.list({ role: 'app' });
  expect(sessions.toSorted((a, b) => a.application.localeCompare(b.application))).toMatchObject([
    { application: 'direct', proxy: null, state: 'idle' },
    { application: 'listener', proxy: 'p1', pins: ['LISTEN'], backends: [expect.stringMatching(/^n1\//)] },
    { application: 'worker', proxy: 'p2', statement: 'delete from t where i = $1', transactionAgeMs: null },
  ]);
  await connectClient(first);
  const { rows } = await worker.query('show understudy.clients');
  expect(rows.map(({ id }) => id).sort()).toEqual(sessions.map(({ id }) => id).sort());
});

test('a reader on a replica is blocked by the migration on the primary', async () => {
  const [migration, reader] = [await open('migration'), await open('reader', second.port)];
  await migration.query('begin; alter table t add j int');
  await sql(first.primary, 'create table flush_the_lock ()');
  await reader.query("set understudy.route = 'replica'");
  const read = reader.query('table t');
  const blocker = await find({ application: 'migration' }, ({ blocks }) => blocks.length);
  expect(await findBlocked('reader')).toMatchObject({
    backends: [expect.stringMatching(/^n2/)],
    blockedBy: [blocker.id],
  });
  await migration.query('rollback');
  await sql(first.primary, 'drop table flush_the_lock');
  await read;
});

test.each(['dba', 'watcher'])('G14: a statement that %s terminates in a lock queue never commits', async user => {
  const [holder, waiter] = [await openDirect('holder'), await open('waiter')];
  await holder.query('begin; lock t');
  const outcome = waiter.query('insert into t values (1)').catch(toCode);
  const { id } = await findBlocked('waiter');
  expect(await createService(user).stop({ action: 'terminate', ids: [id] })).toMatchObject({ stopped: 1 });
  expect(await outcome).toBe('08007');
  expect((await holder.query('select from pg_locks where not granted')).rowCount).toBe(0);
});

test('G14: a terminated transaction that has only read cannot commit', async () => {
  const client = await open('reader');
  await client.query('begin');
  await client.query('table t');
  const ended = once(client, 'error');
  const request = { action: 'terminate', role: 'app', inTransaction: true } as const;
  expect(await activity.stop({ ...request, dryRun: true })).toMatchObject({ stopped: 0, total: 1 });
  await client.query('table t');
  expect(await activity.stop(request)).toMatchObject({ stopped: 1, message: '1 client was terminated.' });
  expect(await ended).toMatchObject([{ code: '57P01' }]);
});

test('G14: a statement that ignores its cancel is reported, and terminate ends it', async () => {
  const client = await open('stubborn');
  const body = 'for i in 1..1000 loop begin perform pg_sleep(60); exception when query_canceled then end; end loop';
  const outcome = client.query(`do $$begin ${body}; end$$`).catch(toCode);
  const { backends } = await find({ application: 'stubborn' }, ({ waitEvent }) => waitEvent === 'Timeout:PgSleep');
  await expect(activity.stop({ action: 'cancel', ids: backends })).rejects.toThrow('1 did not end');
  expect(await activity.stop({ action: 'terminate', ids: backends })).toMatchObject({ stopped: 1 });
  expect(await outcome).toBe('08007');
});

test('cancel fails the running statements, and spares idle clients', async () => {
  const clients = [await open('job'), await open('job', second.port), await openDirect('job')];
  await open('job');
  const outcomes = clients.map(client => client.query('select pg_sleep(600), txid_current()').catch(toCode));
  await until('all sleep', async () => {
    const { sessions } = await activity.list({});
    return sessions.filter(({ waitEvent }) => waitEvent === 'Timeout:PgSleep').length === 3;
  });
  expect(await activity.stop({ action: 'cancel', application: 'job' })).toMatchObject({ stopped: 3 });
  expect(await Promise.all(outcomes)).toEqual(['57014', '57014', '57014']);
  expect((await activity.list({ application: 'job', idleForMs: 0 })).total).toBe(4);
});

test('G14: a direct connection that the role may not signal does not count as terminated', async () => {
  const client = await openDirect('direct');
  const request = { action: 'terminate', application: 'direct' } as const;
  await expect(createService('watcher').stop(request)).rejects.toThrow('0 clients were terminated. 1 did not end');
  await client.query('select');
  expect(await activity.stop(request)).toMatchObject({ stopped: 1 });
});

test('a statement in another encoding does not hide its server', async () => {
  await sql(
    first.primary,
    "create database latin encoding 'LATIN1' locale 'C' locale_provider libc template template0",
  );
  const { port } = first.primary.spec.settings;
  const client = new pg.Client({ host: '127.0.0.1', port, user: 'app', password: 'pw', database: 'latin' });
  await client.connect();
  onTestFinished(() => client.end());
  await client.query('select 7 as "a\\b" -- café');
  expect(await activity.list({ database: 'latin', role: 'app' })).toMatchObject({
    missingMembers: [],
    sessions: [{ statement: expect.stringContaining('select $1 as "a\\b"') }],
  });
});

test.each(['plain', 'signaller'])(
  '%s spares a backend that has changed hands since the list',
  { tags: 'slow' },
  async user => {
    const culprit = await open('shared');
    const bystanders: pg.Client[] = [];
    await culprit.query('begin; lock t in row share mode');
    const { id, backends } = await find({ application: 'shared', inTransaction: true });
    const service = createService(user, {}, async () => {
      await culprit.query('commit');
      await until('another client has the backend', async () => {
        bystanders.push(await open('shared'));
        await bystanders.at(-1)!.query('begin; lock t in row share mode');
        return (await activity.list({ ids: backends, inTransaction: true })).total === 1;
      });
    });
    expect(await service.stop({ action: 'terminate', ids: [id] })).toMatchObject({ stopped: 1 });
    for (const bystander of bystanders) await bystander.query('commit');
  },
);

test('G14: terminate ends a backend that the client has taken since the list', async () => {
  const client = await open('late');
  const body = 'for i in 1..1000 loop begin perform pg_sleep(60); exception when query_canceled then end; end loop';
  const service = createService('dba', {}, async () => {
    void client.query(`do $$begin ${body}; end$$`).catch(toCode);
    await find({ application: 'late' }, ({ waitEvent }) => waitEvent === 'Timeout:PgSleep');
  });
  expect(await service.stop({ action: 'terminate', application: 'late' })).toMatchObject({ stopped: 1 });
  expect(await sql(first.primary, "select pid from pg_stat_activity where query like 'do $$%'")).toEqual([]);
});

test('G14: a statement that succeeds in spite of its cancel does not count as cancelled', async () => {
  const client = await open('survivor');
  const cancel = async (statement: string): Promise<unknown[]> => {
    const outcome = client.query(statement).then(({ command }) => command, toCode);
    const { id } = await find({ application: 'survivor' }, ({ waitEvent }) => waitEvent === 'Timeout:PgSleep');
    return [(await activity.stop({ action: 'cancel', ids: [id] })).stopped, await outcome];
  };
  expect(await cancel('do $$begin perform pg_sleep(600); exception when query_canceled then end$$')).toEqual([0, 'DO']);
  expect(await cancel('select pg_sleep(600), txid_current()')).toEqual([1, '57014']);
});

test.each([
  ['a router', open],
  ['a member', openDirect],
])('a client of %s is stopped only in the transaction that was listed', async (_, connect) => {
  const client = await connect('mover');
  const list = async (): Promise<StopRequest> => {
    const { id, state, stateTag, transactionTag } = await find({ application: 'mover' });
    return { action: 'terminate', ids: [id], listedAs: { state, stateTag, transactionTag } };
  };
  const insert = 'insert into t values (2)';
  for (const steps of [['begin'], ['commit', 'begin', insert], [`commit; begin; ${insert}`], ['rollback and chain']]) {
    const request = await list();
    for (const step of steps) await client.query(step);
    await expect(activity.stop(request), steps.join()).rejects.toThrow('has gone on with other work');
  }
  const request = await list();
  await client.query(insert);
  expect(await activity.stop(request)).toMatchObject({ stopped: 1 });
});

test('a transaction that begins just before the signal is spared', async () => {
  const client = await open('racer');
  await client.query('begin; lock t in row share mode');
  const { id, ...listedAs } = await find({ application: 'racer' });
  const service = createService('dba', {}, async () => void (await client.query('commit; begin')));
  expect(await service.stop({ action: 'terminate', ids: [id], listedAs })).toMatchObject({ stopped: 0 });
  await client.query('commit');
});

test.each([
  ['a router', open],
  ['a member', openDirect],
])('a client of %s keeps a later statement than the listed one', async (_, connect) => {
  const client = await connect('sleeper');
  await client.query('begin');
  const { id, ...listedAs } = await find({ application: 'sleeper' });
  const outcome = client.query('select txid_current(); commit; begin; select pg_sleep(600)').catch(toCode);
  await find({ application: 'sleeper' }, ({ waitEvent }) => waitEvent === 'Timeout:PgSleep');
  for (const action of ['cancel', 'terminate'] as const)
    await expect(activity.stop({ action, ids: [id], listedAs })).rejects.toThrow('has gone on with other work');
  const now = await find({ application: 'sleeper' });
  expect(await activity.stop({ action: 'cancel', ids: [id], listedAs: now })).toMatchObject({ stopped: 1 });
  expect(await outcome).toBe('57014');
});

test('one bad ID stops nothing', async () => {
  const client = await open('kept');
  const { id } = await find({ application: 'kept' });
  await expect(activity.stop({ action: 'terminate', ids: [id, '17'] })).rejects.toThrow('17 was not stopped');
  await client.query('select');
});

test('G14: a proxy whose address leads to another is named as missing', async () => {
  const service = createService('dba', { discoveredPeers: [{ name: 'p3', host: '127.0.0.1', port: first.port }] });
  await open('leak');
  await expect(service.stop({ action: 'terminate', application: 'leak' })).rejects.toThrow(/1 client was.*Proxy p3/);
});

test('more clients than a page holds are listed and terminated', async () => {
  for (let i = 0; i < PAGE_SIZE; i++) await open('many');
  expect((await activity.list({ application: 'many' })).total).toBe(PAGE_SIZE);
  await open('many');
  const { groups, sessions } = await activity.list({}, 3);
  expect([groups[0], sessions.length]).toMatchObject([{ application: 'many', clients: PAGE_SIZE + 1 }, 3]);
  expect(await activity.stop({ action: 'terminate', application: 'many' })).toMatchObject({ stopped: PAGE_SIZE + 1 });
});
