// The data that the router keeps about a commit in flight, so that its status can be resolved if the primary is lost.

import type { ServerRunId } from '@understudy/core/routing';

/** A commit that was sent and is not confirmed yet. */
export interface PendingCommit {
  /**
   * The transaction ID (xid8, in decimal). Null if the transaction wrote nothing, and undefined until the backend has
   * responded.
   */
  xid: string | null | undefined;
  /**
   * When the ID is queried: inside an explicit transaction, or after an autocommit statement, whose result precedes the
   * ID.
   */
  readonly idQueryTiming: 'before-commit' | 'after-statement';
  /** The commit runs the query of a WITH HOLD cursor, which may be the transaction's first write. */
  readonly mayWriteAtCommit?: boolean;
  /** The election term and the timeline of the primary to which the commit was sent. */
  readonly term: number;
  readonly timeline: number;
}

/** A commit whose server was lost before confirming it. */
export interface LostCommit extends PendingCommit {
  readonly xid: string | null;
  /** The withheld response to an autocommit statement, without ReadyForQuery. Null for an explicit COMMIT. */
  readonly response: readonly Buffer[] | null;
  /**
   * Identifies the postmaster process that received the commit, so that a server restart can be detected; see
   * `BackendConnection`.
   */
  readonly serverRun: ServerRunId | null;
  /** The transaction is already known to have rolled back. */
  readonly isRolledBack: boolean;
}
