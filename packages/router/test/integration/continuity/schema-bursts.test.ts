import { expect, test } from 'vitest';
import { waitForReplicaCatchUp } from '../../../../../test/support/manual-failover.ts';
import { sql } from '../../../../../test/support/postgres-fixture.ts';
import { connectClient } from '../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../test/support/wait.ts';
import { MAX_UNVERIFIED_TEXTS } from '../../../src/state/unlogged-data.ts';
import {
  blockCatalogRefresh,
  fixture,
  killPrimaryAndFailOver,
  setUp,
  useFailoverFixture,
  waitForCatalog,
} from '../support/failover-fixture.ts';

useFailoverFixture();

test('G6: a failover before a deferred audit closes only the session whose statement could leave state', async () => {
  const [plain, locking] = [await connectClient(fixture), await connectClient(fixture)];
  await waitForCatalog(plain);
  await blockCatalogRefresh();
  await setUp('CREATE TABLE unseen (locked bool DEFAULT pg_try_advisory_lock(1))');
  for (const text of [
    'BEGIN',
    'CREATE SCHEMA s',
    'CREATE TABLE s.t ()',
    'TABLE s.t',
    'DROP SCHEMA s CASCADE',
    'COMMIT',
  ])
    await plain.query(text);
  for (const text of ['BEGIN', 'CREATE SCHEMA s', 'INSERT INTO unseen DEFAULT VALUES', 'COMMIT'])
    await locking.query(text);
  await waitForReplicaCatchUp(fixture);
  const closed = new Promise(resolve => locking.on('error', resolve));
  await killPrimaryAndFailOver();
  expect(await closed).toMatchObject({ severity: 'FATAL' });
  expect((await plain.query('TABLE unseen')).rows).toEqual([{ locked: true }]);
});

test('G6: a failover during the deferred audit closes such a session too', async () => {
  const [client, admin] = [await connectClient(fixture), await connectClient(fixture)];
  await waitForCatalog(client);
  const resumeCatalog = await blockCatalogRefresh();
  await setUp('CREATE TABLE unseen (locked bool DEFAULT pg_try_advisory_lock(1))');
  for (const text of ['BEGIN', 'CREATE SCHEMA s', 'INSERT INTO unseen DEFAULT VALUES', 'COMMIT'])
    await client.query(text);
  await waitForReplicaCatchUp(fixture);
  const [holder] = await sql(fixture.primary, "SELECT pid FROM pg_locks WHERE locktype = 'advisory'");
  process.kill(Number(holder?.['pid']), 'SIGSTOP');
  resumeCatalog();
  await until('the audit has begun', async () =>
    (await admin.query('SHOW understudy.clients')).rows.every(row => !row.pinned_by),
  );
  await killPrimaryAndFailOver();
  await expect(client.query('TABLE t')).rejects.toThrow();
});

test.each([
  ['TABLE', 'open'],
  ['UNLOGGED TABLE', 'closed'],
])('G6: after a long burst that first fills a new %s, a failover leaves the session %s', async (kind, expected) => {
  const client = await connectClient(fixture);
  await waitForCatalog(client);
  for (const text of [
    'BEGIN',
    `CREATE ${kind} first (i int)`,
    'INSERT INTO first VALUES (1)',
    'CREATE TABLE second ()',
  ])
    await client.query(text);
  for (let i = 0; i <= MAX_UNVERIFIED_TEXTS; i++) await client.query(`SELECT FROM second AS a${i}`);
  await client.query('COMMIT');
  await waitForCatalog(client);
  await waitForReplicaCatchUp(fixture);
  await killPrimaryAndFailOver();
  const result = await client.query('TABLE first').catch(() => null);
  expect(result === null ? 'closed' : 'open').toBe(expected);
});
