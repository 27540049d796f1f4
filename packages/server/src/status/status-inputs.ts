// The inputs of the status document, and helpers that ordinary and standby clusters share.

import type { ArchiveStatus } from '@understudy/core/archive';
import {
  type ClusterState,
  type Lsn,
  type MemberId,
  type MemberReport,
  maxLsn,
  type ServerReport,
} from '@understudy/core/cluster';
import type { AlarmDetails, OperationInputs } from '@understudy/core/failover';
import type { LagTracker, Topology } from '@understudy/core/routing';
import type { EtcdProblem } from '@understudy/store/etcd';
import type { RouterStatus, StatusDocument } from '../api/types.ts';

/** A member's report with the time since it arrived. */
export interface ReportWithAge {
  readonly report: MemberReport;
  readonly ageMs: number;
  /** True if the agent has exited since it sent the report. */
  readonly hasAgentExited: boolean;
  /** The start time of the member's previous postmaster, if this process has seen one. */
  readonly previousStartedAtMs?: number | undefined;
}

/** The contact with etcd of the member that builds the status. */
export interface StoreContact {
  readonly member: MemberId;
  readonly sinceContactMs: number;
  /** The cause, in case the contact is lost. */
  readonly problem: EtcdProblem;
  /** The keys in etcd whose values this member cannot read. */
  readonly unreadableKeys?: readonly (readonly [key: string, why: string])[];
  /** The age of the last test commit that showed this member to be the primary. Infinite if there was none. */
  readonly sinceLeadershipProofMs: number;
}

/** The proxies and etcd nodes of a cluster on several machines. */
export interface ClusterParts {
  readonly routers: readonly (readonly [name: string, status: RouterStatus])[];
  /** True if the cluster should have a proxy, and none is running. */
  readonly lacksProxy: boolean;
  readonly missingProxies: readonly string[];
  /** The proxies whose use of etcd is insecure. */
  readonly etcdExposures?: readonly (readonly [name: string, why: string])[];
  readonly failedEtcdNodes: readonly (readonly [name: string, why: string])[];
}

export interface RaisedAlarm {
  /** An agent of another version may report a code that this one does not know. */
  readonly code: string;
  /** A member, a proxy or an etcd node. */
  readonly member: string;
  readonly details?: AlarmDetails | undefined;
}

/** Everything that the status document is computed from. */
export interface StatusInputs {
  readonly state: ClusterState;
  readonly topology: Topology;
  readonly reports: ReadonlyMap<MemberId, ReportWithAge>;
  readonly agentPids: ReadonlyMap<MemberId, number>;
  readonly router: RouterStatus;
  /** Absent on one machine. */
  readonly parts?: ClusterParts | undefined;
  /** The text of the warning that the replicas get almost no reads, while it lasts. */
  readonly unusedReplicasWarning?: string | undefined;
  readonly endpoints: StatusDocument['endpoints'];
  readonly lagTracker: LagTracker;
  readonly nowMs: number;
  /** When this process first saw each member that was added while it ran, on the clock of `nowMs`. */
  readonly addedAtMs?: ReadonlyMap<MemberId, number>;
  /** When this process last saw a new term, on the clock of `nowMs`. */
  readonly primaryChangedAtMs?: number | undefined;
  /** A member without a report for this long is shown as unreachable. */
  readonly unreachableAfterMs: number;
  /** How long the primary waits for a missing synchronous standby before it commits without it. */
  readonly replicaTimeoutMs: number;
  /** When this process began to manage the cluster, by the wall clock. */
  readonly managedSinceMs: number;
  readonly supervisorPid: number;
  readonly dataDirectory: string;
  /** Null if there is no archive, or the archiver has not reported yet. */
  readonly archive: ArchiveStatus | null;
  /** Null if the cluster state is stored in the supervisor process instead of etcd. */
  readonly storeContact: StoreContact | null;
  /** The alarms that supervisors have raised about their children and their own work. */
  readonly supervisorAlarms?: readonly RaisedAlarm[];
  /** True if the primary's agent is silent, but its postmaster runs on this machine. */
  readonly isPrimaryRunningHere?: boolean;
  /** The input for checking the advised operations. Without it, alarms advise no operation. */
  readonly operationInputs?: OperationInputs;
}

/** Returns true if the report is too old to say anything about the member's present state. */
export function isReportOutdated({ unreachableAfterMs }: StatusInputs, { report, ageMs }: ReportWithAge): boolean {
  return ageMs > unreachableAfterMs + (report.idleExtensionMs ?? 0);
}

/**
 * Returns the lag of a WAL position in milliseconds: the time from when the primary was first seen past `position`
 * until the latest report of `reporter` arrived. Writes on the primary after that report do not count as lag.
 */
export function computeReplicationLagMs(inputs: StatusInputs, reporter: MemberId, position: Lsn): number {
  return inputs.lagTracker.lagMs(position, inputs.nowMs - (inputs.reports.get(reporter)?.ageMs ?? 0));
}

/** Returns the WAL position up to which commits are visible on the server, or null if it is unknown. */
export function getVisibleCommitsLsn(server: ServerReport | undefined): Lsn | null {
  if (server?.kind === 'primary') return server.flushLsn;
  if (server?.kind !== 'replica') return null;
  return server.replayLsn === null ? null : maxLsn(server.replayLsn, 0n);
}

/**
 * Returns true if the member that builds this status has lost contact with etcd. In that case its information about the
 * other members is stale, and it cannot take part in an election.
 */
export function hasLostStoreContact({ storeContact, unreachableAfterMs }: StatusInputs): boolean {
  return storeContact !== null && storeContact.sinceContactMs > storeContactTimeoutMs(unreachableAfterMs);
}

/** Returns true if this member was the primary, and neither etcd nor a commit shows that it still is. */
export function isLeadershipInDoubt(inputs: StatusInputs): boolean {
  const { storeContact, state, unreachableAfterMs } = inputs;
  if (storeContact === null || storeContact.member !== state.rule?.primary || !hasLostStoreContact(inputs))
    return false;
  return storeContact.sinceLeadershipProofMs > storeContactTimeoutMs(unreachableAfterMs);
}

/**
 * Returns how long the word of etcd or of a test commit holds. This ends before the members seem unreachable, so that
 * they are never blamed for an outage of etcd.
 */
export function storeContactTimeoutMs(unreachableAfterMs: number): number {
  return Math.max(1500, unreachableAfterMs / 4);
}
