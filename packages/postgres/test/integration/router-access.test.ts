import { afterAll, beforeAll, expect, onTestFinished, test } from 'vitest';
import {
  availableProviders,
  CREDENTIALS,
  connect,
  createSandbox,
  type Sandbox,
  sql,
  startPrimary,
  type TestMember,
} from '../../../../test/support/postgres-fixture.ts';
import { until } from '../../../../test/support/wait.ts';
import { readServerFacts } from '../../src/import/logical/object-facts.ts';

let sandbox: Sandbox;
let member: TestMember;

const reconcile = (): Promise<readonly string[]> => member.server.reconcileManagedObjects(20_000);
const mayConnect = async (database: string): Promise<unknown> =>
  (await sql(member, `SELECT has_database_privilege('understudy_router', '${database}', 'CONNECT') AS may`))[0]?.[
    'may'
  ];

async function createClosedDatabase(name: string, options = ''): Promise<void> {
  await sql(member, `CREATE DATABASE "${name}" ${options}`);
  await sql(member, `REVOKE ALL ON DATABASE "${name}" FROM PUBLIC`);
}

beforeAll(async () => {
  sandbox = await createSandbox(availableProviders()[0]!);
  member = await sandbox.member('n1');
  await startPrimary(member);
  await until('no repairs are pending', async () => (await reconcile()).length === 0);
});

afterAll(() => sandbox?.close());

test("the router's role gets CONNECT on a closed database, and nothing else, without a reported repair", async () => {
  await createClosedDatabase('My Shop');
  await createClosedDatabase('frozen', 'ALLOW_CONNECTIONS false');
  await sql(member, 'CREATE DATABASE open');
  await sql(member, 'CREATE TABLE invoices (id int)', 'My Shop');
  expect([await reconcile(), await reconcile()]).toEqual([[], []]);
  const router = await connect(member, 'understudy_router', CREDENTIALS.router, 'My Shop');
  onTestFinished(() => router.end());
  await expect(router.query('TABLE invoices')).rejects.toMatchObject({ code: '42501' });
  await expect(router.query('CREATE TEMP TABLE t ()')).rejects.toMatchObject({ code: '42501' });
  expect(await mayConnect('frozen')).toBe(false);
  expect(await sql(member, "SELECT datacl FROM pg_database WHERE datname = 'open'")).toEqual([{ datacl: null }]);
});

test('a database is left alone while its privileges keep changing', async () => {
  await createClosedDatabase('changing');
  for (const privilege of ['TEMP', 'CREATE']) {
    await reconcile();
    await sql(member, `GRANT ${privilege} ON DATABASE changing TO pg_signal_backend`);
  }
  await reconcile();
  expect(await mayConnect('changing')).toBe(false);
  await reconcile();
  expect(await mayConnect('changing')).toBe(true);
});

test('an open transaction that has changed a database succeeds, and delays only that database', async () => {
  await createClosedDatabase('held');
  await createClosedDatabase('later');
  const owner = await connect(member, 'postgres', CREDENTIALS.superuser, 'postgres');
  onTestFinished(() => owner.end());
  await owner.query('BEGIN; GRANT TEMP ON DATABASE held TO pg_signal_backend');
  await until('the other database is open to the router', async () => {
    expect(await reconcile()).toEqual([]);
    return (await mayConnect('later')) === true;
  });
  await owner.query('GRANT CREATE ON DATABASE held TO pg_signal_backend; COMMIT');
  await reconcile();
  await reconcile();
  expect(await mayConnect('held')).toBe(true);
});

test('the privilege is no difference between a copy and its source', async () => {
  const readFacts = () => readServerFacts(member.server.endpoint, new AbortController().signal);
  await createClosedDatabase('copied');
  const before = await readFacts();
  await sql(member, 'GRANT CONNECT ON DATABASE copied TO understudy_router');
  expect(await readFacts()).toEqual(before);
});
