// The inputs of `decideContinuity`. A `findings` field holds the results of the checks that earlier decisions asked
// for; an absent finding has not been checked yet.

import type { ReadyForQueryStatus } from '@understudy/sql';
import type { LostSessionState } from './lost-session-state.ts';

/** The value of the setting `understudy.continuity`. */
export type Continuity = 'on' | 'commits' | 'off';

/** The facts about a session that limit what may run again. */
export interface SessionFacts {
  readonly continuity: Continuity;
  /** The state that was lost with the backend and that the work may depend on. */
  readonly lostState: readonly LostSessionState[];
  /** Why the router has no complete record of the open transaction. Null if it has one, or if none is open. */
  readonly replayDisabledReason: string | null;
}

/** A request that was in flight on the lost connection. */
export interface LostRequestFacts {
  readonly statusBefore: ReadyForQueryStatus;
  /** The expected transaction status after the request, if nothing in it fails. */
  readonly statusAfter: ReadyForQueryStatus;
  /** `begin`: starts with BEGIN and ends no transaction. `commit`: is only a COMMIT. `end`: ends one otherwise. */
  readonly control: 'none' | 'begin' | 'commit' | 'end';
  /** False if the client has not sent the request's Sync yet. */
  readonly isComplete: boolean;
  /** True if only a Sync could commit the request's work on the primary, and the router has not sent one. */
  readonly awaitsSync: boolean;
  /** True if the request has been sent as often as allowed. */
  readonly isOutOfAttempts: boolean;
  /** True for a read that a replica may run. */
  readonly isReplicaRead: boolean;
  /**
   * Set for a SELECT whose classification is in doubt, because the cached catalog lacked names that it uses or was
   * stale. An up-to-date catalog shows whether such a request can write.
   */
  readonly doubtfulRead: 'unknown-names' | 'stale-catalog' | null;
  /** True if the request may commit a write when it runs on a primary. */
  readonly mayCommit: boolean;
  /** True if the request may have effects that a rollback does not undo. */
  readonly mayHaveExternalEffects: boolean;
  /** True if the request consists of queries, DML and transaction control, and no statement of it has completed. */
  readonly isUndoneByAbort: boolean;
  /** Whether the router asked for the ID of the transaction that the request commits, and has received it. */
  readonly transactionId: 'not-requested' | 'requested' | 'received';
  /** True if the client has received part of the response. */
  readonly responseStarted: boolean;
  /**
   * The error in the response. `fatal` means that the backend ended the session before anything could have committed.
   * `discarded` means that the router had already decided to retry the request.
   */
  readonly error: 'none' | 'error' | 'fatal' | 'discarded';
}

/** The connection has just been lost. */
export interface ConnectionLossFacts {
  readonly stage: 'connection';
  readonly server: 'primary' | 'replica';
  /** The error that ended the connection. */
  readonly cause: string;
  /** True if the server terminated this one backend, as with pg_terminate_backend(). */
  readonly wasTerminated: boolean;
  /** True if the backend has exited and all of its output was read. */
  readonly receivedAllOutput: boolean;
  /** True if the client has received only part of a row. */
  readonly isMidRow: boolean;
  readonly session: SessionFacts;
  /** Where the session's open transaction is. `lost-unchanged` means that it had changed nothing. */
  readonly transaction: 'none' | 'elsewhere' | 'lost' | 'lost-unchanged';
  /** In the order in which they were sent. */
  readonly requests: readonly LostRequestFacts[];
}

/** The question that must be answered before a lost request is completed or sent again. */
export type RequestDoubt =
  | 'none'
  /** The request looks like a read, but may have written. */
  | 'read'
  /** The request began a transaction, which may have had effects outside the database. */
  | 'begin'
  /** The request may have committed. */
  | 'commit'
  /** The request certainly did not commit, but may have had effects outside the database. */
  | 'rolled-back';

/** The status of an in-doubt commit. `reason` is a human-readable explanation. */
export type CommitStatus =
  /** `empty`: the transaction had no ID, so it had written nothing in the database. */
  { readonly kind: 'committed' | 'rolled-back' | 'empty' } | { readonly kind: 'unknown'; readonly reason: string };

/** A lost request has reached the head of its session's queue. */
export interface RequestContinuityFacts {
  readonly stage: 'request';
  readonly session: SessionFacts;
  readonly doubt: RequestDoubt;
  /** True if the request was running when its connection closed without an error message. */
  readonly mayHaveCrashedBackend: boolean;
  readonly isOutOfAttempts: boolean;
  readonly mayHaveForeignTables: boolean;
  readonly findings: {
    readonly crashedBackend?: boolean;
    readonly commitStatus?: CommitStatus;
    /** Why the transaction may have had effects that a rollback does not undo, or null if it had none. */
    readonly externalEffect?: string | null;
    readonly mayHaveWritten?: boolean;
  };
}

/** The result of running a transaction's recorded requests again. */
export type ReplayResult =
  /** Every response was the one that the client had received. */
  | { readonly kind: 'same' }
  /** A response differed, or the replay could not be completed on any server. */
  | { readonly kind: 'failed'; readonly reason: string };

/** The locks and transactions on the primary, read after a replay has finished. IDs are xid8 values in decimal. */
export interface LockFindings {
  /** The `locktype` and `mode` of the rows of pg_locks for the replayed transaction. */
  readonly locks: readonly (readonly [type: string, mode: string])[];
  /** The first ID that a client could get after the transaction had lost its locks. Null if unknown. */
  readonly firstXidAfterLoss: string | null;
  /** One more than the highest ID of a transaction that has ended (pg_snapshot_xmax), not counting the agent's. */
  readonly xmax: string;
  /** True if a transaction with an ID is open that is neither the agent's nor one of this router's replays. */
  readonly hasOtherWriters: boolean;
  /** True if the replay inserted sequence values that the lost server had generated. */
  readonly hasReusedSequenceValues: boolean;
}

/** The session's transaction is open on no server, and has run requests that the client has seen the results of. */
export interface TransactionContinuityFacts {
  readonly stage: 'transaction';
  readonly session: SessionFacts;
  /** `commit` stands for a COMMIT without AND CHAIN. */
  readonly nextRequest: 'commit' | 'rollback' | 'other';
  readonly hasFailed: boolean;
  readonly hasBeenOnPrimary: boolean;
  /** False only if the transaction has changed neither data nor session state. */
  readonly mayHaveChanges: boolean;
  /** False only if the transaction has run nothing but plain reads and session commands. */
  readonly mayHaveHeldLocks: boolean;
  /** True if a completed request of the transaction is classified as a write. */
  readonly hasWritten: boolean;
  /** True if the COMMIT was in flight when the transaction seemed to have only read, so that its ID is unknown. */
  readonly hasUntrackedCommit: boolean;
  readonly findings: {
    /**
     * `verified` means that the other facts rest on a catalog that is newer than the transaction's reads on the lost
     * primary. `unverifiable` means that no primary has supplied one in time.
     */
    readonly reads?: 'verified' | 'unverifiable' | undefined;
    readonly externalEffect?: string | null;
    readonly replay?: ReplayResult;
    readonly locks?: LockFindings;
  };
}

export type ContinuityFacts = ConnectionLossFacts | RequestContinuityFacts | TransactionContinuityFacts;
