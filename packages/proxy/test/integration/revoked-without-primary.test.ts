import { afterAll, beforeAll, expect, test } from 'vitest';
import { tryQuery } from '../../../../test/support/logins.ts';
import { sql } from '../../../../test/support/postgres-fixture.ts';
import { type ProxyFixture, startProxyFixture } from '../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../test/support/wait.ts';

let fixture: ProxyFixture;
beforeAll(async () => {
  fixture = await startProxyFixture(1, { consistency: 'eventual', freshWaitMs: 20 });
});
afterAll(() => fixture?.close());

test('G16: without a primary or a quorum, a lagging replica undoes no revocation that the proxy has seen', async () => {
  const { primary, replicas, port, topology } = fixture;
  const roles = ['rotated', 'locked', 'dropped', 'unchanged'];
  await sql(primary, roles.map(role => `CREATE ROLE ${role} LOGIN PASSWORD 'pw'`).join('; '));
  const logIn = (database: string) => Promise.all(roles.map(user => tryQuery({ port, user, database })));
  const admitted = async (database: string) => (await logIn(database)).map(result => result === 'admitted');
  await until(
    'the roles',
    async () => (await sql(replicas[0]!, "SELECT to_regrole('unchanged') IS NOT NULL AS yes"))[0]?.['yes'],
  );
  expect([await admitted('postgres'), await admitted('template1')].flat()).not.toContain(false);

  await sql(replicas[0]!, "ALTER SYSTEM SET recovery_min_apply_delay = '1h'");
  await sql(replicas[0]!, 'SELECT pg_reload_conf()');
  await until(
    'the delay',
    async () => (await sql(replicas[0]!, 'SHOW recovery_min_apply_delay'))[0]?.['recovery_min_apply_delay'] === '1h',
  );
  await sql(primary, "ALTER ROLE rotated PASSWORD 'new'; ALTER ROLE locked NOLOGIN; DROP ROLE dropped");
  expect(await admitted('postgres')).toEqual([false, false, false, true]);

  topology.set({ ...topology.current(), primary: { kind: 'absent', reason: 'it has stopped' } });
  expect(await admitted('postgres')).toEqual([false, false, false, true]);
  expect(await admitted('template1')).toEqual([false, false, false, true]);
});
