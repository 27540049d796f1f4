// Logins against OpenLDAP, through a proxy and on a plain PostgreSQL with the same rules.

import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, onTestFinished, test, vi } from 'vitest';
import {
  BASE,
  type Directory,
  LDAP_PASSWORD,
  PEOPLE,
  SEARCHER,
  startDirectory,
} from '../../../../../test/support/directory.ts';
import { tryQuery } from '../../../../../test/support/logins.ts';
import {
  createSandbox,
  type Sandbox,
  sql,
  startPrimary,
  type TestMember,
} from '../../../../../test/support/postgres-fixture.ts';
import { has } from '../../../../../test/support/requirements.ts';
import { until } from '../../../../../test/support/wait.ts';
import { loadHba, type RuledProxy, startRuledProxy } from './ruled-proxy.ts';

const USERS = ['ann', 'ANN', 'bob', 'guest', 'twin', 'absent', 'zoë', 'a*', 'x)(uid=ann', '$&', 'EXTERNAL'];
const ROLES_SQL = `${USERS.map(name => `CREATE ROLE "${name}" LOGIN PASSWORD 'pw';`).join('')}
  CREATE ROLE "guest,ou=guests" LOGIN; CREATE ROLE "a,b" LOGIN; CREATE ROLE leaver LOGIN; CREATE ROLE locked;
  CREATE ROLE app LOGIN PASSWORD 'pw'; ALTER ROLE bob VALID UNTIL '2001-01-01'`;
const SIMPLE = `ldapprefix="uid=" ldapsuffix=",${PEOPLE}"`;

