import { UnderstudyError } from '@understudy/core/cluster';
import { parseServerRole } from '@understudy/core/routing';
import { describe, expect, it } from 'vitest';
import { parseUsersFile } from '../../src/settings/users-file.ts';
import {
  type ConnectedServer,
  chooseConnectionLimit,
  decideProxyReadiness,
  type ExternalServerCheckResult,
} from '../../src/supervisor/server-check.ts';

const answer = (
  server: string,
  part: Partial<ConnectedServer> = {},
  systemIdentifier: string | null = '7',
): ConnectedServer => ({
  server,
  kind: 'connected',
  version: '16.4',
  report: { ...parseServerRole(['f'], []), systemIdentifier },
  tls: '',
  verifierSource: 'function',
  connections: { allowed: 97, forLogin: 20, inUse: 0 },
  ...part,
});
const unreachable: ExternalServerCheckResult = {
  server: 'c:5432',
  kind: 'unreachable',
  reason: 'connect ECONNREFUSED',
};

const decide = (checks: readonly ExternalServerCheckResult[], user = 'understudy_router') =>
  decideProxyReadiness(checks, { user, password: 'pw', database: 'postgres' }, false);

function refusalOf(checks: readonly ExternalServerCheckResult[]): string {
  try {
    decide(checks);
  } catch (error) {
    if (error instanceof UnderstudyError) return `${error.code}: ${error.message}`;
  }
  return 'none';
}

describe('the startup check of external servers', () => {
  it('one responding server is enough', () => {
    expect(decide([unreachable, answer('a:5432')])).toEqual({ kind: 'ready', secrets: 'function' });
    expect(decide([unreachable])).toEqual({ kind: 'wait', reason: 'c:5432: connect ECONNREFUSED' });
  });

  it('a replica that has not replayed the function yet does not delay the start', () => {
    expect(decide([answer('a:5432', { verifierSource: null }), answer('b:5432')])).toMatchObject({
      secrets: 'function',
    });
  });

  it("an application's role needs no access to passwords", () => {
    expect(decide([answer('a:5432', { verifierSource: null })], 'app')).toMatchObject({ secrets: 'own-role' });
  });

  it('a server that refuses to report its system identifier is accepted', () => {
    expect(decide([answer('a:5432', {}, null), answer('b:5432')]).kind).toBe('ready');
  });

  it("leaves a quarter of the connections to others, also of the only role's own limit", () => {
    const limit = (isOnlyLogin: boolean) => chooseConnectionLimit([answer('a')], isOnlyLogin);
    expect([limit(false), limit(true)]).toEqual([72, 15]);
  });

  it.each<[string, ExternalServerCheckResult[]]>([
    [
      'router-refused: The servers rejected the login of the role understudy_router: b:5432: no.',
      [answer('a:5432'), { server: 'b:5432', kind: 'rejected', reason: 'no' }],
    ],
    [
      'different-clusters: The servers belong to different clusters: a:5432 7, b:5432 8.',
      [answer('a:5432'), answer('b:5432', {}, '8')],
    ],
    ['server-too-old: a:5432 runs PostgreSQL 13.9.', [{ server: 'a:5432', kind: 'too-old', reason: '13.9' }]],
    [
      'no-user-secrets: The role understudy_router may not read the password verifiers of the other roles.',
      [answer('a:5432', { verifierSource: null })],
    ],
  ])('%s', (refusal, checks) => {
    expect(refusalOf(checks)).toBe(refusal);
  });
});

describe('the users file', () => {
  const VERIFIER =
    'SCRAM-SHA-256$4096:c2FsdHNhbHRzYWx0$AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=:AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=';

  it("has one role and password per line, in PgBouncer's format", () => {
    const text = `; a comment\n# another\n\n"app" "secret"\r\n"o""brien" "a ""quoted"" one" more\n"svc" "${VERIFIER}"\n`;
    expect(parseUsersFile(text)).toEqual({ app: 'secret', 'o"brien': 'a "quoted" one', svc: VERIFIER });
  });

  it('takes an MD5 hash', () => {
    const hash = `md5${'0'.repeat(32)}`;
    expect(parseUsersFile(`"app" "${hash}"`)).toEqual({ app: hash });
  });

  it.each([
    ['app secret', 'line 1 is not "role" "password"'],
    ['"app" "SCRAM-SHA-256$x"', 'line 1 has a malformed SCRAM-SHA-256 verifier'],
    ['; nobody', 'it lists no role'],
  ])('%s is refused: %s', (text, why) => {
    expect(parseUsersFile(text)).toBe(why);
  });
});
