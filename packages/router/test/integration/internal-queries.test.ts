import { connectAsRouterRole, StatementRefused } from '@understudy/router';
import { afterAll, beforeAll, expect, test } from 'vitest';
import { CREDENTIALS, createSandbox, type Sandbox, startPrimary } from '../../../../test/support/postgres-fixture.ts';
import { testProxyOptions } from '../../../../test/support/proxy-fixture.ts';
import { PreparedInternalQuery } from '../../src/backend/internal-query.ts';

let sandbox: Sandbox;
let port: number;

beforeAll(async () => {
  sandbox = await createSandbox('embedded');
  const primary = await sandbox.member('n1');
  await startPrimary(primary);
  port = primary.spec.settings.port;
});
afterAll(() => sandbox?.close());

test('when an internal query is rejected, the connection already shows its transaction as aborted', async () => {
  const router = { user: 'postgres', password: CREDENTIALS.superuser, database: 'postgres' };
  const connection = await connectAsRouterRole({ host: '127.0.0.1', port }, { ...testProxyOptions({}), router });
  // The server sends ErrorResponse and ReadyForQuery separately. Repeat, because they may or may not arrive together.
  for (let time = 0; time < 50; time += 1) {
    await connection.query('BEGIN');
    await expect(connection.query('SELECT 1 / 0')).rejects.toThrow(StatementRefused);
    expect({ status: connection.status, due: connection.pendingResponses.size }).toEqual({ status: 'E', due: 0 });
    await connection.query('ROLLBACK');
  }
  connection.end();
});

const connect = () =>
  connectAsRouterRole(
    { host: '127.0.0.1', port },
    { ...testProxyOptions({}), router: { user: 'postgres', password: CREDENTIALS.superuser, database: 'postgres' } },
  );

test('an internal query returns rows that are large enough to arrive in parts', async () => {
  const connection = await connect();
  const sizes = [1, 200_000, 3_000_000, 2];
  const rows = await connection.query(`SELECT repeat('x', n), n FROM unnest(ARRAY[${sizes}]) n`);
  expect(rows.map(([text, n]) => [text?.length, Number(n)])).toEqual(sizes.map(n => [n, n]));
  connection.end();
});

test('a prepared internal query can run again after its first run has failed', async () => {
  const connection = await connect();
  const query = new PreparedInternalQuery("SELECT current_setting('test.value')");
  await expect(query.run(connection)).rejects.toThrow('test.value');
  await connection.query("SET test.value = 'set'");
  expect(await query.run(connection)).toEqual([['set']]);
  connection.end();
});

test('an internal query with too many rows fails instead of returning some of them', async () => {
  const connection = await connect();
  expect(await connection.query('SELECT generate_series(1, 100000)')).toHaveLength(100_000);
  await expect(connection.query('SELECT generate_series(1, 100001)')).rejects.toThrow('more than 100000 rows');
});
