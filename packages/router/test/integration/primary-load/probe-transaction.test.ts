import { afterAll, afterEach, beforeAll, beforeEach, expect, onTestFinished, test, vi } from 'vitest';
import {
  createSandbox,
  type Sandbox,
  sql,
  startPrimary,
  type TestMember,
} from '../../../../../test/support/postgres-fixture.ts';
import { testProxyOptions, toRoutableServer } from '../../../../../test/support/proxy-fixture.ts';
import { WalPositionMonitor } from '../../../src/freshness/position-monitor.ts';

let sandbox: Sandbox;
let primary: TestMember;
let monitor: WalPositionMonitor;
let pid: number;

async function describeBackend() {
  const locks = `SELECT count(*) FROM pg_locks WHERE pid = ${pid} AND locktype <> 'virtualxid'`;
  return (
    await sql(primary, `SELECT state, backend_xmin, (${locks})::text AS locks FROM pg_stat_get_activity(${pid})`)
  )[0];
}

async function probeOften(): Promise<void> {
  for (let count = 0; count < 20; count++) await monitor.fetchSnapshot();
}

beforeAll(async () => {
  sandbox = await createSandbox('embedded');
  primary = await sandbox.member('n1');
  await startPrimary(primary);
  await sql(primary, "CREATE ROLE prober LOGIN PASSWORD 'prober'");
  await sql(primary, "ALTER ROLE prober SET default_transaction_isolation = 'repeatable read'");
});
afterAll(() => sandbox?.close());

beforeEach(async () => {
  vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout'] });
  const router = { user: 'prober', password: 'prober', database: 'postgres' };
  monitor = new WalPositionMonitor(toRoutableServer(primary), { ...testProxyOptions({}), router });
  pid = Number((await monitor.query('SELECT pg_backend_pid()'))[0]?.[0]);
  await monitor.probePrimary();
  await probeOften();
});
afterEach(() => {
  monitor.end();
  vi.restoreAllMocks();
  vi.useRealTimers();
});

test('frequent probes share a transaction that holds no snapshot and no lock', async () => {
  const expected = { state: 'idle in transaction', backend_xmin: null, locks: '0' };
  expect(await describeBackend()).toEqual(expected);
  // A probe that samples the clock is a statement, and has a portal.
  vi.spyOn(performance, 'now').mockReturnValue(performance.now() + 60_000);
  await monitor.probePrimary();
  expect(await describeBackend()).toEqual(expected);
});

test('a probe in that transaction sees a new commit, whatever the default isolation level', async () => {
  const before = await monitor.probePrimary();
  await sql(primary, 'CREATE TABLE committed ()');
  expect(await monitor.isSnapshotUnchanged(before)).toBe(false);
  expect((await monitor.probePrimary()).position.lsn).toBeGreaterThan(before.position.lsn);
});

test('the transaction ends after a second, and rare probes open none', async () => {
  for (let second = 0; second < 20; second++) {
    vi.advanceTimersByTime(1_000);
    await monitor.fetchSnapshot();
    expect(await describeBackend()).toMatchObject({ state: 'idle' });
  }
});

test('the empty commit that flushes the WAL does not wait for the end of that transaction', async () => {
  const commit = await monitor.requestFlush(1n << 60n);
  expect(await sql(primary, `SELECT pg_xact_status('${commit?.xid}') AS status`)).toEqual([{ status: 'committed' }]);
});

test('a failed probe does not fail the next one', async () => {
  const privilege = 'EXECUTE ON FUNCTION pg_current_wal_insert_lsn()';
  await sql(primary, `REVOKE ${privilege} FROM PUBLIC`);
  onTestFinished(async () => void (await sql(primary, `GRANT ${privilege} TO PUBLIC`)));
  // The backend notices the REVOKE when it starts its next transaction.
  vi.advanceTimersByTime(1_000);
  await probeOften();
  await expect(monitor.probePrimary()).rejects.toThrow('permission denied');
  expect(await monitor.fetchSnapshot()).toMatch(/^\d+:\d+:/);
});
