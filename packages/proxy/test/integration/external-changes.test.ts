import { hash } from 'node:crypto';
import { readFileSync, writeFileSync } from 'node:fs';
import type pg from 'pg';
import { expect, it, onTestFinished } from 'vitest';
import { configure, Endpoint } from '../../../../test/support/hosted-service.ts';
import { tryQuery } from '../../../../test/support/logins.ts';
import { promoteExternally, waitForReplicaCatchUp } from '../../../../test/support/manual-failover.ts';
import { sql } from '../../../../test/support/postgres-fixture.ts';
import { startReplica, testProxyOptions } from '../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../test/support/wait.ts';
import { checkExternalServer } from '../../../server/src/supervisor/server-check.ts';
import { addressOf, ExternalServers } from './external-fixture.ts';

async function open(replicaCount = 1): Promise<ExternalServers> {
  const servers = await ExternalServers.open(replicaCount);
  onTestFinished(() => servers.closeProxies().then(() => servers.sandbox.close()));
  await sql(
    servers.primary,
    "create role app login password 'pw'; create table t as select 1 as i; grant all on t to app",
  );
  await waitForReplicaCatchUp(servers);
  return servers;
}

/** The proxy's options for a role without any privilege. */
const AS_APP = {
  router: { user: 'app', password: 'pw', database: 'postgres' },
  secrets: { kind: 'users', passwords: { app: 'pw' } },
} as const;

const readsOnReplica = async (client: pg.Client): Promise<boolean> =>
  (await client.query('select pg_is_in_recovery() as r from t')).rows[0].r;
const waitForAlarm = (servers: ExternalServers, pattern: RegExp) =>
  until(`the alarms match ${pattern}`, async () => pattern.test(servers.alarms()));

it.each(['behind', 'ahead'])('G10: a replica of a copy of the primary serves no reads if it is %s', async where => {
  // Both clusters start from the same data directory.
  const [servers, copy] = [await open(), await open()];
  expect(await copy.primary.server.systemId()).toBe(await servers.primary.server.systemId());
  await sql((where === 'ahead' ? copy : servers).primary, 'create table filler as select generate_series(1, 10000)');
  await waitForReplicaCatchUp(copy);
  const addresses = [servers.primary, copy.replica].map(addressOf);
  const port = await servers.proxy({ ...AS_APP, consistency: 'eventual' }, { kind: 'addresses', addresses });
  const client = await servers.client(port, AS_APP.router);
  expect(await readsOnReplica(client)).toBe(false);
  await waitForAlarm(servers, /replica-unused/);
  await sql((where === 'ahead' ? servers : copy).primary, 'create table filler as select generate_series(1, 20000)');
  await waitForReplicaCatchUp(copy);
  expect(await readsOnReplica(client)).toBe(false);
});

it('G4: the transaction IDs of a promoted copy do not make its replica fresh', async () => {
  const servers = await open(2);
  const [copy, cascade] = [servers.replica, servers.replicas[1]!];
  await cascade.server.fence();
  await copy.server.ensureSlot(`slot_${cascade.id}`, 20_000);
  await startReplica(copy, cascade, 1);
  const addresses = [servers.primary, cascade].map(addressOf);
  const port = await servers.proxy({ ...AS_APP, freshWaitMs: 50 }, { kind: 'addresses', addresses });
  const writer = await servers.client(port, AS_APP.router);
  await until('a read on the replica', async () => (await writer.query('update t set i = 1'), readsOnReplica(writer)));
  await sql(copy, 'select pg_promote()');
  // The primary stays ahead by position, and falls behind by transaction IDs.
  await sql(servers.primary, "select pg_logical_emit_message(true, '', repeat('x', 1000000))");
  for (let i = 0; i < 20; i++) await sql(copy, 'set local synchronous_commit = local; update t set i = 0');
  const follows = async () => (await sql(cascade, 'table t'))[0]!['i'] === 0;
  const readLogs = () => [copy, cascade].map(({ spec }) => readFileSync(spec.paths.logFile, 'utf8').slice(0, 6000));
  await until('the replica follows the copy', follows, undefined, () => readLogs().join('\n'));
  for (let i = 2; i < 10; i++) {
    await writer.query(`update t set i = ${i}`);
    expect((await (await servers.client(port, AS_APP.router)).query('table t')).rows).toEqual([{ i }]);
  }
});

