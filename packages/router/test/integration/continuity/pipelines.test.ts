import { frontend } from '@understudy/wire';
import { expect, test } from 'vitest';
import { failOverTo, waitForReplicaCatchUp } from '../../../../../test/support/manual-failover.ts';
import { CREDENTIALS, sql } from '../../../../../test/support/postgres-fixture.ts';
import { connectClient } from '../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../test/support/wait.ts';
import { formatWireMessage, WireClient } from '../../../../../test/support/wire-client.ts';
import {
  blockCommit,
  extendedQuery,
  fixture,
  killPrimaryAndFailOver,
  messageTypes,
  n2,
  n3,
  rowsOnNewPrimary,
  setUp,
  useFailoverFixture,
  waitForCatalog,
} from '../support/failover-fixture.ts';

useFailoverFixture();

const { FLUSH, SYNC } = frontend;
const [BEGIN, COMMIT] = [extendedQuery('BEGIN'), extendedQuery('COMMIT')];
const insert = (i: number): Buffer => extendedQuery(`INSERT INTO t VALUES (${i})`);
const listRows = async (): Promise<unknown[]> => (await rowsOnNewPrimary()).filter(i => Number(i) < 100);

async function start(...messages: Buffer[]): Promise<WireClient> {
  const client = await WireClient.login(fixture.port, 'postgres', CREDENTIALS.superuser);
  client.send(...messages);
  return client;
}

test('G9: a pipeline whose commit has not begun continues after a crash, or fails as rolled back', async () => {
  // Unlike a lock, whose holder may exit first, this blocks until the crash, and not on the next primary.
  const { port } = fixture.primary.spec.settings;
  await setUp(`CREATE TABLE slow (i int CHECK (inet_server_port() <> ${port} OR pg_sleep(1000) IS NULL))`);
  await waitForCatalog(await connectClient(fixture));
  const block = extendedQuery('INSERT INTO slow VALUES (1)');
  const flushed = await start(insert(1), block, FLUSH);
  const transaction = await start(BEGIN, insert(2), block, COMMIT, SYNC);
  const twoTransactions = await start(BEGIN, block, insert(3), COMMIT, BEGIN, insert(4), COMMIT, SYNC);
  const withSyncs = await start(BEGIN, SYNC, block, SYNC, insert(5), SYNC, COMMIT, SYNC);
  const [answered, answeredAndSynced] = [await start(insert(6), FLUSH), await start(insert(7), FLUSH)];
  for (const client of [answered, answeredAndSynced]) await client.until('C');
  answeredAndSynced.send(block, SYNC);
  await until(
    'all are blocked',
    async () => (await sql(fixture.primary, "SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep'")).length === 5,
  );
  await killPrimaryAndFailOver();

  expect(messageTypes([...(await flushed.until('C')), ...(await flushed.until('C'))])).toBe('12C12C');
  for (const client of [flushed, answered]) client.send(SYNC);
  expect(messageTypes(await flushed.untilReady())).toBe('Z');
  expect(messageTypes(await transaction.untilReady())).toBe(`${'12C'.repeat(4)}Z`);
  expect(messageTypes(await twoTransactions.untilReady())).toBe(`${'12C'.repeat(7)}Z`);
  expect(messageTypes(await withSyncs.untilReady(4))).toBe('12CZ'.repeat(4));
  for (const client of [answered, answeredAndSynced])
    expect((await client.untilReady()).map(formatWireMessage).slice(-2)).toEqual([
      expect.stringContaining('40001'),
      'Z I',
    ]);
  expect(await listRows()).toEqual([1, 2, 3, 4, 5]);
});

