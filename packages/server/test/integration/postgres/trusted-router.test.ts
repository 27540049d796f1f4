// For whom a member trusts a router, the rules of the router's Unix socket, and the log of connections.

import type { ClusterState, MemberReport } from '@understudy/core/cluster';
import pg from 'pg';
import { afterAll, beforeAll, expect, test, vi } from 'vitest';
import { AUDIENCE } from '../../../../../test/support/issuer.ts';
import { tryQuery } from '../../../../../test/support/logins.ts';
import { sql } from '../../../../../test/support/postgres-fixture.ts';
import { until } from '../../../../../test/support/wait.ts';
import { AccessRulesSync } from '../../../../agent/src/maintenance/access-sync.ts';
import { issueRouterCertificate } from '../../../src/certificates/authority.ts';
import { type RuledProxy, startRuledProxy } from './ruled-proxy.ts';

const ORDINARY = ['ann', 'bob'];
const PRIVILEGED = ['root "1"', 'copier', 'deputy', 'runner'];

let proxy: RuledProxy;

async function withCertificate(name: string) {
  return { rejectUnauthorized: false, ...(await issueRouterCertificate(proxy.clients, [name], Date.now())) };
}

/** Returns the roles as which a machine's certificate alone logs in to the member. */
async function listTrusted(): Promise<string[]> {
  const login = {
    port: proxy.member.spec.settings.port,
    password: 'none',
    ssl: { rejectUnauthorized: false, ...proxy.machine },
  };
  const users = [...ORDINARY, ...PRIVILEGED, 'postgres'];
  const answers = await Promise.all(users.map(user => tryQuery({ ...login, user })));
  return users.filter((_, index) => answers[index] === 'admitted');
}

beforeAll(async () => {
  proxy = await startRuledProxy(`CREATE ROLE staff; CREATE ROLE ann LOGIN PASSWORD 'pw' IN ROLE staff;
    CREATE ROLE bob LOGIN PASSWORD 'pw'; CREATE ROLE "root ""1""" LOGIN SUPERUSER PASSWORD 'pw' IN ROLE staff;
    CREATE ROLE copier LOGIN REPLICATION PASSWORD 'pw'; CREATE ROLE deputy LOGIN IN ROLE postgres, staff;
    CREATE ROLE runner LOGIN IN ROLE pg_execute_server_program`);
});
afterAll(() => proxy?.close());

test.each([
  'ldap ldapserver=127.0.0.1 ldapport=1 ldapprefix=uid=',
  `oauth issuer=http://127.0.0.1:1 scope="" audience=${AUDIENCE} token=password`,
  'cert map=any',
])('G16: `all` and a group open nothing for a privileged role with %s', async method => {
  const ssl = await withCertificate('person');
  await proxy.setRules(`hostssl all all all ${method}`, 'host all all all md5', 'map any person all');
  expect(await listTrusted()).toEqual(ORDINARY);
  const password = vi.fn(() => 'pw');
  for (const user of PRIVILEGED) expect(await proxy.login({ user, ssl, password })).toContain('is privileged');
  expect(password).not.toHaveBeenCalled();

  await proxy.setRules(`hostssl all +staff,runner all ${method}`, 'host all all all md5', 'map any person all');
  expect(await listTrusted()).toEqual(['ann', 'runner']);
  expect(await proxy.login({ user: 'copier', ssl })).toBe('admitted');
});

test("G16: a member's agent ends the trust for a role that has become privileged", async () => {
  const sync = new AccessRulesSync(proxy.member.server, () => undefined);
  const text = 'host all postgres all md5\nhost all all all ldap ldapserver=127.0.0.1 ldapprefix=uid=';
  const awaitTrusted = (users: string) =>
    until(`the trust for ${users}`, async () => {
      await sync.sync(
        { access: { version: 2, text } } as ClusterState,
        { server: { kind: 'primary' } } as MemberReport,
      );
      return (await listTrusted()).join() === users;
    });
  await awaitTrusted('ann,bob');
  await sql(proxy.member, 'GRANT copier TO bob');
  await awaitTrusted('ann');
  await sql(proxy.member, 'REVOKE copier FROM bob');
  await awaitTrusted('ann,bob');
});

test('G16: a map lets a certificate log in as the roles that it lists', async () => {
  await proxy.setRules('hostssl all all,copier all cert map=people', 'map people ann bob', 'map people ann copier');
  const ssl = await withCertificate('ann');
  for (const user of ['bob', 'copier']) expect(await proxy.login({ user, ssl }, 'SELECT current_user')).toBe(user);
  expect(await proxy.login({ user: 'ann', ssl })).toBe('certificate authentication failed for user "ann"');
});

test('a cert rule without a map admits every role that it matches', async () => {
  await proxy.setRules('hostssl all all all cert');
  expect(await proxy.login({ user: 'copier', ssl: await withCertificate('copier') })).toBe('admitted');
});

test('G16: `local` rules govern the Unix socket, and without any it counts as 127.0.0.1', async () => {
  const onSocket = async (user: string, password = 'pw'): Promise<string> => {
    const client = new pg.Client({
      host: proxy.sandbox.directory,
      port: proxy.port,
      user,
      password,
      database: 'postgres',
    });
    const answer = client.connect().then(() => client.query('SELECT 1'));
    return await answer
      .then(
        () => 'admitted',
        (error: Error) => error.message,
      )
      .finally(() => client.end());
  };
  await proxy.setRules('host all ann 127.0.0.1/32 trust');
  expect([await onSocket('ann'), await onSocket('bob')]).toEqual([
    'admitted',
    expect.stringContaining('no pg_hba.conf'),
  ]);
  await proxy.setRules('host all ann 127.0.0.1/32 trust', 'host all all all reject', 'local all bob peer');
  expect([await onSocket('bob'), await onSocket('ann')]).toEqual(['admitted', expect.stringContaining('"[local]"')]);
  expect(await onSocket('bob', 'other')).toContain('password authentication failed');
  expect(await proxy.login({ user: 'bob' })).toContain('rejects connection');
  expect(await proxy.login({ user: 'ann', password: 'other' })).toContain('password authentication failed');
});

test('log_connections and log_disconnections describe each client, from the next reload on', async () => {
  const lines = (): string[] =>
    proxy.log.filter(line => !line.includes('login failed')).map(line => line.replace(/^\S+ /, ''));
  expect(lines()).toEqual([]);
  for (const name of ['log_connections', 'log_disconnections'])
    await sql(proxy.member, `ALTER SYSTEM SET ${name} = on`);
  await proxy.setRules('hostssl all bob all cert map=people', 'host all all all md5', 'map people ann bob');
  await proxy.login({ user: 'ann', from: '127.0.0.2', application_name: 'a="b"' });
  await until('the first end', () => lines().length === 2);
  await proxy.login({ user: 'bob', ssl: await withCertificate('ann') });
  await until('the second end', () => lines().length === 4);
  const ann =
    'address=127.0.0.2 port=N role="ann" database="postgres" method=scram-sha-256 identity="ann" tls=none application="a%3d%22b%22"';
  const bob =
    'address=127.0.0.1 port=N role="bob" database="postgres" method=cert identity="ann" tls=TLSv1.3 application=""';
  expect(lines().map(line => line.replace(/(port|duration)=[\d.]+/g, '$1=N'))).toEqual(
    [ann, bob].flatMap(client => [`connection authorized: ${client}`, `disconnection: ${client} duration=Ns`]),
  );
});