it("G10: a replica serves reads only while it has the primary's settings", async () => {
  const servers = await open();
  const client = await servers.client(await servers.proxy(AS_APP), AS_APP.router);
  for (const [name, value] of Object.entries({
    TimeZone: 'Asia/Tokyo',
    search_path: 'public',
    bytea_output: 'escape',
  })) {
    await configure(servers.primary, { [name]: value });
    await waitForAlarm(servers, new RegExp(`differs from the primary in ${name},`, 'i'));
    expect(await readsOnReplica(client)).toBe(false);
    await configure(servers.replica, { [name]: value });
    await until('a read on the replica', () => readsOnReplica(client));
    expect(servers.alarms()).toBe('');
  }
  await sql(servers.primary, 'alter role app set search_path = other, public');
  await waitForReplicaCatchUp(servers);
  // Only the connections to the replica get the role's new default.
  await sql(servers.replica, "select pg_terminate_backend(pid, 60000) from pg_stat_activity where usename = 'app'");
  await configure(servers.replica, { xmlbinary: 'hex' });
  await waitForAlarm(servers, /xmlbinary/);
  expect(servers.alarms()).not.toContain('search_path');
});

it('G6, G18: after a restart of the primary, no session waits for a report of it', async () => {
  const servers = await open();
  const port = await servers.proxy({ holdTimeoutMs: 3_600_000 });
  const [writer, unflushed, inDoubt] = [
    await servers.client(port),
    await servers.client(port),
    await servers.client(port),
  ];
  await unflushed.query('set synchronous_commit = off');
  for (const client of [writer, unflushed, inDoubt])
    for (const text of ['begin', 'insert into t values (2)']) await client.query(text);
  await unflushed.query('commit');
  await writer.query('commit');
  await configure(servers.primary, { synchronous_standby_names: 'nobody' });
  const waitingCommits = "select from pg_stat_activity where wait_event = 'SyncRep'";
  // The checkpointer puts the new value into force.
  await sql(servers.primary, 'checkpoint');
  const commit = inDoubt.query('commit').catch((error: unknown) => error);
  await until('the commit waits', async () => (await sql(servers.primary, waitingCommits)).length);
  const closed = new Promise(resolve => unflushed.once('end', () => resolve(true)));
  for (let i = 0; i < 2; i++) {
    await servers.primary.server.fence();
    await servers.primary.server.start({ role: 'primary', synchronousNames: { kind: 'none' } });
    expect((await writer.query('/* understudy:primary */ select from t')).rowCount).toBe(4);
  }
  expect(await commit).toMatchObject({ code: '08007' });
  await closed;
  await until('a read on the replica', () => readsOnReplica(writer));
});

it.each(['a restored snapshot', 'a failover that lost WAL'])('G18: the replica serves reads after %s', async event => {
  const servers = await open(2);
  const [next, other] = [servers.replica, servers.replicas[1]!];
  const port = await servers.proxy({ freshWaitMs: 50 });
  const client = await servers.client(port);
  for (const { server } of [other, next]) await server.stopReceivingWal(20_000);
  await sql(servers.primary, 'create table lost (); select pg_switch_wal(); update t set i = 2');
  expect(await readsOnReplica(client)).toBe(false);
  await until('the discovery has seen that WAL', () =>
    servers.describe().servers.some(each => each.role === 'replica' && (each.lagBytes ?? Infinity) > 1e6),
  );
  await servers.primary.server.fence();
  await waitForAlarm(servers, /no-primary/);
  const write = client.query('update t set i = 3').then(
    () => 'done',
    ({ code }) => code,
  );
  if (event === 'a restored snapshot') {
    const copy = await open();
    for (const [from, to] of [
      [copy.primary, servers.primary],
      [copy.replica, other],
    ] as const) {
      await to.server.fence();
      const endpoint = await new Endpoint([from]).listen(addressOf(to).port);
      onTestFinished(() => endpoint.close());
    }
    await next.server.fence();
    expect(await write).toBe('57P01');
    const later = await servers.client(port);
    await until('a read on the replica', () => readsOnReplica(later));
  } else {
    await promoteExternally(next);
    await next.server.ensureSlot('other', 20_000);
    await other.server.streamFrom({ ...addressOf(next), slotName: 'other', applicationName: 'n3_t2' }, 20_000);
    expect(await write).toBe('done');
    await until('a read on the replica', () => readsOnReplica(client));
  }
});

