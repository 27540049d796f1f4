// A small cache of administrative connections to one server, so that frequent polling does not start a new backend
// every time.

import { monotonicMs } from '../os/wait.ts';
import { type Connection, type Endpoint, type OpenedConnection, openConnection } from './connection.ts';

/** `fresh` opens a new connection, which also shows that the server accepts connections. The server has to start a process for it, which takes 30 ms on systems where mapping memory is slow. `cached` reuses a cached connection, and costs one round trip. */
export type ConnectionReuse = 'fresh' | 'kept';

/** Occasionally two periodic queries run at the same time. Three or more at once are so rare that the extra ones can open a new connection. */
const MAX_IDLE = 2;
/** How long a caller that finds no idle connection waits for a busy one. Waiting is usually faster than connecting. Also, a new login to a replica can block on a catalog lock that was replayed from the primary. If that primary has failed, the lock stays until the replica is promoted. */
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
      // The cause of this failure has probably broken the idle connections too. Close them, or each would make one later call fail.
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
