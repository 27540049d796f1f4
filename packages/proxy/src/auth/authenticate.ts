// Authenticates a client, and obtains the credential with which the proxy then logs in to the servers as that
// client. A SCRAM-SHA-256 exchange reveals the client's ClientKey. For MD5, the stored hash is the credential.

import { randomBytes, timingSafeEqual } from 'node:crypto';
import type { Socket } from 'node:net';
import { TLSSocket } from 'node:tls';
import type { BackendCredential, ClientIdentity, LoginProfile } from '@understudy/router';
import { protocolViolationError, readNextSocketChunk } from '@understudy/router';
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
  if (method === 'cert' && !role.exists) throw accessDeniedError(`role "${user}" does not exist`);
  const exchange = async (): Promise<ExchangeOutcome> => {
    if (method === 'cert') return { kind: 'none' };
    // As in PostgreSQL, `md5` uses SCRAM unless the role's password is stored as an MD5 hash.
    if (method === 'md5' && role.md5Hash !== null) return await exchangeMd5(socket, messages, role.md5Hash);
    return await exchangeScram(socket, messages, role.secret, socket instanceof TLSSocket ? certificateBinding : null);
  };
  const credential = await exchange().catch((error: unknown) => {
    throw error instanceof ProtocolError ? protocolViolationError(error.message) : error;
  });
  if (credential === null || credential === 'refused') return credential;
  socket.write(backend.AUTHENTICATION_OK);
  const { login, connectionLimit } = role;
  return { identity: { user, credential }, login, connectionLimit, unreadBytes: messages.unreadBytes() };
}

type ExchangeOutcome = BackendCredential | 'refused' | null;

async function exchangeScram(
  socket: Socket,
  messages: PasswordMessageReader,
  secret: ScramSecret,
  channelBinding: Buffer | null,
): Promise<ExchangeOutcome> {
  const scramServer = new ScramServer(secret, randomBytes(18).toString('base64'), channelBinding);
  socket.write(backend.encodeAuthenticationSasl(ScramServer.mechanisms(channelBinding)));
  const clientFirstMessage = await messages.next();
  if (clientFirstMessage === null) return null;
  const { mechanism, data } = frontend.readSaslInitialResponse(clientFirstMessage);
  socket.write(backend.encodeAuthenticationSaslContinue(scramServer.challenge(mechanism, data)));
  const clientFinalMessage = await messages.next();
  if (clientFinalMessage === null) return null;
  const outcome = scramServer.verify(frontend.readSaslResponse(clientFinalMessage));
  if (outcome.kind === 'refused') return 'refused';
  socket.write(backend.encodeAuthenticationSaslFinal(outcome.serverFinal));
  return { kind: 'keys', keys: outcome.keys };
}

async function exchangeMd5(socket: Socket, messages: PasswordMessageReader, hash: string): Promise<ExchangeOutcome> {
  const salt = randomBytes(4);
  socket.write(backend.encodeAuthenticationMd5(salt));
  const message = await messages.next();
  if (message === null) return null;
  const [response, expected] = [message.subarray(FRAME_HEADER_BYTES), computeMd5Response(hash, salt)];
  return response.length === expected.length && timingSafeEqual(response, expected) ? { kind: 'md5', hash } : 'refused';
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
      this.#data = Buffer.concat([this.#data, chunk]);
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
