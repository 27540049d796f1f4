import { expect, test } from 'vitest';
import { waitForReplicaCatchUp } from '../../../../../test/support/manual-failover.ts';
import { connectClient } from '../../../../../test/support/proxy-fixture.ts';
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
  for (const sql of ['BEGIN', 'CREATE SCHEMA s', 'CREATE TABLE s.t ()', 'TABLE s.t', 'DROP SCHEMA s CASCADE', 'COMMIT'])
    await plain.query(sql);
  for (const sql of ['BEGIN', 'CREATE SCHEMA s', 'INSERT INTO unseen DEFAULT VALUES', 'COMMIT'])
    await locking.query(sql);
  await waitForReplicaCatchUp(fixture);
  const closed = new Promise(resolve => locking.on('error', resolve));
  await killPrimaryAndFailOver();
  expect(await closed).toMatchObject({ severity: 'FATAL' });
  expect((await plain.query('TABLE unseen')).rows).toEqual([{ locked: true }]);
});
