// An entry in a pool's queue of pending checkouts.

import { performance } from 'node:perf_hooks';
import type { BackendConnection } from '../backend/connection.ts';
import { poolQueueTimeoutError } from '../errors.ts';

/**
 * The kind of connection that a checkout asks for.
 *
 * - `tcp`: a TCP connection.
 * - `unix-socket`: a Unix socket connection if possible. Such a connection is cheaper for both ends, but
 *   inet_server_port() and similar functions return null on it, so it is used only for multiplexed reads.
 * - `new`: a TCP connection that has never been used.
 * - `prefer-new`: like `new` if there is room for another connection, otherwise like `tcp`.
 */
export type CheckoutMode = 'tcp' | 'unix-socket' | 'new' | 'prefer-new';

/** A pending request for a pooled connection, with a timeout. */
export class PoolWaiter {
  /** The pool changes `prefer-new` to `tcp` if it cannot open a new connection. */
  mode: CheckoutMode;
  readonly queuedAtMs: number = performance.now();
  /** Rejects with RouterFailure on timeout, or with the error passed to {@link fail}. */
  readonly connection: Promise<BackendConnection>;
  readonly #timer: NodeJS.Timeout;
  #resolvers: {
    readonly resolve: (connection: BackendConnection) => void;
    readonly reject: (error: Error) => void;
  } | null = null;

  /** @param getPoolSize Returns the pool's size, for the timeout error message. */
  constructor(mode: CheckoutMode, timeoutMs: number, getPoolSize: () => number) {
    this.mode = mode;
    this.connection = new Promise((resolve, reject) => {
      this.#resolvers = { resolve, reject };
    });
    this.#timer = setTimeout(() => this.fail(poolQueueTimeoutError(timeoutMs, getPoolSize())), timeoutMs);
  }

  /** True once the waiter has been fulfilled or has failed. */
  get isDone(): boolean {
    return this.#resolvers === null;
  }

  fulfill(connection: BackendConnection): void {
    this.#takeResolvers()?.resolve(connection);
  }

  fail(error: Error): void {
    this.#takeResolvers()?.reject(error);
  }

  #takeResolvers(): {
    readonly resolve: (connection: BackendConnection) => void;
    readonly reject: (error: Error) => void;
  } | null {
    const resolvers = this.#resolvers;
    this.#resolvers = null;
    clearTimeout(this.#timer);
    return resolvers;
  }
}
