// The topology is the router's picture of the cluster: the primary and its state, the replicas, and the timeline
// history. The topology is built from the cluster state or, for an externally managed cluster, by querying the servers.

import type { Lsn } from '../cluster/lsn.ts';
import type { MemberId } from '../cluster/member.ts';
import type { AgentXids, SequenceAdvanceProgress } from '../cluster/sequence-advance.ts';
import { type CancelledReaders, type CrashRestart, type PrimaryRestart } from '../cluster/state.ts';
import type { IdentifiedAddress } from './address.ts';

/** A PostgreSQL server that the router may connect to. */
export interface RoutableServer extends IdentifiedAddress {
  readonly id: MemberId;
  /**
   * Path of the server's private Unix socket, for a router on the same machine. It serves only clients that have logged
   * in with a certificate: without TLS, a server admits a router that has no password nowhere else.
   */
  readonly socket?: string;
  /** The timeline that the server last reported, or 0 if unknown. */
  readonly timeline: number;
  /** The server's relative share of reads, from 0 to 1000. A server with weight 0 takes no reads. */
  readonly weight: number;
  readonly zone: string | null;
  /** The apply delay of a delayed replica, which serves only `eventual` reads. Absent for other servers. */
  readonly applyDelayMs?: number;
  /** Set if an external server refuses the functions that return its WAL position. */
  readonly refusesPositions?: true;
}

/** Whether the primary accepts new statements now (`open`), and if not, why. */
export type PrimaryState =
  | { readonly kind: 'open'; readonly server: RoutableServer }
  /**
   * The server runs as the primary, but the router still queues all work. The synchronous standbys have not yet
   * confirmed the WAL from before the primary's promotion or restart, so that WAL could still be lost.
   */
  | { readonly kind: 'unconfirmed'; readonly server: RoutableServer }
  /**
   * The primary is being drained for a switchover or a planned restart. Open transactions may finish until
   * `drainUntilMs` (on the router's monotonic clock), and new work is queued.
   */
  | { readonly kind: 'draining'; readonly server: RoutableServer; readonly drainUntilMs: number }
  /**
   * There is no primary.
   *
   * - `last`: the previous primary, in an externally managed cluster.
   * - `next`: the elected replica that is being promoted. The router may connect to this replica in advance but must
   *   not send queries.
   * - `elsewhere`: the addresses of the source cluster, where writes must go. Set only in a standby cluster, which
   *   replicates from that source cluster.
   */
  | {
      readonly kind: 'absent';
      readonly reason: string;
      readonly last?: RoutableServer;
      readonly next?: RoutableServer;
      readonly elsewhere?: string;
    };

/**
 * In a standby cluster, returns the addresses of the cluster that it replicates from. Returns null in any other
 * cluster.
 */
export function getStandbyClusterSource({ primary }: Topology): string | null {
  return primary.kind === 'absent' ? (primary.elsewhere ?? null) : null;
}

/** An external primary has come back with all the WAL that the router had seen it flush. */
export interface ExternalRestart {
  /** The term before the restart. */
  readonly term: number;
  /** The server's next transaction ID (xid8, in decimal) when the router found it again. */
  readonly nextXid: string;
  /** The server has every commit that was flushed before this time, on the router's monotonic clock. */
  readonly completeUntilMs: number;
}

/** The router's view of the cluster. It is immutable; every change produces a new value. */
export interface Topology {
  /**
   * The current term, a number that increases with each election. A primary connection opened in an older term must not
   * be used again.
   */
  readonly term: number;
  /** Counts how often an external cluster was replaced by other data. A router serves only one generation. */
  readonly generation?: number;
  /** The system identifiers on both sides of the last major upgrade. Their timelines form one history. */
  readonly upgradeSystemIds?: readonly string[];
  readonly primary: PrimaryState;
  /** The replicas that stream from this term's primary and may serve reads if they are fresh enough. */
  readonly replicas: readonly RoutableServer[];
  /**
   * Set if the router has not been able to verify the topology for too long. Another primary may be accepting writes,
   * so `strong` reads need a quorum read.
   */
  readonly isStale?: true;
  /** Set if the primary's disk is full and no member can take over. Statements that need disk space are rejected. */
  readonly isFull?: true;
  /**
   * Set if the previous primary was lost together with its agent. No process is then left on that machine to close the
   * router's connections to the previous primary.
   */
  readonly isFormerLost?: true;
  /** Set from the request for a switchover or a restart of the primary until its election or restart has ended. */
  readonly isStopPlanned?: true;
  /**
   * The first transaction ID (xid8, in decimal) of which the primary had no record when it was promoted. Absent if
   * unknown.
   */
  readonly xidBoundary?: string;
  /**
   * Set if the primary was promoted: no transaction that a router began on it has a lower ID (xid8, in decimal). Absent
   * if unknown.
   */
  readonly firstOpenXid?: string;
  /** The transactions with which the agent has advanced the sequences of a recently promoted primary. */
  readonly agentXids?: AgentXids;
  /** See `MemberReport.settingsStoredUntilMs`. Absent if nothing stores the settings of the primary. */
  readonly settingsStoredUntilMs?: number;
  /** Set while writes must wait, unless their database is ready. */
  readonly sequenceAdvance?: SequenceAdvanceProgress;
  /** The last time that a crashed primary was restarted in place, in this or an earlier term. */
  readonly crashRestart?: CrashRestart;
  /**
   * Set if the primary restarted during this term. `restart.before` is the start time of the postmaster that exited.
   */
  readonly restart?: PrimaryRestart;
  /** Set if this term began with the restart of an external primary. */
  readonly externalRestart?: ExternalRestart;
  /**
   * When the primary's postmaster started. A change of this value reveals a restart even if `restart` was not reported.
   */
  readonly startedAtMs?: number;
  /**
   * Set only while the primary is restarting. The value is the primary's timeline.
   *
   * This field warns routers early: the restarted server may reuse transaction IDs before a member report shows the new
   * `startedAtMs`.
   */
  readonly restartsOn?: number;
  /**
   * By replica, the backends that its agent terminates so that replay can continue. Their clients recover as from the
   * loss of that replica. Absent if there are none.
   */
  readonly cancelledReaders?: Readonly<Record<string, CancelledReaders>>;
  /**
   * Set if a replica might cancel an export: because a failover needs the replica that gets the reports, so that its
   * replay cannot wait, or because VACUUM does not keep the rows that the export needs.
   */
  readonly exportObstacle?: 'no-spare-replica' | 'no-standby-feedback';
  /** The member that was elected for this term, and where its replay has ended. Absent if that is unknown. */
  readonly promotion?: {
    readonly member: MemberId;
    readonly point: { readonly timeline: number; readonly lsn: Lsn };
  };
  /** For an external primary, whose `history` is unknown: no older timeline ended after this position. */
  readonly maxForkLsn?: Lsn;
  /** The fork points of the primary's timeline: where each older timeline ended, newest last. */
  readonly history: readonly { readonly timeline: number; readonly endLsn: Lsn }[];
}
