import { once } from 'node:events';
import type pg from 'pg';
import { expect, test } from 'vitest';
import {
  failOverTo,
  sleepOnlyOn,
  waitForReplicaCatchUp,
  waitForSleepingQueries,
} from '../../../../../test/support/manual-failover.ts';
import { sql, type TestMember } from '../../../../../test/support/postgres-fixture.ts';
import {
  connectClient,
  lastRoute,
  topologyWithPrimary,
  toRoutableServer,
} from '../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../test/support/wait.ts';
import {
  blockCatalogRefresh,
  fixture,
  killPrimaryAndFailOver,
  n2,
  n3,
  useFailoverFixture,
  waitForCatalog,
  waitForCatalogRefresh,
} from '../support/failover-fixture.ts';
import { runStatements } from '../support/statement-results.ts';

useFailoverFixture();

const SCHEMA = `
  CREATE UNLOGGED TABLE staging (i int);
  CREATE VIEW staged AS TABLE staging;
  CREATE FUNCTION stage() RETURNS void LANGUAGE plpgsql AS $$ BEGIN INSERT INTO staging VALUES (1); END $$;
  CREATE TABLE copied (i int);
  CREATE FUNCTION copy_row() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM stage(); RETURN NULL; END $$;
  CREATE TRIGGER copy_row AFTER INSERT ON copied FOR EACH ROW EXECUTE FUNCTION copy_row();
  CREATE TABLE parted (i int) PARTITION BY LIST (i);
  CREATE UNLOGGED TABLE part PARTITION OF parted FOR VALUES IN (1);
  CREATE FUNCTION lead_on(key int) RETURNS void LANGUAGE plpgsql AS $$ BEGIN PERFORM pg_advisory_lock(key); END $$;`;

async function createSchema(): Promise<void> {
  await sql(fixture.primary, SCHEMA);
  const c = await connectClient(fixture);
  await until('the router knows the tables', async () => {
    await c.query('table copied');
    return !(await lastRoute(c)).startsWith(fixture.primary.id);
  });
}

/** Resolves to the first error of an idle client, with the list of the lost state in place of the message. */
async function whenClosed(c: pg.Client): Promise<string> {
  return formatError((await once(c, 'error'))[0]);
}

const formatError = ({ severity, code, message }: pg.DatabaseError): string =>
  `${severity} ${code} ${message.split(': ')[1]}`;

/** Returns `open` if the client can still run a statement. Otherwise returns the result of {@link whenClosed}. */
const probe = (c: pg.Client, closed: Promise<string>): Promise<string> =>
  Promise.race([
    closed,
    c.query('select 1').then(
      () => 'open',
      // node-postgres passes the FATAL error to a query that is already running.
      (error: pg.DatabaseError) => (error.severity === 'FATAL' ? formatError(error) : closed),
    ),
  ]);

async function openSessions(scripts: readonly (readonly string[])[]): Promise<pg.Client[]> {
  const clients: pg.Client[] = [];
  for (const script of scripts) {
    const c = await connectClient(fixture);
    for (const statement of script) await c.query(statement);
    clients.push(c);
  }
  await until(
    'the audits have ended',
    async () => fixture.proxy.busyOnPrimaryCount === scripts.filter(script => script.includes('begin')).length,
  );
  return clients;
}

test('G6: an idle session is closed in a failover if it lost something, and only then', async () => {
  await createSchema();
  const unlogged = 'rows of unlogged tables';
  const closing: readonly (readonly [string, ...string[]])[] = [
    ['advisory locks', 'select pg_advisory_lock(1)'],
    ['advisory locks', 'select lead_on(2)'],
    ['state that functions may have left', 'begin', 'select lead_on(3)'],
    ['notifications', 'listen news'],
    ['notifications', 'listen news', 'begin', 'unlisten news'],
    [unlogged, 'insert into staging values (1)'],
    [unlogged, 'table staged'],
    [unlogged, 'select stage()'],
    [unlogged, 'do $$ begin perform stage(); end $$'],
    [unlogged, 'insert into copied values (1)'],
    [unlogged, 'insert into parted values (1)'],
    [unlogged, 'create unlogged table filled as select 1'],
    [unlogged, 'create unlogged table fresh (i int)', 'insert into fresh values (1)'],
    ['temporary objects', 'create temp table mine ()'],
  ];
  const staying = [
    ['create unlogged table empty ()', 'insert into t values (1)', 'table copied'],
    ['select pg_advisory_lock(4)', 'select pg_advisory_unlock(4)'],
    ['listen news', 'unlisten news'],
  ];
  const clients = await openSessions([...closing.map(([, ...script]) => script), ...staying]);
  const closed = clients.splice(0, closing.length).map(whenClosed);
  await waitForReplicaCatchUp(fixture);
  await killPrimaryAndFailOver();
  expect(await Promise.all(closed)).toEqual(closing.map(([lost]) => `FATAL 57P01 ${lost}`));
  for (const c of clients) expect((await c.query('update t set i = i where i = 1')).rowCount).toBe(1);
});

