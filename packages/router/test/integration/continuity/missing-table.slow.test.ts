// Sequel's `table_exists?` and similar checks select from a table, and roll back to a savepoint if that fails.

import { expect, test } from 'vitest';
import { waitForReplicaCatchUp } from '../../../../../test/support/manual-failover.ts';
import { sql } from '../../../../../test/support/postgres-fixture.ts';
import { connectClient } from '../../../../../test/support/proxy-fixture.ts';
import { fixture, killPrimaryAndFailOver, useFailoverFixture, waitForCatalog } from '../support/failover-fixture.ts';

useFailoverFixture();

async function beginAndFail(statement: string) {
  const c = await connectClient(fixture);
  await waitForCatalog(c);
  await c.query('begin');
  await c.query('savepoint s');
  await expect(c.query(statement)).rejects.toMatchObject({ code: '42P01' });
  return c;
}

test('G6: a transaction that has tried to read a missing table continues after a failover', async () => {
  const [recovered, failed] = [
    await beginAndFail('savepoint odbc; table t; table missing'),
    await beginAndFail('table missing'),
  ];
  await recovered.query('rollback to s');
  await killPrimaryAndFailOver();
  await expect(failed.query('table t')).rejects.toMatchObject({ code: '25P02' });
  await failed.query('rollback to s');
  for (const c of [recovered, failed]) {
    await c.query('table t');
    expect(await c.query('commit')).toMatchObject({ command: 'COMMIT' });
  }
});

test('G6: its session is closed if a function took a lock before it missed the table', async () => {
  await sql(
    fixture.primary,
    `CREATE FUNCTION lock_and_fail() RETURNS void LANGUAGE plpgsql
       AS 'BEGIN PERFORM pg_advisory_lock(1); PERFORM FROM missing; END'`,
  );
  await waitForReplicaCatchUp(fixture);
  const c = await beginAndFail('select lock_and_fail()');
  await c.query('rollback to s');
  const closed = new Promise(resolve => c.on('error', resolve));
  await killPrimaryAndFailOver();
  expect(await closed).toMatchObject({ severity: 'FATAL' });
});
