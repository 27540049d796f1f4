// Authenticates a client, and obtains the credential with which the proxy then logs in to the servers as that
// client. A SCRAM-SHA-256 exchange reveals the client's ClientKey. For MD5, the stored hash is the credential.

import { timingSafeEqual } from 'node:crypto';
import type { Socket } from 'node:net';
import { TLSSocket } from 'node:tls';
import type { BackendCredential, ClientIdentity, LoginProfile } from '@understudy/router';
import { atEndOfTurn, protocolViolationError, readNextSocketChunk } from '@understudy/router';
import {
  backend,
  computeMd5Response,
  FRAME_HEADER_BYTES,
  FrontendMessageType,
  frontend,
  ProtocolError,
  type ScramSecret,
  ScramServer,
} from '@understudy/wire';
import { takeRandomBytes } from '../random-bytes.ts';
import { type AuthenticationMethod, accessDeniedError, type LoginRequest } from './access-check.ts';
import type { RoleLookupResult } from './verifier-store.ts';

/** No legitimate password message is larger than this. */
const MAX_PASSWORD_MESSAGE_BYTES = 10_000;

export interface AuthenticationResult {
  readonly identity: ClientIdentity;
  readonly login: LoginProfile;
  /** The role's connection limit, or -1 for none. */
  readonly connectionLimit: number;
  /** Bytes received after the last password message. */
  readonly unreadBytes: Buffer;
}

/**
 * Runs the exchange of `method`. Returns `refused` for a wrong password, and null if the client disconnects, as
 * psql does when it has no password yet.
 *
 * @param role Must be known before the first request for a password, which pg_isready takes for readiness.
 * @param certificateBinding Channel binding data for TLS connections, or null to offer no channel binding.
 * @throws RouterFailure on a protocol violation.
 */
export async function authenticateClient(
  { socket, user }: LoginRequest,
  method: AuthenticationMethod,
  role: RoleLookupResult,
  certificateBinding: Buffer | null,
  buffered: Buffer,
): Promise<AuthenticationResult | 'refused' | null> {
  const messages = new PasswordMessageReader(socket, buffered);
  let outcome: ExchangeOutcome = { credential: { kind: 'none' } };
  try {
    // As in PostgreSQL, `md5` uses SCRAM unless the role's password is stored as an MD5 hash.
    if (method === 'md5' && role.md5Hash !== null) outcome = await exchangeMd5(socket, messages, role.md5Hash);
    else if (method !== 'cert')
      outcome = await exchangeScram(
        socket,
        messages,
        role.secret,
        socket instanceof TLSSocket ? certificateBinding : null,
      );
  } catch (error) {
    throw error instanceof ProtocolError ? protocolViolationError(error.message) : error;
  }
  if (outcome === null || outcome === 'refused') return outcome;
  const { exists, login, connectionLimit } = role;
  if (!exists) throw accessDeniedError(`role "${user}" does not exist`);
  // A session usually starts in this turn of the event loop, and its first messages then share the write.
  socket.cork();
  atEndOfTurn(() => socket.uncork());
  if (outcome.lastMessage) socket.write(outcome.lastMessage);
  socket.write(backend.AUTHENTICATION_OK);
  const identity = { user, credential: outcome.credential };
  return { identity, login, connectionLimit, unreadBytes: messages.unreadBytes() };
}

/** `lastMessage` is still to be sent to the client. */
type ExchangeOutcome = { readonly credential: BackendCredential; readonly lastMessage?: Buffer } | 'refused' | null;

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

/** Reads password messages from a client, and rejects all other messages. */
class PasswordMessageReader {
  readonly #socket: Socket;
  #data: Buffer;

  constructor(socket: Socket, buffered: Buffer) {
    this.#socket = socket;
    this.#data = buffered;
  }

  /**
   * Returns the next complete message, or null if the client has disconnected. Throws ProtocolError for any other
   * message type.
   */
  async next(): Promise<Buffer | null> {
    for (;;) {
      const frame = this.#takeMessage();
      if (frame !== null) return frame;
      const chunk = await readNextSocketChunk(this.#socket);
      if (chunk === null) return null;
      this.#data = this.#data.length === 0 ? chunk : Buffer.concat([this.#data, chunk]);
    }
  }

  unreadBytes(): Buffer {
    return this.#data;
  }

  #takeMessage(): Buffer | null {
    if (this.#data.length < FRAME_HEADER_BYTES) return null;
    if (this.#data[0] !== FrontendMessageType.password)
      throw new ProtocolError(`expected SASL response, got message type ${this.#data[0]}`);
    const bytes = 1 + this.#data.readInt32BE(1);
    if (bytes < FRAME_HEADER_BYTES || bytes > MAX_PASSWORD_MESSAGE_BYTES)
      throw new ProtocolError('a password message of impossible length');
    if (this.#data.length < bytes) return null;
    const frame = this.#data.subarray(0, bytes);
    this.#data = this.#data.subarray(bytes);
    return frame;
  }
}
