import { UnderstudyError } from '@understudy/core/cluster';
import { describe, expect, it } from 'vitest';
import { decideProxyReadiness, type ExternalServerCheckResult } from '../../src/node/server-check.ts';
import { parseUsersFile } from '../../src/settings/users-file.ts';

const answer = (
  server: string,
  part: Partial<Extract<ExternalServerCheckResult, { kind: 'connected' }>> = {},
): ExternalServerCheckResult => ({
  server,
  kind: 'connected',
  version: '16.4',
  systemIdentifier: '7',
  verifierSource: 'function',
  ...part,
});
const unreachable: ExternalServerCheckResult = {
  server: 'c:5432',
  kind: 'unreachable',
  reason: 'connect ECONNREFUSED',
};

function refusalOf(checks: readonly ExternalServerCheckResult[]): string {
  try {
    decideProxyReadiness(checks, 'r', null);
  } catch (error) {
    if (error instanceof UnderstudyError) return `${error.code}: ${error.message}`;
  }
  return 'none';
}

describe('the startup check of external servers', () => {
  it('one responding server is enough, and unresponsive ones are named', () => {
    const ready = { kind: 'ready', secrets: { kind: 'function' }, unreachable: ['c:5432: connect ECONNREFUSED'] };
    expect(decideProxyReadiness([unreachable, answer('a:5432')], 'r', null)).toEqual(ready);
    expect(decideProxyReadiness([unreachable], 'r', null)).toEqual({
      kind: 'wait',
      reason: 'c:5432: connect ECONNREFUSED',
    });
  });

  it('a replica that has not replayed the function yet does not delay the start', () => {
    expect(
      decideProxyReadiness([answer('a:5432', { verifierSource: null }), answer('b:5432')], 'r', null),
    ).toMatchObject({
      secrets: { kind: 'function' },
    });
  });

  it('a server that refuses to report its system identifier is accepted', () => {
    expect(decideProxyReadiness([answer('a:5432', { systemIdentifier: null }), answer('b:5432')], 'r', null).kind).toBe(
      'ready',
    );
  });

  it.each<[string, ExternalServerCheckResult[]]>([
    [
      'router-refused: The servers rejected the login of the role r: b:5432: no.',
      [answer('a:5432'), { server: 'b:5432', kind: 'rejected', reason: 'no' }],
    ],
    [
      'different-clusters: The servers belong to different clusters: a:5432 7, b:5432 8.',
      [answer('a:5432'), answer('b:5432', { systemIdentifier: '8' })],
    ],
    ['server-too-old: a:5432 runs PostgreSQL 13.9.', [answer('a:5432', { version: '13.9' })]],
    [
      'no-user-secrets: The role r may not read the password verifiers of the other roles.',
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

  it.each([
    ['app secret', 'line 1 is not "role" "password"'],
    [
      '"app" "md5d41d8cd98f00b204e9800998ecf8427e"',
      'line 1 has an MD5 hash; a password or a SCRAM-SHA-256 verifier is needed',
    ],
    ['"app" "SCRAM-SHA-256$x"', 'line 1 has a SCRAM-SHA-256 verifier that is none'],
    ['; nobody', 'it lists no role'],
  ])('%s is refused: %s', (text, why) => {
    expect(parseUsersFile(text)).toBe(why);
  });
});
