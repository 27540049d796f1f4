import { expect, onTestFinished, test, vi } from 'vitest';
import { sql } from '../../../../../test/support/postgres-fixture.ts';
import { connectClient, startProxyFixture } from '../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../test/support/wait.ts';
import { FreshnessTracker } from '../../../src/freshness/freshness-tracker.ts';

test("a read keeps its session's defaults if the role's defaults change while it waits for a replica", async () => {
  const fixture = await startProxyFixture(1, { freshWaitMs: 1000 });
  onTestFinished(() => fixture.close());
  onTestFinished(() => void vi.restoreAllMocks());
  await sql(
    fixture.primary,
    `CREATE SCHEMA a; CREATE TABLE a.t AS SELECT 'a' AS v; CREATE SCHEMA b; CREATE TABLE b.t AS SELECT 'b' AS v;
     CREATE ROLE app LOGIN PASSWORD 'x' IN ROLE pg_read_all_data; ALTER ROLE app SET search_path = a`,
  );
  const login = { user: 'app', password: 'x' };
  const [reader, other] = [await connectClient(fixture, login), await connectClient(fixture, login)];
  const read = async (): Promise<unknown> => (await reader.query('SELECT v FROM t')).rows[0].v;
  const readAsOther = async (): Promise<unknown> => (await other.query('SELECT v FROM t AS other')).rows[0].v;
  const usesLane = async (run: () => Promise<unknown>): Promise<boolean> => {
    const { laneReads } = fixture.proxy.stats();
    await run();
    return fixture.proxy.stats().laneReads > laneReads;
  };
  await until('both reads use a lane', async () => (await usesLane(read)) && (await usesLane(readAsOther)));
  const replica = fixture.replicas[0]!;
  await sql(replica, "ALTER SYSTEM SET recovery_min_apply_delay = '1h'");
  await sql(replica, 'SELECT pg_reload_conf()');
  await until(
    'the replica delays commits',
    async () => (await sql(replica, 'SHOW recovery_min_apply_delay'))[0]?.['recovery_min_apply_delay'] === '1h',
  );
  await sql(fixture.primary, 'ALTER ROLE app SET search_path = b');

  let otherValue: unknown;
  vi.spyOn(FreshnessTracker.prototype, 'waitToRetry').mockImplementationOnce(async () => {
    await sql(fixture.primary, "SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity WHERE usename = 'app'");
    // This leaves an empty lane to the primary, whose connection has the new default.
    otherValue = await readAsOther();
  });
  expect([await read(), otherValue]).toEqual(['a', 'a']);
});
