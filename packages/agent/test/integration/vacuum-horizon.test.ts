import { setSlotHorizon } from '@understudy/postgres/instance';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import {
  availableProviders,
  connect,
  createSandbox,
  type Sandbox,
  sql,
  startPrimary,
  type TestMember,
} from '../../../../test/support/postgres-fixture.ts';
import { VacuumHorizonCheck } from '../../src/maintenance/vacuum-horizon-check.ts';

const MINUTE_MS = 60_000;

describe.each(availableProviders())('the vacuum horizon with the %s provider', kind => {
  let sandbox: Sandbox;
  let n1: TestMember;

  beforeAll(async () => {
    sandbox = await createSandbox(kind);
    n1 = await sandbox.member('n1', 30, { operatorSettings: { max_prepared_transactions: '1' } });
    await startPrimary(n1);
  });

  afterAll(() => sandbox.close());

  /** Uses up 1,001 transaction IDs, and returns the result of a check after each of the given times. */
  async function checkAfter(...minutes: number[]): Promise<unknown[]> {
    await sql(
      n1,
      `DO $$ BEGIN FOR i IN 0..1000 LOOP SET LOCAL synchronous_commit = off; PERFORM txid_current(); COMMIT; END LOOP; END $$`,
    );
    let nowMs = 0;
    const check = new VacuumHorizonCheck(
      n1.server,
      () => nowMs,
      () => nowMs,
    );
    expect(await check.runIfDue()).toBeNull();
    const results: unknown[] = [];
    for (const elapsed of minutes) {
      nowMs = elapsed * MINUTE_MS;
      results.push(await check.runIfDue());
    }
    return results;
  }

  test('an open transaction is named after an hour', async () => {
    const client = await connect(n1);
    const { rows } = await client.query('SELECT pg_backend_pid() AS pid');
    await client.query('BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1');
    expect(await checkAfter(59, 60)).toEqual([null, expect.stringContaining(`the session with PID ${rows[0].pid}`)]);
    await client.query('COMMIT');
    await client.end();
    expect(await checkAfter(60)).toEqual([null]);
  });

  test('a prepared transaction is named after ten minutes', async () => {
    await sql(n1, "BEGIN; CREATE TABLE t (); PREPARE TRANSACTION 'order 7'");
    expect(await checkAfter(9, 10)).toEqual([null, expect.stringContaining("the prepared transaction 'order 7'")]);
    await sql(n1, "ROLLBACK PREPARED 'order 7'");
  });

  test('an unused logical slot is named', async () => {
    await sql(n1, "SELECT pg_create_logical_replication_slot('feed', 'pgoutput')");
    expect(await checkAfter(10)).toEqual([expect.stringContaining('the logical slot feed, in the system catalogs')]);
    await sql(n1, "SELECT pg_drop_replication_slot('feed')");
  });

  test("a physical slot's horizon can be set, moved back and cleared, and the slot keeps its WAL", async () => {
    await n1.server.ensureSlot('understudy_n2', 20_000);
    const [before] = await n1.server.listSlots(20_000);
    const xid = Number((await sql(n1, 'SELECT txid_current() AS xid'))[0]?.['xid']);
    const setHorizon = async (catalogXmin: number | null): Promise<void> => {
      await n1.server.withMaintenanceConnection(20_000, c => setSlotHorizon(c, 'understudy_n2', catalogXmin));
      expect(await n1.server.listSlots(20_000)).toEqual([{ ...before, catalogXmin }]);
    };
    await setHorizon(xid);
    await setHorizon(xid - 1);
    expect(await checkAfter(10)).toEqual([expect.stringContaining('a query or slot on the replica n2')]);
    await setHorizon(null);
  });
});
