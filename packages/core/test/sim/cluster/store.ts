// The simulated store, with compare-and-swap, member reports and watches.

import type { ClusterState, MemberId, MemberReport } from '../../../src/cluster/index.ts';
import type { SimWorld } from '../world.ts';
import { STORE_NODE } from './network.ts';

export interface StoredReport {
  readonly report: MemberReport;
  /** Sequence number of the report's arrival at the store. */
  readonly put: number;
}

/** The contents of the store at one instant, as a response carries them. */
export interface StoreSnapshot {
  readonly revision: number;
  readonly state: ClusterState;
  readonly reports: readonly StoredReport[];
}

/**
 * A linearizable store behind an unreliable network. Requests and responses can be lost or delayed, and watch events
 * can also be duplicated.
 */
export class SimStore {
  readonly #world: SimWorld;
  revision = 1;
  state: ClusterState;
  readonly reports = new Map<MemberId, StoredReport>();
  available = true;
  #puts = 0;

  constructor(world: SimWorld, state: ClusterState) {
    this.#world = world;
    this.state = state;
  }

  /** Sends a request. `onResponse` runs only if both the request and the response arrive. */
  request<T>(from: MemberId, execute: () => T, onResponse: (result: T) => void): void {
    const { random, network, events } = this.#world;
    if (!network.canSend(from, STORE_NODE)) return;
    const delay = (): number =>
      (random.chance(0.01) ? random.between(50, 1500) : random.between(0.5, 4)) + network.slowMs;
    events.after(delay(), () => {
      if (!this.available || !network.canSend(from, STORE_NODE)) return;
      const result = execute();
      if (network.canSend(STORE_NODE, from)) events.after(delay(), () => onResponse(result));
    });
  }

  snapshot(): StoreSnapshot {
    return { revision: this.revision, state: this.state, reports: [...this.reports.values()] };
  }

  put(report: MemberReport): StoreSnapshot {
    const stored = { report, put: ++this.#puts };
    this.reports.set(report.id, stored);
    for (const id of this.#world.listeners(report.id)) this.#watch(id, () => this.#world.receiveReport(id, stored));
    return this.snapshot();
  }

  compareAndSwap(by: MemberId, expected: number, next: ClusterState): StoreSnapshot & { readonly swapped: boolean } {
    const swapped = expected === this.revision;
    if (swapped) {
      const before = this.state;
      this.state = next;
      this.revision++;
      this.#world.checks.storeChanged(before, next, by);
      this.#notifyWatchers();
    }
    return { ...this.snapshot(), swapped };
  }

  /** Applies an operator's change to the state. */
  change(f: (state: ClusterState) => ClusterState): void {
    const before = this.state;
    this.state = f(before);
    this.revision++;
    this.#world.checks.storeChanged(before, this.state, 'operator');
    this.#notifyWatchers();
  }

  #notifyWatchers(): void {
    const snapshot = { revision: this.revision, state: this.state };
    for (const id of this.#world.listeners(null))
      this.#watch(id, () => this.#world.receiveState(id, snapshot.revision, snapshot.state));
  }

  #watch(id: MemberId, deliver: () => void): void {
    const { random, network, events } = this.#world;
    if (!network.canSend(STORE_NODE, id) || !this.available || random.chance(0.02)) return;
    const delayMs = (random.chance(0.03) ? random.between(20, 800) : random.between(0.5, 6)) + network.slowMs;
    events.after(delayMs, () => network.canSend(STORE_NODE, id) && deliver());
    if (random.chance(0.02)) events.after(delayMs + random.between(1, 500), deliver);
  }
}
