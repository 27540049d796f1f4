// Cluster members: their IDs, their configuration, and the application_name under which they stream WAL.

import type { Software } from './software.ts';

/**
 * A member's name: a lower-case letter followed by letters and digits (n1, n2, … by default). It is limited to 16
 * characters because it is part of application_name.
 */
export type MemberId = string;

const MEMBER_ID_PATTERN = /^[a-z][a-z0-9]{0,15}$/;

export function isMemberId(text: string): boolean {
  return MEMBER_ID_PATTERN.test(text);
}

/** The operator's configuration of a member. It is part of the cluster state, and changes only by compare-and-swap. */
export interface MemberSpec {
  readonly id: MemberId;
  readonly host: string;
  readonly port: number;
  /** Breaks ties between election candidates with the same WAL position. From 0 to 1000; the higher value wins. */
  readonly priority: number;
  /** The member is never promoted, but may still acknowledge commits and vote. */
  readonly nofailover: boolean;
  /** The member is never a synchronous standby. Meant for asynchronous or remote replicas. */
  readonly nosync: boolean;
  /**
   * How long the member delays replay, in milliseconds; 0 for no delay. A delayed replica is never a synchronous
   * standby and is never promoted.
   */
  readonly applyDelayMs: number;
  /**
   * For a cascading replica, the member that it streams from; null to stream from the primary. A cascading replica is
   * never a synchronous standby.
   */
  readonly follows: MemberId | null;
  /** The member's availability zone, or null if none is configured. */
  readonly zone: string | null;
  /** Relative share of reads, 0 to 1000. */
  readonly readWeight: number;
  /** A `leaving` member is removed from the set of synchronous standbys and then stopped permanently. */
  readonly lifecycle: 'member' | 'leaving';
  /** Set by the member's service while routers should send it no new reads. See also `isStopping`. */
  readonly withoutReads?: 'warming' | 'stopping' | undefined;
  /** Set while Kubernetes wants no pod for the member, but its data must stay. `whenAlone: auto` does not count it. */
  readonly isScaledAway?: boolean | undefined;
  /** What the member's service ran when it last started. Absent in a cluster on one machine. */
  readonly software?: Software | undefined;
  /** Replication lag that a test has asked for in this term. See failover/replication/simulated-lag.ts. */
  readonly simulatedLag?: { readonly term: number; readonly delayMs: number } | undefined;
}

/** The maximum apply delay, one week. A delayed replica keeps all WAL that it has not replayed yet on its disk. */
export const MAX_APPLY_DELAY_MS: number = 7 * 86_400_000;

/**
 * Returns true if the member's configuration allows promotion. A delayed replica is excluded, because promotion would
 * replay all its pending WAL and so defeat the delay.
 */
export function isElectable({ nofailover, applyDelayMs }: MemberSpec): boolean {
  return !nofailover && applyDelayMs === 0;
}

/** Returns true from the request to stop the member's service until that service starts again. */
export function isStopping(spec: MemberSpec | undefined): boolean {
  return spec?.withoutReads === 'stopping';
}

/** Returns true if the member's configuration allows it to be a synchronous standby. */
export function isSyncEligible({ nosync, applyDelayMs, follows }: MemberSpec): boolean {
  return !nosync && applyDelayMs === 0 && follows === null;
}

const REPLICA_NAME_PATTERN = /^([a-z][a-z0-9]{0,15})_t(\d{1,15})$/;

/**
 * Returns the application_name under which a replica streams from the primary, such as `n2_t7`.
 *
 * The name includes the term (the election epoch). PostgreSQL matches synchronous standbys by name only. A replica that
 * has moved on to a newer term therefore no longer matches the old primary's synchronous_standby_names, and cannot
 * acknowledge the old primary's commits.
 */
export function formatReplicaApplicationName(id: MemberId, term: number): string {
  return `${id}_t${term}`;
}

/** Parses a name made by `formatReplicaApplicationName`. Returns null for any other name. */
export function parseReplicaApplicationName(name: string): { readonly id: MemberId; readonly term: number } | null {
  const [, id, term] = REPLICA_NAME_PATTERN.exec(name) ?? [];
  return id ? { id, term: Number(term) } : null;
}

const CASCADE_NAME_PATTERN = /^([a-z][a-z0-9]{0,15})_t(\d{1,15})_from_([a-z][a-z0-9]{0,15})$/;

/**
 * Returns the application_name under which a cascading replica streams from another replica.
 * `parseReplicaApplicationName` deliberately rejects this form. As a result, the connection never acknowledges commits
 * and never counts as evidence that the primary is alive, even if the upstream replica is promoted.
 */
export function formatCascadingApplicationName(id: MemberId, term: number, upstream: MemberId): string {
  return `${formatReplicaApplicationName(id, term)}_from_${upstream}`;
}

const STANDBY_LEADER_NAME_PATTERN = /^([a-z][a-z0-9]{0,15})_t(\d{1,15})_standby$/;

/**
 * Returns the application_name under which a standby leader streams. The standby leader is the member of a standby
 * cluster that replicates from another cluster, the source cluster.
 *
 * `parseReplicaApplicationName` deliberately rejects this form. The source cluster may use the same member names and
 * term numbers, and must never mistake this connection for one of its own synchronous standbys.
 */
export function formatStandbyLeaderApplicationName(id: MemberId, term: number): string {
  return `${id}_t${term}_standby`;
}

/** Parses a name made by `formatStandbyLeaderApplicationName`. Returns null for any other name. */
export function parseStandbyLeaderApplicationName(
  name: string,
): { readonly id: MemberId; readonly term: number } | null {
  const [, id, term] = STANDBY_LEADER_NAME_PATTERN.exec(name) ?? [];
  return id ? { id, term: Number(term) } : null;
}

/**
 * Parses any of the three forms of replication application_name into member, term and upstream. Returns null for a name
 * that Understudy did not generate.
 */
export function parseAnyApplicationName(name: string): ParsedApplicationName | null {
  const direct = parseReplicaApplicationName(name);
  if (direct) return { ...direct, upstream: null };
  const standby = parseStandbyLeaderApplicationName(name);
  if (standby) return { ...standby, upstream: 'source' };
  const [, id, term, member] = CASCADE_NAME_PATTERN.exec(name) ?? [];
  return id && member ? { id, term: Number(term), upstream: { member } } : null;
}

export interface ParsedApplicationName {
  readonly id: MemberId;
  readonly term: number;
  /**
   * Where the replica streams from: `{ member }` for a cascading replica, `'source'` for a standby leader (which
   * streams from the source cluster), or null for a replica that streams from the primary.
   */
  readonly upstream: { readonly member: MemberId } | 'source' | null;
}
