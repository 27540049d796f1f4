// The queue of a session's requests that have not been sent yet. Its size in bytes drives backpressure on the client.

import type { ClientUnit } from './client-unit.ts';
import { Deque } from '../servers/deque.ts';

/** Unsent requests in order, with the bytes that they occupy in the router. Messages already sent to a backend are not counted. */
export class UnitQueue {
  readonly #units = new Deque<ClientUnit>();
  #bytes = 0;

  get size(): number {
    return this.#units.size;
  }

  get bytes(): number {
    return this.#bytes;
  }

  get head(): ClientUnit | undefined {
    return this.#units.peek();
  }

  get last(): ClientUnit | undefined {
    return this.#units.last();
  }

  [Symbol.iterator](): Iterator<ClientUnit> {
    return this.#units[Symbol.iterator]();
  }

  /** Adds a new request, or accounts for further messages of the last one. */
  put(unit: ClientUnit): void {
    if (this.#units.last() !== unit) this.#units.push(unit);
    this.#count(unit, unit.bytes);
  }

  /** Records that everything received of the request was sent or responded to. A complete request leaves the queue. */
  served(unit: ClientUnit): void {
    this.#count(unit, 0);
    if (unit.complete && this.#units.peek() === unit) this.#units.shift();
  }

  /** Puts requests back at the front of the queue for a retry. */
  putBack(units: readonly ClientUnit[]): void {
    for (const unit of units) {
      unit.sent = 0;
      this.#count(unit, unit.bytes);
    }
    this.#units.unshiftAll(units);
  }

  #count(unit: ClientUnit, bytes: number): void {
    this.#bytes += bytes - unit.waitingBytes;
    unit.waitingBytes = bytes;
  }
}
