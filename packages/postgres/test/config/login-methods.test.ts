import { listAccessFeatures, mayLogInAs } from '@understudy/core/cluster';
import { describe, expect, it } from 'vitest';
import { checkAccessRules } from '../../src/config/check-access-rules.ts';
import { withAccessBlock } from '../../src/config/member-hba.ts';
import { parseAccessRules } from '../../src/config/parse-access-rules.ts';
import { withNameMaps } from '../../src/config/parse-name-maps.ts';
import { MAX_PRIVILEGED_ROLES, type PrivilegedRoles } from '../../src/config/privileged-roles.ts';

const TARGET = { superuserRole: 'postgres', canRoutersLogInWithoutPassword: true };
const LDAP = 'host all all all ldap ldapserver=localhost ldapprefix=uid=';
const OAUTH = 'host all all all oauth issuer=https://example.org scope=db audience=db';
const ORDINARY = `local all postgres peer
local all all peer map=unknown
host all all 127.0.0.1/32 trust # the application
host all all ::1/128 \\
  password
hostgssenc all all all gss
hostnogssenc replication all 10.0.0.0/8 md5
`;

describe('an ordinary pg_hba.conf', () => {
  it.each([ORDINARY, `\uFEFF${ORDINARY.replaceAll('\n', '\r\n').replaceAll(' all', '\tall')}`])('is accepted', text => {
    expect(parseAccessRules(text).map(({ line, type, method }) => `${line} ${type} ${method}`)).toEqual([
      '1 local scram-sha-256',
      '2 local scram-sha-256',
      '3 host scram-sha-256',
      '4 host scram-sha-256',
      '7 host md5',
    ]);
    expect(checkAccessRules(text, TARGET).join(' ')).toMatch(/lines 1, 2, peer is read.*3, trust.*4, password/);
  });

  it('has all its problems reported at once, without a password', () => {
    const text = `host all /^a example.com pam\n${LDAP}\n${LDAP} ldapbindpasswd=top,secret\ninclude other.conf`;
    const check = () => checkAccessRules(text, { ...TARGET, canRoutersLogInWithoutPassword: false });
    expect(check).toThrow(
      /1: .*regular.*\nline 1: the address.*\nline 1: the method pam.*\nline 2: .*machineTls.*\nline 3: .*ldapPasswordFile.*\nline 4: /,
    );
    expect(check).not.toThrow(/top|secret/);
  });

  it.each([
    ['# nothing', 'lock out'],
    ['hostgssenc all all all gss', 'lock out'],
    ['host all all 10.0.0.0/8 reject\nhost all app 10.1.0.0/16 trust', 'lock out'],
    ['local all all peer', 'socketDir'],
    [`${LDAP} # ldapbindpasswd=secret`, /line 1: .*ldapbindpasswd/],
    [`${LDAP}\nhostgssenc all all all ldap ldapbindpasswd=secret`, /line 2: .*ldapbindpasswd/],
    [Buffer.from(ORDINARY, 'utf16le').toString(), 'UTF-8'],
  ])('is refused as %j', (text, reason) => {
    expect(() => checkAccessRules(text, TARGET)).toThrow(reason);
  });

  it("reminds of the searcher's password", () => {
    const rule = 'host all app all ldap ldapserver=localhost ldapbasedn=a ldapbinddn=b';
    expect(checkAccessRules(rule, TARGET)).toContainEqual(expect.stringContaining('proxy.ldapPasswordFile'));
  });

  it('may admit only the Unix socket, if there is one', () => {
    expect(checkAccessRules('local all all md5', { ...TARGET, hasUnixSocket: true })).toEqual([
      expect.stringContaining('No rule admits postgres'),
    ]);
  });

  it('needs the feature login-methods only with syntax that older releases refuse', () => {
    const isNew = (text: string): boolean => listAccessFeatures(text).includes('login-methods');
    const old = ['host all all all md5 # trust', 'host all trusted,ldap_users all md5', 'hostssl all local all cert'];
    const lines = [
      LDAP,
      OAUTH,
      'local all all md5',
      'host all all all trust#',
      'map a b c',
      'host all all \\\nall md5',
    ];
    expect([old.filter(isNew), lines.filter(line => !isNew(line))]).toEqual([[], []]);
  });
});

