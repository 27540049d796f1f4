// The catalog of a database to which the router's role may not connect. No agent runs here, so none grants CONNECT.

import { readFile } from 'node:fs/promises';
import type pg from 'pg';
import { afterAll, beforeAll, expect, onTestFinished, test } from 'vitest';
import { sql } from '../../../../../test/support/postgres-fixture.ts';
import {
  connectClient,
  lastRoute,
  type ProxyFixture,
  startProxyFixture,
} from '../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../test/support/wait.ts';

let fixture: ProxyFixture;
let databaseCount = 0;

beforeAll(async () => {
  fixture = await startProxyFixture(1);
});

afterAll(() => fixture?.close());

/** Creates a closed database that two new roles may read. */
async function createClosedDatabase() {
  const database = `closed${++databaseCount}`;
  const [person, app] = [`${database}_person`, `${database}_app`];
  await sql(fixture.primary, `CREATE DATABASE ${database}`);
  await sql(
    fixture.primary,
    `CREATE ROLE ${person} LOGIN PASSWORD 'pw'; CREATE ROLE ${app} LOGIN PASSWORD 'pw';
     REVOKE CONNECT ON DATABASE ${database} FROM PUBLIC; GRANT CONNECT ON DATABASE ${database} TO ${person}, ${app};
     CREATE TABLE invoices (id int); GRANT SELECT ON invoices TO ${person}, ${app}`,
    database,
  );
  const backends = `FROM pg_stat_activity WHERE datname = '${database}' AND application_name = 'understudy router'`;
  const listReaders = async (): Promise<string> => {
    const servers = [fixture.primary, ...fixture.replicas];
    const rows = await Promise.all(servers.map(server => sql(server, `SELECT usename ${backends}`)));
    return rows.flatMap(each => each.map(row => row['usename'])).join();
  };
  return {
    database,
    person,
    app,
    listReaders,
    logIn: (user: string, password = 'pw') => connectClient(fixture, { user, password, database }),
    endCatalogConnection: () => sql(fixture.primary, `SELECT pg_terminate_backend(pid, 20000) ${backends}`),
  };
}

const read = async (client: pg.Client): Promise<string> => (await client.query('TABLE invoices')) && lastRoute(client);
const untilReadsOnReplica = (client: pg.Client): Promise<unknown> =>
  until('a replica answers', async () => (await read(client)).startsWith('n2'));

function expectNoAlarm(database: string): void {
  expect(fixture.proxy.stats().unreadableCatalogs).toBeUndefined();
  expect(JSON.stringify(fixture.events)).not.toContain(`${database} cannot be read`);
}

test('the login of a client that has left is replaced with that of a connected one', async () => {
  const { database, person, app, logIn, listReaders } = await createClosedDatabase();
  const leaving = await logIn(person);
  await untilReadsOnReplica(leaving);
  expect(await listReaders()).toBe(person);
  const staying = await logIn(app);
  await leaving.end();
  await until('the other login reads the catalog', async () => (await read(staying)) && (await listReaders()) === app);
  await untilReadsOnReplica(staying);
  expectNoAlarm(database);
});

test('a database without clients has no catalog connection until the next one comes', async () => {
  const { database, person, app, logIn, listReaders } = await createClosedDatabase();
  const leaving = await logIn(person);
  await untilReadsOnReplica(leaving);
  await sql(fixture.primary, `ALTER ROLE ${person} NOLOGIN`);
  await leaving.end();
  await until('the catalog connection is closed', async () => (await listReaders()) === '');
  await untilReadsOnReplica(await logIn(app));
  expect(await listReaders()).toBe(app);
  expectNoAlarm(database);
});

test.each(['NOLOGIN', "PASSWORD 'new'"])(
  'after %s, the login of a connected client is given up, also on a replica that still admits it',
  async change => {
    const { database, person, app, logIn, listReaders, endCatalogConnection } = await createClosedDatabase();
    const lockedOut = await logIn(person);
    await untilReadsOnReplica(lockedOut);
    // The pin keeps the client connected, whatever happens to its login.
    await lockedOut.query('SELECT pg_advisory_lock(1)');
    const other = await logIn(app);
    // The person is both the first and the last to log in, so neither order avoids that login.
    await logIn(person);
    await sql(fixture.replicas[0]!, 'SELECT pg_wal_replay_pause()');
    onTestFinished(async () => void (await sql(fixture.replicas[0]!, 'SELECT pg_wal_replay_resume()')));
    await sql(fixture.primary, `ALTER ROLE ${person} ${change}`);
    await endCatalogConnection();
    await until(
      'the catalog is read again',
      async () => (await other.query('BEGIN; SELECT txid_current(); END')) && (await listReaders()) !== '',
    );
    expect(await listReaders()).toBe(app);
    expectNoAlarm(database);
  },
);

test('a locked-out client that is the only one raises no alarm, and its reads go to the primary', async () => {
  const { database, person, app, logIn, listReaders, endCatalogConnection } = await createClosedDatabase();
  const lockedOut = await logIn(person);
  await untilReadsOnReplica(lockedOut);
  // The write gives the login a backend on the primary, which keeps the client connected.
  await lockedOut.query('SELECT txid_current()');
  await sql(fixture.primary, `ALTER ROLE ${person} NOLOGIN`);
  await endCatalogConnection();
  await until('the primary answers', async () => (await read(lockedOut)).startsWith('n1'));
  // The router tries once a second, so six further refusals outlast the failures after which it raises an alarm.
  const countRefusals = async (): Promise<number> =>
    (await readFile(fixture.primary.spec.paths.logFile, 'utf8')).split(`denied for database "${database}"`).length;
  const refusals = await countRefusals();
  await until('the router has tried six more times', async () => {
    expect(await read(lockedOut)).toMatch(/^n1/);
    return (await countRefusals()) >= refusals + 6;
  });
  expect(await listReaders()).toBe('');
  expectNoAlarm(database);
  await untilReadsOnReplica(await logIn(app));
  expectNoAlarm(database);
});

test('the router returns to its own role once that may connect', async () => {
  const { database, person, logIn, listReaders } = await createClosedDatabase();
  const client = await logIn(person);
  await untilReadsOnReplica(client);
  await sql(fixture.primary, `GRANT CONNECT ON DATABASE ${database} TO understudy_router`);
  await until(
    'its role reads the catalog',
    async () => (await read(client)) && (await listReaders()) === 'understudy_router',
  );
  expectNoAlarm(database);
});
