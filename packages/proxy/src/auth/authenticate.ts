// Authenticates a client, and obtains the credential with which the proxy then logs in to the servers as that
// client. A SCRAM-SHA-256 exchange reveals the client's ClientKey. For MD5, the stored hash is the credential. The
// other methods yield none, and the members trust the proxy instead.

import { timingSafeEqual } from 'node:crypto';
import type { Socket } from 'node:net';
import { TLSSocket } from 'node:tls';
import type { AccessRule } from '@understudy/core/cluster';
import type { BackendCredential, ClientIdentity, LoginProfile } from '@understudy/router';
import { atEndOfTurn, protocolViolationError, RouterFailure, wrongPasswordError } from '@understudy/router';
import {
  backend,
  computeMd5Response,
  FRAME_HEADER_BYTES,
  frontend,
  ProtocolError,
  type ScramSecret,
  ScramServer,
} from '@understudy/wire';
import { takeRandomBytes } from '../random-bytes.ts';
import type { AccessDecision, LoginRequest } from './access-check.ts';
import type { IdentityProviders } from './identity-providers.ts';
import { accessDeniedError } from './login-errors.ts';
import { PasswordMessageReader } from './password-messages.ts';
import { exchangeLdap, exchangeOAuth } from './provider-exchanges.ts';
import type { RoleLookupResult } from './verifier-store.ts';

/** How a client has proved who it is. */
export interface LoginProof {
  readonly method: AccessRule['method'];
  /** The role's name, a DN, a token's claim or a certificate's common name. */
  readonly identity: string;
}

export interface AuthenticationResult {
  readonly identity: ClientIdentity;
  readonly proof: LoginProof;
  readonly login: LoginProfile;
  /** The role's connection limit, or -1 for none. */
  readonly connectionLimit: number;
  /** Bytes received after the last password message. */
  readonly unreadBytes: Buffer;
}

export interface AuthenticationInputs {
  readonly access: AccessDecision;
  /** Must be known before the first request for a password, which pg_isready takes for readiness. */
  readonly role: RoleLookupResult;
  /** Channel binding data for TLS connections, or null to offer no channel binding. */
  readonly certificateBinding: Buffer | null;
  readonly providers: IdentityProviders;
}

/**
 * Runs the exchange of the rule's method. Returns the error for a wrong password or token, and null if the client
 * disconnects, as psql does when it has no password yet.
 *
 * @throws RouterFailure if the login fails for another reason, which does not count as a guess.
 */
export async function authenticateClient(
  { socket, user }: LoginRequest,
  { access, role, certificateBinding, providers }: AuthenticationInputs,
  buffered: Buffer,
): Promise<AuthenticationResult | RouterFailure | null> {
  const messages = new PasswordMessageReader(socket, buffered);
  const { rule, groups, certificateName } = access;
  // As in PostgreSQL, `md5` uses SCRAM unless the role's password is stored as an MD5 hash.
  const usesMd5 = role.md5Hash !== null && (rule?.method === 'md5' || role.isFromUsersFile);
  const exchange = async (): Promise<ExchangeOutcome | RouterFailure> => {
    if (rule?.method === 'cert') return { credential: NO_CREDENTIAL, provedName: certificateName! };
    const client = { socket, messages, user, groups, providers };
    if (rule?.ldap) return toOutcome(await exchangeLdap(client, rule.ldap));
    if (rule?.oauth) return toOutcome(await exchangeOAuth(client, rule.oauth, rule.map));
    if (usesMd5) return await exchangeMd5(socket, messages, role.md5Hash);
    return await exchangeScram(socket, messages, role.secret, socket instanceof TLSSocket ? certificateBinding : null);
  };
  const outcome = await exchange().catch((error: Error) =>
    Promise.reject(error instanceof ProtocolError ? protocolViolationError(error.message) : error),
  );
  if (outcome === 'refused') return wrongPasswordError(user);
  if (outcome === null || outcome instanceof RouterFailure) return outcome;
  const { exists, login, connectionLimit } = role;
  if (!exists) throw accessDeniedError(`role "${user}" does not exist`);
  // A session usually starts in this turn of the event loop, and its first messages then share the write.
  socket.cork();
  atEndOfTurn(() => socket.uncork());
  if (outcome.lastMessage) socket.write(outcome.lastMessage);
  socket.write(backend.AUTHENTICATION_OK);
  const { credential, provedName = user } = outcome;
  const method = credential.kind === 'none' ? rule!.method : usesMd5 ? 'md5' : 'scram-sha-256';
  const proof = { method, identity: provedName };
  return { identity: { user, credential }, proof, login, connectionLimit, unreadBytes: messages.unreadBytes() };
}

/** `lastMessage` is still to be sent to the client. `provedName` is absent if the client has proved the role's name. */
type ExchangeOutcome =
  | { readonly credential: BackendCredential; readonly provedName?: string; readonly lastMessage?: Buffer }
  | 'refused'
  | null;

const NO_CREDENTIAL: BackendCredential = { kind: 'none' };

const toOutcome = (result: string | RouterFailure | null): ExchangeOutcome | RouterFailure =>
  typeof result === 'string' ? { credential: NO_CREDENTIAL, provedName: result } : result;

async function exchangeScram(
  socket: Socket,
  messages: PasswordMessageReader,
  secret: ScramSecret,
  channelBinding: Buffer | null,
): Promise<ExchangeOutcome> {
  socket.write(backend.encodeAuthenticationSasl(ScramServer.mechanisms(channelBinding)));
  const clientFirstMessage = await messages.next();
  if (clientFirstMessage === null) return null;
  const scramServer = new ScramServer(secret, takeRandomBytes(18).toString('base64'), channelBinding);
  const { mechanism, data } = frontend.readSaslInitialResponse(clientFirstMessage);
  socket.write(backend.encodeAuthenticationSaslContinue(scramServer.challenge(mechanism, data)));
  const clientFinalMessage = await messages.next();
  if (clientFinalMessage === null) return null;
  const outcome = scramServer.verify(frontend.readSaslResponse(clientFinalMessage));
  if (outcome.kind === 'refused') return 'refused';
  const lastMessage = backend.encodeAuthenticationSaslFinal(outcome.serverFinal);
  return { credential: { kind: 'keys', keys: outcome.keys }, lastMessage };
}

async function exchangeMd5(socket: Socket, messages: PasswordMessageReader, hash: string): Promise<ExchangeOutcome> {
  const salt = takeRandomBytes(4);
  socket.write(backend.encodeAuthenticationMd5(salt));
  const message = await messages.next();
  if (message === null) return null;
  const [response, expected] = [message.subarray(FRAME_HEADER_BYTES), computeMd5Response(hash, salt)];
  const isCorrect = response.length === expected.length && timingSafeEqual(response, expected);
  return isCorrect ? { credential: { kind: 'md5', hash } } : 'refused';
}
