// The output of `decideNextActions`: the actions that an agent can be asked to execute. In these actions, `term` is the
// election epoch, and `synchronousNames` is a value for synchronous_standby_names.

import type {
  ClusterState,
  HandedOverSlot,
  Lsn,
  MemberId,
  SlotHandover,
  SourceConnectionSpec,
  WalPosition,
} from '../../cluster/index.ts';
import type { AgentAlarmCode } from './conditions/agent-alarms.ts';

/** An action for the agent to execute. Every action is idempotent, and safe to interrupt at any point. */
export type AgentAction =
  /**
   * Replace the cluster state by compare-and-swap. A conflict is not an error: the agent decides again from the newer
   * state.
   */
  | { readonly kind: 'change-store'; readonly nextState: ClusterState }
  /**
   * Record on disk, with fsync, that this member will reject WAL from the primaries of terms below `term`. In an
   * election, this promise counts as a vote only once the server has also stopped streaming.
   */
  | { readonly kind: 'promise'; readonly term: number }
  | { readonly kind: 'initdb' }
  /**
   * Start the stopped server as a standby with no upstream. synchronous_standby_names is set to a value that no replica
   * can satisfy, so that the server could not acknowledge commits even if it were promoted.
   */
  | { readonly kind: 'start-isolated' }
  /**
   * Start the stopped server as the primary of its current term, without a promotion. `synchronousNames` is applied
   * first, unless the configuration already has a synchronous_standby_names for this term. The existing value is then
   * kept, because a change of the cluster state may rely on it: the agent may have submitted such a change without
   * learning whether the store applied it.
   */
  | { readonly kind: 'start-primary'; readonly term: number; readonly synchronousNames: string }
  /** Clear primary_conninfo and wait for the walreceiver to exit. */
  | { readonly kind: 'isolate' }
  /** Start the server if necessary, and stream from member `from`. `applicationName` includes the current term. */
  | {
      readonly kind: 'follow';
      readonly from: MemberId;
      readonly host: string;
      readonly port: number;
      readonly applicationName: string;
      readonly slot: string;
    }
  /**
   * Promote the server onto the given timeline. Until `synchronousNames` is applied, synchronous_standby_names has a
   * value that no replica can satisfy, so no commit is acknowledged.
   */
  | ({
      readonly kind: 'promote';
      readonly term: number;
      readonly timeline: number;
      readonly synchronousNames: string;
    } & SlotAdjustments)
  /**
   * Change synchronous_standby_names on the running primary. When every walsender has loaded the new value, the agent
   * records the insert LSN in `LocalAgentState.appliedSynchronousNames`.
   */
  | { readonly kind: 'set-synchronous-names'; readonly synchronousNames: string }
  /**
   * Record the primary's current insert LSN in `LocalAgentState.startupBarrier`. The synchronous standbys must flush up
   * to that LSN before clients may use the primary.
   */
  | { readonly kind: 'begin-confirm'; readonly term: number }
  /** Report to the routers that clients may use this primary, because its earlier commits can no longer be lost. */
  | { readonly kind: 'confirm'; readonly term: number }
  /** Kill the postmaster and all its children with SIGKILL. */
  | { readonly kind: 'fence' }
  /**
   * Shut the server down cleanly, and kill it if the shutdown makes no progress for `timeoutMs`. With
   * `unlessUnloggedData`, leave a server running that has unlogged tables, and record them in `unloggedData`.
   */
  | { readonly kind: 'shutdown'; readonly timeoutMs: number; readonly unlessUnloggedData?: boolean }
  /**
   * Repair a server whose WAL diverged at `fromLsn`. Save the diverged WAL, then rewind if that is safe, or else clone
   * again.
   */
  | {
      readonly kind: 'rejoin';
      readonly primary: MemberId;
      readonly host: string;
      readonly port: number;
      readonly fromLsn: Lsn;
      /** The end of this member's WAL. */
      readonly walEndLsn: Lsn;
    }
  /**
   * Stream from the given server of the source cluster, the cluster that this standby cluster replicates. Only the
   * standby cluster's leader does this. The agent first creates `slot` on the source server if it is missing, and
   * starts the local server if necessary.
   */
  | {
      readonly kind: 'follow-source';
      readonly host: string;
      readonly port: number;
      readonly source: SourceConnectionSpec;
      readonly applicationName: string;
      readonly slot: string;
    }
  /**
   * On the leader of a standby cluster: save any WAL after `forkLsn`, then clone the given server of the source
   * cluster. The existing data is kept until the clone is complete.
   */
  | {
      readonly kind: 'copy-source';
      readonly host: string;
      readonly port: number;
      readonly source: SourceConnectionSpec;
      readonly slot: string;
      readonly forkLsn: Lsn | null;
      /** The `DataFault` that the copy is meant to remove. */
      readonly symptom?: string;
    }
  /** Clone member `from`, which is either the current primary or a replica that streams in the current term. */
  | {
      readonly kind: 'clone';
      readonly from: MemberId;
      readonly host: string;
      readonly port: number;
      /**
       * The primary's timeline and its history; absent on timeline 1. Before the clone, any local WAL that is not part
       * of this history is saved.
       */
      readonly primaryTimeline?: Omit<WalPosition, 'lsn'>;
      /** The `DataFault` that the copy is meant to remove. */
      readonly symptom?: string;
    }
  /**
   * Create the physical replication slots in `ensure` that do not exist yet, and drop the slots in `drop`. Slots in
   * neither list are left alone.
   */
  | { readonly kind: 'slots'; readonly ensure: readonly string[]; readonly drop: readonly string[] }
  /**
   * Shut the replica down, remove the logical slots in `remove`, and install those of `handover`. A later decision
   * starts the server again. PostgreSQL loads slots only at startup, and does not let a replica drop a synchronized
   * one.
   */
  | {
      readonly kind: 'replace-logical-slots';
      readonly remove: readonly string[];
      readonly handover: SlotHandover | null;
    }
  /** Set synchronized_standby_slots on a primary whose commits wait for no standby. */
  | { readonly kind: 'set-standby-slots'; readonly slots: readonly string[] }
  /** Alert the operator. An alarm is logged once, and stays active until its cause is gone. */
  | { readonly kind: 'alarm'; readonly code: AgentAlarmCode }
  | { readonly kind: 'leave' };

/**
 * An action, with a reason for the operator and the inputs that led to it. Together they form an entry in the event
 * log.
 */
export interface AgentDecision {
  readonly action: AgentAction;
  readonly reason: string;
  readonly inputs: Readonly<Record<string, string | number | boolean | null>>;
}

/** The changes to a server's logical slots that are part of its promotion in a switchover. */
export interface SlotAdjustments {
  /** Copies that are behind the old primary's slots. They are advanced to their `confirmedLsn`. */
  readonly advanceSlots?: readonly HandedOverSlot[];
  /**
   * Slots that the old primary lacks. Those that are unused since this server was a primary are dropped, and those that
   * a user has created on the replica are kept.
   */
  readonly dropIfLeftOver?: readonly Pick<HandedOverSlot, 'name' | 'restartLsn'>[];
}
