// The in-memory cache and listener registry that all store implementations share.

import type { MemberId, MemberReport, StoreListener, VersionedState } from '@understudy/core/cluster';
import { tellAll } from './listeners.ts';

/** Holds the latest cluster state and each member's latest report, and notifies listeners of updates. */
export class Heard {
  readonly #listeners = new Set<StoreListener>();
  readonly #reports = new Map<MemberId, MemberReport>();
  #now: VersionedState | null;

  constructor(now: VersionedState | null) {
    this.#now = now;
  }

  /** Null until the first state has arrived. */
  get state(): VersionedState | null {
    return this.#now;
  }

  get reporters(): Iterable<MemberId> {
    return this.#reports.keys();
  }

  /** Calls the listener with everything that is cached, and then with each update. Returns a function that unsubscribes. */
  watch(listener: StoreListener): () => void {
    this.#listeners.add(listener);
    if (this.#now) listener.state(this.#now);
    for (const report of this.#reports.values()) if (this.#now?.state.members[report.id]) listener.report(report);
    return () => this.#listeners.delete(listener);
  }

  /** Caches a newer state and notifies the listeners. If a listener changes the state itself, all listeners have already received the newer one, so the older one is not delivered to the rest. */
  hearState(now: VersionedState): void {
    if (now.revision <= (this.#now?.revision ?? 0)) return;
    this.#now = now;
    tellAll(this.#listeners, listener => {
      if (this.#now === now) listener.state(now);
    });
  }

  hearReport(report: MemberReport): void {
    this.#reports.set(report.id, report);
    tellAll(this.#listeners, listener => listener.report(report));
  }

  forgetReport(id: MemberId): void {
    this.#reports.delete(id);
  }

  /** Removes all listeners. */
  close(): void {
    this.#listeners.clear();
  }
}
