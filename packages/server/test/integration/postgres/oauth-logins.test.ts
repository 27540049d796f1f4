// Logins with the tokens of a real issuer.

import { createSecretKey, generateKeyPairSync } from 'node:crypto';
import { backend, encodeStartupMessage, frontend, readErrorFields } from '@understudy/wire';
import * as fc from 'fast-check';
import { afterAll, afterEach, beforeAll, beforeEach, expect, test } from 'vitest';
import { AUDIENCE, TestIssuer } from '../../../../../test/support/issuer.ts';
import { WireClient } from '../../../../../test/support/wire-client.ts';
import { type RuledProxy, startRuledProxy } from './ruled-proxy.ts';

const FAILED = 'OAuth bearer authentication failed for user "ann"';
const UNAVAILABLE = 'cannot use the OAuth issuer';

let proxy: RuledProxy;
let issuer: TestIssuer;

const toMessage = (token: string): string => `n,,\x01auth=${token && `Bearer ${token}`}\x01\x01`;
const toFrame = (message: string | Uint8Array, mechanism = 'OAUTHBEARER'): Buffer =>
  frontend.encodeSaslInitialResponse(mechanism, Buffer.from(message));

/** Answers the request for SASL with `frame`. Returns `admitted` or the error, and the server's challenge. */
async function exchange(frame: Buffer, user = 'ann'): Promise<[outcome: string, challenge?: string | undefined]> {
  const client = await WireClient.raw(proxy.port);
  client.send(encodeStartupMessage(new Map(Object.entries({ user, database: 'postgres' })), 0));
  let challenge: string | undefined;
  try {
    for (;;) {
      const message = await client.next();
      if (message.type === 'E') return [readErrorFields(message.frame).message, challenge];
      const request = backend.readAuthentication(message.frame);
      if (request.kind === 'ok') return ['admitted'];
      if (request.kind === 'saslContinue') challenge = request.data.toString();
      client.send(request.kind === 'sasl' ? frame : frontend.encodeSaslResponse(Buffer.from('\x01')));
    }
  } finally {
    client.socket.destroy();
  }
}

const login = async (token: string | Promise<string>, user?: string): Promise<string> =>
  (await exchange(toFrame(toMessage(await token)), user))[0];
const setRule = (options = '', ...maps: string[]) =>
  proxy.setRules(`host all all all oauth ${issuer.ruleOptions} ${options}`, ...maps);

beforeAll(async () => {
  const many = Array.from({ length: 300 }, (_, index) => `CREATE ROLE r${index} LOGIN;`).join('');
  proxy = await startRuledProxy(
    `CREATE ROLE readers; CREATE ROLE ann LOGIN; CREATE ROLE bob LOGIN IN ROLE readers; ${many}`,
  );
  issuer = await TestIssuer.start(proxy.machine);
  await proxy.configure({ providerCa: proxy.machine.ca });
});
beforeEach(() => setRule());
afterEach(() => void Object.assign(issuer, { override: null, cacheControl: null }));
afterAll(async () => {
  issuer?.stop();
  await proxy?.close();
});

test('a client without a token learns the issuer and the scopes, and no failed login is logged', async () => {
  const [outcome, challenge] = await exchange(toFrame(toMessage('')));
  expect([outcome, JSON.parse(challenge!), proxy.log]).toEqual([
    FAILED,
    {
      status: 'invalid_token',
      scope: 'db read',
      'openid-configuration': `${issuer.url}/.well-known/openid-configuration`,
    },
    [],
  ]);
});

test('G16: a token admits its own subject, with its audience and all scopes', async () => {
  const token = await issuer.getToken('ann');
  expect(await login(token)).toBe('admitted');
  expect(await login(issuer.getToken('bob'))).toBe(FAILED);
  expect(await login(issuer.getToken('ann', { scope: 'db' }))).toBe(FAILED);
  expect(await login(issuer.getToken('ann', { resource: 'urn:example:mail' }))).toBe(FAILED);
  expect(proxy.log.join()).toContain('the token lacks the scope read');
  expect(proxy.log.join()).not.toContain(token.split('.')[0]);
});

const now = (): number => Math.floor(Date.now() / 1000);
test.each<[string, () => Promise<string>, string]>([
  ['a list in scp', () => issuer.sign({ scope: undefined, scp: ['read', 'db'], aud: ['x', AUDIENCE] }), 'admitted'],
  ['no key ID', () => issuer.sign({}, { kid: undefined }), 'admitted'],
  ['a clock that is a little ahead', () => issuer.sign({ nbf: now() + 30 }), 'admitted'],
  ['many groups', () => issuer.sign({ groups: 'g'.repeat(45_000) }), 'admitted'],
  ['too many groups', () => issuer.sign({ groups: 'g'.repeat(50_000) }), 'a password message of impossible length'],
  ['an expiry a moment ago', () => issuer.sign({ exp: now() }), FAILED],
  ['no expiry', () => issuer.sign({ exp: undefined }), FAILED],
  ['a later start', () => issuer.sign({ nbf: now() + 300 }), FAILED],
  ['no audience', () => issuer.sign({ aud: undefined }), FAILED],
  ['no scope', () => issuer.sign({ scope: undefined }), FAILED],
  ['another issuer', () => issuer.sign({ iss: `${issuer.url}/other` }), FAILED],
  ['a list of subjects', () => issuer.sign({ sub: ['ann'] }), FAILED],
  ['a binding to a key', () => issuer.sign({ cnf: { jkt: 'x' } }), FAILED],
  ['another key', () => issuer.sign({}, {}, generateKeyPairSync('rsa', { modulusLength: 2048 }).privateKey), FAILED],
  ['a shared secret', () => issuer.sign({}, { alg: 'HS256' }, createSecretKey(Buffer.alloc(32))), FAILED],
  ['no signature', async () => (await issuer.sign({})).replace(/[^.]+$/, ''), FAILED],
])('G16: a token with %s', async (_, sign, outcome) => {
  expect(await login(sign())).toBe(outcome);
});

