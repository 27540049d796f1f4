// The server's side of SASL OAUTHBEARER (RFC 7628), as PostgreSQL 18 speaks it.

import { ProtocolError } from './frames.ts';

export const OAUTHBEARER = 'OAUTHBEARER';

const SEPARATOR = '\x01';

/**
 * Returns the token in a client's first message, or '' if the client asks where to get one. Throws ProtocolError. Like
 * PostgreSQL, it refuses channel binding and an authorization identity.
 */
export function readBearerToken(message: Buffer): string {
  const [header = '', ...pairs] = message.toString('latin1').split(SEPARATOR);
  const isTerminated = pairs.length > 2 && pairs.splice(-2).join('') === '';
  const [auth, ...others] = pairs.filter(pair => pair.startsWith('auth='));
  const token = /^auth=(?:bearer +([\w.~+/-]+=*))?$/i.exec(auth ?? '');
  const isWellFormed = /^[ny],,$/.test(header) && pairs.every(pair => /^[a-z]+=[ -~\t\r\n]*$/i.test(pair));
  if (!isTerminated || !isWellFormed || token === null || others.length > 0)
    throw new ProtocolError('malformed OAUTHBEARER message');
  return token[1] ?? '';
}

/** Returns the challenge that refuses a token, and tells the client where to get one (section 3.2.2). */
export const encodeBearerRefusal = (discoveryUrl: string, scopes: readonly string[]): Buffer =>
  Buffer.from(
    JSON.stringify({ status: 'invalid_token', 'openid-configuration': discoveryUrl, scope: scopes.join(' ') }),
  );
