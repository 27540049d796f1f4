import { afterAll, beforeAll, expect, onTestFinished, test } from 'vitest';
import { tryQuery } from '../../../../test/support/logins.ts';
import { sql, type TestMember } from '../../../../test/support/postgres-fixture.ts';
import { type ProxyFixture, startProxyFixture } from '../../../../test/support/proxy-fixture.ts';
import { until } from '../../../../test/support/wait.ts';

let fixture: ProxyFixture;
beforeAll(async () => {
  fixture = await startProxyFixture(1, { consistency: 'eventual', freshWaitMs: 20 });
});
afterAll(() => fixture?.close());

test.each([
  ['without a primary', 'ada', {}],
  ['in a standby cluster', 'bob', { elsewhere: 'source:5432' }],
])('%s, each new password works once the replica has replayed it', async (_, user, standby) => {
  const { primary, port, topology } = fixture;
  const open = topology.current();
  onTestFinished(() => topology.set(open));
  topology.set({ ...open, primary: { kind: 'absent', reason: 'the router cannot reach it', ...standby } });
  await sql(primary, `CREATE ROLE ${user} LOGIN`);
  for (const password of ['first', 'second']) {
    await sql(primary, `ALTER ROLE ${user} PASSWORD '${password}'`);
    const verifier = async (server: TestMember) =>
      (await sql(server, `SELECT rolpassword FROM pg_authid WHERE rolname = '${user}'`))[0]?.['rolpassword'];
    await until('the replay', async () => (await verifier(fixture.replicas[0]!)) === (await verifier(primary)));
    expect(await tryQuery({ port, user, password })).toBe('admitted');
  }
});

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
