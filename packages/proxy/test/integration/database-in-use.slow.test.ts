// Commands that need a database to themselves, and logins to a closed database, directly and through two proxies.

import { once } from 'node:events';
import type pg from 'pg';
import { afterAll, beforeAll, expect, test } from 'vitest';
import { CREDENTIALS, sql } from '../../../../test/support/postgres-fixture.ts';
import {
  cancelQuery,
  connectClient,
  type ProxyFixture,
  startExtraProxy,
  startProxyFixture,
} from '../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../test/support/wait.ts';

const PLACES = ['server', 'same proxy', 'other proxy'] as const;
type Place = (typeof PLACES)[number];
const GUEST = { user: 'guest', password: 'pw' };

let serving: ProxyFixture;
let places: Record<Place, ProxyFixture>;
let lastId = 0;

beforeAll(async () => {
  // Idle clients soon have no backend that the server could count.
  serving = await startProxyFixture(0, { serverIdleMs: 100, peers: ['127.0.0.1:1'] });
  places = {
    server: { ...serving, port: serving.primary.spec.settings.port },
    'same proxy': serving,
    'other proxy': await startExtraProxy(serving, { peers: [`127.0.0.1:${serving.port}`, '127.0.0.1:1'] }),
  };
  await sql(serving.primary, "CREATE ROLE guest LOGIN PASSWORD 'pw'; CREATE ROLE keeper LOGIN PASSWORD 'pw'");
  await sql(serving.primary, 'ALTER ROLE postgres SET allow_in_place_tablespaces = on');
  await (await connectClient(places.server)).query("CREATE TABLESPACE other LOCATION ''");
});
afterAll(() => serving.close());

/** Returns a new database with an idle client, and a client of another database that sends the commands. */
async function occupy(place: Place): Promise<{ name: string; client: pg.Client; admin: pg.Client }> {
  const name = `shop${++lastId}`;
  await sql(serving.primary, `CREATE DATABASE ${name} OWNER keeper TEMPLATE template0`);
  const client = await connectClient(place === 'server' ? places.server : serving, { ...GUEST, database: name });
  const backends = `SELECT FROM pg_stat_activity WHERE datname = '${name}' AND usename = 'guest'`;
  if (place !== 'server') await until('no backend', async () => (await sql(serving.primary, backends)).length === 0);
  return { name, client, admin: await connectClient(places[place]) };
}

const outcomeOf = (work: Promise<unknown>): Promise<string> =>
  work.then(
    () => 'done',
    ({ code, message, detail }: pg.DatabaseError) => `${code} ${message.replace(/\d+/, '')} ${detail}`,
  );

test('G10: a database with a client is not dropped, renamed, moved or copied', async () => {
  const run = async (place: Place, i: number): Promise<string> => {
    const { name, client, admin } = await occupy(place);
    const commands = [
      `DROP DATABASE ${name}`,
      `ALTER DATABASE ${name} RENAME TO ${name}_new`,
      `BEGIN; ALTER DATABASE ${name} RENAME TO ${name}_new; COMMIT`,
      `ALTER DATABASE ${name} SET TABLESPACE other`,
      `CREATE DATABASE ${name}_new TEMPLATE ${name}`,
    ];
    const outcome = await outcomeOf(admin.query(commands[i]!));
    await client.query('SELECT FROM pg_am');
    await Promise.all([client.end(), admin.end()]);
    return outcome;
  };
  const [direct, ...routed] = await Promise.all(
    PLACES.map(place => Promise.all([0, 1, 2, 3, 4].map(i => run(place, i)))),
  );
  expect(direct).toEqual(Array(5).fill(expect.stringMatching(/^55006/)));
  expect(routed).toEqual([direct, direct]);
});

test.each(PLACES)('other refusals come first: %s', async place => {
  const { name, client, admin } = await occupy(place);
  const [guest, keeper] = [GUEST, { ...GUEST, user: 'keeper' }].map(each => connectClient(places[place], each));
  for (const [sender, text, code] of [
    [await guest!, `DROP DATABASE ${name}`, '42501'],
    [await keeper!, `ALTER DATABASE ${name} RENAME TO taken`, '42501'],
    [await keeper!, `DROP DATABASE ${name} (FORCE)`, '42501'],
    [admin, `CREATE DATABASE postgres TEMPLATE ${name}`, '42P04'],
    [admin, `SELECT 1; DROP DATABASE ${name}`, '25001'],
  ] as const)
    await expect(sender.query(text), text).rejects.toMatchObject({ code });
  await admin.query(`ALTER DATABASE ${name} SET TABLESPACE pg_default`);
  await client.query('SELECT FROM pg_am');
});

