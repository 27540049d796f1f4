import { afterAll, beforeAll, expect, test } from 'vitest';
import {
  createSandbox,
  type Sandbox,
  sql,
  startPrimary,
  type TestMember,
} from '../../../../test/support/postgres-fixture.ts';
import { until } from '../../../../test/support/wait.ts';
import { cloneServer } from '../../src/datadir/clone.ts';

const HOUR_MS = 3_600_000;

let sandbox: Sandbox;
let n1: TestMember;
let n2: TestMember;

/** Sets up n1 with a table of three rows, and a replica with an apply delay of one hour. */
beforeAll(async () => {
  sandbox = await createSandbox('embedded');
  [n1, n2] = [await sandbox.member('n1'), await sandbox.member('n2', 30, { applyDelayMs: HOUR_MS })];
  await startPrimary(n1);
  await sql(n1, 'CREATE TABLE t AS SELECT generate_series(1, 3) AS i');
  const source = { host: '127.0.0.1', port: n1.spec.settings.port };
  await cloneServer(n2.spec, { source, systemId: await n1.server.systemId(), slotName: 'slot_n2' });
});

afterAll(() => sandbox?.close());

const upstream = (term: number) =>
  ({ host: '127.0.0.1', port: n1.spec.settings.port, applicationName: `n2_t${term}`, slotName: 'slot_n2' }) as const;
const countRows = async (member: TestMember): Promise<unknown> =>
  (await sql(member, 'SELECT count(*)::int AS n FROM t'))[0]?.['n'];

async function observeReplica() {
  const seen = await n2.server.observe(20_000);
  if (seen.kind !== 'replica') throw new Error(`n2 is a ${seen.kind}`);
  return seen;
}

/** Waits until n2 has received all WAL that the primary has flushed. */
async function waitUntilReceived(): Promise<void> {
  const primary = await n1.server.observe(20_000);
  const flushed = primary.kind === 'primary' ? primary.flushLsn : 0n;
  await until('n2 has received all WAL', async () => ((await observeReplica()).receiveLsn ?? 0n) >= flushed);
}

test('a delayed replica receives WAL immediately and applies it later', async () => {
  await n2.server.start({ role: 'replica', upstream: upstream(1) });
  await n2.server.waitUntilReady(20_000);
  await until('n2 streams', async () => (await observeReplica()).receiver?.streaming);
  await sql(n1, 'DELETE FROM t');
  await waitUntilReceived();
  expect([await countRows(n1), await countRows(n2)]).toEqual([0, 3]);
});

test('it can be isolated while its startup process waits, and then follows again', async () => {
  const { pid } = n2.server;
  await n2.server.stopReceivingWal(20_000);
  expect(await observeReplica()).toMatchObject({ receiver: null, followsAs: null });
  expect(n2.server.pid).toBe(pid);
  await n2.server.streamFrom(upstream(2), 20_000);
  // PostgreSQL requests more WAL only after it has applied all that it has.
  expect(await observeReplica()).toMatchObject({ receiver: null, followsAs: 'n2_t2' });
  expect(await countRows(n2)).toBe(3);
});

test('a restart does not apply the delayed changes', async () => {
  await n2.server.fence();
  await n2.server.start({ role: 'replica', upstream: null });
  await n2.server.waitUntilReady(20_000);
  const seen = await observeReplica();
  expect([seen.walEnd, await countRows(n2)]).toEqual([null, 3]);
});
