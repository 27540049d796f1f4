// The settings that a server is started with, and how errors in its configuration are found.

import { afterAll, beforeAll, expect, test } from 'vitest';
import {
  createSandbox,
  type Sandbox,
  sql,
  startPrimary,
  type TestMember,
} from '../../../../test/support/postgres-fixture.ts';
import { readDefaultHotStandbyLimits } from '../../src/config/recovery-settings.ts';
import { cloneServer } from '../../src/datadir/clone.ts';

let sandbox: Sandbox;
let primary: TestMember;

beforeAll(async () => {
  sandbox = await createSandbox('embedded');
  primary = await sandbox.member('primary', 30, { operatorSettings: { max_prepared_transactions: '20' } });
  await startPrimary(primary);
});
afterAll(() => sandbox?.close());

test('the default hot standby limits are those that a server starts with', async () => {
  const limits = await readDefaultHotStandbyLimits(sandbox, primary.spec.settings.operatorSettings);
  const columns = Object.keys(limits).map(name => `current_setting('${name}')::int AS ${name}`);
  expect([limits]).toEqual(await sql(primary, `SELECT ${columns.join()}`));
});

test('a replica with a lower limit starts although a transaction is prepared, also after its promotion', async () => {
  await sql(primary, "BEGIN; CREATE TABLE t (); PREPARE TRANSACTION 'one'");
  const replica = await sandbox.member('replica');
  const [{ id }] = (await sql(primary, 'SELECT system_identifier AS id FROM pg_control_system()')) as [{ id: string }];
  const source = { host: '127.0.0.1', port: primary.spec.settings.port };
  await cloneServer(replica.spec, { source, systemId: id, slotName: null });
  await replica.server.start({ role: 'replica', upstream: null });
  await replica.server.waitUntilReady(60_000);
  await sql(replica, 'SELECT pg_promote()');
  // No checkpoint follows, so the second transaction is only in the WAL.
  await sql(replica, 'CHECKPOINT');
  await sql(replica, "SET synchronous_commit = local; BEGIN; CREATE TABLE u (); PREPARE TRANSACTION 'two'");
  await replica.server.fence();
  await replica.server.start({ role: 'primary', synchronousNames: { kind: 'none' } });
  await replica.server.waitUntilReady(60_000);
  expect(await sql(replica, 'SELECT gid FROM pg_prepared_xacts ORDER BY 1')).toEqual([{ gid: 'one' }, { gid: 'two' }]);
});
