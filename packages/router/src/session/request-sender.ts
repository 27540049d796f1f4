// The last step of dispatch: writes a request to the chosen connection. Where necessary, the sender first begins or
// replays the transaction and validates prepared statements. Before a commit, the sender adds a query for the
// transaction ID.

import { performance } from 'node:perf_hooks';
import { getStandbyClusterSource, type RouteReason, recordDuration } from '@understudy/core/routing';
import { frontend, type TransactionStatus } from '@understudy/wire';
import type { BackendConnection } from '../backend/connection.ts';
import { StatementRefused } from '../backend/errors.ts';
import type { ClientPreparedStatement } from '../backend/prepared-statements.ts';
import { requestAddressAndServerRunId, requestTransactionId } from '../backend/transaction-id.ts';
import { RouterFailure, readInterruptedError } from '../errors.ts';
import type { RequestWaiter } from '../frontend/request-waiter.ts';
import type { SessionComponents, SessionLoop } from '../frontend/session-components.ts';
import { prependBeginToNextRequest } from '../recovery/replay.ts';
import type { SessionRecovery } from '../recovery/session-recovery.ts';
import {
  type ClientRequest,
  freeSentMessagesOfOversizedBatch,
  isConfinedToFailedTransaction,
  mayWrite,
  mayWriteDespiteClassification,
  mustRunBeforeFirstSnapshot,
  predictTransactionStatus,
  removeSentMessages,
} from '../requests/client-request.ts';
import type { PendingCommit } from '../requests/pending-commit.ts';
import { describeOpenPortals } from '../requests/portals.ts';
import { findStatementsNeedingColumnCheck, prepareAndFindInvalidStatement } from '../requests/prepare.ts';
import { isSkipped, setSkipped } from '../requests/request-state.ts';
import { sendRequest } from '../requests/send-request.ts';
import { createInFlightRequest, type InFlightRequest } from '../state/in-flight-request.ts';
import type { OpenTransaction } from '../state/open-transaction.ts';
import { createStartupSettingsRestorer } from '../state/resets.ts';
import { createPendingCommit, requestTransactionIdIfNeeded } from './commit-tracking.ts';
import { CursorBuffering } from './cursor-buffering.ts';
import { makeWayForDatabaseCommands } from './database-commands.ts';
import { getDestinationReason } from './route.ts';
import { noticeStatisticsOfOneServer } from './statistics-notice.ts';
import { getSetTransactionBeforeFirstQuery, takeSkippedSnapshot } from './transaction-modes.ts';

/**
 * `dispatched` if the request at the head of the queue was sent to a backend or answered by the router, `blocked` if it
 * must wait.
 */
export type DispatchResult = 'dispatched' | 'blocked';

/** Sends requests on their chosen connections, together with any internal commands that must precede them. */
export class RequestSender {
  readonly #components: SessionComponents;
  readonly #waiter: RequestWaiter;
  readonly #loop: SessionLoop;
  readonly #recovery: SessionRecovery;
  readonly #cursors: CursorBuffering;

  constructor(components: SessionComponents, waiter: RequestWaiter, loop: SessionLoop, recovery: SessionRecovery) {
    this.#components = components;
    this.#waiter = waiter;
    this.#loop = loop;
    this.#recovery = recovery;
    this.#cursors = new CursorBuffering(components, waiter);
  }

  /** The transaction status after all in-flight requests, if they succeed. */
  get predictedStatus(): TransactionStatus {
    return this.#components.inFlight.last?.statusAfter ?? this.#components.state.status;
  }

  /**
   * Returns true if the open transaction ran, or failed, on a backend that it no longer has. The transaction must then
   * be replayed before this request is sent.
   */
  needsReplay(request: ClientRequest): boolean {
    const { transaction, status } = this.#components.state;
    return (
      transaction?.connection === null &&
      (transaction.recordedRequests.length > 0 || request.progress.attempts > 0 || status === 'E')
    );
  }

