// Records a client's open transaction: its modes, its requests and a digest of each response. With this record the
// transaction can be replayed on another server after a failover, or when it must leave a replica.

import {
  buildBeginStatements,
  isEndOfTransaction,
  mergeTransactionModes,
  type RoutingHints,
  type Statement,
  type TransactionModes,
  takesSnapshot,
  UNSPECIFIED_TRANSACTION_MODES,
} from '@understudy/core/sql';
import type { BackendConnection } from '../backend/connection.ts';
import type { ClientRequest } from '../requests/client-request.ts';

/** Limits on the record of a transaction. A larger transaction cannot be replayed. */
const MAX_RECORDED_REQUESTS = 1_000;
const MAX_RECORDED_BYTES = 1024 * 1024;
/**
 * A longer response gets no digest, so its transaction cannot be replayed. Fetching that response again would take
 * longer than a client is willing to wait.
 */
export const MAX_DIGESTED_RESPONSE_BYTES: number = 4 * 1024 * 1024;
/** Maximum size of the rows kept from an INSERT … RETURNING. */
export const MAX_RETURNED_ROWS_BYTES: number = 16 * 1024;

/** A completed request of the transaction, with a summary of the response that the client received. */
export interface RecordedRequest {
  readonly request: ClientRequest;
  /** Checksum of the response; see `ResponseDigest`. */
  readonly digest: string;
  /** Rows returned by an INSERT, if they were kept; see sequence-values.ts. */
  readonly returnedRows: readonly Buffer[];
  /**
   * The transaction had already failed before this request. The cause may be something that a replay does not repeat,
   * such as a router error or a skipped read, so the replay must fail the transaction itself.
   */
  readonly followsFailure: boolean;
}

/**
 * A client's open transaction. It starts on a backend only with its first statement, because that statement determines
 * which server is needed. As long as its record is complete, the transaction can move to another server.
 */
export class OpenTransaction {
  /**
   * The modes that the client declared. Null if BEGIN came together with other statements; that request is then the
   * first one recorded.
   */
  #modes: TransactionModes | null;
  /** Routing hints from the text that began the transaction. */
  readonly hints: RoutingHints;
  /**
   * Modes inherited through AND CHAIN from the previous transaction. Unlike other modes, they stay in effect if this
   * transaction fails. Null if they are unknown.
   */
  readonly inheritedModes: TransactionModes | null;
  #connection: BackendConnection | null = null;
  #hasBeenOnPrimary = false;
  #hasRunQuery = false;
  #isolationOverride: TransactionModes['isolation'] = null;
  readonly #recorded: RecordedRequest[] = [];
  #bytes = 0;
  #replayDisabledReason: string | null = null;
  /** Transaction ID on the current backend (xid8, in decimal). Null if the backend has not reported one. */
  id: string | null = null;
  /** The current backend has been queried for the transaction ID. */
  isIdRequested = false;
  /** A replay reused sequence values from another server, so currval() on the current backend does not return them. */
  hasReusedSequenceValues = false;
  /**
   * The transaction's requests that may have changed session state which was not yet read back from the backend. Set
   * only when the commit was lost.
   */
  unauditedRequests: readonly ClientRequest[] = [];

  constructor(
    modes: TransactionModes | null,
    hints: RoutingHints,
    inheritedModes: TransactionModes | null = UNSPECIFIED_TRANSACTION_MODES,
  ) {
    this.#modes = modes;
    this.hints = hints;
    this.inheritedModes = inheritedModes;
  }

  /** The connection on which the transaction is open. Null before it starts on a backend, and after it has left one. */
  get connection(): BackendConnection | null {
    return this.#connection;
  }

  set connection(connection: BackendConnection | null) {
    if (connection !== this.#connection) {
      this.id = null;
      this.isIdRequested = false;
    }
    this.#connection = connection;
    this.#hasBeenOnPrimary ||= connection?.role === 'primary';
  }

  /** True if the transaction has run on a primary, where it may have had non-transactional effects. */
  get hasBeenOnPrimary(): boolean {
    return this.#hasBeenOnPrimary;
  }

  get modes(): TransactionModes | null {
    return this.#modes;
  }

  /** Applies a SET TRANSACTION that precedes all other statements. */
  setModes(modes: TransactionModes): void {
    if (this.#modes !== null) this.#modes = mergeTransactionModes(this.#modes, modes);
  }

  /** The statements that begin the transaction on a backend. Empty if the first of {@link recorded} does that. */
  get beginStatements(): readonly string[] {
    return this.#modes === null
      ? []
      : buildBeginStatements(this.#modes, this.inheritedModes ?? UNSPECIFIED_TRANSACTION_MODES);
  }

  get recorded(): readonly RecordedRequest[] {
    return this.#recorded;
  }

  /** True if the transaction has run a query. SET, SHOW and similar commands do not count. */
  get hasRunQuery(): boolean {
    return this.#hasRunQuery;
  }

  /** The isolation level that was set last. Null means the session's default. */
  get isolation(): TransactionModes['isolation'] {
    return this.#isolationOverride ?? this.#modes?.isolation ?? null;
  }

  /** Why the transaction cannot be replayed, or null if it can. */
  get replayDisabledReason(): string | null {
    return this.#replayDisabledReason;
  }

  /** Records a completed request. `digest` is null if the response was too long. */
  record(
    request: ClientRequest,
    digest: string | null,
    returnedRows: readonly Buffer[] = [],
    followsFailure: boolean = false,
  ): void {
    if (this.#replayDisabledReason !== null) return;
    if (digest === null) return this.disableReplay('one of its answers was too long');
    this.#bytes += returnedRows.reduce((sum, { length }) => sum + length, request.bytes);
    if (this.#recorded.length >= MAX_RECORDED_REQUESTS || this.#bytes > MAX_RECORDED_BYTES)
      return this.disableReplay('it has done too much');
    this.#recorded.push({ request, digest, returnedRows, followsFailure });
  }

  /**
   * Records whether these statements took a snapshot or set the isolation level. When uncertain, assumes that the
   * transaction has no fixed snapshot, which is safe because each read is then checked for freshness.
   */
  trackSnapshot(statements: readonly Statement[], outcome: 'done' | 'failed'): void {
    // If the statements also end a transaction, a read among them may have belonged to that earlier one.
    this.#hasRunQuery ||= outcome === 'done' && statements.some(takesSnapshot) && !statements.some(isEndOfTransaction);
    for (const each of statements) {
      const command = each.kind === 'transaction' ? each.control : each.kind === 'session' ? each.effect : null;
      const level = command?.kind === 'begin' || command?.kind === 'set-transaction' ? command.modes.isolation : null;
      if (level !== null && (outcome === 'done' || level !== 'repeatable read')) this.#isolationOverride = level;
    }
  }

  /** Drops the record. The transaction can no longer move to another server. */
  disableReplay(reason: string): void {
    this.#replayDisabledReason ??= reason;
    this.#recorded.length = 0;
  }
}
