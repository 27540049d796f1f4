// The primary's statistics must not call an index unused that serves reads on the replicas.

import { USAGE_TURNS } from '@understudy/core/routing';
import { afterAll, beforeAll, expect, onTestFinished, test } from 'vitest';
import { sql } from '../../../../../test/support/postgres-fixture.ts';
import { connectClient, type ProxyFixture, startProxyFixture } from '../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../test/support/wait.ts';

let fixture: ProxyFixture;

beforeAll(async () => {
  fixture = await startProxyFixture(1);
  await sql(
    fixture.primary,
    'CREATE TABLE account AS SELECT id FROM generate_series(1, 9999) id; CREATE INDEX by_id ON account (id); ANALYZE account',
  );
});
afterAll(() => fixture.close());

test('G10: a busy index is counted on the primary, and the other reads stay on the replica', async () => {
  const before = { ...USAGE_TURNS };
  onTestFinished(() => void Object.assign(USAGE_TURNS, before));
  Object.assign(USAGE_TURNS, { firstDelayMs: 0 });
  const client = await connectClient(fixture);
  const text = 'SELECT id FROM account WHERE id = $1';
  const isOnReplica = async (): Promise<boolean> => {
    const reads = (): number => fixture.proxy.stats().reads['n2'] ?? 0;
    const count = reads();
    await client.query(text, [7]);
    return reads() > count;
  };
  await until('a read on the replica', isOnReplica);
  let onPrimary = 0;
  for (let i = 0; i < 400; i++) if (!(await isOnReplica())) onPrimary++;
  expect(onPrimary).toBe(1);
  await client.query('SELECT pg_stat_force_next_flush()');
  const scans = "SELECT FROM pg_stat_user_indexes WHERE indexrelname = 'by_id' AND idx_scan > 0";
  await until('a counted scan', async () => (await sql(fixture.primary, scans)).length > 0);
});

test.each([
  ['SELECT idx_scan FROM pg_stat_user_indexes', 1],
  ['SELECT * FROM pg_catalog.pg_stat_all_tables', 1],
  ['SELECT pg_stat_get_numscans(indexrelid) FROM pg_index', 1],
  ['SELECT pid FROM pg_stat_activity', 0],
])('the notice for %s', async (text, count) => {
  const client = await connectClient(fixture);
  const hints: unknown[] = [];
  client.on('notice', ({ hint }) => hints.push(hint));
  await client.query(text);
  expect(hints).toEqual(Array(count).fill(expect.stringContaining('understudy activity indexes')));
});
