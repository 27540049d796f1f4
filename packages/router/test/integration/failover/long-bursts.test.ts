import { expect, test } from 'vitest';
import { waitForReplicaCatchUp } from '../../../../../test/support/manual-failover.ts';
import { connectClient } from '../../../../../test/support/proxy-fixture.ts';
import { MAX_UNVERIFIED_TEXTS } from '../../../src/state/unlogged-data.ts';
import { fixture, killPrimaryAndFailOver, useFailoverFixture, waitForCatalog } from '../support/failover-fixture.ts';

useFailoverFixture();

test.each([
  ['TABLE', 'open'],
  ['UNLOGGED TABLE', 'closed'],
])('G6: after a long burst that first fills a new %s, a failover leaves the session %s', async (kind, expected) => {
  const client = await connectClient(fixture);
  await waitForCatalog(client);
  for (const sql of ['BEGIN', `CREATE ${kind} first (i int)`, 'INSERT INTO first VALUES (1)', 'CREATE TABLE second ()'])
    await client.query(sql);
  for (let i = 0; i <= MAX_UNVERIFIED_TEXTS; i++) await client.query(`SELECT FROM second AS a${i}`);
  await client.query('COMMIT');
  await waitForCatalog(client);
  await waitForReplicaCatchUp(fixture);
  await killPrimaryAndFailOver();
  const result = await client.query('TABLE first').catch(() => null);
  expect(result === null ? 'closed' : 'open').toBe(expected);
});
