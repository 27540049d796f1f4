// The input of `decideNextActions`: all the data that one agent has about the cluster and about its local server.
//
// In the cluster state, `rule` names the primary of the current term (election epoch), its cohort (the synchronous
// standbys), and the number of acknowledgements that a commit needs (`acks`). `proposal` is the most recently proposed
// term, and `intent` is a pending operator request.

import type { ClusterState, FailoverConfig, MemberId, MemberReport, ReplicationSlot } from '../../cluster/index.ts';
import type { ObservedSourceCluster } from './standby-source.ts';

/** The newest report of each member that has reported recently. */
export type LiveMemberReports = ReadonlyMap<MemberId, MemberReport>;

/** A member's newest report, and when this agent received it. */
export interface ObservedMember {
  readonly report: MemberReport;
  /**
   * Arrival time of the newest report on this agent's monotonic clock. For the local member, this is the current time.
   * An idle member may announce that its next report will come later than usual (`idleExtensionMs`). That delay is
   * added so that it does not count as silence, which can put this time in the future.
   */
  readonly lastSeenAtMs: number;
  /**
   * Like `lastSeenAtMs`, but ignores reports that the member sent after the store had not answered it for longer than
   * `leaseMs`. Defaults to `lastSeenAtMs`.
   */
  readonly lastTwoWayContactAtMs?: number;
}

/** Evidence that a replica cannot work with its data: the data is corrupt, or the WAL that follows it is gone. */
export interface DataFault {
  /** The evidence, usually in PostgreSQL's words. */
  readonly symptom: string;
  /** True if a new copy of the data has already failed to remove the fault. */
  readonly isRepeated: boolean;
}

/** The state that only the member's own agent has. */
export interface LocalAgentState {
  /**
   * The highest term that this member has promised. A promise is a record on disk that the member accepts no WAL from
   * the primaries of lower terms.
   */
  readonly promisedTerm: number;
  /**
   * True while the agent runs a long operation. The only actions requested then are promising a new term and fencing
   * (killing) the server.
   */
  readonly busy: boolean;
  /**
   * The state of the current repair (a start, rewind or clone): the number of failed attempts, and the monotonic time
   * at which the last attempt ended. Reset on success.
   */
  readonly repair: {
    readonly attempts: number;
    readonly lastAttemptAtMs: number;
  };
  /**
   * Monotonic time at which this agent started. The silence of other members is counted from this time at the earliest.
   */
  readonly startedAtMs: number;
  /**
   * Monotonic time at which this member *sent* the newest report that the store has confirmed. With `acks` 0, a primary
   * that has other members in its cluster may run only for `leaseMs` after this time (its lease).
   */
  readonly leaseRenewalSentAtMs: number;
  /**
   * On a primary: the flush LSN recorded after the server started or was promoted. Clients may use the primary in this
   * term only after `acks` cohort members have flushed up to that LSN, which sets `confirmed`. See the `begin-confirm`
   * and `confirm` actions.
   */
  readonly startupBarrier: {
    readonly term: number;
    readonly barrierLsn: bigint;
    readonly confirmed: boolean;
    readonly recordedAtWallMs: number;
  } | null;
  /**
   * Set if the agent has begun to advance the sequences of the running server. While that work is `starting`, it cannot
   * tell its own transactions from those of clients yet.
   */
  readonly sequenceAdvance?: 'starting' | 'unfinished' | 'finished' | undefined;
  /**
   * During a cohort change: the value of synchronous_standby_names that all walsenders have loaded, and the LSN at
   * which it took effect. The new cohort must flush up to that LSN before the change is completed in the store.
   */
  readonly appliedSynchronousNames: { readonly names: string; readonly lsn: bigint } | null;
  /**
   * When this agent observed certain events, on its monotonic clock.
   * - `proposalAtMs`, `ruleAtMs`, `intentAtMs`: when it first saw the current proposal, the current rule's term, and
   *   the pending operator request. Each is the agent's start time if the item already existed then.
   * - `primaryActiveAtMs`: when it last saw a report in which the rule's primary was active (see `getActivePrimary`).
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
   * Monotonic times that a cascading replica uses to choose where to stream from.
   * - `upstreamStreamedAtMs`: when its configured upstream was last seen streaming in the current term.
   * - `followingSinceMs`: when this replica last switched to a different upstream.
   */
  readonly cascade: { readonly upstreamStreamedAtMs: number; readonly followingSinceMs: number };
  /**
   * The highest flush LSN that this term's primary has reported. An asynchronous failover estimates its data loss from
   * this LSN.
   */
  readonly primaryFlush: { readonly term: number; readonly lsn: bigint } | null;
  /**
   * True if every router has reported that no transaction is open on the primary, as a switchover requires. False while
   * unknown.
   */
  readonly routersDrained: boolean;
  /** The unlogged tables for whose sake the server was not shut down for the pending switchover, as text. */
  readonly unloggedData?: string | undefined;
  /** Names of the managed physical slots (understudy_*) on this server, or null while unknown. */
  readonly managedSlots: readonly string[] | null;
  /** All slots on this server at the last observation. */
  readonly slots: readonly ReplicationSlot[];
  /** The slots in synchronized_standby_slots. Absent before PostgreSQL 17, and while unknown. */
  readonly synchronizedStandbySlots?: readonly string[] | undefined;
  /** The `checkpointLsn` of the last slot handover that this agent has tried to install. */
  readonly installedHandoverLsn?: string | undefined;
  /** When each member last reported a full disk. Members that never did are absent. */
  readonly diskFullAtMs?: Readonly<Record<MemberId, number>>;
  /** Null or absent unless there is evidence against the local data. */
  readonly dataFault?: DataFault | null;
  /** The walreceiver's error, once its attempts to stream have failed for `replicaTimeoutMs`. */
  readonly streamingError?: string | null;
  /**
   * In a standby cluster: this agent's last observation of the source (the cluster that is being replicated). Null or
   * absent before the first observation.
   */
  readonly sourceCluster?: ObservedSourceCluster | null;
}

/** Everything that a decision may depend on. It is plain data, so the same view always gives the same decisions. */
export interface AgentView {
  readonly self: MemberId;
  readonly config: FailoverConfig;
  /**
   * The newest cluster state that this agent has received. It may be stale, in which case compare-and-swap rejects any
   * change derived from it.
   */
  readonly state: ClusterState;
  readonly members: Readonly<Record<MemberId, ObservedMember>>;
  readonly local: LocalAgentState;
  /**
   * The monotonic time as of which `state` and `members` are known to be current. This is the *send* time of the newest
   * request that the store has answered.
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
