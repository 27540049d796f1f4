import pg from 'pg';
import { afterAll, beforeAll, expect, onTestFinished, test } from 'vitest';
import { SeededRandom } from '../../../packages/core/test/sim/random.ts';
import { ApiClient } from '../../../packages/server/src/cli/client/api-client.ts';
import { MAX_CHANGED_ROWS } from '../../../packages/server/src/operations/reset-plan.ts';
import { performTestAction } from '../../../packages/server/src/testing/controls.ts';
import { startCluster, type TestCluster } from '../../../packages/server/src/testing/index.ts';
import { query } from '../../apps/measure.ts';
import { byTier } from '../../support/tier.ts';
import { COPYING_CHANGES, DUMP_SQL, ROW_CHANGES, SCHEMA } from './reset-changes.ts';

const IN_PLACE = 'restored in place';

let cluster: TestCluster;
let expected: unknown;

const urlOf = async (role: string): Promise<string> => (await cluster.members()).find(each => each.role === role)!.url;

/** Returns the command's message, which says how the database was reset. */
async function reset(): Promise<string> {
  const { apiUrl, token } = JSON.parse(Buffer.from(cluster.handle, 'base64url').toString());
  return (await performTestAction(new ApiClient(apiUrl, token), { kind: 'reset' })).message;
}

async function expectSnapshot(history: string): Promise<void> {
  expect(await query(cluster.url, DUMP_SQL), history).toEqual(expected);
  const onReplica = await query(await urlOf('replica'), 'select name from users');
  expect(onReplica, history).toEqual([{ name: 'ann' }, { name: 'bob' }, { name: "o'hara" }]);
}

beforeAll(async () => {
  // The delay keeps an asynchronous commit from the replica until another commit flushes it.
  cluster = await startCluster({ replicas: 1, user: 'shop', settings: { postgres: { wal_writer_delay: '10s' } } });
  await query(cluster.url, SCHEMA);
  await cluster.snapshot();
  expected = await query(cluster.url, DUMP_SQL);
});
afterAll(() => cluster?.stop());

/** A session that is still closing makes a reset copy, so this waits until the servers have only the router's. */
async function changeAndReset(url: string, ...changes: string[]): Promise<string> {
  await query(url, ...changes);
  for (const member of await cluster.members())
    await query(
      member.url.replace(/shop$/, 'postgres'),
      "select pg_terminate_backend(pid, 5000) from pg_stat_activity where datname = 'shop' and usename = 'shop'",
    );
  return await reset();
}

test('changes of rows and sequences are undone in place, also those made directly on the primary', async () => {
  for (const url of [cluster.url, await urlOf('primary')]) {
    expect(await changeAndReset(url, ...ROW_CHANGES)).toContain(IN_PLACE);
    await expectSnapshot('all changes of rows');
  }
});

test.each(COPYING_CHANGES)('a reset copies the database after %s', { tags: 'slow' }, async change => {
  expect(await changeAndReset(await urlOf('primary'), change)).toContain('was copied');
  await expectSnapshot(change);
});

test.each([
  [MAX_CHANGED_ROWS, IN_PLACE],
  [MAX_CHANGED_ROWS + 1, 'rows have changed'],
])('after %i new rows, the reset says "%s"', { tags: 'slow' }, async (count, how) => {
  await reset();
  expect(await changeAndReset(cluster.url, `insert into big select generate_series(1, ${count})`)).toContain(how);
  await expectSnapshot(`${count} rows`);
});

test('after random changes, each reset gives the dump of the snapshot', async () => {
  const random = new SeededRandom(byTier({ quick: 1, full: 2 }), 0);
  const history: string[] = [];
  for (let round = 0; round < byTier({ quick: 12, full: 150 }); round++) {
    const url = random.chance(0.5) ? cluster.url : await urlOf('primary');
    for (let count = random.int(1, 5); count > 0; count--) {
      history.push(random.pick(random.chance(0.15) ? COPYING_CHANGES : ROW_CHANGES));
      // An earlier change may have made this one invalid.
      await query(url, history.at(-1)!).catch(error => expect(error).toBeInstanceOf(pg.DatabaseError));
    }
    if (random.chance(0.2)) await query(url, 'vacuum');
    history.push(await reset());
    await expectSnapshot(history.slice(-12).join('\n'));
  }
});

