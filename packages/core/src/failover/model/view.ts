// The input of `decideNextActions`: all the data that one agent has about the cluster and about its local server.
//
// In the cluster state, `rule` names the primary of the current term (election epoch), its cohort (the synchronous
// standbys), and the number of acknowledgements that a commit needs (`acks`). `proposal` is the most recently proposed
// term, and `intent` is a pending operator request.

import type { ClusterState, FailoverConfig, MemberId, MemberReport } from '../../cluster/index.ts';
import type { ObservedSourceCluster } from './standby-source.ts';

/** A member's newest report, and when this agent received it. */
export interface ObservedMember {
  readonly report: MemberReport;
  /**
   * Arrival time of the newest report on this agent's monotonic clock, plus the delay until the next report if the
   * member announced one because it is idle. For the local member, the current time.
   */
  readonly lastSeenAtMs: number;
  /**
   * Arrival time of the newest report that was sent while the member was receiving responses from the store. Defaults
   * to `lastSeenAtMs`.
   */
  readonly lastTwoWayContactAtMs?: number;
}

/**
 * Why the last repair attempt failed. `environment` means a cause that a new clone would not fix, such as a port in use
 * or a full disk.
 */
export type RepairFailureCause = 'environment' | 'unknown';

/** The state that only the member's own agent has. */
export interface LocalAgentState {
  /**
   * The highest term that this member has promised, as stored on its disk. It accepts no WAL from the primary of a
   * lower term.
   */
  readonly promisedTerm: number;
  /**
   * True while the agent runs a long operation. The only actions requested then are promising a new term and fencing
   * (killing) the server.
   */
  readonly busy: boolean;
  /**
   * The failed attempts of the current repair (a start, rewind or clone), the monotonic time at which the last attempt
   * ended, and why it failed. Reset on success.
   */
  readonly repair: {
    readonly attempts: number;
    readonly lastAttemptAtMs: number;
    readonly failureCause: RepairFailureCause;
  };
  /** Monotonic time at which this agent started. Other members are not considered silent for any time before it. */
  readonly startedAtMs: number;
  /**
   * Monotonic time at which the last confirmed lease renewal was *sent*. The lease of a primary with `acks` 0 counts
   * from this time.
   */
  readonly leaseRenewalSentAtMs: number;
  /**
   * On a primary: the insert LSN recorded after it started or was promoted. Its cohort must flush up to that LSN before
   * clients may use it in this term, and `confirmed` is set once that has happened. See the `begin-confirm` and
   * `confirm` actions.
   */
  readonly startupBarrier: {
    readonly term: number;
    readonly barrierLsn: bigint;
    readonly confirmed: boolean;
    readonly recordedAtWallMs: number;
  } | null;
  /**
   * During a cohort change: the value of synchronous_standby_names that all walsenders have loaded, and the LSN at
   * which it took effect. The new cohort must flush up to that LSN before the change is completed in the store.
   */
  readonly appliedSynchronousNames: { readonly names: string; readonly lsn: bigint } | null;
  /**
   * Monotonic times at which this agent first saw the current proposal, the term of the current rule, and the current
   * intent. Each is the agent's start time if the item already existed then. `primaryActiveAtMs` is when the agent last
   * saw a report in which the rule's primary was active (`getActivePrimary`).
   */
  readonly observed: {
    readonly proposalAtMs: number;
    readonly ruleAtMs: number;
    readonly intentAtMs: number;
    readonly primaryActiveAtMs: number;
    /** Since when the primary has been active without interruption. Absent if no interruption is known. */
    readonly primaryActiveSinceMs?: number;
  };
  /**
   * On a primary: when each replica was last seen streaming in the current term and responding
   * (pg_stat_replication.reply_time within a few heartbeats). On a replica: the entry for the local member is when its
   * walreceiver last streamed in the current term.
   */
  readonly lastStreamedAtMs: Readonly<Record<MemberId, number>>;
  /**
   * On a cascading replica: when its configured upstream was last seen streaming in the current term, and since when
   * the replica has followed the member that it follows now. Both are monotonic times.
   */
  readonly cascade: { readonly upstreamStreamedAtMs: number; readonly followingSinceMs: number };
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
  readonly managedSlots: readonly string[] | null;
  /**
   * On a replica: logical failover slots left from its time as a primary. Such a slot prevents synchronization of the
   * primary's slot with the same name, and retains WAL forever.
   */
  readonly leftoverFailoverSlots: readonly string[];
  /** When each member last reported a full disk. Members that never did are absent. */
  readonly diskFullAtMs?: Readonly<Record<MemberId, number>>;
  /** True if the local data is corrupt and must be cloned again. */
  readonly isDamaged?: boolean;
  /** True if the server has already been reconfigured to run without Understudy. */
  readonly isReleased: boolean;
  /** In a standby cluster: this agent's last observation of the source. Null or absent before the first one. */
  readonly sourceCluster?: ObservedSourceCluster | null;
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
   * The monotonic time as of which `state` and `members` are known to be current: the time at which the newest request
   * that the store has confirmed was *sent*.
   *
   * The silence of other members is measured up to this time rather than up to now, so an agent that has lost the store
   * declares no member dead. Losing the store does not demote a primary, except with `acks` 0.
   */
  readonly storeSyncedAtMs: number;
  /**
   * Wall-clock time, for the timestamps in the cluster state. Timeouts use the monotonic clock, except to estimate the
   * age of a term that began before this agent started.
   */
  readonly wallMs: number;
}
