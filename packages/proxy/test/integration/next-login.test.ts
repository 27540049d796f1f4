// A login through the router gets what a new backend would, whatever has changed since the pooled ones were opened.

import pg from 'pg';
import { afterAll, beforeAll, expect, test } from 'vitest';
import { sql } from '../../../../test/support/postgres-fixture.ts';
import { connectClient, type ProxyFixture, startProxyFixture } from '../../../../test/support/proxy-fixture.ts';

import { byTier } from '../../../../test/support/tier.ts';
import { until } from '../../../../test/support/wait.ts';
import { seededRandom } from '../../../core/test/routing/fixtures.ts';

let fixture: ProxyFixture;

beforeAll(async () => {
  fixture = await startProxyFixture(1);
  await sql(fixture.primary, 'CREATE TABLE visits (); GRANT ALL ON visits TO public');
});
afterAll(() => fixture.close());

const STATE = `SELECT session_user, current_user, current_setting('is_superuser'), current_setting('role'),
  current_setting('default_tablespace'), current_setting('temp_tablespaces'), current_setting('work_mem'),
  current_setting('session_replication_role'), current_setting('default_text_search_config') FROM pg_am LIMIT 1`;
/** A read on the replica, and the same on the primary. */
const OBSERVATIONS = [STATE, `WITH visit AS (INSERT INTO visits DEFAULT VALUES) ${STATE}`];

const toCode = ({ code }: { code: string }): string => code;

/** Logs in, and returns the code of the refusal or the result of each statement. */
async function visit(port: number, user: string, options: string, statements = OBSERVATIONS): Promise<unknown> {
  const client = new pg.Client({ host: '127.0.0.1', port, database: 'postgres', user, password: 'pw', options });
  client.on('error', () => undefined);
  const refusal = await client.connect().then(() => null, toCode);
  if (refusal !== null) return refusal;
  const results: unknown[] = [];
  for (const text of statements)
    results.push(await client.query({ text, rowMode: 'array' }).then(({ rows }) => rows, toCode));
  await client.end();
  return results;
}

const visitBoth = async (user: string, options = '', statements = OBSERVATIONS): Promise<[unknown, unknown]> => [
  await visit(fixture.port, user, options, statements),
  await visit(fixture.primary.spec.settings.port, user, options, statements),
];

async function expectSameLogin(user: string, options = ''): Promise<void> {
  const [pooled, direct] = await visitBoth(user, options);
  expect(pooled).toEqual(direct);
}

async function listBackends(user: string): Promise<unknown[]> {
  const rows = await sql(fixture.primary, `SELECT pid FROM pg_stat_activity WHERE usename = '${user}'`);
  return rows.map(({ pid }) => pid);
}

