// The interface of the store (what Patroni calls the DCS), through which members share the cluster state and their
// reports.

import type { MemberId } from './member.ts';
import type { ClusterState, MemberReport } from './state.ts';

/** The cluster state, with the revision that compare-and-swap checks. */
export interface VersionedState {
  /** Increases with every change of the state. It is 0 before the first change. */
  readonly revision: number;
  readonly state: ClusterState;
}

export type CompareAndSwapResult =
  | { readonly kind: 'done'; readonly current: VersionedState }
  | { readonly kind: 'conflict'; readonly current: VersionedState };

/** Receives updates from `Store.watch`. */
export interface StoreListener {
  /** Called with each newer state. Intermediate states may be skipped, but states never arrive out of order. */
  onState(current: VersionedState): void;
  /** Called with each member's report, including the watcher's own. */
  onReport(report: MemberReport): void;
  /** Called instead of `onReport` if a member's report does not fit the schema. */
  onUnreadableReport?(id: MemberId): void;
}

/**
 * Holds the cluster state and distributes member reports. There are two implementations: a file for one machine, and
 * etcd for several.
 *
 * The asynchronous methods reject if the store is unreachable. If `compareAndSwap` rejects, the change may or may not
 * have taken effect, and the caller finds out from the next state that it receives.
 */
export interface Store {
  /** Returns the newest state (a linearizable read). */
  read(): Promise<VersionedState>;
  /** Replaces the state if it still has `expectedRevision`. The change is durable before the promise resolves. */
  compareAndSwap(expectedRevision: number, next: ClusterState): Promise<CompareAndSwapResult>;
  /** Publishes a member's report and renews its lease. Resolves when the store has the report. */
  publishReport(report: MemberReport): Promise<void>;
  /**
   * Calls the listener with the current state and reports, and then with every change. Returns a function that stops
   * watching.
   */
  watch(listener: StoreListener): () => void;
  close(): Promise<void>;
}
