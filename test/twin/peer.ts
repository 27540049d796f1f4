// A minimal protocol client for the differential test.

import { once } from 'node:events';
import { connect, type Socket } from 'node:net';
import { Backend, backend, type FrameHandler, FrameScanner, frontend, SCRAM_SHA_256, ScramClient, startupMessage } from '@understudy/wire';

/** The address and credentials of one side of the test. */
export interface Door {
  readonly port: number;
  readonly database: string;
  passwordOf(user: string): string;
}

/** A response that takes longer than this is treated as missing. */
const ANSWER_MS = 10_000;

/** A client of one side. It sends exactly the bytes it is given and records every message it receives. */
export class Peer implements FrameHandler {
  readonly #socket: Socket;
  readonly #scanner: FrameScanner = new FrameScanner(this, { streamed: new Set(), streamedFromBytes: 0, maxAssembledBytes: 1 << 28 });
  #frames: Buffer[] = [];
  #notifications: Buffer[] = [];
  #ready = 0;
  #asked = false;
  #wanted: 'login' | 'data' | number = 'login';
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
  static async login(door: Door, user: string, settings: Readonly<Record<string, string>>): Promise<{ peer: Peer; frames: Buffer[] }> {
    const socket = connect({ host: '127.0.0.1', port: door.port, noDelay: true });
    await once(socket, 'connect');
    const peer = new Peer(socket);
    const scram = new ScramClient({ kind: 'password', password: door.passwordOf(user) }, 'nonce-of-the-twin-client');
    socket.write(startupMessage(new Map(Object.entries({ user, database: door.database, ...settings }))));
    const told: Buffer[] = [];
    for (;;) {
      const frames = await peer.#until('login');
      for (const frame of frames) {
        if (frame[0] !== Backend.authentication) {
          if (frame[0] !== Backend.backendKeyData) told.push(frame);
          continue;
        }
        const request = backend.readAuthentication(frame);
        if (request.kind === 'sasl') socket.write(frontend.saslInitialResponse(SCRAM_SHA_256, scram.first()));
        if (request.kind === 'saslContinue') socket.write(frontend.saslResponse(scram.respond(request.data)));
      }
      if (peer.closed || frames.at(-1)?.[0] === Backend.readyForQuery) return { peer, frames: told };
    }
  }

  onFrame(type: number, chunk: Buffer, start: number, end: number): void {
    const frame = chunk.subarray(start, end);
    if (type === Backend.notificationResponse) {
      this.#notifications.push(frame);
      return;
    }
    if (type === Backend.backendKeyData) this.processId = backend.readBackendKeyData(frame).processId;
    this.#frames.push(frame);
    if (type === Backend.readyForQuery) this.#ready += 1;
    if (type === Backend.copyInResponse) this.#asked = true;
    if (this.#isDone(type)) this.#done();
  }

  onPart(): void {
    throw new Error('nothing is streamed here');
  }

  /** Sends the groups in order, each after the server has requested COPY data or rejected the previous one. Resolves with the responses once `ready` ReadyForQuery messages have arrived. */
  async say(groups: readonly Buffer[], ready: number): Promise<Buffer[]> {
    const all: Buffer[] = [];
    this.#ready = 0;
    for (const [i, group] of groups.entries()) {
      this.#asked = false;
      this.#socket.write(group);
      all.push(...(await this.#until(i < groups.length - 1 ? 'data' : ready)));
    }
    return all;
  }

  /** Returns and clears the notifications received since the last call. */
  takeNotifications(): Buffer[] {
    const taken = this.#notifications;
    this.#notifications = [];
    return taken;
  }

  get notified(): number {
    return this.#notifications.length;
  }

  leave(): void {
    if (!this.closed) this.#socket.end(frontend.TERMINATE);
  }

  #isDone(last: number): boolean {
    switch (this.#wanted) {
      case 'login':
        return last === Backend.authentication ? this.#frames.at(-1)!.readInt32BE(5) !== 0 : last === Backend.readyForQuery;
      case 'data':
        return this.#asked || this.#ready > 0;
      default:
        return this.#ready >= this.#wanted;
    }
  }

  async #until(wanted: 'login' | 'data' | number): Promise<Buffer[]> {
    this.#wanted = wanted;
    const isThere = wanted === 'data' ? this.#asked || this.#ready > 0 : wanted !== 'login' && this.#ready >= wanted;
    if (!isThere && !this.closed) {
      await new Promise<void>(resolve => {
        const timer = setTimeout(() => {
          this.#frames.push(NO_ANSWER);
          this.#socket.destroy();
        }, ANSWER_MS);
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
const NO_ANSWER = Buffer.from('?\0\0\0\u0004');
