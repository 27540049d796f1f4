// A first-in, first-out queue of requests for a connection, each with a timeout.

import { performance } from 'node:perf_hooks';
import { Deque } from '../backend/deque.ts';

/** A request that waits for a `Result`. */
export class Waiter<Result, Criteria> {
  readonly criteria: Criteria;
  readonly queuedAtMs: number = performance.now();
  readonly result: Promise<Result>;
  readonly #timer: NodeJS.Timeout;
  #resolvers: { readonly resolve: (result: Result) => void; readonly reject: (error: Error) => void } | null = null;

  constructor(criteria: Criteria, timeoutMs: number, onTimeout: () => void) {
    this.criteria = criteria;
    this.result = new Promise((resolve, reject) => {
      this.#resolvers = { resolve, reject };
    });
    this.#timer = setTimeout(onTimeout, timeoutMs);
  }

  get isDone(): boolean {
    return this.#resolvers === null;
  }

  /** Resolves or rejects `result`. Only the first call has an effect. */
  settle(outcome: Result | Error): void {
    clearTimeout(this.#timer);
    if (outcome instanceof Error) this.#resolvers?.reject(outcome);
    else this.#resolvers?.resolve(outcome);
    this.#resolvers = null;
  }
}

/** Only the queue assigns its fields. */
export class WaitQueue<Entry extends { readonly queuedAtMs: number }> {
  /** May contain removed entries, but never as the first. */
  readonly #order = new Deque<Entry>();
  readonly #entries = new Set<Entry>();
  #servedAtMs = 0;
  /** When a connection that this queue's clients had was last given up. It is kept only while clients wait. */
  releasedAtMs = 0;
  size = 0;
  first: Entry | undefined;

  /** See `ConnectionDemand.unservedMs`. Returns 0 if the queue is empty. */
  getUnservedMs(nowMs: number): number {
    return nowMs - Math.max(this.first?.queuedAtMs ?? nowMs, this.#servedAtMs);
  }

  add(entry: Entry, place: 'first' | 'last'): void {
    this.#entries.add(entry);
    if (place === 'first') this.#order.unshiftAll([entry]);
    else this.#order.push(entry);
    this.#update();
  }

  /** Removes the first entry because it is being served. */
  advance(): void {
    this.#servedAtMs = performance.now();
    this.remove(this.first!);
  }

  recordRelease(): void {
    if (this.size > 0) this.releasedAtMs = performance.now();
  }

  remove(entry: Entry): void {
    this.#entries.delete(entry);
    this.#update();
  }

  clear(): Entry[] {
    const entries = this.#order.clear();
    this.#entries.clear();
    this.#update();
    return entries;
  }

  #update(): void {
    this.size = this.#entries.size;
    while ((this.first = this.#order.head) !== undefined && !this.#entries.has(this.first)) this.#order.shift();
  }
}
