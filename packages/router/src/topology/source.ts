// The interfaces through which the router receives its topology and reports events.

import type { Topology } from '@understudy/core/routing';

/**
 * Provides the current topology: which server is the primary and which are replicas. Each change replaces the whole
 * value.
 */
export interface TopologySource {
  current(): Topology;
  /** Calls the listener after each change, until the returned function is called. */
  subscribe(listener: (topology: Topology) => void): () => void;
  /**
   * For a standby cluster: calls the listener with each known position of the source, and the time at which the source
   * was there (on this process's clock).
   */
  onSourcePosition?(listener: (lsn: bigint, atMs: number) => void): void;
}

/** A topology source that the proxy process starts, stops and keeps up to date. */
export interface ManagedTopologySource extends TopologySource {
  /** ID of the switchover that the router is draining for, or null. */
  readonly drainingFor: string | null;
  /** Resolves when an initial topology is available, or after a timeout. */
  start(): Promise<void>;
  /** Records that all updates up to `atMs` (on this process's clock) have been received. */
  confirm(atMs: number): void;
  stop(): void;
}

/** Events of interest to an operator. The router's host turns them into cluster events and log lines. */
export type RouterEvent =
  | { readonly kind: 'switched'; readonly term: number; readonly primary: string }
  | { readonly kind: 'held'; readonly reason: string }
  | { readonly kind: 'released'; readonly heldMs: number }
  /** Counts, by outcome, of the work that a change of primary interrupted. */
  | { readonly kind: 'interrupted'; readonly term: number; readonly counts: Readonly<Record<string, number>> }
  | { readonly kind: 'warning'; readonly message: string };