test('G9: a transaction continues if its primary is lost between a flushed result and its Sync', async () => {
  await waitForCatalog(await connectClient(fixture));
  const closePortal = frontend.encodeClose({ kind: 'portal', name: '' });
  const flush = async (i: number, statement: Buffer, lastType = 'C'): Promise<WireClient> => {
    const client = await start(BEGIN, insert(i), extendedQuery('SAVEPOINT a'), SYNC, statement, FLUSH);
    await client.untilReady();
    await client.until(lastType);
    return client;
  };
  const syncedEarly = await flush(1, insert(2));
  const [hung] = await sql(fixture.primary, 'SELECT pid FROM pg_stat_activity WHERE backend_xid IS NOT NULL');
  const syncedLate = await flush(3, insert(4));
  const continued = await flush(5, insert(6));
  const failed = await flush(8, extendedQuery('SELECT 1 / 0'), 'E');
  const differing = await flush(10, extendedQuery('SELECT clock_timestamp()'));
  await waitForReplicaCatchUp(fixture);
  process.kill(Number(hung!['pid']), 'SIGSTOP');
  syncedEarly.send(closePortal, SYNC);
  await failOverTo(fixture, n2, n3).finally(() => process.kill(Number(hung!['pid']), 'SIGCONT'));

  syncedLate.send(closePortal, SYNC);
  continued.send(insert(7), SYNC);
  failed.send(insert(9), SYNC, extendedQuery('ROLLBACK TO a'), SYNC);
  differing.send(SYNC);
  expect(messageTypes(await syncedEarly.untilReady())).toBe('3Z');
  expect(messageTypes(await syncedLate.untilReady())).toBe('3Z');
  expect((await continued.untilReady()).map(formatWireMessage).slice(-2)).toEqual(['C INSERT 0 1\0', 'Z T']);
  expect(messageTypes(await failed.untilReady(2))).toBe('Z12CZ');
  expect(messageTypes(await differing.untilReady())).toBe('Z');
  const outcomes: string[] = [];
  for (const client of [syncedEarly, syncedLate, continued, failed, differing]) {
    client.send(frontend.encodeQuery('COMMIT'));
    outcomes.push(formatWireMessage((await client.untilReady())[0]!));
  }
  expect(outcomes).toEqual([...Array(4).fill('C COMMIT\0'), expect.stringContaining('40001')]);
  expect(await listRows()).toEqual([1, 2, 3, 4, 5, 6, 7, 8]);
});

test.each(['replicated', 'lost'] as const)(
  'G9: a pipeline that ends with a COMMIT whose WAL is %s takes effect once',
  async wal => {
    await waitForCatalog(await connectClient(fixture));
    const { outcome } = await blockCommit(wal, async () => (await start(BEGIN, insert(1), COMMIT, SYNC)).untilReady());
    await killPrimaryAndFailOver();
    expect((await outcome).filter(({ type }) => type > '2').map(formatWireMessage)).toEqual([
      'C BEGIN\0',
      'C INSERT 0 1\0',
      'C COMMIT\0',
      'Z I',
    ]);
    expect(await listRows()).toEqual([1]);
  },
);

test('G6: a session survives a crash after a long INSERT, beside an unlogged table', async () => {
  await setUp('CREATE UNLOGGED TABLE cache ()');
  const client = await connectClient(fixture);
  await waitForCatalog(client);
  await client.query(`INSERT INTO post (title) VALUES ${Array(10_000).fill(`('${'x'.repeat(300)}')`)}`);
  await waitForCatalog(client);
  await setUp('SELECT');
  await killPrimaryAndFailOver();
  expect((await client.query('DELETE FROM post')).rowCount).toBe(10_000);
});

test('G9: commits whose responses wait behind a slow client are neither repeated nor reported as rolled back', async () => {
  await waitForCatalog(await connectClient(fixture));
  const rows = extendedQuery(`SELECT repeat('x', 1000) FROM generate_series(1, 30) -- ${'-'.repeat(200)}`);
  const batches = Array.from({ length: 1_000 }, (_, i) =>
    Buffer.concat([extendedQuery(`INSERT INTO post (title) VALUES (${i})`), rows, SYNC]),
  );
  const client = await start();
  client.socket.pause();
  client.send(...batches);
  let lastCount = 0;
  await until('the backend has stopped', async () => {
    const [before, count] = [lastCount, (await sql(fixture.primary, 'SELECT FROM post')).length];
    lastCount = count;
    const terminate = "SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_activity WHERE wait_event = 'ClientWrite'";
    return count === before && (await sql(fixture.primary, terminate)).length > 0;
  });
  client.socket.resume();
  const rolledBack: string[] = [];
  for (const i of batches.keys()) {
    // A client whose connection is closed knows nothing of the outcome, which is correct too.
    const error = (await client.untilReady().catch(() => [])).find(({ type }) => type === 'E');
    if (error && !formatWireMessage(error).includes('08007')) rolledBack.push(String(i));
  }
  const stored = (await sql(fixture.primary, 'SELECT title FROM post')).map(({ title }) => String(title));
  expect(stored.filter((title, i) => stored.indexOf(title) !== i || rolledBack.includes(title))).toEqual([]);
});
