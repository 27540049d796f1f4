// The simulated network between the members and the store.

import type { MemberId } from '../../../src/cluster/index.ts';

export const STORE_NODE = 'store';

/** Tracks which directions are cut, and the added latency of the others. The store is a node like any member. */
export class SimNetwork {
  readonly #now: () => number;
  readonly #cut = new Set<string>();
  /** When each direction was last cut or healed. */
  readonly #changedAtMs = new Map<string, number>();
  slowMs = 0;

  constructor(now: () => number) {
    this.#now = now;
  }

  cut(from: MemberId, to: MemberId): void {
    this.#cut.add(`${from}>${to}`);
    this.#changedAtMs.set(`${from}>${to}`, this.#now());
  }

  healAll(): void {
    for (const direction of this.#cut) this.#changedAtMs.set(direction, this.#now());
    this.#cut.clear();
    this.slowMs = 0;
  }

  heal(from: MemberId, to: MemberId): void {
    this.#cut.delete(`${from}>${to}`);
    this.#changedAtMs.set(`${from}>${to}`, this.#now());
  }

  canSend(from: MemberId, to: MemberId): boolean {
    return this.#cut.size === 0 || !this.#cut.has(`${from}>${to}`);
  }

  isConnected(a: MemberId, b: MemberId): boolean {
    return this.canSend(a, b) && this.canSend(b, a);
  }

  /** Returns how long the link between two nodes has been in its current state, whether connected or cut. */
  unchangedMs(a: MemberId, b: MemberId): number {
    const changedAtMs = (from: MemberId, to: MemberId): number =>
      this.#changedAtMs.get(`${from}>${to}`) ?? Number.NEGATIVE_INFINITY;
    return this.#now() - Math.max(changedAtMs(a, b), changedAtMs(b, a));
  }
}
