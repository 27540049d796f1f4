// The exchanges of the methods `ldap` and `oauth`. Each returns the client's identity, the error for a wrong secret, or
// null if the client has disconnected. They throw ProtocolError, and RouterFailure if there is no verdict.

import type { Socket } from 'node:net';
import { type AccessRule, type LdapOptions, mayLogInAs, type OAuthOptions } from '@understudy/core/cluster';
import { RouterFailure } from '@understudy/router';
import {
  backend,
  encodeBearerRefusal,
  FRAME_HEADER_BYTES,
  frontend,
  OAUTHBEARER,
  ProtocolError,
  readBearerToken,
} from '@understudy/wire';
import type { IdentityProviders } from './identity-providers.ts';
import { authenticationFailedError } from './login-errors.ts';
import { MAX_TOKEN_MESSAGE_BYTES, type PasswordMessageReader } from './password-messages.ts';

interface Client {
  readonly socket: Socket;
  readonly messages: PasswordMessageReader;
  readonly user: string;
  readonly groups: readonly string[];
  readonly providers: IdentityProviders;
}

type Outcome = string | RouterFailure | null;

export async function exchangeLdap(client: Client, ldap: LdapOptions): Promise<Outcome> {
  const password = await askForPassword(client);
  if (typeof password !== 'string') return password;
  const verdict = await client.providers.checkPassword(ldap, client.user, password, client.socket);
  return 'refusal' in verdict ? authenticationFailedError('LDAP', client.user, verdict.refusal) : verdict.identity;
}

export async function exchangeOAuth(client: Client, oauth: OAuthOptions, map: AccessRule['map']): Promise<Outcome> {
  const { socket, messages, user, providers } = client;
  const check = async (token: string): Promise<Outcome> => {
    const verdict = await providers.checkToken(oauth, token);
    if ('identity' in verdict && mayLogInAs(map, verdict.identity, client)) return verdict.identity;
    const why = 'refusal' in verdict ? verdict.refusal : `${verdict.identity} may not log in as this role`;
    return authenticationFailedError('OAuth bearer', user, why);
  };
  if (oauth.token === 'password') {
    const token = await askForPassword(client);
    return typeof token === 'string' ? await check(token) : token;
  }
  const token = await askForBearerToken(client);
  if (token === null) return null;
  const outcome = token === '' ? null : await check(token);
  if (typeof outcome === 'string') return outcome;
  socket.write(backend.encodeAuthenticationSaslContinue(encodeBearerRefusal(oauth.discoveryUrl, oauth.scopes)));
  // Whatever the client answers, the error follows.
  await messages.next().catch(() => null);
  // libpq begins each login without a token, to learn the issuer. That must not get its address banned.
  if (outcome === null) throw authenticationFailedError('OAuth bearer', user, null);
  return outcome;
}

async function askForPassword({ socket, messages }: Client): Promise<Outcome> {
  socket.write(backend.encodeAuthenticationCleartextPassword());
  const body = (await messages.next(MAX_TOKEN_MESSAGE_BYTES))?.subarray(FRAME_HEADER_BYTES);
  if (body === undefined) return null;
  if (body.length === 0 || body.indexOf(0) !== body.length - 1) throw new ProtocolError('invalid password packet size');
  if (body.length > 1) return body.toString('utf8', 0, body.length - 1);
  return new RouterFailure({ severity: 'FATAL', code: '28P01', message: 'empty password returned by client' });
}

async function askForBearerToken({ socket, messages }: Client): Promise<string | null> {
  socket.write(backend.encodeAuthenticationSasl([OAUTHBEARER]));
  const first = await messages.next(MAX_TOKEN_MESSAGE_BYTES);
  if (first === null) return null;
  const { mechanism, data } = frontend.readSaslInitialResponse(first);
  if (mechanism !== OAUTHBEARER) throw new ProtocolError('client selected an invalid SASL authentication mechanism');
  if (data.length > 0) return readBearerToken(data);
  // A client may wait for an empty challenge before it sends its first message (RFC 4422, section 5).
  socket.write(backend.encodeAuthenticationSaslContinue(data));
  const second = await messages.next(MAX_TOKEN_MESSAGE_BYTES);
  return second && readBearerToken(frontend.readSaslResponse(second));
}
