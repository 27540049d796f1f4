// An in-memory socket pair that connects a pg client to a router session in the same process. Like a real socket, it supports backpressure and does not call back into a writer from within that writer's own call.

import { EventEmitter } from 'node:events';
import { Duplex } from 'node:stream';
import type { ClientSocket } from '@understudy/router/session/client-stream';

/** Consumes a response in place of pg's parser. */
export interface AnswerTaker {
  take(chunk: Buffer): void;
}

const AS_LONG_AS_POSSIBLE_MS = 0x7fff_ffff;

/** The client side of the pair, which pg uses as its socket. */
export class VirtualSocket extends Duplex {
  readonly far: SessionEnd = new SessionEnd(this);
  /** While set, responses go to the interceptor instead of pg's parser. */
  taker: AnswerTaker | null = null;
  /** Keeps the process alive while the client is connected, as a real socket would. */
  #keepAlive: NodeJS.Timeout | null = null;

  constructor() {
    super({ allowHalfOpen: false });
  }

  connect(): this {
    this.#keepAlive = setInterval(() => undefined, AS_LONG_AS_POSSIBLE_MS);
    process.nextTick(() => this.emit('connect'));
    return this;
  }

  setNoDelay(): this {
    return this;
  }

  setKeepAlive(): this {
    return this;
  }

  ref(): this {
    this.#keepAlive?.ref();
    return this;
  }

  unref(): this {
    this.#keepAlive?.unref();
    return this;
  }

  /** Receives bytes from the session. Returns false to signal backpressure. */
  receive(bytes: Buffer): boolean {
    if (this.taker === null) return this.push(bytes);
    this.taker.take(bytes);
    return true;
  }

  override _read(): void {
    this.far.drained();
  }

  override _write(chunk: Buffer, _encoding: string, taken: () => void): void {
    this.far.deliver(chunk, taken);
  }

  override _writev(chunks: { readonly chunk: Buffer }[], taken: () => void): void {
    this.far.deliver(Buffer.concat(chunks.map(({ chunk }) => chunk)), taken);
  }

  override _final(done: () => void): void {
    this.far.closed();
    done();
  }

  override _destroy(error: Error | null, done: (error: Error | null) => void): void {
    if (this.#keepAlive !== null) clearInterval(this.#keepAlive);
    this.far.closed();
    done(error);
  }
}

const nothing = (): void => undefined;

/** The router side of the pair. Only the most recently registered `data` listener receives the client's bytes. */
export class SessionEnd implements ClientSocket {
  readonly #near: VirtualSocket;
  readonly #events: EventEmitter = new EventEmitter();
  #take: (chunk: Buffer) => void = nothing;
  writable = true;
  writableNeedDrain = false;
  #isClosed = false;
  #paused = false;
  #held: { readonly chunk: Buffer; readonly taken: () => void }[] = [];
  /** True while the session is processing bytes from the client. Writes made during that time are deferred, so that a response never arrives before the client's write call returns. */
  #isTaking = false;
  #late: Buffer[] = [];
  /** True while the session is writing to the client. Bytes that the client sends in reaction are queued until that write returns. */
  #isTelling = false;

  constructor(near: VirtualSocket) {
    this.#near = near;
  }

  on(event: 'data', listener: (chunk: Buffer) => void): void;
  on(event: 'close' | 'drain' | 'error', listener: () => void): void;
  on(event: string, listener: (chunk: Buffer) => void): void {
    if (event === 'data') this.#take = listener;
    else this.#events.on(event, listener);
  }

  /** Delivers bytes from the client, and calls `onDelivered` once the session has received them. */
  deliver(chunk: Buffer, taken: () => void = nothing): void {
    if (this.#paused || this.#isTelling || this.#held.length > 0) {
      if (this.#isTelling && this.#held.length === 0) process.nextTick(() => this.#deliverHeld());
      this.#held.push({ chunk, taken });
      return;
    }
    this.#hand(chunk, taken);
  }

  /** Delivers queued chunks in order. The session may pause the socket after any of them. */
  #deliverHeld(): void {
    while (!this.#paused) {
      const next = this.#held.shift();
      if (next === undefined) return;
      this.#hand(next.chunk, next.taken);
    }
  }

  #hand(chunk: Buffer, taken: () => void): void {
    this.#isTaking = true;
    this.#take(chunk);
    this.#isTaking = false;
    taken();
  }

  /** Called when the client is ready to read again. */
  drained(): void {
    if (!this.writableNeedDrain) return;
    this.writableNeedDrain = false;
    this.#events.emit('drain');
  }

  /** Called when the client has ended or destroyed its side. */
  closed(): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    this.writable = false;
    // Emit asynchronously, as a real socket does: the session may be in the middle of writing a response.
    process.nextTick(() => this.#events.emit('close'));
  }

  write(bytes: Buffer): boolean {
    if (!this.#isTaking && this.#late.length === 0) return this.#send(bytes);
    if (this.#late.length === 0) process.nextTick(() => this.#sendLate());
    this.#late.push(bytes);
    return true;
  }

  #sendLate(): void {
    const late = this.#late;
    this.#late = [];
    for (const bytes of late) this.#send(bytes);
  }

  #send(bytes: Buffer): boolean {
    if (this.#near.destroyed) return true;
    this.#isTelling = true;
    try {
      const open = this.#near.receive(bytes);
      this.writableNeedDrain ||= !open;
      return open;
    } finally {
      this.#isTelling = false;
    }
  }

  cork(): void {}

  uncork(): void {}

  isPaused(): boolean {
    return this.#paused;
  }

  pause(): void {
    this.#paused = true;
  }

  resume(): void {
    if (!this.#paused) return;
    this.#paused = false;
    this.#deliverHeld();
  }

  /** Signals end of stream to the client. */
  end(): void {
    this.writable = false;
    process.nextTick(() => {
      if (!this.#near.destroyed) this.#near.push(null);
    });
  }

  destroy(error?: Error): void {
    this.#near.destroy(error);
  }

  /** No-op: the peer is in this process, so it cannot leave the connection half closed. */
  setTimeout(): void {}
}
