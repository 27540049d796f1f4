// A TCP relay between an application and its database, which holds back one request of a transaction. The relay sees
// the protocol, so it also counts the requests that a driver sends by itself.

import { once } from 'node:events';
import { type AddressInfo, connect, createServer, type Server, type Socket } from 'node:net';
import { FrameScanner } from '@understudy/wire';
import { lostWriteIgnoredError } from '../../packages/router/src/errors.ts';

/** The messages that can begin a request. */
const REQUEST_TYPES = 'QPBDECF';
const BEGIN = /begin|start transaction/i;
const LIMITS = { streamedTypes: new Set<number>(), minStreamedBytes: 0, maxAssembledBytes: 1 << 28 };

const REFUSAL = lostWriteIgnoredError().message;

export const CLOSED = 'closed';

export interface HeldRequest {
  /** The printable start of the request. */
  readonly text: string;
  release(): void;
}

interface Breakpoint {
  remaining: number;
  readonly token: string;
  readonly onHeld: (request: HeldRequest) => void;
}

const toPrintable = (request: string): string =>
  request
    .slice(5)
    .replace(/[^!-~]+/g, ' ')
    .trim()
    .slice(0, 50);

export class Relay {
  /** The errors (`FATAL 57P01`) and closures ({@link CLOSED}) of the connections that were used since `reset`. */
  readonly errors: string[] = [];
  /** The same, with the requests between them. */
  readonly transcript: string[] = [];
  /** The number of requests that the router has refused because they followed a lost write. */
  refusals = 0;
  /** True if a transaction block was open on a connection that has got an error. */
  hasFailedInTransaction = false;
  /** The number of other connections that the server has closed. */
  idleClosures = 0;
  readonly #used = new Set<Socket>();
  readonly #server: Server;
  readonly #connections = new Map<Socket, Socket>();
  /** While the relay is paused, the clients that have connected since. */
  #waiting: Socket[] | null = null;
  readonly #getTargetPort: () => number;
  #breakpoint: Breakpoint | null = null;
  #pausesAtError = false;

  private constructor(getTargetPort: () => number) {
    this.#getTargetPort = getTargetPort;
    this.#server = createServer({ noDelay: true }, client => {
      client.on('error', () => undefined);
      if (this.#waiting === null) this.#relay(client);
      else this.#waiting.push(client);
    });
  }

  /** The target must decline TLS. */
  static async start(getTargetPort: () => number): Promise<Relay> {
    const relay = new Relay(getTargetPort);
    await once(relay.#server.listen(0, '127.0.0.1').unref(), 'listening');
    return relay;
  }

  get port(): number {
    return (this.#server.address() as AddressInfo).port;
  }

  /**
   * Lets `index` requests of transactions pass, and holds the next. Never resolves if the transaction that contains
   * `token` ends before that.
   */
  hold(index: number, token: string): Promise<HeldRequest> {
    return new Promise(onHeld => (this.#breakpoint = { remaining: index, token, onHeld }));
  }

  /** Holds all requests and new connections until `resume`. Responses still pass. */
  pause(): void {
    this.#waiting = [];
    for (const server of this.#connections.values()) server.cork();
  }

  /** Pauses at the next error or closure, before the client can react to it. */
  pauseAtError(): void {
    this.#pausesAtError = true;
  }

  resume(): void {
    for (const server of this.#connections.values()) server.uncork();
    for (const client of this.#waiting ?? []) this.#relay(client);
    this.#waiting = null;
  }

  disconnect(): void {
    for (const client of this.#connections.keys()) client.destroy();
  }

  /** Forgets the errors, the transcript and a request that was to be held. */
  reset(): void {
    this.#breakpoint = null;
    this.errors.length = this.transcript.length = this.idleClosures = this.refusals = 0;
    this.hasFailedInTransaction = false;
    this.#used.clear();
  }

  #recordError(client: Socket, error: string): void {
    if (!this.#used.has(client)) {
      if (error === CLOSED) this.idleClosures++;
      return;
    }
    this.errors.push(error);
    this.transcript.push(`<${error}>`);
    if (this.#pausesAtError) this.pause();
    this.#pausesAtError = false;
  }

  #relay(client: Socket): void {
    const server = connect({ host: '127.0.0.1', port: this.#getTargetPort(), noDelay: true });
    this.#connections.set(client, server);
    /** Null until the login has finished. */
    let status: string | null = null;
    let isAnswered = false;
    let sentToken: string | null = null;
    const onFrame = (type: number, chunk: Buffer, start: number, end: number): void => {
      isAnswered = true;
      if (String.fromCharCode(type) === 'E' && chunk.subarray(start, end).includes(REFUSAL)) this.refusals++;
      this.hasFailedInTransaction ||= String.fromCharCode(type) === 'E' && status !== null && status !== 'I';
      if (String.fromCharCode(type) === 'E')
        this.#recordError(
          client,
          /\0V(\w+)\0C(\w+)/
            .exec(chunk.toString('latin1', start, end))
            ?.slice(1)
            .join(' ') ?? 'ERROR',
        );
      if (String.fromCharCode(type) !== 'Z') return;
      status = String.fromCharCode(chunk[end - 1]!);
      if (status === 'I' && sentToken === this.#breakpoint?.token) this.#breakpoint = null;
    };
    const scanner = new FrameScanner({ onFrame, onFramePart: () => undefined }, LIMITS);
    // The refusal of TLS is a single byte, and no message.
    server.on('data', (chunk: Buffer) => (isAnswered || chunk.length > 1) && scanner.push(chunk));
    server.on('error', () => client.destroy()).pipe(client);

    const onClosed = (): void => void (this.#connections.delete(client) && this.#recordError(client, CLOSED));
    server.on('end', onClosed).on('error', onClosed);

    client.on('close', () => {
      this.#connections.delete(client);
      server.end();
    });
    client.on('data', (chunk: Buffer) => {
      const [breakpoint, text] = [this.#breakpoint, chunk.toString('latin1')];
      const beginsRequest = status !== null && isAnswered && REQUEST_TYPES.includes(text[0]!);
      isAnswered = false;
      this.#used.add(client);
      if (beginsRequest) this.transcript.push(toPrintable(text));
      if (breakpoint !== null && text.includes(breakpoint.token)) sentToken = breakpoint.token;
      const isInTransaction = status !== 'I' || BEGIN.test(text) || sentToken === breakpoint?.token;
      if (breakpoint !== null && beginsRequest && isInTransaction && breakpoint.remaining-- === 0) {
        this.#breakpoint = null;
        server.cork();
        breakpoint.onHeld({ text: toPrintable(text), release: () => server.uncork() });
      }
      server.write(chunk);
    });
  }
}