test('G16: a map and a claim decide which roles a person may use', async () => {
  await setRule(
    'map=staff claim=email',
    String.raw`map staff /^(.*)@example\.org$ \1`,
    'map staff boss@example.com +readers',
  );
  const admitted = async (claims: Record<string, unknown>): Promise<string[]> => {
    const answers = await Promise.all(['ann', 'bob'].map(user => login(issuer.sign(claims), user)));
    return ['ann', 'bob'].filter((_, index) => answers[index] === 'admitted');
  };
  expect(await admitted({ email: 'ann@example.org' })).toEqual(['ann']);
  expect(await admitted({ email: 'boss@example.com' })).toEqual(['bob']);
  for (const claims of [{}, { email: 'ann' }, { email: 'ann@example.org', email_verified: false }])
    expect(await admitted(claims)).toEqual([]);
});

test('a driver without SASL OAUTHBEARER sends the token as its password, if the rule says so', async () => {
  const password = await issuer.getToken('ann');
  expect(await proxy.login({ user: 'ann', password })).toContain('SASL');
  await setRule('token=password');
  expect(await proxy.login({ user: 'ann', password }, 'SELECT current_user')).toBe('ann');
  expect(await proxy.login({ user: 'bob', password })).toContain('authentication failed');
});

test.each([null, 'max-age=3600'])('a new key works at once, and ends the old one (cache: %s)', async cacheControl => {
  issuer.cacheControl = cacheControl;
  const old = await issuer.getToken('ann');
  expect(await login(old)).toBe('admitted');
  issuer.rotateKeys();
  expect([await login(issuer.getToken('ann')), await login(old)]).toEqual(['admitted', FAILED]);
});

test('G18: a lost, hung or confused issuer admits nobody, until it is back', async () => {
  const token = await issuer.getToken('ann');
  expect(await login(token)).toBe('admitted');
  const answers: TestIssuer['override'][] = [
    request => request.socket.destroy(),
    (_, response) => response.writeHead(503).end('{}'),
    (_, response) => response.end('<html>'),
    (_, response) => response.end('null'),
    (_, response) => response.end(JSON.stringify({ issuer: 'https://example.org', jwks_uri: `${issuer.url}/jwks` })),
    (_, response) => response.end(Buffer.alloc(2 * 1024 * 1024, ' ')),
  ];
  for (issuer.override of answers) expect(await login(token)).toContain(UNAVAILABLE);
  await proxy.configure({ providerTimeoutMs: 100 });
  for (issuer.override of [() => undefined, (_, response) => response.write('{')] satisfies TestIssuer['override'][])
    expect(await login(token)).toContain(UNAVAILABLE);
  issuer.override = null;
  await proxy.configure({ providerTimeoutMs: 30_000, providerCa: null });
  expect(await login(token)).toContain(UNAVAILABLE);
  await proxy.configure({ providerCa: proxy.machine.ca });
  expect(await login(token)).toBe('admitted');
});

test('G16: malformed messages and tokens admit nobody, and the proxy goes on', async () => {
  // Each attempt has its own role, because the proxy stops checking a role after many failures.
  await setRule('map=any', 'map any ann all');
  const token = await issuer.getToken('ann');
  const damage = (text: string, end = text.length) =>
    fc
      .tuple(
        fc.nat(end - 1),
        fc.integer({ min: 1, max: 9 }),
        fc.constantFrom('', '\0', '\x01', '.', '=', ',', 'é', '"'),
      )
      .map(([at, length, filler]) => text.slice(0, at) + filler + text.slice(at + length))
      .filter(damaged => damaged !== text);
  const part = fc.jsonValue().map(value => Buffer.from(JSON.stringify(value)).toString('base64url'));
  const [header, claims, signature] = token.split('.');
  const tokens = fc.oneof(
    damage(token, token.length - 20),
    fc
      .tuple(part, fc.boolean())
      .map(([text, isHeader]) => (isHeader ? [text, claims, signature] : [header, text, signature]).join('.')),
  );
  const frames = fc.oneof(
    tokens.map(each => toFrame(toMessage(each))),
    damage(toMessage(token), 15).map(each => toFrame(each)),
    fc
      .constantFrom('p=tls,,', 'n,a=bob,', `n,,\x01auth=Bearer ${token}`)
      .map(start => toFrame(start + toMessage(token).slice(3))),
    fc.constantFrom('', 'SCRAM-SHA-256').map(mechanism => toFrame(toMessage(token), mechanism)),
    fc.uint8Array().map(bytes => toFrame(bytes)),
    fc.uint8Array().map(bytes => frontend.encodeSaslResponse(Buffer.from(bytes))),
  );
  let attempt = 0;
  await fc.assert(
    fc.asyncProperty(frames, async frame => {
      const [outcome] = await exchange(frame, `r${attempt++ % 300}`);
      expect(outcome).toMatch(/authentication failed|malformed|invalid|message/);
    }),
    { seed: 1, numRuns: 300 },
  );
  expect(await login(token, 'r1')).toBe('admitted');
});