test.each(PLACES)('a command waits for a client that leaves, and not for its own: %s', async place => {
  const { name, client } = await occupy(place);
  const own = await connectClient(places[place], { database: name });
  await Promise.all([own.query(`CREATE DATABASE ${name}_copy TEMPLATE ${name}`), client.end()]);
});

test.each(PLACES)('G10: FORCE ends the clients: %s', async place => {
  const { name, client, admin } = await occupy(place);
  const ended = once(client, 'error');
  await admin.query(`DROP DATABASE ${name} WITH (FORCE)`);
  expect(await ended).toMatchObject([{ code: '57P01' }]);
});

test.each(PLACES)('pg_terminate_backend() clears a database of its clients: %s', async place => {
  const terminate = (name: string): string =>
    `SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = '${name}'`;
  const { name, client, admin } = await occupy(place);
  const ended = once(client, 'error');
  await admin.query(terminate(name));
  await admin.query(`DROP DATABASE ${name}`);
  expect(await ended).toMatchObject([{ code: '57P01' }]);
  const next = await occupy(place);
  await admin.query(`${terminate(next.name)}; ALTER DATABASE ${next.name} RENAME TO ${next.name}_new`);
});

test.each(PLACES)('a client terminates the others of its own login, and copies its database: %s', async place => {
  const { name, client } = await occupy(place);
  await client.end();
  const connect = (): Promise<pg.Client> => connectClient(places[place], { database: name });
  const [own] = [await connect(), await connect()];
  await own.query(
    'SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = current_database() AND pid <> pg_backend_pid()',
  );
  await own.query(`CREATE DATABASE ${name}_copy TEMPLATE ${name}`);
});

test('a client cancels its wait for the others', async () => {
  const { name, admin } = await occupy('same proxy');
  let outcome: string | undefined;
  void outcomeOf(admin.query(`DROP DATABASE ${name}`)).then(each => (outcome = each));
  await until('the cancel', async () => {
    cancelQuery(admin);
    return outcome !== undefined;
  });
  expect(outcome).toMatch(/^57014/);
});

test.each([
  ['DATABASE $ CONNECTION LIMIT 0', '53300'],
  ['DATABASE $ ALLOW_CONNECTIONS false', '55000'],
  ['DATABASE $ ALLOW_CONNECTIONS false CONNECTION LIMIT 0', '55000'],
  ['ROLE $ CONNECTION LIMIT 0', '53300'],
])('G10: no new client gets in after ALTER %s', async (change, code) => {
  const name = `closed${++lastId}`;
  await sql(serving.primary, `CREATE ROLE ${name} LOGIN PASSWORD 'pw'`);
  await sql(serving.primary, `CREATE DATABASE ${name}`);
  const [role] = await sql(serving.primary, `SELECT rolpassword FROM pg_authid WHERE rolname = '${name}'`);
  const withUsersFile = await startExtraProxy(serving, {
    router: { user: 'postgres', password: CREDENTIALS.superuser, database: 'postgres' },
    secrets: { kind: 'users', passwords: { [name]: String(role!['rolpassword']) } },
  });
  const targets = [places.server, places['other proxy'], withUsersFile];
  const logIn = (target: ProxyFixture, user = name) =>
    connectClient(target, { database: name, ...(user === name && { user, password: 'pw' }) });
  for (const target of targets) await (await logIn(target)).query('/* understudy:primary */ SELECT FROM pg_am');
  await sql(serving.primary, `ALTER ${change.replace('$', name)}`);
  const outcomes = await Promise.all(targets.map(target => outcomeOf(logIn(target))));
  expect(outcomes[0]).toContain(code);
  expect(outcomes).toEqual(targets.map(() => outcomes[0]));
  if (code === '53300') await logIn(serving, 'postgres');
  await serving.extraProxies.pop()!.stop();
});
