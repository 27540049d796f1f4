import { expect, test } from 'vitest';
import { ensureRoleSecrets, type RolesRequest, type SecretData } from '../../src/kubernetes/role-secrets.ts';

function runJob(secrets: Record<string, SecretData>, request: Partial<RolesRequest>): Promise<string | null> {
  const all = { logins: {}, absent: {}, memberOf: {}, databases: {}, ...request };
  return ensureRoleSecrets(all, { host: 'db', port: '5432' }, 'CA', {
    read: async name => secrets[name],
    update: async (name, update) => (secrets[name] = { ...secrets[name], ...(await update(secrets[name] ?? {})) }),
    delete: async name => void delete secrets[name],
  });
}

test('a Secret keeps its password, and its URL is encoded', async () => {
  const secrets = { s: { password: 'p/w\n' } };
  await runJob(secrets, { logins: { 'a@b:ü': 's' }, databases: { 'x/y?': { owner: 'a@b:ü' } } });
  expect(secrets.s).toEqual({
    username: 'a@b:ü',
    password: 'p/w\n',
    database: 'x/y?',
    host: 'db',
    port: '5432',
    url: 'postgresql://a%40b%3A%C3%BC:p%2Fw@db:5432/x%2Fy%3F',
    'ca.crt': 'CA',
  });
});

test.each([
  ['owner', 'c'],
  ['writer', 'b'],
  ['reader', 'a'],
  ['member', 'b'],
  ['indirect', 'b'],
  ['loop', 'postgres'],
  ['constructor', 'postgres'],
])('the URL of %s names the database %s', async (role, database) => {
  const secrets: Record<string, SecretData> = {};
  await runJob(secrets, {
    logins: { [role]: 's' },
    memberOf: { reader: ['owner'], member: ['pg_monitor', 'writer'], indirect: ['member'], loop: ['loop'] },
    databases: {
      c: { owner: 'owner', writers: ['writer'], readers: ['reader'] },
      b: { writers: ['owner', 'writer'] },
      a: { readers: ['writer', 'reader'] },
    },
  });
  expect(secrets['s']!['database']).toBe(database);
});

test('a URL keeps its database for as long as the role may use that', async () => {
  const secrets: Record<string, SecretData> = {};
  const findDatabase = async (databases: RolesRequest['databases']) => {
    await runJob(secrets, { logins: { app: 's' }, databases });
    return secrets['s']!['database'];
  };
  expect(await findDatabase({ orders: { writers: ['app'] } })).toBe('orders');
  expect(await findDatabase({ orders: { writers: ['app'] }, billing: { owner: 'app' } })).toBe('orders');
  expect(await findDatabase({ orders: {}, billing: { owner: 'app' } })).toBe('billing');
});

test('only a role that has been absent gets a new password', async () => {
  const secrets: Record<string, SecretData> = {};
  await runJob(secrets, { logins: { ana: 'a', bo: 'b' } });
  const before = { ...secrets };
  await runJob(secrets, { absent: { ana: 'a' } });
  expect(Object.keys(secrets)).toEqual(['b']);
  await runJob(secrets, { logins: { ana: 'a', bo: 'b' } });
  expect(secrets['a']!['password']).not.toBe(before['a']!['password']);
  expect(secrets['b']).toEqual(before['b']);
});

test("another role's Secret is neither deleted nor taken over, unless that role is absent", async () => {
  const secrets: Record<string, SecretData> = { s: { username: 'a_b', password: 'old' } };
  await runJob(secrets, { absent: { 'a-b': 's' } });
  expect(await runJob(secrets, { logins: { 'a-b': 's', c: 't' } })).toContain('that of the role a_b');
  expect(secrets).toEqual({ s: { username: 'a_b', password: 'old' }, t: expect.objectContaining({ username: 'c' }) });
  expect(await runJob(secrets, { logins: { 'a-b': 's' }, absent: { a_b: 's' } })).toBeNull();
  expect(secrets['s']).toMatchObject({ username: 'a-b', password: expect.not.stringMatching(/^old$/) });
});
