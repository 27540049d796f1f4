// The output of `decideNextActions`: the actions that an agent can be asked to execute. Several of them carry a term
// (the election epoch), and `synchronousNames`, a value for synchronous_standby_names.

import type { ClusterState, Lsn, MemberId, SourceConnectionSpec, WalPosition } from '../../cluster/index.ts';

/** An action for the agent to execute. Every action is idempotent, and safe to interrupt at any point. */
export type AgentAction =
  /**
   * Replace the cluster state by compare-and-swap. A conflict is not an error: the agent decides again from the newer
   * state.
   */
  | { readonly kind: 'change-store'; readonly nextState: ClusterState }
  /**
   * Record on disk, with fsync, the promise to reject WAL from the primaries of lower terms. The promise counts as a
   * vote only once the server has also stopped streaming.
   */
  | { readonly kind: 'promise'; readonly term: number }
  | { readonly kind: 'initdb' }
  /**
   * Start the stopped server as a standby with no upstream. synchronous_standby_names is set to a value that no replica
   * can satisfy, so that the server cannot acknowledge commits if it is promoted.
   */
  | { readonly kind: 'start-isolated' }
  /**
   * Start the stopped server as the primary of its current term, without a promotion. If its configuration already has
   * a synchronous_standby_names of this term, that value is left in place: this agent may have sent the store a change
   * that relies on it, and never learned the outcome. Otherwise `synchronousNames` is set first.
   */
  | { readonly kind: 'start-primary'; readonly term: number; readonly synchronousNames: string }
  /** Clear primary_conninfo and wait for the walreceiver to exit. */
  | { readonly kind: 'isolate' }
  /** Start the server if necessary, and stream from the given member under this term's application_name. */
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
  | { readonly kind: 'promote'; readonly term: number; readonly timeline: number; readonly synchronousNames: string }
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
  /** Report to the routers that this primary's earlier commits can no longer be lost, so that clients may use it. */
  | { readonly kind: 'confirm'; readonly term: number }
  /** Kill the postmaster and all its children with SIGKILL. */
  | { readonly kind: 'fence' }
  /** Shut the server down cleanly, and fence it if that exceeds the timeout. */
  | { readonly kind: 'shutdown'; readonly timeoutMs: number }
  /** Save the diverged WAL after `fromLsn`, then rewind if that is safe, or else clone again. */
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
   * On the leader of a standby cluster: create its slot on a server of the source cluster if it is missing, start the
   * local server if necessary, and stream from the source server.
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
   * On the leader of a standby cluster: save any WAL after the fork point, then clone the given server of the source
   * cluster. The existing data is kept until the clone is complete.
   */
  | {
      readonly kind: 'copy-source';
      readonly host: string;
      readonly port: number;
      readonly source: SourceConnectionSpec;
      readonly slot: string;
      readonly forkLsn: Lsn | null;
    }
  /** Clone the term's primary, or a replica that streams in that term. */
  | {
      readonly kind: 'clone';
      readonly from: MemberId;
      readonly host: string;
      readonly port: number;
      /**
       * The primary's timeline and its history; absent on timeline 1. WAL of the old data directory that is not part of
       * this history is saved first.
       */
      readonly primaryTimeline?: Omit<WalPosition, 'lsn'>;
    }
  /**
   * Create those physical slots in `ensure` that this member lacks, and drop the slots in `drop`. Slots in neither list
   * are left alone.
   */
  | { readonly kind: 'slots'; readonly ensure: readonly string[]; readonly drop: readonly string[] }
  /** Alert the operator. An alarm is logged once, and stays active until its cause is gone. */
  | { readonly kind: 'alarm'; readonly code: string }
  | { readonly kind: 'leave' }
  /** Reconfigure the server as an unmanaged PostgreSQL server, without a restart. */
  | { readonly kind: 'release' }
  /** Stop managing the server and leave it running. */
  | { readonly kind: 'end-release' };

/**
 * An action, with a reason for the operator and the inputs that led to it. Together they form an entry in the event
 * log.
 */
export interface AgentDecision {
  readonly action: AgentAction;
  readonly reason: string;
  readonly inputs: Readonly<Record<string, string | number | boolean | null>>;
}
