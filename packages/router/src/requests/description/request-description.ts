// Defines what the router knows about a request from its messages and the classification of its SQL.

import { type CheckoutRequest, type RouteReason } from '@understudy/core/routing';
import { type ParsedQuery, type SessionEffect, type SetupServer, type SideEffectLevel } from '@understudy/sql';
import { type TransactionStatus } from '@understudy/wire';

/**
 * The portals that a request binds and leaves open. A fetch from the portal of an earlier request does not count.
 *
 * - `none`: none, or the unnamed one without a row limit.
 * - `unnamed`: the unnamed one, with a row limit, at a Sync. That is how drivers ask for only the first rows, as
 *   asyncpg's `fetchrow` does. The next statement ends that portal.
 * - `paged`: a named one with a row limit, or the unnamed one at a Flush. That is how drivers read a result in parts.
 * - `other`: one that has not been executed, a named one without a row limit, or one that the router does not know.
 */
export type OpenPortals = 'none' | 'unnamed' | 'paged' | 'other';

/**
 * The facts about a request that depend on neither its session, its parameters nor its attempts. Requests with the same
 * SQL and the same kinds of messages share one description; see `describeRequest`.
 */
export interface RequestDescription {
  /**
   * The classifications that the description rests on. They may be templates, so read the names of savepoints and
   * cursors, and the values of SET, from the request itself.
   */
  readonly queries: readonly ParsedQuery[];

  /** True if the request runs a text that was not analyzed. `statusAfter` is then no prediction. */
  readonly hasUnknownText: boolean;
  readonly altersSystem: boolean;

  // ---- What the request may do

  /** False only if all statements are known to be reads, session commands or transaction control. */
  readonly mayWrite: boolean;
  /**
   * True if the request ran with a stale catalog, uses cursors, or counts as a read only because of a routing hint.
   * Later reads must treat such a request as a write and wait for it.
   */
  readonly mayWriteDespiteClassification: boolean;
  /** True if it may commit part of its work and fail later, as DO, CALL and CONCURRENTLY can outside a transaction. */
  readonly mayCommitInternally: boolean;
  /** The effects on session state of code that is not visible in the SQL. Permanent state counts as `unknown`. */
  readonly sideEffects: SideEffectLevel;
  /** True if a text calls code that may change the state of the session or the transaction. */
  readonly callsStatefulCode: boolean;
  readonly mayChangeSearchPath: boolean;
  /** True if the reads that follow in the transaction could give other results than outside it. */
  readonly mayChangeSettings: boolean;
  readonly dependsOnTime: boolean;
  /** True if the request may read the start time of its transaction. Any write counts. */
  readonly mayUseTransactionTime: boolean;
  /** True if the request tells the client its backend's process ID, and does not just filter a table by it. */
  readonly readsBackendPid: boolean;
  /** True if the request calls pg_cancel_backend() or pg_terminate_backend(). */
  readonly signalsBackend: boolean;
  /** It `signalsBackend`, or needs a database to itself. */
  readonly concernsOtherClients: boolean;
  /** True if the request has ALTER EXTENSION … UPDATE. */
  readonly updatesExtension: boolean;
  /** Those of `COMMIT_SETTINGS` that the text itself may change. */
  readonly changedCommitSettings: readonly string[];
  /** True if the text, or code that it does not show, may change one of those, at least for the transaction. */
  readonly mayChangeCommitSettings: boolean;
  /**
   * Set if the request may take a lock for its own sake, on which the client may then rely while it is idle. No replay
   * can prove that an `unverifiable` lock, on a table or an advisory one, has had no other holder.
   */
  readonly explicitLocks: 'possible' | 'unverifiable' | null;
  readonly readsStatistics: boolean;
  /** The functions and relations that the cached catalog has not resolved. */
  readonly unresolvedNames: readonly string[];
  /** The request's needs, if no statement before it can make it fail and it does not count as setup. */
  readonly checkout: CheckoutRequest;
  /** The reason for the request's `destination`. */
  readonly reason: RouteReason;

  // ---- Transactions

