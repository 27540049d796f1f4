// An in-memory socket pair that connects a pg client to a router session in the same process. Like a real socket, the
// pair supports backpressure, and never delivers a reply before the write call that caused the reply has returned.

import { EventEmitter } from 'node:events';
import { Duplex } from 'node:stream';
import type { ClientSocket } from '@understudy/router';

const MAX_TIMER_MS = 0x7fff_ffff;

/** The client side of the pair, which pg uses as its socket. */
export class VirtualSocket extends Duplex {
  readonly routerSide: RouterSideSocket = new RouterSideSocket(this);
  /** Keeps the process alive while the client is connected, as a real socket would. */
  #keepAlive: NodeJS.Timeout | null = null;

  constructor() {
    super({ allowHalfOpen: false });
  }

  connect(): this {
    this.#keepAlive = setInterval(() => undefined, MAX_TIMER_MS);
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

  override _read(): void {
    this.routerSide.onClientDrain();
  }

  override _write(chunk: Buffer, _encoding: string, onDelivered: () => void): void {
    this.routerSide.deliver(chunk, onDelivered);
  }

  override _writev(chunks: { readonly chunk: Buffer }[], onDelivered: () => void): void {
    this.routerSide.deliver(Buffer.concat(chunks.map(({ chunk }) => chunk)), onDelivered);
  }

  override _final(done: () => void): void {
    this.routerSide.onClientClose();
    done();
  }

  override _destroy(error: Error | null, done: (error: Error | null) => void): void {
    if (this.#keepAlive !== null) clearInterval(this.#keepAlive);
    this.routerSide.onClientClose();
    done(error);
  }
}

const noop = (): void => undefined;

/** The router side of the pair. Only the most recently registered `data` listener receives the client's bytes. */
export class RouterSideSocket implements ClientSocket {
  readonly #clientSide: VirtualSocket;
  readonly #events: EventEmitter = new EventEmitter();
  #dataListener: (chunk: Buffer) => void = noop;
  writable = true;
  writableNeedDrain = false;
  #isClosed = false;
  #paused = false;
  #queuedInput: { readonly chunk: Buffer; readonly onDelivered: () => void }[] = [];
  /**
   * True while the session is processing bytes from the client. Writes made during that time are deferred, so that a
   * response never arrives before the client's write call returns.
   */
  #isDelivering = false;
  #deferredWrites: Buffer[] = [];
  /**
   * True while the session is writing to the client. Bytes that the client sends in reaction are queued until that
   * write returns.
   */
  #isSending = false;

  constructor(clientSide: VirtualSocket) {
    this.#clientSide = clientSide;
  }

  on(event: 'data', listener: (chunk: Buffer) => void): void;
  on(event: 'close' | 'drain' | 'error', listener: () => void): void;
  on(event: string, listener: (chunk: Buffer) => void): void {
    if (event === 'data') this.#dataListener = listener;
    else this.#events.on(event, listener);
  }

  /** Delivers bytes from the client, and calls `onDelivered` once the session has received them. */
  deliver(chunk: Buffer, onDelivered: () => void): void {
    if (this.#paused || this.#isSending || this.#queuedInput.length > 0) {
      if (this.#isSending && this.#queuedInput.length === 0) process.nextTick(() => this.#flushQueuedInput());
      this.#queuedInput.push({ chunk, onDelivered });
      return;
    }
    this.#dispatch(chunk, onDelivered);
  }

  /** Delivers queued chunks in order. The session may pause the socket after any of them. */
  #flushQueuedInput(): void {
    while (!this.#paused) {
      const next = this.#queuedInput.shift();
      if (next === undefined) return;
      this.#dispatch(next.chunk, next.onDelivered);
    }
  }

  #dispatch(chunk: Buffer, onDelivered: () => void): void {
    this.#isDelivering = true;
    this.#dataListener(chunk);
    this.#isDelivering = false;
    onDelivered();
  }

  /** Called when the client is ready to read again. */
  onClientDrain(): void {
    if (!this.writableNeedDrain) return;
    this.writableNeedDrain = false;
    this.#events.emit('drain');
  }

  /** Called when the client has ended or destroyed its side. */
  onClientClose(): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    this.writable = false;
    // Emit asynchronously, as a real socket does: the session may be in the middle of writing a response.
    process.nextTick(() => this.#events.emit('close'));
  }

  write(bytes: Buffer): boolean {
    if (!this.#isDelivering && this.#deferredWrites.length === 0) return this.#send(bytes);
    if (this.#deferredWrites.length === 0) process.nextTick(() => this.#flushDeferredWrites());
    this.#deferredWrites.push(bytes);
    return true;
  }

  #flushDeferredWrites(): void {
    const deferred = this.#deferredWrites;
    this.#deferredWrites = [];
    for (const bytes of deferred) this.#send(bytes);
  }

  #send(bytes: Buffer): boolean {
    if (this.#clientSide.destroyed) return true;
    this.#isSending = true;
    try {
      const canWriteMore = this.#clientSide.push(bytes);
      this.writableNeedDrain ||= !canWriteMore;
      return canWriteMore;
    } finally {
      this.#isSending = false;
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
    this.#flushQueuedInput();
  }

  /** Signals end of stream to the client. */
  end(): void {
    this.writable = false;
    process.nextTick(() => {
      if (!this.#clientSide.destroyed) this.#clientSide.push(null);
    });
  }

  destroy(error?: Error): void {
    this.#clientSide.destroy(error);
  }

  /** No-op: the peer is in this process, so it cannot leave the connection half closed. */
  setTimeout(): void {}
}
