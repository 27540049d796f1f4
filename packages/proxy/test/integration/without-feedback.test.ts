// Replicas with hot_standby_feedback off, which cancel a conflicting read at once.

import { once } from 'node:events';
import pg from 'pg';
import { afterAll, beforeAll, beforeEach, expect, it } from 'vitest';
import { configure } from '../../../../test/support/hosted-service.ts';
import { waitForReplicaCatchUp } from '../../../../test/support/manual-failover.ts';
import { connect, sql } from '../../../../test/support/postgres-fixture.ts';
import { until } from '../../../../test/support/wait.ts';
import { ExternalServers } from './external-fixture.ts';

let servers: ExternalServers;
let port: number;
let client: pg.Client;
const READ = 'select count(*)::int, pg_is_in_recovery() as replica from t';

beforeAll(async () => {
  servers = await ExternalServers.open();
  await configure(servers.replica, { max_standby_streaming_delay: '0', hot_standby_feedback: 'off' });
  await sql(
    servers.primary,
    `create table t (i int) with (autovacuum_enabled = off, vacuum_truncate = off);
    create table other as select 1 as i`,
  );
  await until(
    'the feedback has ended',
    async () => (await sql(servers.primary, 'select from pg_replication_slots where xmin is null')).length,
  );
  port = await servers.proxy();
});
afterAll(() => servers.closeProxies().then(() => servers.sandbox.close()));
beforeEach(async () => {
  await client?.end();
  await until('no holder is left', async () => (await sql(servers.primary, `select ${HOLDERS}`)).length === 0);
  await sql(servers.primary, 'truncate t; insert into t select generate_series(1, 3000)');
  client = await servers.client(port);
  await until('a read on the replica', async () => (await client.query(READ)).rows[0].replica);
});

const HOLDERS = "from pg_stat_activity where state = 'idle in transaction'";

async function change(...statements: readonly string[]): Promise<void> {
  for (const text of [...statements, 'insert into other values (1)']) await sql(servers.primary, text);
  await waitForReplicaCatchUp(servers);
}
const vacuum = () => change('update t set i = i', 'vacuum t');

it.each(['auto', 'replica'])('G10: a portal that is read in parts gets all its rows, with route %s', async route => {
  await client.query(`set understudy.route = '${route}'`);
  const query = new pg.Query({ text: 'select pg_is_in_recovery() as replica from t', rows: 2000 } as pg.QueryConfig);
  const portal = query as unknown as { handlePortalSuspended(connection: unknown): void };
  const fetchMore = portal.handlePortalSuspended.bind(portal);
  portal.handlePortalSuspended = connection => void vacuum().then(() => fetchMore(connection));
  const [{ rows }] = await once(client.query(query), 'end');
  expect([rows.length, rows[0].replica]).toEqual([3000, route === 'replica']);
});

it.each([
  [300, true],
  [400, false],
])('G10: rows of %i bytes come from a replica only if all can be withheld', async (bytes, replica) => {
  for (const before of ['', 'begin', 'commit; begin', "set local work_mem = '5MB'"]) {
    if (before) await client.query(before);
    const { rows } = await client.query(
      `select repeat('x', ${bytes}) as c${before.length}, pg_is_in_recovery() as r${bytes} from t`,
    );
    expect([rows.length, rows[0][`r${bytes}`]]).toEqual([3000, replica]);
  }
});

it('G10: an internal error of a replica does not reach the client, even after the first rows', async () => {
  await client.query(`create function fails(i int) returns int stable language plpgsql as $$ begin
    if pg_is_in_recovery() and i = 2999 then raise internal_error; end if; return i; end $$`);
  await until(
    'a call on the replica',
    async () => (await client.query('select fails(1), pg_is_in_recovery() as r from other')).rows[0].r,
  );
  expect((await client.query('select i from t; select fails(i) from t')) as unknown).toMatchObject([
    { rowCount: 3000 },
    { rowCount: 3000 },
  ]);
});

const CHANGES: Record<string, readonly string[]> = {
  VACUUM: ['delete from t', 'vacuum t'],
  'VACUUM FULL': ['delete from t where i > 100', 'vacuum full t'],
  'a plain SELECT': [
    'insert into t select generate_series(1, 3000)',
    'select count(*) from t',
    'select count(*) from t',
  ],
};
const BEGIN = 'begin isolation level repeatable read read only; select 1';

it.each(Object.keys(CHANGES))('G10: a snapshot on a replica outlasts %s on the primary', async name => {
  await client.query("set understudy.route = 'replica'");
  await client.query(BEGIN);
  await change(...CHANGES[name]!);
  expect((await client.query(READ)).rows).toEqual([{ count: 3000, replica: true }]);
});

it.each(Object.keys(CHANGES))(
  'without the proxy, %s has the documented effect on that snapshot',
  { tags: 'slow' },
  async name => {
    const direct = await connect(servers.replica);
    let failure: unknown;
    direct.on('error', error => (failure ??= (error as pg.DatabaseError).code));
    await direct.query(BEGIN);
    await change(...CHANGES[name]!);
    const seen = await direct.query(READ).then(
      ({ rows }) => rows[0].count,
      ({ code }) => code ?? failure,
    );
    await direct.end();
    const afterSelect = servers.sandbox.provider.version.major >= 19 ? '40001' : 3000;
    expect(seen).toBe({ VACUUM: '40001', 'VACUUM FULL': 100, 'a plain SELECT': afterSelect }[name]);
  },
);

it("G10: a snapshot on a replica gets its query's own error, and not one that asks for a retry", async () => {
  await client.query("set temp_file_limit = 0; set work_mem = '64kB'");
  await client.query("set understudy.route = 'replica'");
  await client.query(BEGIN);
  await client.query('savepoint s');
  await expect(client.query('select from t a, t b order by a.i + b.i')).rejects.toMatchObject({ code: '53400' });
  await client.query('rollback to s');
  expect((await client.query(READ)).rows).toEqual([{ count: 3000, replica: true }]);
});

it('G10: a cursor on a replica outlasts VACUUM', async () => {
  await client.query("set understudy.route = 'replica'");
  await client.query('begin read only');
  await client.query('declare c cursor for select i, pg_is_in_recovery() as replica from t');
  await change(...CHANGES['VACUUM']!);
  expect((await client.query('fetch all c')).rows.at(-1)).toEqual({ i: 3000, replica: true });
});

it('G10: a snapshot that has lost its protection runs no further query', async () => {
  await client.query("set understudy.route = 'replica'");
  await client.query(BEGIN);
  await change(`select pg_terminate_backend(pid, 60000) ${HOLDERS}`);
  await expect(client.query(READ)).rejects.toMatchObject({ code: '40001' });
});
