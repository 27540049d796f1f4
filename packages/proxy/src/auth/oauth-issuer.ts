// Verifies the signed access tokens of one OAuth issuer against the keys that it publishes.

import { get as getHttp, type IncomingMessage } from 'node:http';
import { Agent, get as getHttps } from 'node:https';
import { performance } from 'node:perf_hooks';
import type { SecureContext } from 'node:tls';
import type { OAuthOptions, ProviderVerdict } from '@understudy/core/cluster';
import { createLocalJWKSet, errors, type JSONWebKeySet, type JWTPayload, type JWTVerifyGetKey, jwtVerify } from 'jose';

const MAX_DOCUMENT_BYTES = 1024 * 1024;
/** A withdrawn key, or a lost issuer, admits people for at most this long, and only if the issuer allows a cache. */
const MAX_KEYS_AGE_MS = 60_000;
const IDLE_CONNECTION_MS = 5000;
const DISCOVERY_AGE_MS = 600_000;
/** The issuer's clock may be this far ahead. A token's expiry has no such tolerance. */
const CLOCK_TOLERANCE_SECONDS = 60;

export interface IssuerAccess {
  readonly secureContext: () => SecureContext;
  /** The limit for getting the keys. */
  readonly timeoutMs: number;
}

class IssuerUnavailable extends Error {}

export class OAuthIssuer {
  readonly #options: Pick<OAuthOptions, 'issuer' | 'discoveryUrl'>;
  readonly #agents = new WeakMap<SecureContext, Agent>();
  #keysUrl: { readonly url: URL; readonly untilMs: number } | null = null;
  #keys: { readonly find: JWTVerifyGetKey; readonly untilMs: number } | null = null;
  /** Concurrent logins share one request. */
  #request: Promise<JWTVerifyGetKey> | null = null;

  constructor(options: Pick<OAuthOptions, 'issuer' | 'discoveryUrl'>) {
    this.#options = options;
  }

