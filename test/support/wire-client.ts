// A minimal PostgreSQL protocol client, for tests that need control over individual messages.

import { once } from 'node:events';
import { connect, type Socket } from 'node:net';
import {
  type BackendCancelKey,
  BackendMessageType,
  backend,
  encodeCancelRequest,
  encodeStartupMessage,
  type FrameHandler,
  FrameScanner,
  frontend,
  readErrorFields,
  SCRAM_SHA_256,
  ScramClient,
} from '@understudy/wire';

/** A message from the server: its type letter and its raw bytes, including the header. */
export interface ReceivedMessage {
  readonly type: string;
  readonly frame: Buffer;
}

/** A client that sends exactly the bytes that a test gives it, and exposes every message that it receives. */
export class WireClient implements FrameHandler {
  readonly socket: Socket;
  readonly parameters: Map<string, string> = new Map();
  key: BackendCancelKey | null = null;
  closed = false;
  readonly #scanner = new FrameScanner(this, {
    streamedTypes: new Set(),
    minStreamedBytes: 0,
    maxAssembledBytes: 1 << 28,
  });
  #received: ReceivedMessage[] = [];
  #wake: () => void = () => undefined;

  constructor(socket: Socket) {
    this.socket = socket;
    socket.on('data', chunk => this.#scanner.push(chunk as Buffer));
    socket.on('error', () => undefined);
    socket.on('close', () => {
      this.closed = true;
      this.#wake();
    });
  }

  static async raw(port: number): Promise<WireClient> {
    const socket = connect({ host: '127.0.0.1', port, noDelay: true });
    await once(socket, 'connect');
    return new WireClient(socket);
  }

  /** Connects and logs in with SCRAM; resolves at the first ReadyForQuery. Rejects with the server's error message. */
  static async login(
    port: number,
    user: string,
    password: string,
    extraParameters: Readonly<Record<string, string>> = {},
    minor = 0,
  ): Promise<WireClient> {
    const client = await WireClient.raw(port);
    client.send(
      encodeStartupMessage(new Map(Object.entries({ user, database: 'postgres', ...extraParameters })), minor),
    );
    await client.authenticate(password);
    return client;
  }

  async authenticate(password: string): Promise<void> {
    const scram = new ScramClient({ kind: 'password', password }, 'nonce-of-the-test-client');
    for (;;) {
      const { type, frame } = await this.next();
      if (type === 'E') throw new Error(readErrorFields(frame).message);
      if (type === 'S') {
        const { name, value } = backend.readParameterStatus(frame);
        this.parameters.set(name, value);
      }
      if (type === 'K') this.key = backend.readBackendKeyData(frame);
      if (type === 'Z') return;
      if (type !== 'R') continue;
      const request = backend.readAuthentication(frame);
      if (request.kind === 'sasl')
        this.send(frontend.encodeSaslInitialResponse(SCRAM_SHA_256, scram.clientFirstMessage()));
      if (request.kind === 'saslContinue') this.send(frontend.encodeSaslResponse(scram.respond(request.data)));
      if (request.kind === 'saslFinal') scram.finish(request.data);
    }
  }

  onFrame(type: number, chunk: Buffer, start: number, end: number): void {
    this.#received.push({ type: String.fromCharCode(type), frame: chunk.subarray(start, end) });
    this.#wake();
  }

  onFramePart(): void {
    throw new Error('nothing is streamed here');
  }

  send(...parts: readonly Buffer[]): void {
    this.socket.write(Buffer.concat(parts));
  }

  /** Returns the next message. Rejects if the connection closes first, or after 20 seconds. */
  async next(): Promise<ReceivedMessage> {
    const deadline = performance.now() + 20_000;
    for (;;) {
      const first = this.#received.shift();
      if (first !== undefined) return first;
      if (this.closed) throw new Error('the connection was closed');
      const remainingMs = deadline - performance.now();
      if (remainingMs <= 0) throw new Error('no message came');
      await new Promise<void>(resolve => {
        const timer = setTimeout(resolve, remainingMs);
        this.#wake = () => {
          clearTimeout(timer);
          resolve();
        };
      });
    }
  }

  /** Returns all messages up to and including the `count`th ReadyForQuery. */
  async untilReady(count = 1): Promise<ReceivedMessage[]> {
    const all: ReceivedMessage[] = [];
    for (let ready = 0; ready < count;) {
      const message = await this.next();
      all.push(message);
      if (message.type === 'Z') ready += 1;
    }
    return all;
  }

  /** Returns all messages up to and including the next one of this type. */
  async until(type: string): Promise<ReceivedMessage[]> {
    const all: ReceivedMessage[] = [];
    for (;;) {
      const message = await this.next();
      all.push(message);
      if (message.type === type) return all;
    }
  }

  /** The type letters of the messages that have arrived but have not been consumed. */
  get pending(): string {
    return this.#received.map(m => m.type).join('');
  }

  /** Sends a cancel request for this client, and resolves when the server has processed it. */
  async cancel(key: BackendCancelKey | null = this.key): Promise<void> {
    if (key === null) throw new Error('no key');
    const { socket } = await WireClient.raw(this.socket.remotePort!);
    socket.write(encodeCancelRequest(key));
    await once(socket, 'close');
  }

  async end(): Promise<void> {
    if (this.closed) return;
    this.send(frontend.TERMINATE);
    this.socket.end();
    await once(this.socket, 'close');
  }
}

/**
 * Formats a message so that responses from two servers can be compared. Details that naturally differ between the
 * servers of one cluster are left out.
 */
export function formatWireMessage({ type, frame }: ReceivedMessage): string {
  switch (type.charCodeAt(0)) {
    case BackendMessageType.errorResponse:
    case BackendMessageType.noticeResponse: {
      const { severity, code, message } = readErrorFields(frame);
      return `${type} ${severity} ${code} ${message}`;
    }
    case BackendMessageType.parameterStatus: {
      const { name, value } = backend.readParameterStatus(frame);
      return `S ${name}=${value}`;
    }
    case BackendMessageType.rowDescription:
      // Keep only the column count, because table OIDs differ when a table is created twice.
      return `T ${frame.readUInt16BE(5)}`;
    default:
      return `${type} ${frame.toString('latin1', 5)}`;
  }
}
