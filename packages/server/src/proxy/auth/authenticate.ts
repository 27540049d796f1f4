// Authenticates a client with SCRAM-SHA-256. The exchange reveals the client's SCRAM ClientKey, which the proxy then
// uses to log in to the PostgreSQL servers as that client.

import { randomBytes } from 'node:crypto';
import type { Socket } from 'node:net';
import { TLSSocket } from 'node:tls';
import type { ClientIdentity, LoginProfile } from '@understudy/router';
import { authUnavailableError, protocolViolationError, readNextSocketChunk } from '@understudy/router';
import {
  backend,
  FRAME_HEADER_BYTES,
  FrontendMessageType,
  frontend,
  ProtocolError,
  ScramServer,
} from '@understudy/wire';
import type { ScramVerifierStore } from './verifier-store.ts';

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
 * Runs the SCRAM exchange for `user`. Returns `refused` for a wrong password, and null if the client disconnects, as
 * psql does when it has no password yet.
 *
 * @param certificateBinding Channel binding data for TLS connections, or null to offer no channel binding.
 * @throws RouterFailure on a protocol violation, or if the role's verifier cannot be looked up.
 */
export async function authenticateClient(
  socket: Socket,
  { user, database }: { readonly user: string; readonly database: string },
  verifiers: ScramVerifierStore,
  certificateBinding: Buffer | null,
  buffered: Buffer,
): Promise<AuthenticationResult | 'refused' | null> {
  const messages = new PasswordMessageReader(socket, buffered);
  const channelBinding = socket instanceof TLSSocket ? certificateBinding : null;
  const { secret, connectionLimit, login } = await verifiers.lookup(user, database).catch((error: Error) => {
    throw authUnavailableError(error.message);
  });
  const scramServer = new ScramServer(secret, randomBytes(18).toString('base64'), channelBinding);
  try {
    socket.write(backend.encodeAuthenticationSasl(ScramServer.mechanisms(channelBinding)));
    const clientFirstMessage = await messages.next();
    if (clientFirstMessage === null) return null;
    const { mechanism, data } = frontend.readSaslInitialResponse(clientFirstMessage);
    socket.write(backend.encodeAuthenticationSaslContinue(scramServer.challenge(mechanism, data)));
    const clientFinalMessage = await messages.next();
    if (clientFinalMessage === null) return null;
    const outcome = scramServer.verify(frontend.readSaslResponse(clientFinalMessage));
    if (outcome.kind === 'refused') return 'refused';
    socket.write(
      Buffer.concat([backend.encodeAuthenticationSaslFinal(outcome.serverFinal), backend.AUTHENTICATION_OK]),
    );
    return { identity: { user, keys: outcome.keys }, login, connectionLimit, unreadBytes: messages.unreadBytes() };
  } catch (error) {
    if (error instanceof ProtocolError) throw protocolViolationError(error.message);
    throw error;
  }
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