test('the use of an unlogged table counts although the router had not seen the table yet', async () => {
  await waitForCatalog(await connectClient(fixture));
  await blockCatalogRefresh();
  await sql(fixture.primary, 'CREATE UNLOGGED TABLE unseen (i int); CREATE TABLE logged (i int)');
  const [job, other] = await openSessions([['insert into unseen values (1)'], ['insert into logged values (1)']]);
  const closed = whenClosed(job!);
  await waitForReplicaCatchUp(fixture);
  await killPrimaryAndFailOver();
  expect(await closed).toBe('FATAL 57P01 rows of unlogged tables');
  expect((await other!.query('table logged')).rowCount).toBe(1);
});

test('the use of an unlogged table counts in the transaction that creates the table', async () => {
  await waitForCatalog(await connectClient(fixture));
  const [job] = await openSessions([['begin', 'create unlogged table fresh (i int)', 'insert into fresh values (1)']]);
  // The catalog is read again while the router cannot see the table yet.
  await job!.query('select 1');
  await waitForCatalogRefresh();
  await job!.query('commit');
  const closed = whenClosed(job!);
  await waitForReplicaCatchUp(fixture);
  await killPrimaryAndFailOver();
  expect(await probe(job!, closed)).toBe('FATAL 57P01 rows of unlogged tables');
});

test.each([
  ['UNLOGGED TABLE', 'FATAL 57P01 rows of unlogged tables'],
  ['TABLE', 'open'],
])('a statement that is too long to parse may have used any table: %s', async (kind, expected) => {
  await sql(fixture.primary, `CREATE ${kind} loaded (i int)`);
  await waitForCatalog(await connectClient(fixture));
  const [job] = await openSessions([[`insert into loaded values (0)${' '.repeat(2 ** 20)}`]]);
  const closed = whenClosed(job!);
  await waitForReplicaCatchUp(fixture);
  await killPrimaryAndFailOver();
  expect(await probe(job!, closed)).toBe(expected);
});

test('a crash of the primary closes the users of unlogged tables, although the topology stays the same', async () => {
  await createSchema();
  const [job] = await openSessions([['insert into staging values (1)']]);
  const closed = whenClosed(job!);
  await fixture.primary.server.fence();
  expect(await closed).toBe('FATAL 57P01 rows of unlogged tables');
});

test.each([
  ['all are made logged', ['staging', 'part'], false],
  ['one stays unlogged', ['part'], true],
])('a switchover closes the users of unlogged tables only if it empties any: %s', async (_, tables, isClosed) => {
  await createSchema();
  const [job] = await openSessions([['insert into staging values (1)']]);
  const closed = whenClosed(job!);
  for (const table of tables) await sql(fixture.primary, `ALTER TABLE ${table} SET LOGGED`);
  const primary = { kind: 'draining', server: toRoutableServer(fixture.primary), drainUntilMs: Infinity } as const;
  fixture.topology.set({ ...fixture.topology.current(), primary });
  await until('the primary is drained', async () => fixture.proxy.busyOnPrimaryCount === 0);
  await waitForReplicaCatchUp(fixture);
  await fixture.primary.server.stop(60_000);
  await failOverTo(fixture, n2, n3);
  if (!isClosed) {
    expect((await job!.query('table staging')).rowCount).toBe(1);
    // The session still relies on the rows.
    await sql(n2, 'ALTER TABLE staging SET UNLOGGED');
    await n2.server.fence();
  }
  expect(await closed).toBe('FATAL 57P01 rows of unlogged tables');
});

test('a shutdown without a drain closes lock holders and listeners', async () => {
  const clients = await openSessions([['select pg_advisory_lock(1)'], ['listen news']]);
  const closed = clients.map(whenClosed);
  await fixture.primary.server.stop(60_000);
  expect(await Promise.all(closed)).toEqual(['FATAL 57P01 advisory locks', 'FATAL 57P01 notifications']);
});