describe.runIf(has('slapd', 'postgresql-15'))('the method ldap', () => {
  let proxy: RuledProxy;
  let directory: Directory;
  let sandbox: Sandbox;
  let plain: TestMember;
  const server = (): string => `ldapserver=127.0.0.1 ldapport=${directory.port}`;
  const login = (user: string, password = LDAP_PASSWORD) => proxy.login({ user, password });

  beforeAll(async () => {
    proxy = await startRuledProxy(ROLES_SQL);
    directory = await startDirectory(proxy.sandbox.directory);
    await proxy.configure({ providerCa: directory.ca, ldapPasswords: { [SEARCHER.dn]: SEARCHER.password } });
    await directory.add('ann', PEOPLE, { mail: 'bob', title: 'dba' });
    for (const uid of ['bob', 'twin', 'zoë', 'a\\,b', 'leaver', 'locked', 'no-role', '$&']) await directory.add(uid);
    for (const uid of ['guest', 'twin']) await directory.add(uid, `ou=guests,${PEOPLE}`);
    sandbox = await createSandbox('system');
    plain = await sandbox.member('plain');
    await startPrimary(plain);
    await sql(plain, ROLES_SQL);
    // libldap reads this file from the server's working directory.
    writeFileSync(join(plain.spec.paths.dataDirectory, 'ldaprc'), `TLS_CACERT ${directory.caFile}\n`);
  });
  afterAll(async () => {
    await directory?.stop();
    await Promise.all([proxy?.close(), sandbox?.close()]);
  });

  const inPeople = 'ann ANN bob twin zoë $&';
  const anywhere = 'ann ANN bob guest zoë $&';
  test.each([
    [`@server ${SIMPLE}`, inPeople],
    [`@server ldapprefix="" ldapsuffix=""`, ''],
    [`@server ldapbasedn="${BASE}"`, anywhere],
    [`@server ldapbasedn="${BASE}" ldapsearchattribute=mail`, ''],
    [`@server ldapbasedn="${BASE}" ldapsearchattribute=mail ldapbinddn="${SEARCHER.dn}"`, 'bob'],
    [`@server ldapbasedn="${BASE}" ldapsearchfilter="(&(uid=$username)(title=dba))"`, 'ann ANN'],
    [`@server ldapbasedn="${BASE}" ldapsearchfilter="uid=$username"`, anywhere],
    [`@server ldapbasedn="${BASE}" ldapsearchfilter="(& ( uid=$username) (! (title=dba)) )"`, 'bob guest zoë $&'],
    [`@server ldapbasedn="${BASE}" ldapsearchfilter="(&(uid=$username)(!(title=\\(a\\*)))"`, anywhere],
    [`@server ldapbasedn="ou=none,${BASE}"`, ''],
    [`ldapurl="ldap://127.0.0.1:@port/${BASE}?uid?sub"`, anywhere],
    [`ldapurl="ldap://127.0.0.1:@port/${PEOPLE}?uid?one"`, inPeople],
    [`ldapurl="ldap://127.0.0.1:@port/${BASE}?uid"`, ''],
    [`ldapurl="ldap://127.0.0.1:@port/${BASE}?uid" ldapbinddn="${SEARCHER.dn}"`, anywhere],
    [`ldapurl="ldap://127.0.0.1:@port/${BASE}?uid?subtree"`, anywhere],
    [`ldapurl="ldap://127.0.0.1:@port/${BASE}??sub?(%26(uid=$username)(!(title=dba)))"`, 'bob guest zoë $&'],
    [`ldapserver="127.0.0.3 127.0.0.1" ldapport=@port ${SIMPLE}`, inPeople],
    [`@server ldaptls=1 ${SIMPLE}`, inPeople],
    [`ldapserver=127.0.0.1 ldapport=@tlsPort ldapscheme=ldaps ${SIMPLE}`, inPeople],
    [`ldapurl="ldaps://127.0.0.1:@tlsPort/${BASE}?uid?sub"`, anywhere],
    [`ldapserver=127.0.0.2 ldapport=@tlsPort ldapscheme=ldaps ${SIMPLE}`, ''],
  ])('G16: admits whom PostgreSQL admits with %s', async (template, expected) => {
    const options = template
      .replace('@server', server())
      .replace('@port', String(directory.port))
      .replace('@tlsPort', String(directory.tlsPort));
    const rule = `host all all all ldap ${options}`;
    const secret = options.includes('ldapbinddn') ? ` ldapbindpasswd="${SEARCHER.password.replaceAll('"', '""')}"` : '';
    await loadHba(plain, `host all postgres all scram-sha-256\n${rule}${secret}\n`);
    await proxy.setRules(rule);
    const listAdmitted = async (port: number): Promise<string> => {
      const logins = [...USERS, 'locked', 'no-role'].map(user => ({ user, password: LDAP_PASSWORD }));
      const all = [...logins, { user: 'ann', password: 'pw' }];
      const answers = await Promise.all(all.map(each => tryQuery({ port, ...each })));
      return all.flatMap(({ user }, index) => (answers[index] === 'admitted' ? user : [])).join(' ');
    };
    expect([await listAdmitted(proxy.port), await listAdmitted(plain.spec.settings.port)]).toEqual([
      expected,
      expected,
    ]);
  });

  test('G16: a name stays text in a DN, and an empty password is no anonymous bind', async () => {
    await proxy.setRules(`host all all all ldap ${server()} ${SIMPLE}`);
    expect(await login('a,b')).toBe('admitted');
    expect(await login('guest,ou=guests')).toBe('LDAP authentication failed for user "guest,ou=guests"');
    expect(await proxy.login({ user: 'ann', password: () => '' })).toBe('empty password returned by client');
  });

  test('G16: a person who has left is refused, although the pool has a backend for the role', async () => {
    await proxy.setRules(`host all all all ldap ${server()} ${SIMPLE}`);
    expect(await login('leaver')).toBe('admitted');
    await directory.remove('leaver');
    expect(await login('leaver')).toContain('LDAP authentication failed');
  });

  test("G16: another machine's client is asked for its password only over TLS", async () => {
    await proxy.setRules(`host all all all ldap ${server()} ${SIMPLE}`);
    const password = vi.fn(() => LDAP_PASSWORD);
    const remote = { user: 'ann', password, from: '127.0.0.9', header: 'PROXY TCP4 192.0.2.1 127.0.0.1 1 2\r\n' };
    expect(await proxy.login(remote)).toContain('needs TLS');
    expect(password).not.toHaveBeenCalled();
    expect(await proxy.login({ ...remote, ssl: { rejectUnauthorized: false } })).toBe('admitted');
  });

  test('G16: a certificate from an unknown authority, or a wrong password of the searcher, admits nobody', async () => {
    onTestFinished(() => proxy.configure({ providerCa: directory.ca }));
    await proxy.configure({ providerCa: null, ldapPasswords: { [SEARCHER.dn]: 'outdated' } });
    for (const options of [`ldaptls=1 ${SIMPLE}`, `ldapbasedn="${BASE}" ldapbinddn="${SEARCHER.dn}"`]) {
      await proxy.setRules(`host all all all ldap ${server()} ${options}`);
      expect(await login('ann')).toContain('cannot use the LDAP server');
    }
  });

  test('G18: a hung directory ends its logins with an error, and holds up no other login', async () => {
    await proxy.setRules('host all app all scram-sha-256', `host all all all ldap ${server()} ${SIMPLE}`);
    directory.signal('SIGSTOP');
    onTestFinished(() => directory.signal('SIGCONT'));
    await proxy.configure({ providerTimeoutMs: 100 });
    expect(await login('ann')).toContain('cannot use the LDAP server');
    await proxy.configure({ providerTimeoutMs: 30_000 });
    const password = vi.fn(() => LDAP_PASSWORD);
    const waiting = Array.from({ length: 70 }, () => proxy.login({ user: 'ann', password }));
    await until('the passwords', () => password.mock.calls.length === waiting.length);
    expect(await login('app', 'pw')).toBe('admitted');
    directory.signal('SIGCONT');
    expect(new Set(await Promise.all(waiting))).toEqual(new Set(['admitted']));
    expect(proxy.log.join()).not.toContain(LDAP_PASSWORD);
  });
});