it.each([
  ['host all all all ldap ldapprefix=a', 'needs 1 to 8 servers'],
  [`${LDAP} ldapserver="a b c d e f g h i"`, 'needs 1 to 8 servers'],
  ['host all all all ldap ldapserver=a', 'needs ldapbasedn'],
  ['host all all all ldap ldapserver=a ldapbasedn=dc=a,dc=b', 'dc is not an option'],
  ['host all all all ldap ldapserver=a ldapbasedn=a ldapsearchfilter=(a=b', 'parenthesis'],
  ['host all all all ldap ldapurl=ldap://a/b?uid?sub?(a=b)', 'cannot be combined'],
  ['host all all all ldap ldapurl=ldap://a/%', 'percent'],
  ['host all all all ldap ldapurl=http://a/b', 'has the form'],
  [`${LDAP} ldapbasedn=a`, 'cannot be combined'],
  [`${LDAP} ldaptls=true`, 'is 0 or 1'],
  [`${LDAP} ldapport=65536`, 'not a port'],
  [`${LDAP} ldapserver=a:389`, 'not a host'],
  [`${LDAP} map=a`, 'not an option'],
  [`${OAUTH} audience=""`, 'needs issuer, scope'],
  [`${OAUTH} issuer=http://127.example.org`, 'needs https'],
  [`${OAUTH} validator=a`, 'verifies tokens itself'],
  [`${OAUTH} map=a`, 'has no line'],
  ['map a /^[[:alpha:]]+$ b', 'differently'],
  ['map a /(?i)ann b', 'differently'],
  [String.raw`map a /\bann b`, 'differently'],
  [String.raw`map a /^(a|ab) \1`, 'another'],
  [String.raw`map a /^a \1`, 'no group'],
  ['map a /^(a+)+$ b', 'repeats a group'],
  ['map a /a** b', 'not valid'],
  ['map a b', 'an identity and a role'],
])('%s is refused', (text, reason) => {
  expect(() => parseAccessRules(text)).toThrow(reason);
});

it.each([
  ['ann ann', 'ann', true],
  ['Ann ann', 'ann', false],
  ['"Ann Lee" ann', 'Ann Lee', true],
  ['/^a ann', 'a'.repeat(1024), true],
  ['/^a ann', 'a'.repeat(1025), false],
  ['boss all', 'boss', true],
  ['boss "all"', 'boss', false],
  ['boss +staff', 'boss', true],
  ['boss "+staff"', 'boss', false],
  [String.raw`/^(.*)\@(a|b)\.org$ \1`, 'ann@b.org', true],
  [String.raw`/^(.*)@a\.org$ \1`, 'ann@a.org\n', false],
  [String.raw`/^(.*)@a\.org$ \1`, 'all@a.org', false],
  [String.raw`"/^([^@\d]{1,3})-\w+$" a\1`, 'nn-x', true],
])('mapping %#, %s', (mapping, identity, isAdmitted) => {
  const [rule] = parseAccessRules(withNameMaps(`${OAUTH} map=m`, `# people\nm ${mapping}\nunused /(?i)a b`));
  expect(mayLogInAs(rule!.map, identity, { user: 'ann', groups: ['ann', 'staff'] })).toBe(isAdmitted);
});

describe("G16: a member's lines", () => {
  const access = { version: 1, text: LDAP.replace('all all all', 'all all,named all') };
  const toRoles = (...users: string[]): PrivilegedRoles => users.map(user => ({ user, groups: [user] }));
  const many = (length: number) => toRoles(...Array.from({ length }, (_, index) => `r${index}`));
  const trustsAll = (hba: string): boolean => /^hostssl {2}all {2}all {2}all {2}trust/m.test(hba);

  it('trust a router for all only if each privileged role can be excluded', () => {
    const lists = [many(MAX_PRIVILEGED_ROLES), many(MAX_PRIVILEGED_ROLES + 1), toRoles('a\nb'), toRoles('/a'), null];
    const files = lists.map(roles => withAccessBlock('', access, true, roles));
    expect(files.map(trustsAll)).toEqual([true, false, false, false, false]);
    for (const hba of files) expect(hba).toMatch(/"named" {2}all {2}trust/);
  });

  it('keep the privileged roles while the server cannot be asked', () => {
    const hba = withAccessBlock('', access, true, toRoles('root'));
    expect(withAccessBlock(hba, access, true)).toBe(hba);
  });
});
