// Limits the queries that clients cause before they have proved a password. A query cannot be taken back, so clients
// that send a startup message and leave could otherwise pile up work on the servers faster than it is done.

import type { Socket } from 'node:net';

const MAX_RUNNING = 64;

/** Runs lookups in order of arrival. A lookup waits only while its socket is open, which limits the queue. */
export class LookupQueue {
  readonly #waiting = new Set<() => void>();
  #running = 0;

  /** Rejects with the error of `lookup`, or without calling it if the socket closes first. */
  async run<T>(socket: Socket, lookup: () => Promise<T>): Promise<T> {
    if (this.#running < MAX_RUNNING) this.#running += 1;
    else await this.#waitForTurn(socket);
    try {
      return await lookup();
    } finally {
      const [next] = this.#waiting;
      if (next === undefined) this.#running -= 1;
      else next();
    }
  }

  #waitForTurn(socket: Socket): Promise<void> {
    return new Promise((resolve, reject) => {
      const start = (): void => {
        this.#waiting.delete(start);
        socket.off('close', giveUp);
        resolve();
      };
      const giveUp = (): void => {
        this.#waiting.delete(start);
        reject(new Error('the connection was closed while other logins were checked'));
      };
      if (socket.destroyed) return giveUp();
      this.#waiting.add(start);
      socket.once('close', giveUp);
    });
  }
}
