// The interfaces through which the router receives its topology and reports events.

import type { AccessRule } from '@understudy/core/cluster';
import type { ExternalClusterStatus, QuorumReadResult, Topology } from '@understudy/core/routing';

/**
 * Provides the current topology: which server is the primary and which are replicas. Each change replaces the whole
 * value.
 */
export interface TopologySource {
  current(): Topology;
  /** Calls the listener after each change, until the returned function is called. */
  subscribe(listener: (topology: Topology) => void): () => void;
  /**
   * Publishes a stale topology if the current one has just expired. A timer alone would let a process that was paused
   * serve the requests in its sockets first.
   */
  readonly checkExpiry?: (() => void) | undefined;
  /**
   * Used only in a standby cluster, which replicates from an upstream cluster. Calls the listener with each known WAL
   * position of the upstream cluster, and with the time at which the upstream cluster was at that position (on this
   * process's clock).
   */
  onUpstreamPosition?(listener: (lsn: bigint, atMs: number) => void): void;
  /** Sets the listener for members that leave the cluster for good. A topology also omits those that are only down. */
  onMemberRemoved?(listener: (member: string) => void): void;
  /**
   * Asks the replicas for a position past every commit that a synchronous standby had acknowledged before the call.
   * Resolves within a second, and never rejects. Only a cluster that Understudy manages has such a quorum.
   */
  readQuorum?(): Promise<QuorumReadResult>;
  /** Only a cluster that Understudy manages has access rules. */
  accessRules?(): readonly AccessRule[] | null;
}

/** A topology source that the proxy process starts, stops and keeps up to date. */
export interface ProxyTopologySource extends TopologySource {
  /**
   * ID of the switchover for which the router is draining the primary, or null. While the primary is draining, open
   * transactions may finish and new work waits.
   */
  readonly drainingSwitchoverId: string | null;
  /** Resolves when an initial topology is available, or after a timeout. */
  start(): Promise<void>;
  /** Records that all updates up to `atMs` (on this process's clock) have been received. */
  confirmUpToDate(atMs: number): void;
  /** Present only for servers that Understudy does not manage. */
  describeServers?(unusableReplicas?: Readonly<Record<string, string>>): ExternalClusterStatus;
  stop(): void;
}

/**
 * Events of interest to an operator. The proxy turns them into cluster events and log lines.
 *
 * - `switched`: a new primary accepts writes. `term` is a number that increases with each change of primary.
 * - `held`: requests have started to wait for a primary.
 * - `released`: a primary accepts writes again, so the waiting requests continue.
 */
export type RouterEvent =
  | { readonly kind: 'switched'; readonly term: number; readonly primary: string }
  | { readonly kind: 'held'; readonly reason: string }
  | { readonly kind: 'released'; readonly heldMs: number }
  /** Counts, by outcome, of the work that a change of primary interrupted. */
  | { readonly kind: 'interrupted'; readonly term: number; readonly counts: Readonly<Record<string, number>> }
  | { readonly kind: 'warning'; readonly message: string };
