import { expect, it, onTestFinished } from 'vitest';
import { CREDENTIALS, sql } from '../../../../../test/support/postgres-fixture.ts';
import { startTestCluster } from '../../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../../test/support/wait.ts';
import type { MemberStatus } from '../../../src/api/types.ts';
import { readIndexStatistics } from '../../../src/operations/index-statistics.ts';

it('G10: an index is unused only if every member has answered, and none has scanned it', async () => {
  const { sandbox, primary, replicas } = await startTestCluster(1);
  onTestFinished(() => sandbox.close());
  const replica = replicas[0]!;
  const members = [
    { id: 'n2', role: 'replica', state: 'running' },
    { id: 'n1', role: 'primary', state: 'running' },
  ] as MemberStatus[];
  const read = (database?: string) =>
    readIndexStatistics(
      members,
      ({ id }) => ({
        host: '127.0.0.1',
        port: (id === 'n1' ? primary : replica).spec.settings.port,
        user: 'postgres',
        password: CREDENTIALS.superuser,
        database: 'postgres',
      }),
      database,
    );
  const readUsage = async () => Object.fromEntries((await read()).indexes.map(each => [each.index, each.usage]));
  await sql(primary, 'CREATE TABLE t (id int PRIMARY KEY, a int, b int); CREATE INDEX ON t (a); CREATE INDEX ON t (b)');
  await until(
    'the replica has the table',
    async () => (await sql(replica, "SELECT FROM pg_class WHERE relname = 't'")).length > 0,
  );
  await sql(replica, 'SET enable_seqscan = off; SELECT FROM t WHERE a = 1');
  await until('the scan is counted', async () => (await readUsage())['t_a_idx'] === 'used');
  expect(await readUsage()).toEqual({ t_pkey: 'unused', t_a_idx: 'used', t_b_idx: 'unused' });
  const { indexes } = await read('postgres');
  expect(indexes.filter(each => each.enforcesConstraint)).toMatchObject([{ index: 't_pkey' }]);
  expect(indexes.at(-1)).toMatchObject({ scans: 1, scansByMember: { n1: 0, n2: 1 }, bytes: 8192, totalBytes: 16384 });
  expect(indexes[0]!.countedSince > '2020').toBe(true);
  await expect(read('nowhere')).rejects.toMatchObject({ code: 'index-statistics-unavailable' });

  await sql(replica, 'SELECT pg_stat_reset()');
  await until('a later start', async () => (await read()).indexes[0]!.countedSince > indexes[0]!.countedSince);
  await replica.server.stop(20_000);
  expect(await readUsage()).toEqual({ t_pkey: 'unknown', t_a_idx: 'unknown', t_b_idx: 'unknown' });
  expect((await read()).missingMembers).toEqual(['n2']);
});
