import { initializeDataDirectory } from '@understudy/postgres/datadir';
import { connectAsRouterRole, StatementRefused } from '@understudy/router';
import { afterAll, beforeAll, expect, onTestFinished, test, vi } from 'vitest';
import {
  CREDENTIALS,
  createSandbox,
  type Sandbox,
  sql,
  startPrimary,
  type TestMember,
} from '../../../../../test/support/postgres-fixture.ts';
import { testProxyOptions } from '../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../test/support/wait.ts';
import { BackendConnection } from '../../../src/backend/connection.ts';
import { PreparedInternalQuery } from '../../../src/backend/internal-query.ts';
import { WalPositionMonitor } from '../../../src/freshness/position-monitor.ts';
import { createPolledTopology } from '../../../src/topology/polled-topology.ts';

let sandbox: Sandbox;
let primary: TestMember;
let port: number;

beforeAll(async () => {
  sandbox = await createSandbox('embedded');
  primary = await sandbox.member('n1');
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

test("an internal connection ignores the users' timeouts and transaction defaults", async () => {
  const timeouts = ['statement', 'transaction', 'lock', 'idle_session', 'idle_in_transaction_session'];
  const defaults = [
    ...timeouts.map(name => [`${name}_timeout`, '1h', '0']),
    ['default_transaction_read_only', 'on', 'off'],
    ['default_transaction_isolation', 'serializable', 'read committed'],
  ];
  await sql(primary, 'CREATE DATABASE strict');
  await sql(primary, defaults.map(([name, value]) => `ALTER DATABASE strict SET ${name} = '${value}'`).join(';'));
  const router = { user: 'postgres', password: CREDENTIALS.superuser, database: 'strict' };
  const options = { ...testProxyOptions({}), router };
  const server = { id: 'n1', host: '127.0.0.1', port, timeline: 1, weight: 100, zone: null };
  const show = `SELECT ${defaults.map(([name]) => `current_setting('${name}')`).join()}`;
  const overrides = defaults.map(([, , override]) => override);
  const monitor = new WalPositionMonitor(server, options);
  expect(await monitor.query(show)).toEqual([overrides]);
  // The values of the router's own database must not pass for the cluster's.
  await monitor.probePrimary();
  expect(Object.keys(monitor.configuredSettings!.values).sort()).toEqual([
    'client_min_messages',
    'local_preload_libraries',
    'search_path',
    'session_preload_libraries',
    'shared_preload_libraries',
    'synchronous_commit',
    'synchronous_standby_names',
  ]);
  monitor.end();
});

test('an internal connection fails if it cannot override those defaults', async () => {
  const inFailedTransaction = await connect();
  await expect(inFailedTransaction.query('BEGIN; SELECT 1 / 0')).rejects.toThrow(StatementRefused);
  vi.spyOn(BackendConnection, 'open').mockResolvedValueOnce(inFailedTransaction);
  const connection = await connect();
  await expect(connection.query('ROLLBACK')).rejects.toThrow(/has failed.*transaction is aborted/);
});

test('a query that is pending when its monitor ends is rejected', async () => {
  const router = { user: 'postgres', password: CREDENTIALS.superuser, database: 'postgres' };
  const server = { id: 'n1', host: '127.0.0.1', port, timeline: 1, weight: 100, zone: null };
  const monitor = new WalPositionMonitor(server, { ...testProxyOptions({}), router });
  await monitor.query('SELECT 1');
  const pending = monitor.query('SELECT 2');
  monitor.end();
  await expect(pending).rejects.toThrow('the connection was ended');
});

test('a connection for one server is not opened to another that has taken over its address', async () => {
  const router = { user: 'postgres', password: CREDENTIALS.superuser, database: 'postgres' };
  const options = { ...testProxyOptions({}), router };
  const topology = createPolledTopology(options, { kind: 'addresses', addresses: [{ host: '127.0.0.1', port }] });
  onTestFinished(() => topology.stop());
  const awaitPrimary = (term: number) =>
    until(`the primary of term ${term}`, async () => {
      const { primary: state, term: current } = topology.current();
      return current === term && state.kind === 'open' ? state.server : null;
    });
  await topology.start();
  const first = await awaitPrimary(1);
  await primary.server.fence();
  const other = await sandbox.member('other', 30, { port });
  await initializeDataDirectory(other.spec);
  await other.server.start({ role: 'primary', synchronousNames: { kind: 'none' } });
  (await connectAsRouterRole(await awaitPrimary(2), options)).end();
  await expect(connectAsRouterRole(first, options)).rejects.toThrow('its address leads to another server');
});
