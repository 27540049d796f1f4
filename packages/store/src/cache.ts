// The in-memory cache and listener registry that all store implementations share.

import type { MemberId, MemberReport, StoreListener, VersionedState } from '@understudy/core/cluster';
import { notifyListeners } from './listeners.ts';

/** Holds the latest cluster state and each member's latest report, and notifies listeners of updates. */
export class StoreCache {
  readonly #listeners = new Set<StoreListener>();
  readonly #reports = new Map<MemberId, MemberReport>();
  #current: VersionedState | null;

  constructor(versioned: VersionedState | null) {
    this.#current = versioned;
  }

  /** Null until the first state has arrived. */
  get state(): VersionedState | null {
    return this.#current;
  }

  get reportedMemberIds(): Iterable<MemberId> {
    return this.#reports.keys();
  }

  /**
   * Calls the listener with everything that is cached, and then with each update. Returns a function that unsubscribes.
   */
  watch(listener: StoreListener): () => void {
    this.#listeners.add(listener);
    if (this.#current) listener.onState(this.#current);
    for (const report of this.#reports.values()) if (this.#current?.state.members[report.id]) listener.onReport(report);
    return () => this.#listeners.delete(listener);
  }

  /**
   * Caches the state and notifies the listeners, unless its revision is no newer than the cached one. If a listener
   * changes the state again from within its callback, the nested call delivers that newer state to all listeners. The
   * outer call then skips its remaining listeners, so that they do not receive an outdated state.
   */
  applyState(versioned: VersionedState): void {
    if (versioned.revision <= (this.#current?.revision ?? 0)) return;
    this.#current = versioned;
    notifyListeners(this.#listeners, listener => {
      if (this.#current === versioned) listener.onState(versioned);
    });
  }

  applyReport(report: MemberReport): void {
    this.#reports.set(report.id, report);
    notifyListeners(this.#listeners, listener => listener.onReport(report));
  }

  applyUnreadableReport(id: MemberId): void {
    this.#reports.delete(id);
    notifyListeners(this.#listeners, listener => listener.onUnreadableReport?.(id));
  }

  removeReport(id: MemberId): void {
    this.#reports.delete(id);
  }

  /** Removes all listeners. */
  close(): void {
    this.#listeners.clear();
  }
}