test.each(Array.from({ length: byTier({ quick: 2, full: 20 }) }, (_, seed) => seed + 1))(
  'G16: each login equals a direct one, after random changes of roles, defaults and grants (seed %i)',
  async seed => {
    const random = seededRandom(seed);
    const pick = <Item>(...items: Item[]): Item => items[Math.floor(random() * items.length)]!;
    const [user, team, payroll, audit, space] = ['user', 'team', 'payroll', 'audit', 'space'].map(
      name => `${name}_${seed}`,
    ) as [string, string, string, string, string];
    const group = (): string => pick(payroll, payroll, audit);
    const changes = [
      () => pick(`GRANT ${group()} TO ${pick(user, team)}`, `REVOKE ${group()} FROM ${user}, ${team}`),
      () =>
        pick(`GRANT ${group()} TO ${user} WITH SET ${pick(true, false)}`, `REVOKE ${group()} FROM ${user}, ${team}`),
      () => pick(`GRANT ${team} TO ${user}`, `REVOKE ${team} FROM ${user}`),
      () =>
        `ALTER ROLE ${pick(user, group())} ${pick('SUPERUSER', 'NOSUPERUSER', 'NOSUPERUSER', 'NOINHERIT', 'INHERIT')}`,
      () =>
        `ALTER ROLE ${payroll} RENAME TO old; ALTER ROLE ${audit} RENAME TO ${payroll}; ALTER ROLE old RENAME TO ${audit}`,
      () => `DROP OWNED BY ${payroll}; DROP ROLE ${payroll}; CREATE ROLE ${payroll} ROLE ${user}`,
      () => `ALTER ROLE ${user} ${pick('', 'IN DATABASE postgres')} ${pick(`SET role = ${group()}`, 'RESET role')}`,
      () =>
        `ALTER ROLE ${user} SET ${pick(`default_tablespace = ${space}`, `temp_tablespaces = ${space}`, `work_mem = ${pick(100, 200)}`)}`,
      () => pick(`CREATE TABLESPACE ${space} LOCATION ''`, `DROP TABLESPACE ${space}`),
      () => pick(`GRANT ALL ON TABLESPACE ${space} TO ${user}`, `REVOKE ALL ON TABLESPACE ${space} FROM ${user}`),
      () => `GRANT SET ON PARAMETER session_replication_role TO ${pick(user, team)}`,
      () => `REVOKE SET ON PARAMETER session_replication_role FROM ${user}, ${team}`,
    ];
    const OPTIONS = ['', `-c role=${payroll}`, '-c session_replication_role=local', `-c default_tablespace=${space}`];
    const SETTERS = [`SET ROLE ${payroll}`, 'SET session_replication_role = local'];
    const dba = await connectClient({ ...fixture, port: fixture.primary.spec.settings.port });
    await dba.query(`SET allow_in_place_tablespaces = on; CREATE ROLE ${user} LOGIN PASSWORD 'pw'; CREATE ROLE ${team};
      CREATE ROLE ${payroll} ROLE ${user}; CREATE ROLE ${audit}; ALTER ROLE ${user} SET role = ${payroll}`);
    const history: string[] = [];
    for (let step = 0; step < 25; step++) {
      for (const options of OPTIONS) {
        const [pooled, direct] = await visitBoth(user, options);
        expect(pooled, `with "${options}" after\n${history.join('\n')}\n`).toEqual(direct);
      }
      const statements = [pick(...SETTERS), ...OBSERVATIONS];
      const [pooled, direct] = await visitBoth(user, '', statements);
      expect(pooled, `with ${statements[0]} after\n${history.join('\n')}\n`).toEqual(direct);
      const change = pick(...changes)();
      history.push(`${change} ${await dba.query(change).then(() => '', toCode)}`);
    }
  },
);

test('G16: a backend that an old client opened during a membership serves no later login', async () => {
  await sql(
    fixture.primary,
    "CREATE ROLE board; CREATE ROLE guest LOGIN PASSWORD 'pw'; ALTER ROLE guest SET role = board",
  );
  const [first, second] = [
    await connectClient(fixture, { user: 'guest', password: 'pw' }),
    await connectClient(fixture, { user: 'guest', password: 'pw' }),
  ];
  await first.query('BEGIN; INSERT INTO visits DEFAULT VALUES');
  await sql(fixture.primary, 'GRANT board TO guest');
  const seen = await second.query(OBSERVATIONS[1]!).then(({ rows }) => rows[0].current_user, toCode);
  await sql(fixture.primary, 'REVOKE board FROM guest');
  await expectSameLogin('guest');
  expect(seen).not.toBe('board');
});

test('G16: a role among options that the router does not interpret is checked at each login', async () => {
  await sql(fixture.primary, "CREATE ROLE sales; CREATE ROLE clerk LOGIN PASSWORD 'pw' IN ROLE sales");
  await expectSameLogin('clerk', '-e -c role=sales');
  await sql(fixture.primary, 'REVOKE sales FROM clerk');
  await expectSameLogin('clerk', '-e -c role=sales');
});

test('a default text search configuration applies once it exists, as after pg_restore', async () => {
  await sql(
    fixture.primary,
    "CREATE ROLE searcher LOGIN PASSWORD 'pw'; ALTER ROLE searcher SET default_text_search_config = 'public.own'",
  );
  await expectSameLogin('searcher');
  await sql(fixture.primary, 'CREATE TEXT SEARCH CONFIGURATION public.own (COPY = simple)');
  await until('the router has read the change', async () =>
    JSON.stringify(await visit(fixture.port, 'searcher', '')).includes('public.own'),
  );
  await expectSameLogin('searcher');
});

test('a login keeps its backends after grants that do not concern its settings', async () => {
  await sql(
    fixture.primary,
    `CREATE ROLE staff; CREATE ROLE extra; CREATE ROLE other; CREATE ROLE steady LOGIN PASSWORD 'pw' IN ROLE staff;
     ALTER ROLE steady SET role = staff`,
  );
  await visit(fixture.port, 'steady', '');
  const before = await listBackends('steady');
  await sql(
    fixture.primary,
    'GRANT staff TO other; GRANT extra TO steady; GRANT SET ON PARAMETER lc_messages TO other',
  );
  await visit(fixture.port, 'steady', '');
  expect(await listBackends('steady')).toEqual(before);
});
