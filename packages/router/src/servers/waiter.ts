// An entry in a pool's queue of pending checkouts.

import { performance } from 'node:perf_hooks';
import { queueTimedOut } from '../errors.ts';
import type { ServerConnection } from './server-connection.ts';

/**
 * The kind of connection that a checkout asks for.
 *
 * - `address`: a TCP connection.
 * - `socket`: a Unix socket connection if possible. It is cheaper for both ends, but inet_server_port() and similar functions return null on it, so only lanes use it.
 * - `new`: a TCP connection that has never been used.
 * - `prefer-new`: like `new`, unless the server has no room for another connection.
 */
export type Reach = 'address' | 'socket' | 'new' | 'rather-new';

/** A pending request for a pooled connection, with a timeout. */
export class Waiter {
  /** The pool may relax the mode if it cannot be satisfied. */
  reach: Reach;
  readonly sinceMs: number = performance.now();
  /** Rejects with RouterFailure on timeout, or with the error passed to {@link fail}. */
  readonly connection: Promise<ServerConnection>;
  readonly #timer: NodeJS.Timeout;
  #settle: { readonly resolve: (connection: ServerConnection) => void; readonly reject: (why: Error) => void } | null = null;

  /** @param poolSize Returns the pool's size, for the timeout error message. */
  constructor(reach: Reach, timeoutMs: number, poolSize: () => number) {
    this.reach = reach;
    this.connection = new Promise((resolve, reject) => {
      this.#settle = { resolve, reject };
    });
    this.#timer = setTimeout(() => this.giveUp(queueTimedOut(timeoutMs, poolSize())), timeoutMs);
  }

  /** True once the waiter has been fulfilled or has failed. */
  get isDone(): boolean {
    return this.#settle === null;
  }

  take(connection: ServerConnection): void {
    connection.owner = null;
    this.#end()?.resolve(connection);
  }

  giveUp(why: Error): void {
    this.#end()?.reject(why);
  }

  #end(): { readonly resolve: (connection: ServerConnection) => void; readonly reject: (why: Error) => void } | null {
    const settle = this.#settle;
    this.#settle = null;
    clearTimeout(this.#timer);
    return settle;
  }
}
