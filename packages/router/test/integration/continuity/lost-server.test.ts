import pg from 'pg';
import { afterEach, beforeEach, expect, test } from 'vitest';
import { signalAll } from '../../../../../test/support/freeze.ts';
import { sql } from '../../../../../test/support/postgres-fixture.ts';
import {
  connectClient,
  type ProxyFixture,
  startProxyFixture,
  topologyWithPrimary,
} from '../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../test/support/wait.ts';

let fixture: ProxyFixture;
let frozen: number[] = [];

beforeEach(async () => {
  fixture = await startProxyFixture(0);
});
afterEach(async () => {
  signalAll(frozen, 'SIGCONT');
  await fixture.close();
});

/** Suspends the backends of clients. Like those on a lost machine, they neither answer nor close their connections. */
async function freezeBackends(): Promise<void> {
  const rows = await sql(
    fixture.primary,
    "SELECT pid FROM pg_stat_activity WHERE usename = 'postgres' AND client_port > 0 AND pid <> pg_backend_pid()",
  );
  frozen = rows.map(({ pid }) => Number(pid));
  signalAll(frozen, 'SIGSTOP');
}

const beginNextTerm = (): void => fixture.topology.set(topologyWithPrimary(2, fixture.primary, []));
const countBusy = (): number =>
  fixture.proxy.stats().pools.reduce((sum, pool) => sum + pool.connections - pool.idle, 0);

test('G18: a read that waits for the preparation of a lane on a former primary is answered by the next', async () => {
  const [first, second] = [await connectClient(fixture), await connectClient(fixture)];
  const read = (client: pg.Client) => client.query('SELECT $1::int AS n', [7]);
  await second.query("SET timezone = 'Europe/Paris'");
  await until('reads use a lane', async () => (await read(first), fixture.proxy.stats().laneReads > 0));
  await until('the lane is closed', async () => countBusy() === 0);
  await freezeBackends();
  const result = read(second);
  await until('the read has a connection', async () => countBusy() === 1);
  expect(fixture.proxy.stats().lanes).toBe(0);
  beginNextTerm();
  expect((await result).rows).toEqual([{ n: 7 }]);
});

test('G18: a replication client of a former primary is disconnected', async () => {
  const client = await connectClient(fixture, { replication: 'database' } as pg.ClientConfig);
  await freezeBackends();
  const result = client.query('IDENTIFY_SYSTEM');
  beginNextTerm();
  await expect(result).rejects.toThrow(/terminated|ECONNRESET/);
});
