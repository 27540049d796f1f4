// The data that the router keeps about a commit in flight. If the primary is lost, the router uses this data to find
// out whether the transaction committed.

import type { InDoubtCommit, ServerRunId } from '@understudy/core/routing';

/** How far a commit has got when it is acknowledged, if the cluster has a synchronous standby. */
export type CommitLevel = 'off' | 'local' | 'standby';

/** @param value A value of `synchronous_commit` in lowercase, in any spelling that PostgreSQL accepts. */
export const parseCommitLevel = (value: string): CommitLevel =>
  value === 'local' || value === 'remote_write' ? 'local' : /^(?:on|[rty1])/.test(value) ? 'standby' : 'off';

/** A commit that was sent and is not confirmed yet. */
export interface PendingCommit {
  /**
   * The transaction ID (xid8, in decimal). Null if the transaction wrote nothing, and undefined until the backend has
   * responded.
   */
  xid: string | null | undefined;
  /**
   * Says when the router queries the transaction ID: `before-commit` in an explicit transaction, and `after-statement`
   * for an autocommit statement. With `after-statement`, the statement's result arrives before the ID.
   *
   * A COMMIT may also follow other statements before their Sync. With `before-last-statement`, it ends the request.
   * With `before-first-commit`, more follows, so only the absence of the ID tells anything.
   */
  readonly idQueryTiming: 'before-commit' | 'after-statement' | 'before-last-statement' | 'before-first-commit';
  /** True if the settings of the commit are checked where its ID is queried; see commit-safety.ts. */
  readonly checksSettings: boolean;
  /** The results of that check. If the client has hidden warnings, the backend now sends them all the same. */
  level?: CommitLevel;
  hidesWarnings?: boolean;
  /** True if COMMIT will run the query of a WITH HOLD cursor. That query may be the transaction's first write. */
  readonly mayWriteAtCommit?: boolean;
  /** The election term and the timeline of the primary to which the commit was sent. */
  readonly term: number;
  readonly timeline: number;
}

/** A commit that was still unconfirmed when the connection to the server was lost. */
export interface LostCommit extends PendingCommit {
  readonly xid: string | null;
  /** The withheld response to an autocommit statement, without ReadyForQuery. Null for an explicit COMMIT. */
  readonly response: readonly Buffer[] | null;
  /**
   * Identifies the run of the server that received the commit, so that the router can detect a later restart or crash.
   */
  readonly serverRun: ServerRunId | null;
}

/** An acknowledged commit that no standby is known to have. */
export interface AsynchronousCommit {
  /** Null if the router did not learn the transaction's ID, as for DDL outside a transaction block. */
  readonly transaction: InDoubtCommit | null;
  readonly term: number;
  /** When the commit was acknowledged, on the monotonic clock. */
  readonly atMs: number;
  /** The first probe of the primary after the commit. */
  readonly probeId: number;
  /** False if even the primary's disk may lack the commit, as with `synchronous_commit = off`. */
  readonly isFlushed: boolean;
  /** A timeline that began after the commit and has it. So does every timeline that descends from this one. */
  readonly precedesTimeline?: number;
}