  /** Rejects if the issuer's keys are not available. No verdict or error repeats the token. */
  async verify(token: string, rule: OAuthOptions, access: IssuerAccess): Promise<ProviderVerdict> {
    const cached = this.#keys !== null && performance.now() < this.#keys.untilMs ? this.#keys.find : null;
    const fresh: JWTVerifyGetKey = async (...args) => await (await this.#fetchKeys(access))(...args);
    try {
      // Any failure with cached keys may mean that the issuer has rotated them.
      const claims = await (cached === null
        ? verifyToken(token, fresh, rule)
        : verifyToken(token, cached, rule).catch(() => verifyToken(token, fresh, rule)));
      return judgeClaims(claims, rule);
    } catch (error) {
      if (error instanceof IssuerUnavailable) throw error;
      return { refusal: error instanceof errors.JOSEError ? error.message : 'the token or its key is not usable' };
    }
  }

  #fetchKeys({ secureContext, timeoutMs }: IssuerAccess): Promise<JWTVerifyGetKey> {
    const signal = AbortSignal.timeout(timeoutMs);
    return (this.#request ??= this.#requestKeys(url =>
      getJson(url, () => this.#agents.getOrInsertComputed(secureContext(), createAgent), signal),
    )
      .catch((error: NodeJS.ErrnoException) => {
        this.#keysUrl = null;
        const why = signal.aborted ? `no answer within ${timeoutMs} ms` : error.message || error.code;
        throw new IssuerUnavailable(`${this.#options.issuer}: ${why}`);
      })
      .finally(() => (this.#request = null)));
  }

  async #requestKeys(get: (url: URL) => Promise<JsonResponse>): Promise<JWTVerifyGetKey> {
    const startMs = performance.now();
    if (this.#keysUrl === null || startMs > this.#keysUrl.untilMs) {
      // An issuer may end in a slash, which is not repeated (OpenID Connect Discovery, section 4).
      const discoveryUrl = new URL(this.#options.discoveryUrl.replace('//.well-known/', '/.well-known/'));
      const { issuer, jwks_uri: keysUrl } = (await get(discoveryUrl)).body;
      if (issuer !== this.#options.issuer) throw new Error(`its discovery document names the issuer ${issuer}`);
      const url = URL.parse(String(keysUrl));
      if (url?.protocol !== 'https:' && url?.origin !== discoveryUrl.origin)
        throw new Error('its jwks_uri needs https');
      this.#keysUrl = { url, untilMs: startMs + DISCOVERY_AGE_MS };
    }
    const { body, maxAgeMs } = await get(this.#keysUrl.url);
    const find = createLocalJWKSet(body as unknown as JSONWebKeySet);
    this.#keys = { find, untilMs: startMs + Math.min(maxAgeMs, MAX_KEYS_AGE_MS) };
    return find;
  }
}

/** A set of public keys cannot verify an unsigned token, or one with a shared secret. */
async function verifyToken(
  token: string,
  keys: JWTVerifyGetKey,
  { issuer, audience }: OAuthOptions,
): Promise<JWTPayload> {
  const checks = { issuer, audience, requiredClaims: ['exp'], clockTolerance: CLOCK_TOLERANCE_SECONDS };
  try {
    return (await jwtVerify(token, keys, checks)).payload;
  } catch (error) {
    // A token need not name its key, and an issuer has several during a rotation.
    if (!(error instanceof errors.JWKSMultipleMatchingKeys)) throw error;
    const attempts = await Array.fromAsync(error, key => jwtVerify(token, key, checks).catch(() => null));
    return attempts.find(attempt => attempt !== null)?.payload ?? Promise.reject(error);
  }
}

function judgeClaims(claims: JWTPayload, { scopes, claim }: OAuthOptions): ProviderVerdict {
  if (claims.exp! * 1000 <= Date.now()) return { refusal: 'the token has expired' };
  // Such a token is valid only with a proof of that key (RFC 7800).
  if (claims['cnf'] !== undefined) return { refusal: 'the token is bound to a key' };
  // RFC 9068 has `scope`. Microsoft Entra ID and Okta use `scp`, the latter with a list.
  const granted = claims['scope'] ?? claims['scp'];
  const list: unknown[] = typeof granted === 'string' ? granted.split(' ') : Array.isArray(granted) ? granted : [];
  const missing = scopes.filter(scope => !list.includes(scope));
  if (missing.length > 0) return { refusal: `the token lacks the scope ${missing.join(' ')}` };
  const identity = claims[claim];
  if (typeof identity !== 'string' || identity === '')
    return { refusal: `the token has no text in the claim ${claim}` };
  if (claim === 'email' && String(claims['email_verified']) === 'false')
    return { refusal: `${identity} is not verified` };
  return { identity };
}

const createAgent = (secureContext: SecureContext): Agent =>
  new Agent({ secureContext, keepAlive: true, timeout: IDLE_CONNECTION_MS, proxyEnv: process.env });

interface JsonResponse {
  readonly body: Readonly<Record<string, unknown>>;
  /** How long the server allows the response to be cached. */
  readonly maxAgeMs: number;
}

async function getJson(url: URL, agent: () => Agent, signal: AbortSignal): Promise<JsonResponse> {
  const options = { signal, headers: { accept: 'application/json', 'user-agent': 'understudy' } };
  const send = (): Promise<IncomingMessage> =>
    new Promise((resolve, reject) => {
      const request =
        url.protocol === 'https:'
          ? getHttps(url, { ...options, agent: agent() }, resolve)
          : getHttp(url, options, resolve);
      // The server may have closed an idle connection at this moment.
      request.on('error', error => (request.reusedSocket && !signal.aborted ? resolve(send()) : reject(error)));
    });
  const response = await send();
  const chunks: Buffer[] = [];
  let bytes = 0;
  for await (const chunk of response as AsyncIterable<Buffer>) {
    if ((bytes += chunk.length) > MAX_DOCUMENT_BYTES)
      throw new Error(`${url} has more than ${MAX_DOCUMENT_BYTES} bytes`);
    chunks.push(chunk);
  }
  if (response.statusCode !== 200) throw new Error(`${url} answered with the status ${response.statusCode}`);
  const cacheControl = response.headers['cache-control'] ?? '';
  const maxAge = /no-cache|no-store/i.test(cacheControl) ? 0 : Number(/max-age=(\d+)/i.exec(cacheControl)?.[1] ?? 0);
  return { body: JSON.parse(Buffer.concat(chunks).toString()), maxAgeMs: maxAge * 1000 };
}