  /**
   * Sends the request. If the request is already partly sent, sends the messages that have arrived since. Returns
   * `blocked` if a replay or a validation must finish first.
   */
  send(request: ClientRequest, connection: BackendConnection, reason: RouteReason): DispatchResult {
    const { context, sendContext, recordRoute, state, backends, inFlight, classifier, catalog } = this.#components;
    let commit: PendingCommit | null = null;
    if (request.progress.sentMessageCount === 0) {
      if (this.#cursors.intercept(request, connection, reason) !== null) return 'blocked';
      const { transaction } = state;
      const isStandalone = connection.role === 'replica' && state.canRunStandalone(request);
      const isTransactionWithoutBackend = !isStandalone && transaction?.connection === null;
      if (isTransactionWithoutBackend && this.needsReplay(request))
        return this.#waiter.blockOn(this.#recovery.replayOnConnection(request, transaction, connection));
      const statusBefore = isStandalone ? 'I' : this.predictedStatus;
      if (
        connection.status !== 'E' &&
        !connection.pendingResponses.needsInputToFinishCopy &&
        (statusBefore !== 'I' || !isReadWithoutPrepareOrClose(request))
      ) {
        // The BEGIN that precedes the request replaces the backend's unnamed statement.
        if (isTransactionWithoutBackend) connection.statementCache.dropUnnamed();
        const toValidate = findStatementsNeedingColumnCheck(request, connection);
        if (toValidate.length > 0 && inFlight.size > 0) return 'blocked';
        if (toValidate.length > 0) {
          // If validation rejects a statement, the error must abort the client's transaction, so open the transaction
          // first. The exception is a request that sets transaction modes: validation takes a snapshot, after which
          // PostgreSQL would reject the new modes.
          if (isTransactionWithoutBackend && !mustRunBeforeFirstSnapshot(request))
            beginTransactionOn(transaction, connection, request);
          return this.#waiter.blockOn(this.#validateStatements(request, toValidate, connection));
        }
      }
      if (isTransactionWithoutBackend) beginTransactionOn(transaction, connection, request);
      else if (inFlight.size === 0) takeSkippedSnapshot(request, state, connection);
      request.progress.inTransaction = statusBefore !== 'I';
      this.recordPrimaryWaitTime(request);
      const isRetryable =
        statusBefore === 'I'
          ? connection.role === 'replica' || request.kind === 'extended'
          : transaction !== null && transaction.replayDisabledReason === null;
      const retry =
        isRetryable && request.complete && request.bytes <= context.options.maxRetryBytes ? 'may-retry' : 'no-retry';
      commit = createPendingCommit(this.#components, request, connection, statusBefore);
      if (commit !== null) requestAddressAndServerRunId(connection);
      if (statusBefore === 'T' && connection.role === 'primary')
        requestTransactionIdIfNeeded(this.#components, request, connection, commit);
      const entry = createInFlightRequest(request, connection, statusBefore, retry, performance.now(), reason, commit);
      entry.isStandalone = isStandalone;
      if (request.kind === 'query' && request.hasNextPart && !isStandalone) this.#components.client.deferParameters();
      this.#markLeadingPortal(entry);
      if (connection.role === 'primary') noticeStatisticsOfOneServer(this.#components, request, connection.member);
      inFlight.push(entry);
      context.freshness.onReadStarted(connection.member);
      request.progress.attempts += 1;
      recordRoute(request, { member: connection.member, reason });
      makeWayForDatabaseCommands(this.#components, request);
    }
    connection.record({ kind: 'used', session: backends, searchPathKey: state.settings.current.searchPathKey });
    if (
      connection.role === 'primary' &&
      (mayWrite(request) || mayWriteDespiteClassification(request)) &&
      state.transaction?.hasReusedSequenceValues !== true &&
      // The previous owner's values have not been discarded in a failed transaction.
      !isConfinedToFailedTransaction(request, inFlight.last?.statusBefore ?? 'I')
    )
      connection.record({ kind: 'sequences-taken', session: backends });
    if (connection.role === 'primary')
      state.unloggedData.record(request, classifier, catalog, state.transactionHasWritten);
    backends.countRequest();
    if (!backends.usesLoginSettings(state.settings.startupSettings))
      request.progress.internalCommands = createStartupSettingsRestorer(
        request,
        this.predictedStatus,
        state.settings.startupSettings,
      );
    const autocommitToTrack = commit?.idQueryTiming === 'after-statement' ? commit : null;
    sendRequest(
      request,
      connection,
      sendContext,
      autocommitToTrack &&
        (() => requestTransactionId(connection, 'flush-immediately', id => (autocommitToTrack.xid = id))),
    );
    connection.flush();
    return 'dispatched';
  }

  #markLeadingPortal(entry: InFlightRequest): void {
    const { context, state } = this.#components;
    const { request, connection, statusBefore } = entry;
    if (connection.role !== 'replica' || statusBefore === 'I' || !state.isLimitedLeadingRead(request)) return;
    // The transactions of a standby cluster never move to a primary.
    if (getStandbyClusterSource(context.topologyTracker.topology) !== null) return;
    entry.leadingPortal = describeOpenPortals(request) === 'paged' ? 'paged' : 'unnamed';
    if (entry.leadingPortal === 'paged') entry.withheldMessages ??= [];
  }

  /**
   * Checks that the request's prepared statements still have the result types that were described to the client. The
   * check must precede the request, because a write cannot be undone by discarding its response.
   */
  async #validateStatements(
    request: ClientRequest,
    statements: readonly ClientPreparedStatement[],
    connection: BackendConnection,
  ): Promise<void> {
    const { client, context, responder, queue, sendContext, state } = this.#components;
    // A replay could not repeat the error, but it does not repeat a leading read anyway.
    const recordFailure = (): void => {
      const isLeading = state.isLeadingRead(request) || state.isLimitedLeadingRead(request);
      if (connection.role === 'primary' || !isLeading)
        state.transaction?.disableReplay('a statement of it could not be prepared');
    };
    try {
      const setTransactionSql = getSetTransactionBeforeFirstQuery(request, state);
      if (setTransactionSql !== null && setTransactionSql !== '') await connection.query(setTransactionSql);
      request.progress.invalidStatement = await this.#waiter.awaitOrInterruptOnCancel(
        prepareAndFindInvalidStatement(
          request,
          statements,
          connection,
          state.hasBackendTransaction,
          sendContext.textCache,
          message => client.add(message),
        ),
        () => void connection.cancel(context.options.connectTimeoutMs),
      );
      if (request.progress.invalidStatement !== null) recordFailure();
    } catch (error) {
      if (connection.isLost) return;
      if (!(error instanceof StatementRefused) || connection.status !== 'E') throw error;
      // The transaction is now in the failed state on its backend. The client can still roll back to a savepoint.
      recordFailure();
      responder.sendError(request, new RouterFailure(error.fields), 'E', connection.parameters);
      queue.markDispatched(request);
    }
  }

  /** Records how long the request waited for a primary. Does nothing if the request did not wait. */
  recordPrimaryWaitTime(request: ClientRequest): void {
    if (request.progress.primaryWaitStartMs === 0) return;
    recordDuration(this.#components.context.stats.holds, performance.now() - request.progress.primaryWaitStartMs);
    request.progress.primaryWaitStartMs = 0;
  }

  /** Sends further messages of a request that has already started on a backend. */
  sendContinuation(request: ClientRequest): DispatchResult {
    const entry = this.#components.inFlight.last;
    if (entry === undefined || entry.request !== request) return 'blocked';
    if (
      entry.connection.role !== 'primary' &&
      request.destination !== 'replica' &&
      entry.statusBefore === 'I' &&
      !entry.failed
    )
      return this.splitRequest(request, entry, getDestinationReason(request));
    if (entry.responseStarted && entry.connection.role === 'primary')
      this.#components.readCounter.countResponse(entry, freeSentMessagesOfOversizedBatch(request));
    entry.statusAfter = predictTransactionStatus(request, entry.statusBefore);
    return this.send(request, entry.connection, entry.reason);
  }

  /**
   * Splits a request that began with reads on a replica and continues with work for the primary. The router ends the
   * replica's part with a Sync of its own, which the client does not see. The two parts run in separate transactions,
   * and the client receives their responses in order.
   */
  splitRequest(request: ClientRequest, entry: InFlightRequest, reason: RouteReason): DispatchResult {
    entry.isSplit = true;
    const sentMessages = removeSentMessages(request);
    request.progress.primaryReason = reason;
    const onDone = (ok: boolean): void => {
      if (this.#loop.ended) return;
      this.#components.inFlight.dropHead();
      this.#components.readCounter.countResponse(entry, sentMessages);
      this.#components.context.freshness.onReadAbandoned(entry.connection.member);
      if (entry.connection.isMidRow) return this.#loop.end();
      setSkipped(request, entry.failed && !entry.connection.closeReason.fatalError);
      if (!ok && !isSkipped(request)) this.#waiter.fail(request, readInterruptedError());
      this.#loop.processQueue();
      this.#loop.flushClient();
    };
    entry.connection.exchange(frontend.SYNC, { isInternal: true, onDone });
    entry.connection.flush();
    return 'blocked';
  }
}

/**
 * Returns true if the request only reads, and neither prepares nor closes a statement. Such a request needs no
 * validation in advance: if a result type has changed, its response can be replaced with an error.
 */
const isReadWithoutPrepareOrClose = ({ destination, messages }: ClientRequest): boolean =>
  destination === 'replica' && messages.every(({ nameChange }) => nameChange === null);

const SNAPSHOT_TAKING_REASONS: ReadonlySet<string> = new Set(['read', 'insert', 'update', 'delete', 'row-lock']);

function beginTransactionOn(
  transaction: OpenTransaction,
  connection: BackendConnection,
  { statements }: ClientRequest,
): void {
  prependBeginToNextRequest(transaction, connection);
  // After the transaction's standalone reads, SET TRANSACTION must fail as it does after any query.
  if (transaction.hasRunQuery && !SNAPSHOT_TAKING_REASONS.has(statements[0]?.reason.code ?? ''))
    connection.prependStatement('SELECT WHERE false');
  transaction.connection = connection;
}