test.each([
  ['router', 'begin; insert into notes default values'],
  ['router', 'listen orders'],
  ['router', 'select pg_advisory_lock(1)'],
  ['router', 'create temporary table scratch ()'],
  ['primary', 'select 1'],
  ['replica', 'select 1'],
])('a reset ends a session on the %s after %s, but no idle client of the router', async (role, sql) => {
  const [holder, idle] = [
    new pg.Client(role === 'router' ? cluster.url : await urlOf(role)),
    new pg.Client(cluster.url),
  ];
  for (const client of [holder, idle]) {
    await client.on('error', () => undefined).connect();
    onTestFinished(() => client.end());
  }
  await idle.query('select from users');
  await holder.query(sql);
  await reset();
  await expect(holder.query('commit').then(() => holder.query('select from users'))).rejects.toThrow();
  expect((await idle.query('select from users')).rowCount).toBe(3);
});

test('a replica has no row that a test has deleted with an asynchronous commit', async () => {
  await reset();
  const changes = ['insert into big values (0)', 'set synchronous_commit = off', 'delete from big where n = 0'];
  await query(await urlOf('primary'), ...changes);
  await reset();
  expect(await query(await urlOf('replica'), 'select n from big where n = 0')).toEqual([]);
});

test('a reset ends a transaction that it has noticed only by its lock', { tags: 'slow' }, async () => {
  // The name hides the session from the reset's first check, as if it had begun just after that.
  const late = new pg.Client({ connectionString: await urlOf('primary'), application_name: 'understudy router' });
  await late.on('error', () => undefined).connect();
  onTestFinished(() => late.end());
  await late.query('begin; lock users');
  expect(await reset()).toContain('lock timeout');
  await expectSnapshot('a late transaction');
});

test('a reset is right after a failover, and after a later snapshot', { tags: 'slow' }, async () => {
  await query(cluster.url, ...ROW_CHANGES);
  await cluster.killPrimary();
  await reset();
  await expectSnapshot('a failover');
  await query(cluster.url, "insert into notes (body) values ('kept')");
  await cluster.snapshot();
  expected = await query(cluster.url, DUMP_SQL);
  expect(await changeAndReset(cluster.url, ...ROW_CHANGES)).toContain(IN_PLACE);
  await expectSnapshot('a later snapshot');
});

test('a value that differs from its text form comes back unchanged', { tags: 'slow' }, async () => {
  const body = '<?xml version="1.0" encoding="UTF-8"?><a/>';
  await query(cluster.url, `create table documents as select '${body}'::xml as body`);
  await cluster.snapshot();
  await changeAndReset(cluster.url, 'delete from documents');
  expect(await query(cluster.url, 'select body::text from documents')).toEqual([{ body }]);
});

test('a change that the text form does not show is undone', { tags: 'slow' }, async () => {
  await query(cluster.url, "create table feeds as select '<a/>'::xml as body");
  await cluster.snapshot();
  await changeAndReset(cluster.url, `update feeds set body = '<?xml version="1.0"?><a/>'`);
  expect(await query(cluster.url, 'select body::text from feeds')).toEqual([{ body: '<a/>' }]);
});

test('rows beyond the limits of one table, or of all, come back by a copy', { tags: 'slow' }, async () => {
  // Each value is compressed on disk, and has a little less than 1 MB as text.
  const wide = Array.from({ length: 35 }, (_, i) => `create table wide${i} as select repeat('x', 1000000) as body`);
  await query(cluster.url, "create table too_wide as select repeat('x', 1100000) as body", ...wide);
  await cluster.snapshot();
  for (const [table, how, length] of [
    ['wide0', IN_PLACE, 1_000_000],
    ['too_wide', 'was copied', 1_100_000],
    ['wide34', 'was copied', 1_000_000],
  ] as const) {
    expect(await changeAndReset(cluster.url, `delete from ${table}`)).toContain(how);
    expect(await query(cluster.url, `select length(body) from ${table}`)).toEqual([{ length }]);
  }
});

test('a reset does not run the function behind an operator of a constraint', { tags: 'slow' }, async () => {
  await query(
    cluster.url,
    "create function noted(int) returns bool language sql as 'insert into public.audit values ($1) returning true'",
    'create operator ! (function = noted, rightarg = int)',
    'create table checked (n int check (! n))',
    'insert into checked values (1)',
  );
  await cluster.snapshot();
  expected = await query(cluster.url, DUMP_SQL);
  await changeAndReset(cluster.url, 'delete from checked');
  await expectSnapshot('an operator');
});
