// A TCP relay between an application and its database, which holds back one request of a transaction. The relay sees
// the protocol, so it also counts the requests that a driver sends by itself.

import { once } from 'node:events';
import { type AddressInfo, connect, createServer, type Server, type Socket } from 'node:net';
import { FrameScanner } from '@understudy/wire';

/** The messages that can begin a request. */
const REQUEST_TYPES = 'QPBDECF';
const BEGIN = /begin|start transaction/i;
const LIMITS = { streamedTypes: new Set<number>(), minStreamedBytes: 0, maxAssembledBytes: 1 << 28 };

export interface HeldRequest {
  /** The printable start of the request. */
  readonly text: string;
  release(): void;
  wasRefused(): boolean;
}

interface Breakpoint {
  remaining: number;
  readonly token: string;
  readonly onHeld: (request: HeldRequest) => void;
}

export class Relay {
  readonly #server: Server;
  #breakpoint: Breakpoint | null = null;

  private constructor(getTargetPort: () => number) {
    this.#server = createServer({ noDelay: true }, client =>
      this.#relay(client, connect({ host: '127.0.0.1', port: getTargetPort(), noDelay: true })),
    );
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

  #relay(client: Socket, server: Socket): void {
    /** Null until the login has finished. */
    let status: string | null = null;
    let isAnswered = false;
    let sentToken: string | null = null;
    const onFrame = (type: number, chunk: Buffer, _start: number, end: number): void => {
      isAnswered = true;
      if (String.fromCharCode(type) !== 'Z') return;
      status = String.fromCharCode(chunk[end - 1]!);
      if (status === 'I' && sentToken === this.#breakpoint?.token) this.#breakpoint = null;
    };
    const scanner = new FrameScanner({ onFrame, onFramePart: () => undefined }, LIMITS);
    // The refusal of TLS is a single byte, and no message.
    server.on('data', (chunk: Buffer) => (isAnswered || chunk.length > 1) && scanner.push(chunk));
    server.on('error', () => client.destroy()).pipe(client);

    client.on('error', () => undefined).on('close', () => server.end());
    client.on('data', (chunk: Buffer) => {
      const [breakpoint, text] = [this.#breakpoint, chunk.toString('latin1')];
      const beginsRequest = status !== null && isAnswered && REQUEST_TYPES.includes(text[0]!);
      isAnswered = false;
      if (breakpoint !== null && text.includes(breakpoint.token)) sentToken = breakpoint.token;
      const isInTransaction = status !== 'I' || BEGIN.test(text) || sentToken === breakpoint?.token;
      if (breakpoint !== null && beginsRequest && isInTransaction && breakpoint.remaining-- === 0) {
        this.#breakpoint = null;
        server.cork();
        let wasRefused = false;
        server.once('data', (response: Buffer) => (wasRefused = response.toString('latin1', 0, 1) === 'E'));
        breakpoint.onHeld({
          text: text
            .slice(5)
            .replace(/[^!-~]+/g, ' ')
            .trim()
            .slice(0, 80),
          release: () => server.uncork(),
          wasRefused: () => wasRefused,
        });
      }
      server.write(chunk);
    });
  }
}
