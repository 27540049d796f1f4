// A small cache of administrative connections to one server, so that frequent polling does not start a new backend
// every time.

import { monotonicMs } from '@understudy/os';
import {
  type Connection,
  type ConnectionOptions,
  type Endpoint,
  openConnection,
  type ReusableConnection,
} from './connection.ts';

/**
 * How a caller obtains its connection:
 *
 * - `fresh` opens a new connection, which also proves that the server accepts connections. The server has to start a
 *   backend, which takes 30 ms on systems where mapping memory is slow.
 * - `cached` reuses an idle connection, so a query costs only one round trip.
 */
export type ConnectionCacheMode = 'fresh' | 'cached';

/** A timeout in milliseconds, or a signal for work whose caller judges it by its progress. */
export type TimeLimit = number | AbortSignal;

/**
 * Two idle connections are kept because two periodic queries occasionally run at the same time. A third concurrent
 * query is rare, and can open a new connection.
 */
const MAX_IDLE_CONNECTIONS = 2;
/**
 * If no connection is idle, a caller waits this long for a busy connection to become free. Waiting is usually faster
 * than connecting. Also, a new login to a replica can block on a catalog lock that was replayed from the primary. If
 * that primary has failed, the lock stays until the replica is promoted.
 */
const BUSY_CONNECTION_WAIT_MS = 100;

/** Keeps connections to one server open between uses. Concurrent callers each get their own connection. */
export class ConnectionCache {
  /** The most recently used connection is last. */
  readonly #idle: ReusableConnection[] = [];
  #inUseCount = 0;
  readonly #waiters = new Set<() => void>();

  /**
   * Runs the callback `use` on a connection within the timeout. The connection is cached afterwards, unless the
   * callback failed. Throws the same errors as withConnection. A cached connection may have died unnoticed, in which
   * case the call fails and the caller must retry.
   */
  async use<T>(
    endpoint: Endpoint,
    cacheMode: ConnectionCacheMode,
    limit: TimeLimit,
    use: (connection: Connection) => Promise<T>,
  ): Promise<T> {
    const startMs = monotonicMs();
    const remaining = (): ConnectionOptions =>
      typeof limit === 'number'
        ? { timeoutMs: Math.max(1, Math.round(limit - (monotonicMs() - startMs))) }
        : { timeoutMs: null, signal: limit };
    const cached = cacheMode === 'cached' ? (this.#takeIdle() ?? (await this.#waitForBusyConnection())) : null;
    const connection = cached ?? (await openConnection(endpoint, remaining()));
    this.#inUseCount += 1;
    try {
      const result = await connection.runWithTimeout(remaining(), () => use(connection));
      this.#returnToCache(connection);
      return result;
    } catch (error) {
      connection.close();
      // The cause of this failure has probably broken the idle connections too. Close them, or each would make one
      // later call fail.
      this.closeIdle();
      throw error;
    } finally {
      this.#inUseCount -= 1;
      // A waiter that wakes up without an idle connection opens its own, so the others wait for their turn.
      const waiters = [...this.#waiters];
      for (const wake of this.#idle.length > 0 ? waiters.slice(0, 1) : waiters) wake();
    }
  }

  async #waitForBusyConnection(): Promise<ReusableConnection | null> {
    if (this.#inUseCount === 0) return null;
    await new Promise<void>(resolve => {
      const timer = setTimeout(() => wake(), BUSY_CONNECTION_WAIT_MS);
      const wake = (): void => {
        clearTimeout(timer);
        this.#waiters.delete(wake);
        resolve();
      };
      this.#waiters.add(wake);
    });
    return this.#takeIdle();
  }

  /** True if an idle connection appears to be open. */
  get hasOpenConnection(): boolean {
    return this.#idle.some(connection => !connection.isClosed);
  }

  /** Closes the idle connections. Call it when the server exits or restarts. */
  closeIdle(): void {
    for (const connection of this.#idle.splice(0)) connection.close();
  }

  #takeIdle(): ReusableConnection | null {
    for (;;) {
      const connection = this.#idle.pop();
      if (!connection?.isClosed) return connection ?? null;
    }
  }

  #returnToCache(connection: ReusableConnection): void {
    if (connection.isClosed) return;
    this.#idle.push(connection);
    if (this.#idle.length > MAX_IDLE_CONNECTIONS) this.#idle.shift()?.close();
  }
}
