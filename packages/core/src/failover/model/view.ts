// The input of `decide`: everything that one agent knows about the cluster and about its own server.

import type { ClusterState, FailoverConfig, MemberId, MemberReport } from '../../cluster/index.ts';
import type { ObservedSourceCluster } from './standby-source.ts';

/** A member's newest report, and when this agent received it. */
export interface ObservedMember {
  readonly report: MemberReport;
  /**
   * Arrival time of the newest report on this agent's monotonic clock, plus any idle delay that it announced. For the
   * agent's own member, the current time.
   */
  readonly lastSeenAtMs: number;
  /**
   * Arrival time of the newest report that was sent while the member was receiving responses from the store. Defaults
   * to `lastSeenAtMs`.
   */
  readonly lastParticipatedAtMs?: number;
}

/**
 * Why the last repair attempt failed. `environment` means a cause that a new clone would not fix, such as a port in use
 * or a full disk.
 */
export type RepairFailureCause = 'environment' | 'unknown';

/** The state that only the member's own agent has. */
export interface LocalAgentState {
  /** The durable promise, as stored on the member's own disk. */
  readonly promisedTerm: number;
  /** True while the agent runs a long operation. `decide` then requests only promises and fencing. */
  readonly busy: boolean;
  /**
   * The failed attempts of the current repair, and the monotonic time at which the last one ended. Reset on success.
   */
  readonly repair: { readonly attempts: number; readonly lastAtMs: number; readonly fault: RepairFailureCause };
  /** Monotonic time at which this agent started. Other members are not considered silent for any time before it. */
  readonly startedAtMs: number;
  /**
   * Monotonic time at which the last confirmed lease renewal was *sent*. The lease of a primary with `acks` 0 counts
   * from this time.
   */
  readonly leaseSentAtMs: number;
  /**
   * On a primary: the LSN that its cohort must flush before clients may use it in this term. See the `begin-confirm`
   * and `confirm` actions.
   */
  readonly open: {
    readonly term: number;
    readonly barrierLsn: bigint;
    readonly confirmed: boolean;
    readonly atWallMs: number;
  } | null;
  /**
   * During a cohort change: the synchronous names in force, and the LSN at which they took effect. That LSN is the
   * barrier for the change.
   */
  readonly namesInForceSince: { readonly names: string; readonly lsn: bigint } | null;
  /**
   * Monotonic times at which this agent first saw the current proposal, rule term and intent (its start time, if they
   * already existed). `leadingAtMs` is when it last saw a report in which the rule's primary was active
   * (`getActivePrimary`).
   */
  readonly seen: {
    readonly proposalAtMs: number;
    readonly ruleAtMs: number;
    readonly intentAtMs: number;
    readonly leadingAtMs: number;
    /** Since when the primary has been active without interruption. Absent if no interruption is known. */
    readonly leadingSinceMs?: number;
  };
  /**
   * On a primary: when each replica was last seen streaming in the current term and responding
   * (pg_stat_replication.reply_time within a few heartbeats). On a replica: when its own walreceiver last streamed in
   * the current term, under its own ID.
   */
  readonly streamedAtMs: Readonly<Record<MemberId, number>>;
  /**
   * On a cascading replica: when its upstream was last seen streaming in the current term, and since when it has
   * followed its current source. Both are monotonic times.
   */
  readonly cascade: { readonly upstreamAtMs: number; readonly sinceMs: number };
  /**
   * The highest flush LSN that this term's primary has reported. An asynchronous failover measures its loss against it.
   */
  readonly primaryFlush: { readonly term: number; readonly lsn: bigint } | null;
  /**
   * True if every router has reported that no transaction is open on the primary, as a switchover requires. False while
   * unknown.
   */
  readonly routersDrained: boolean;
  /** Names of the managed physical slots (understudy_*) on this server, or null while unknown. */
  readonly slots: readonly string[] | null;
  /**
   * On a replica: logical failover slots left from its time as a primary. Such a slot prevents synchronization of the
   * primary's slot with the same name, and retains WAL forever.
   */
  readonly leftoverSlots: readonly string[];
  /** When each member last reported a full disk. Members that never did are absent. */
  readonly diskFullAtMs?: Readonly<Record<MemberId, number>>;
  /** True if the local data is corrupt and must be cloned again. */
  readonly isDamaged?: boolean;
  /** True if the server has already been reconfigured to run without Understudy. */
  readonly isReleased: boolean;
  /** In a standby cluster: this agent's last observation of the source. Null or absent before the first one. */
  readonly source?: ObservedSourceCluster | null;
}

/** Everything that a decision may depend on. It is plain data, so the same view always gives the same decisions. */
export interface AgentView {
  readonly self: MemberId;
  readonly config: FailoverConfig;
  /**
   * The newest cluster state that this agent has received. If it is stale, compare-and-swap rejects any change based on
   * it.
   */
  readonly state: ClusterState;
  readonly members: Readonly<Record<MemberId, ObservedMember>>;
  readonly local: LocalAgentState;
  /**
   * The monotonic time as of which `state` and `members` are known to be current: when the newest request that proves
   * this was *sent*.
   *
   * The silence of other members is measured up to this time, never up to now, so an agent that has lost the store
   * declares no member dead. Losing the store does not demote a primary, except with `acks` 0.
   */
  readonly storeSyncedAtMs: number;
  /** Wall-clock time. Used only for records that are displayed. */
  readonly wallMs: number;
}
