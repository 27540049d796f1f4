// Middleware that protects the HTTP API against DNS rebinding, cross-site requests and unauthenticated operations.

import { createHash, createHmac, timingSafeEqual } from 'node:crypto';
import { UnderstudyError } from '@understudy/core/cluster';
import { isLoopback } from '@understudy/core/routing';
import type { MiddlewareHandler } from 'hono';

const LOOPBACK_NAMES: ReadonlySet<string> = new Set(['localhost', '127.0.0.1', '[::1]']);

/**
 * If the API listens on a loopback address, rejects requests whose Host header is not a loopback name.
 *
 * In a DNS rebinding attack, a website resolves its own name to 127.0.0.1, so that its scripts can read the API's
 * responses as same-origin. The Host header of such a request still carries the website's name. A request without a
 * Host header is allowed: HTTP/1.0 health checks omit the header, and browsers never do.
 */
export function rejectDnsRebinding(listenHost: string): MiddlewareHandler {
  return async (c, next) => {
    const host = c.req.header('host');
    if (isLoopback(listenHost) && host !== undefined) {
      const name = host.replace(/:\d+$/, '').toLowerCase();
      if (!LOOPBACK_NAMES.has(name) && name !== listenHost)
        throw new UnderstudyError('cross-site', { why: `host ${name}` });
    }
    await next();
  };
}

/**
 * Rejects requests that a page of another website has made, based on the Sec-Fetch-Site and Origin headers. Non-browser
 * clients send neither header and are allowed.
 */
export function rejectCrossSiteRequests(): MiddlewareHandler {
  return async (c, next) => {
    const site = c.req.header('sec-fetch-site');
    if (site !== undefined && site !== 'same-origin' && site !== 'none')
      throw new UnderstudyError('cross-site', { why: `Sec-Fetch-Site ${site}` });
    const origin = c.req.header('origin');
    if (origin !== undefined && parseOriginHost(origin) !== c.req.header('host')?.toLowerCase()) {
      throw new UnderstudyError('cross-site', { why: `Origin ${origin}` });
    }
    await next();
  };
}

function parseOriginHost(origin: string): string | null {
  return URL.canParse(origin) ? new URL(origin).host : null;
}

/** Requires the bearer token. The expected token is read again for each request, because it may have been rotated. */
export function requireToken(tokenSource: { readonly token: string }): MiddlewareHandler {
  return async (c, next) => {
    if (!isBearerToken(c.req.header('authorization'), tokenSource.token)) throw new UnderstudyError('bad-token');
    await next();
  };
}

/** Returns a token that allows only the requests of `understudy status`, and does not reveal the API's token. */
export function deriveStatusToken(token: string): string {
  return createHmac('sha256', token).update('status').digest('hex');
}

/** Like `requireToken`, but also accepts the status token. */
export function requireStatusToken(tokenSource: { readonly token: string }): MiddlewareHandler {
  return (c, next) =>
    isBearerToken(c.req.header('authorization'), deriveStatusToken(tokenSource.token))
      ? next()
      : requireToken(tokenSource)(c, next);
}

/** Returns true if the value of an Authorization header presents `token`. */
export function isBearerToken(authorization: string | undefined, token: string): boolean {
  const presented = /^Bearer (.+)$/i.exec(authorization ?? '')?.[1];
  return presented !== undefined && equalInConstantTime(presented, token);
}

/** Compares digests, so that timing reveals neither the token's length nor the first wrong character. */
function equalInConstantTime(a: string, b: string): boolean {
  return timingSafeEqual(createHash('sha256').update(a).digest(), createHash('sha256').update(b).digest());
}