  /** The transaction status after the request, by the status before it, if nothing fails. */
  readonly statusAfter: Readonly<Record<TransactionStatus, TransactionStatus>>;
  readonly endsTransaction: boolean;
  /** True for COMMIT, with or without AND CHAIN. */
  readonly hasCommit: boolean;
  /** True for ROLLBACK and ROLLBACK TO SAVEPOINT. */
  readonly hasRollback: boolean;
  readonly takesSnapshot: boolean;
  /**
   * True if the request starts with BEGIN, sets transaction modes or imports a snapshot. PostgreSQL rejects new modes
   * and snapshot imports once the transaction has taken a snapshot, and even a DISCARD or a Parse takes one.
   */
  readonly mustRunBeforeFirstSnapshot: boolean;
  /** Set if the request runs only this command, once, and uses no portal that only a server could know or keep. */
  readonly loneControl: 'begin' | 'end' | 'set-transaction' | null;
  /** True for just a COMMIT without AND CHAIN. */
  readonly isPlainCommit: boolean;
  /** True if the request only prepares or runs a COMMIT or ROLLBACK without AND CHAIN. */
  readonly isPlainEnd: boolean;
  /** True if it only handles savepoints or changes settings; see `ParsedQuery.isTransactionSetup`. */
  readonly isSetup: boolean;
  /** True for setup whose messages allow `repeatSetup`, and which has the same response wherever it succeeds. */
  readonly isRepeatableSetup: boolean;
  /** True for `SELECT set_config('a.b', …, true)`, which unlike SET LOCAL needs no transaction block. */
  readonly setsLocalCustomSettings: boolean;

  // ---- Portals

  readonly openPortals: OpenPortals;
  /** True if a portal is named or was not read to the end. A request that closes a portal also counts. */
  readonly mayFetchFromPortalLater: boolean;
  /** Such a request takes no new snapshot, because each portal took its own when it was bound. */
  readonly onlyFetchesFromPortals: boolean;
  /** True if the request ends the unnamed portal before it uses any portal. A simple Query ends it too. */
  readonly beginsByEndingUnnamedPortal: boolean;

  // ---- Kinds of requests

  readonly hasRouterCommand: boolean;
  /** True if each statement has an effect on the session, so that `findLocalCommands` may recognize the request. */
  readonly mayBeLocal: boolean;
  /** True for SET, RESET, SHOW and empty texts. */
  readonly isOnlySetOrShow: boolean;
  /** True for transaction control, and DDL that involves no stateful code. */
  readonly isOnlyStatelessDdlOrControl: boolean;
  readonly isOnlyQueriesOrDml: boolean;
  /** The replicas that can run the request. Null unless it only sets up or cleans a session. */
  readonly setupServer: SetupServer | null;
  /** True if the SQL has only reads. They may still write through the functions and views that they use. */
  readonly isSyntacticallyRead: boolean;
  /** True if a replica can run the request, and it has only reads without session effects. */
  readonly onlyReads: boolean;
  /**
   * The effect, if the whole request runs one statement once, and that statement has no other effect of any kind. Like
   * `queries`, it may have placeholders.
   */
  readonly soleEffect: SessionEffect | null;
  /** True for a query such as `SELECT 1`. */
  readonly onlySelectsLiterals: boolean;
  /**
   * True if the request has the same response inside and outside a READ COMMITTED transaction that has changed nothing,
   * and leaves nothing behind in it.
   */
  readonly isPlainRead: boolean;
  /** True if only a row limit keeps the request from being a plain read. */
  readonly isLimitedRead: boolean;
  /** True if a replica may run the request inside a read-only transaction. */
  readonly canRunInReplicaTransaction: boolean;
  /** True for one complete statement, executed once, whose few messages leave no state on their connection. */
  readonly isSingleStatelessExecution: boolean;
  /** True for a read whose SQL allows a lane. */
  readonly isMultiplexable: boolean;
  /** True if the request runs one statement once in the unnamed portal, and the result is repeatable. */
  readonly isShareable: boolean;
}