it('G14: a replica that cannot serve reads is an alarm until it can', { tags: 'slow' }, async () => {
  const servers = await open(3);
  const [cutOff, paused, delayed] = [servers.replica, servers.replicas[1]!, servers.replicas[2]!];
  await servers.proxy({ ...AS_APP, freshWaitMs: 50 });
  const waitForUsable = (count: number) =>
    until(
      `${count} usable replicas`,
      () => servers.describe().servers.filter(each => each.servesReads).length === count,
    );
  await waitForUsable(3);
  await cutOff.server.stopReceivingWal(20_000);
  await sql(paused, 'select pg_wal_replay_pause()');
  await configure(delayed, { recovery_min_apply_delay: '1h' });
  await sql(servers.primary, 'update t set i = 2');
  await waitForUsable(0);
  expect(servers.alarms()).toMatch(/does not receive.*\n.*is paused.*\n.*stays behind/);
  await cutOff.server.streamFrom(
    { ...addressOf(servers.primary), slotName: 'slot_n2', applicationName: 'n2_t1' },
    20_000,
  );
  await sql(paused, 'select pg_wal_replay_resume()');
  await configure(delayed, { recovery_min_apply_delay: '0' });
  await waitForUsable(3);
  expect(servers.alarms()).toBe('');
});

it('G6: a switchover closes no session whose last commit no standby had confirmed, unless it is lost', async () => {
  const servers = await open();
  const port = await servers.proxy();
  const [kept, lost] = [await servers.client(port), await servers.client(port)];
  const closed = new Promise(resolve => lost.once('end', () => resolve(true)));
  await sql(servers.replica, 'select pg_wal_replay_pause()');
  await kept.query('insert into t values ($1)', [3]);
  const [{ lsn } = {}] = await sql(servers.primary, 'select pg_current_wal_flush_lsn() as lsn');
  await until(
    'the WAL arrives',
    async () => (await sql(servers.replica, `select where pg_last_wal_receive_lsn() >= '${lsn}'`)).length,
  );
  await servers.replica.server.stopReceivingWal(20_000);
  await lost.query('insert into t values ($1)', [4]);
  await servers.primary.server.stop(60_000);
  await sql(servers.replica, 'select pg_wal_replay_resume()');
  await promoteExternally(servers.replica);
  await closed;
  expect((await kept.query('update t set i = i where i > 2 returning i')).rows).toEqual([{ i: 3 }]);
});

it.each([
  ['with', {}, {}],
  ['without', AS_APP, AS_APP.router],
])('G1: writes stop on a primary that the replicas have left, %s pg_monitor', async (_, options, login) => {
  const servers = await open(2);
  const [next, other] = [servers.replica, servers.replicas[1]!];
  const port = await servers.proxy(options);
  const [writer, inTransaction, pinned] = [
    await servers.client(port, login),
    await servers.client(port, login),
    await servers.client(port, login),
  ];
  const closed = new Promise(resolve => pinned.once('end', () => resolve(true)));
  await pinned.query('select pg_advisory_lock(1)');
  await inTransaction.query('begin');
  await inTransaction.query('insert into t values (3)');
  await other.server.stopReceivingWal(20_000);
  await waitForReplicaCatchUp({ ...servers, replicas: [next] });
  await next.server.setSynchronousNames({ kind: 'none' }, 20_000);
  await sql(next, 'select pg_promote()');
  await next.server.ensureSlot('other', 20_000);
  await other.server.streamFrom({ ...addressOf(next), slotName: 'other', applicationName: 'n3_t2' }, 20_000);
  await waitForAlarm(servers, /the replicas have left/);
  await closed;
  const writes = Promise.allSettled([
    writer.query('insert into t values (2)'),
    inTransaction.query('commit'),
    pinned.query('insert into t values (4)'),
  ]);
  expect(await sql(servers.primary, 'select i from t')).toEqual([{ i: 1 }]);
  await servers.primary.server.fence();
  const acknowledged = (await writes).flatMap(({ status }, n) => (status === 'fulfilled' ? [{ i: n + 2 }] : []));
  expect(acknowledged).toContainEqual({ i: 2 });
  expect(await sql(next, 'select i from t where i > 1 order by i')).toEqual(acknowledged);
  await until('a replica read', async () => (await writer.query('update t set i = i'), readsOnReplica(writer)));
});

