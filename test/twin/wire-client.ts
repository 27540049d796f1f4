// A minimal protocol client for the differential test.

import { once } from 'node:events';
import { connect, type Socket } from 'node:net';
import { setImmediate as nextTurn } from 'node:timers/promises';
import {
  BackendMessageType,
  backend,
  encodeStartupMessage,
  type FrameHandler,
  FrameScanner,
  frontend,
  SCRAM_SHA_256,
  ScramClient,
} from '@understudy/wire';

/** The address and credentials of one side of the test. */
export interface TwinEndpoint {
  readonly port: number;
  readonly database: string;
  passwordOf(user: string): string;
}

/** A response that takes longer than this is treated as missing. */
const RESPONSE_TIMEOUT_MS = 10_000;

/** A step of the login, a request for COPY data, a number of ReadyForQuery messages, or a test of the messages. */
type WaitCondition = 'login' | 'data' | number | ((frames: readonly Buffer[]) => boolean);

/** A client of one side. It sends exactly the bytes it is given and records every message it receives. */
export class WireClient implements FrameHandler {
  readonly #socket: Socket;
  readonly #scanner: FrameScanner = new FrameScanner(this, {
    streamedTypes: new Set(),
    minStreamedBytes: 0,
    maxAssembledBytes: 1 << 28,
  });
  #frames: Buffer[] = [];
  #notifications: Buffer[] = [];
  #ready = 0;
  #copyInStarted = false;
  #waitingFor: WaitCondition = 'login';
  #done: () => void = () => undefined;
  /** The process ID from BackendKeyData, used to identify the sender of a notification. */
  processId = 0;
  closed = false;

  private constructor(socket: Socket) {
    this.#socket = socket;
    socket.on('data', chunk => this.#scanner.push(chunk as Buffer));
    socket.on('error', () => undefined);
    socket.on('close', () => {
      this.closed = true;
      this.#done();
    });
  }

  /** Logs in. Resolves with the client and the messages received until it was ready or rejected. */
  static async login(
    endpoint: TwinEndpoint,
    user: string,
    settings: Readonly<Record<string, string>>,
  ): Promise<{ peer: WireClient; frames: Buffer[] }> {
    const socket = connect({ host: '127.0.0.1', port: endpoint.port, noDelay: true });
    await once(socket, 'connect');
    const peer = new WireClient(socket);
    const scram = new ScramClient(
      { kind: 'password', password: endpoint.passwordOf(user) },
      'nonce-of-the-twin-client',
    );
    socket.write(encodeStartupMessage(new Map(Object.entries({ user, database: endpoint.database, ...settings }))));
    const received: Buffer[] = [];
    for (;;) {
      const frames = await peer.#until('login');
      for (const frame of frames) {
        if (frame[0] !== BackendMessageType.authentication) {
          if (frame[0] !== BackendMessageType.backendKeyData) received.push(frame);
          continue;
        }
        const request = backend.readAuthentication(frame);
        if (request.kind === 'sasl')
          socket.write(frontend.encodeSaslInitialResponse(SCRAM_SHA_256, scram.clientFirstMessage()));
        if (request.kind === 'saslContinue') socket.write(frontend.encodeSaslResponse(scram.respond(request.data)));
      }
      if (peer.closed || frames.at(-1)?.[0] === BackendMessageType.readyForQuery) return { peer, frames: received };
    }
  }

  onFrame(type: number, chunk: Buffer, start: number, end: number): void {
    const frame = chunk.subarray(start, end);
    if (type === BackendMessageType.notificationResponse) {
      this.#notifications.push(frame);
      return;
    }
    if (type === BackendMessageType.backendKeyData) this.processId = backend.readBackendKeyData(frame).processId;
    this.#frames.push(frame);
    if (type === BackendMessageType.readyForQuery) this.#ready += 1;
    if (type === BackendMessageType.copyInResponse) this.#copyInStarted = true;
    if (this.#isDone(type)) this.#done();
  }

  onFramePart(): void {
    throw new Error('nothing is streamed here');
  }

  /**
   * Sends the groups in order, each after the server has requested COPY data or answered the previous one. Resolves
   * with the responses once `ready` ReadyForQuery messages have arrived.
   */
  async send(groups: readonly Buffer[], ready: number): Promise<Buffer[]> {
    const all: Buffer[] = [];
    this.#ready = 0;
    for (const [i, group] of groups.entries()) {
      this.#copyInStarted = false;
      this.#socket.write(group);
      const isFlushed = group.subarray(-frontend.FLUSH.length).equals(frontend.FLUSH);
      all.push(...(await this.#until(i === groups.length - 1 ? ready : isFlushed ? hasResult : 'data')));
    }
    return all;
  }

  /** Writes each chunk separately. Resolves with the responses once they satisfy `isAnswered`. */
  async sendChunks(
    chunks: readonly Buffer[],
    isAnswered: (frames: readonly Buffer[]) => boolean,
    timeoutMs: number,
  ): Promise<Buffer[]> {
    for (const [i, chunk] of chunks.entries()) {
      if (i > 0) await nextTurn();
      this.#socket.write(chunk);
    }
    return this.#until(isAnswered, timeoutMs);
  }

  /** Returns and clears the notifications received since the last call. */
  takeNotifications(): Buffer[] {
    const taken = this.#notifications;
    this.#notifications = [];
    return taken;
  }

  get notificationCount(): number {
    return this.#notifications.length;
  }

  disconnect(): void {
    if (!this.closed) this.#socket.end(frontend.TERMINATE);
  }

  #isDone(last: number): boolean {
    switch (this.#waitingFor) {
      case 'login':
        return last === BackendMessageType.authentication
          ? this.#frames.at(-1)!.readInt32BE(5) !== 0
          : last === BackendMessageType.readyForQuery;
      case 'data':
        return this.#copyInStarted || this.#ready > 0;
      default:
        return typeof this.#waitingFor === 'number' ? this.#ready >= this.#waitingFor : this.#waitingFor(this.#frames);
    }
  }

  async #until(waitingFor: WaitCondition, timeoutMs = RESPONSE_TIMEOUT_MS): Promise<Buffer[]> {
    this.#waitingFor = waitingFor;
    const hasArrived = waitingFor !== 'login' && this.#isDone(0);
    if (!hasArrived && !this.closed) {
      await new Promise<void>(resolve => {
        const timer = setTimeout(() => {
          this.#frames.push(TIMED_OUT);
          this.#socket.destroy();
        }, timeoutMs);
        this.#done = () => {
          clearTimeout(timer);
          resolve();
        };
      });
    }
    const frames = this.#frames;
    this.#frames = [];
    if (this.closed) frames.push(CLOSED);
    return frames;
  }
}

/** Synthetic messages whose types do not exist in the protocol. */
const CLOSED = Buffer.from('!\0\0\0\u0004');
const TIMED_OUT = Buffer.from('?\0\0\0\u0004');

const hasResult = (frames: readonly Buffer[]): boolean =>
  frames.some(([type]) => type === BackendMessageType.commandComplete || type === BackendMessageType.errorResponse);
