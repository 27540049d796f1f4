// A small cache of administrative connections to one server, so that frequent polling does not start a new backend
// every time.

import { monotonicMs } from '../os/wait.ts';
import { type Connection, type Endpoint, type OpenedConnection, openConnection } from './connection.ts';

/**
 * `fresh` opens a new connection, which also proves that the server accepts connections. It costs the server a process
 * (30 ms where mapping memory is slow). `kept` reuses a cached connection, and costs one round trip.
 */
export type ConnectionReuse = 'fresh' | 'kept';

/** Periodic queries occasionally overlap in pairs. More overlap is rare enough to pay for a new connection. */
const MAX_IDLE = 2;
/**
 * How long a caller that finds no idle connection waits for a busy one. Waiting is usually faster than connecting. A
 * new login can also block on a catalog lock, and after the loss of a primary only a promotion releases that lock.
 */
const RELEASE_WAIT_MS = 100;

/** Keeps connections to one server open between uses. Concurrent uses get one connection each. */
export class ConnectionCache {
  /** The most recently used connection is last. */
  readonly #idle: OpenedConnection[] = [];
  #inUse = 0;
  readonly #waiting = new Set<() => void>();

  /**
   * Runs `use` on a connection within the timeout, and caches the connection unless the use failed. Throws the same
   * errors as withConnection. A cached connection may have died unnoticed, in which case the use fails and the caller
   * must retry.
   */
  async use<T>(
    endpoint: Endpoint,
    reuse: ConnectionReuse,
    timeoutMs: number,
    use: (connection: Connection) => Promise<T>,
  ): Promise<T> {
    const end = monotonicMs() + timeoutMs;
    const cached = reuse === 'kept' ? (this.#take() ?? (await this.#waitForRelease())) : null;
    const connection = cached ?? (await openConnection(endpoint, { timeoutMs }));
    this.#inUse += 1;
    try {
      const result = await connection.runWithTimeout({ timeoutMs: Math.max(1, end - monotonicMs()) }, () =>
        use(connection),
      );
      this.#release(connection);
      return result;
    } catch (error) {
      connection.close();
      // Whatever broke this connection has broken the idle ones too, and each would fail one later caller.
      this.closeAll();
      throw error;
    } finally {
      this.#inUse -= 1;
      for (const wake of this.#waiting) wake();
    }
  }

  async #waitForRelease(): Promise<OpenedConnection | null> {
    if (this.#inUse === 0) return null;
    await new Promise<void>(resolve => {
      const timer = setTimeout(() => wake(), RELEASE_WAIT_MS);
      const wake = (): void => {
        clearTimeout(timer);
        this.#waiting.delete(wake);
        resolve();
      };
      this.#waiting.add(wake);
    });
    return this.#take();
  }

  /** True if an idle connection appears to be open. */
  get isOpen(): boolean {
    return this.#idle.some(connection => !connection.isClosed);
  }

  /** Closes the idle connections. Call it when the server exits or restarts. */
  closeAll(): void {
    for (const connection of this.#idle.splice(0)) connection.close();
  }

  #take(): OpenedConnection | null {
    for (;;) {
      const connection = this.#idle.pop();
      if (!connection?.isClosed) return connection ?? null;
    }
  }

  #release(connection: OpenedConnection): void {
    if (connection.isClosed) return;
    this.#idle.push(connection);
    if (this.#idle.length > MAX_IDLE) this.#idle.shift()?.close();
  }
}