it('G16: a password that the server no longer accepts admits nobody, although its pool has connections', async () => {
  const servers = await open(0);
  await sql(servers.primary, "create role hashed login password 'pw'; create role expired login password 'pw'");
  const readVerifier = async () =>
    String((await sql(servers.primary, "select rolpassword as p from pg_authid where rolname = 'hashed'"))[0]!['p']);
  const passwords = { app: 'pw', expired: 'pw', hashed: await readVerifier() };
  const port = await servers.proxy({ ...AS_APP, secrets: { kind: 'users', passwords } });
  for (const user in passwords) expect(await tryQuery({ port, user })).toBe('admitted');
  await sql(
    servers.primary,
    "alter role app password 'new'; alter role hashed password 'new'; alter role expired valid until '2020-01-01'",
  );
  for (const user in passwords)
    await until(user, async () => (await tryQuery({ port, user })).includes('password authentication failed'));
  await waitForAlarm(servers, /^login-refused/);
  await servers.reload({
    router: { ...AS_APP.router, password: 'new' },
    secrets: { kind: 'users', passwords: { app: 'new', hashed: await readVerifier() } },
  });
  for (const user of ['app', 'hashed']) expect(await tryQuery({ port, user, password: 'new' })).toBe('admitted');
  await waitForAlarm(servers, /^$/);
});

it('G16: an MD5 hash in the users file admits its role while the server accepts it', async () => {
  const servers = await open(0);
  await sql(servers.primary, "set password_encryption = md5; create role legacy login password 'pw'");
  const { hbaFile } = servers.primary.spec.paths;
  writeFileSync(hbaFile, `host all legacy all md5\n${readFileSync(hbaFile, 'utf8')}`);
  servers.primary.server.reload();
  const passwords = { app: 'pw', legacy: `md5${hash('md5', 'pwlegacy')}` };
  const port = await servers.proxy({ ...AS_APP, secrets: { kind: 'users', passwords } });
  await until('the rule', async () => (await tryQuery({ port, user: 'legacy' })) === 'admitted');
  for (const password of ['other', passwords.legacy])
    expect(await tryQuery({ port, user: 'legacy', password })).toContain('password authentication failed');
  await sql(servers.primary, "set password_encryption = md5; alter role legacy password 'new'");
  await until('the refusal', async () => (await tryQuery({ port, user: 'legacy' })).includes('authentication failed'));
});

it('G16: understudy.user_secret is not called while a less privileged role can replace it', async () => {
  const servers = await open(0);
  const port = await servers.proxy();
  const check = () => checkExternalServer(addressOf(servers.primary), testProxyOptions({}));
  for (const object of ['schema understudy', 'function understudy.user_secret']) {
    await sql(servers.primary, `alter ${object} owner to app`, 'understudy_agent');
    expect(await check()).toMatchObject({ verifierSource: null });
    expect(await tryQuery({ port, user: 'app' })).not.toBe('admitted');
    await sql(servers.primary, `alter ${object} owner to postgres`, 'understudy_agent');
  }
  expect(await check()).toMatchObject({ verifierSource: 'function' });
  expect(await tryQuery({ port, user: 'app' })).toBe('admitted');
});