test('a lock holder whose commit is in doubt is closed without waiting for the next primary', async () => {
  await waitForCatalog(await connectClient(fixture));
  const [c] = await openSessions([['select pg_advisory_lock(1)']]);
  await fixture.primary.server.setSynchronousNames({ kind: 'blocked' }, 60_000);
  const outcome = c!.query({ text: 'insert into t values ($1)', values: [1] }).catch((error: unknown) => error);
  await until(
    'the commit waits',
    async () => (await sql(fixture.primary, "SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep'")).length,
  );
  await fixture.primary.server.fence();
  expect(await outcome).toMatchObject({ severity: 'FATAL', code: '08007' });
});

/** The router reads settings back with convert_to(). This makes it block on these servers if a setting has a marker. */
async function blockReadBackOn(members: readonly TestMember[]): Promise<void> {
  const sleeps = members.map(member => `${sleepOnlyOn(member)}::text`).join(' || ');
  await sql(
    fixture.primary,
    `ALTER FUNCTION pg_catalog.convert_to(text, name) RENAME TO convert_to_original;
     CREATE FUNCTION pg_catalog.convert_to(text, name) RETURNS bytea STABLE LANGUAGE sql AS
       $$ SELECT convert_to_original($1, $2) FROM (SELECT CASE WHEN $1 LIKE '%marked%' THEN ${sleeps} END OFFSET 0) s $$`,
  );
  await waitForReplicaCatchUp(fixture);
  await waitForCatalog(await connectClient(fixture));
}

test('a constant that was set on a replica is set again if that replica is lost', async () => {
  await blockReadBackOn([n2, n3]);
  const c = await connectClient(fixture);
  await c.query("set application_name = 'marked'");
  await waitForSleepingQueries([n2, n3]);
  fixture.topology.set(topologyWithPrimary(1, fixture.primary, []));
  expect((await c.query('show application_name')).rows).toEqual([{ application_name: 'marked' }]);
});

test('constants that were set just before a failover are set again, and other values count as lost', async () => {
  await blockReadBackOn([fixture.primary]);
  const scripts: readonly (readonly (string | pg.QueryConfig)[])[] = [
    ["set app.tenant = 'marked'"],
    ["set work_mem = '7MB'; select set_config('app.tenant', 'marked', false)"],
    [{ text: "select set_config('app.tenant', $1, false)", values: ['marked'] }],
    ['begin', "set app.tenant = 'marked'", 'insert into t values (1)', 'commit'],
    ["select set_config('app.tenant', 'marked' || random(), false)"],
  ];
  const clients = await Promise.all(scripts.map(() => connectClient(fixture)));
  for (const [i, c] of clients.entries())
    for (const statement of ["set understudy.route = 'primary'", ...scripts[i]!]) await c.query(statement);
  // The first and the third script need no read-back.
  await waitForSleepingQueries([fixture.primary], clients.length - 2);
  const closed = whenClosed(clients.pop()!);
  await waitForReplicaCatchUp(fixture);
  await fixture.primary.server.fence();
  await failOverTo(fixture, n2, n3);
  expect(await closed).toBe('FATAL 57P01 settings of the last transaction');
  for (const c of clients)
    expect(await runStatements(c, ["select current_setting('app.tenant')", 'select count(*) from t'])).toEqual([
      'SELECT [["marked"]] I',
      'SELECT [["1"]] I',
    ]);
});

test('neither DEALLOCATE nor an earlier lastval() keeps a session from continuing', async () => {
  const [deallocating, inserting, linking] = [
    await connectClient(fixture),
    await connectClient(fixture),
    await connectClient(fixture),
  ];
  await waitForCatalog(deallocating);
  for (const c of [inserting, linking]) {
    await c.query('INSERT INTO post DEFAULT VALUES');
    await c.query('SELECT lastval()');
  }
  await linking.query('BEGIN');
  await linking.query('INSERT INTO t VALUES (lastval() + 10)');
  await deallocating.query('BEGIN');
  await deallocating.query({ name: 's', text: 'INSERT INTO t VALUES (1)' });
  await deallocating.query('DEALLOCATE s');
  await fixture.primary.server.fence();
  await failOverTo(fixture, n2, n3);
  expect((await deallocating.query('COMMIT')).command).toBe('COMMIT');
  await expect(linking.query('COMMIT')).rejects.toMatchObject({ code: '40001' });
  await expect(inserting.query('SELECT lastval()')).rejects.toMatchObject({ code: '55000' });
  expect((await inserting.query('SELECT i FROM t')).rows).toEqual([{ i: 1 }]);
});
