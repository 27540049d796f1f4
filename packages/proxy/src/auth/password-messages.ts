// Reads the messages with which a client answers the requests for its password.

import type { Socket } from 'node:net';
import { readNextSocketChunk } from '@understudy/router';
import { FRAME_HEADER_BYTES, FrontendMessageType, ProtocolError } from '@understudy/wire';

/** No legitimate message of SCRAM or MD5 is larger than this. */
const MAX_PASSWORD_MESSAGE_BYTES = 10_000;
/** The size of a message with a token or a password in clear text (PG_MAX_AUTH_TOKEN_LENGTH, and the type). */
export const MAX_TOKEN_MESSAGE_BYTES = 65_536;

/** Reads password messages from a client, and rejects all other messages. */
export class PasswordMessageReader {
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
  async next(maxBytes: number = MAX_PASSWORD_MESSAGE_BYTES): Promise<Buffer | null> {
    for (;;) {
      const frame = this.#takeMessage(maxBytes);
      if (frame !== null) return frame;
      const chunk = await readNextSocketChunk(this.#socket);
      if (chunk === null) return null;
      this.#data = this.#data.length === 0 ? chunk : Buffer.concat([this.#data, chunk]);
    }
  }

  unreadBytes(): Buffer {
    return this.#data;
  }

  #takeMessage(maxBytes: number): Buffer | null {
    if (this.#data.length < FRAME_HEADER_BYTES) return null;
    if (this.#data[0] !== FrontendMessageType.password)
      throw new ProtocolError(`expected SASL response, got message type ${this.#data[0]}`);
    const bytes = 1 + this.#data.readInt32BE(1);
    if (bytes < FRAME_HEADER_BYTES || bytes > maxBytes)
      throw new ProtocolError('a password message of impossible length');
    if (this.#data.length < bytes) return null;
    const frame = this.#data.subarray(0, bytes);
    this.#data = this.#data.subarray(bytes);
    return frame;
  }
}
