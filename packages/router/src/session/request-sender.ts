// The last step of dispatch: writes a request to the chosen connection. Where necessary, the sender first begins or
// replays the transaction and validates prepared statements. Before a commit, the sender adds a query for the
// transaction ID.

import { performance } from 'node:perf_hooks';
import { getStandbyClusterSource, type RouteReason } from '@understudy/core/routing';
import { FrontendMessageType, frontend, type TransactionStatus } from '@understudy/wire';
import type { BackendConnection } from '../backend/connection.ts';
import { StatementRefused } from '../backend/errors.ts';
import type { ClientPreparedStatement } from '../backend/prepared-statements.ts';
import { requestAddressAndServerRunId } from '../backend/transaction-id.ts';
import { RouterFailure } from '../errors.ts';
import type { SpeculativeRead } from '../freshness/speculative-reads.ts';
import type { RequestWaiter } from '../frontend/request-waiter.ts';
import type { SessionComponents } from '../frontend/session-components.ts';
import type { SessionPreamble } from '../frontend/session-preamble.ts';
import { SessionSpeculation } from '../frontend/session-speculation.ts';
import { openTransaction } from '../frontend/transaction-opening.ts';
import type { SessionRecovery } from '../recovery/session-recovery.ts';
import {
  type ClientRequest,
  freeSentMessagesOfOversizedBatch,
  isPlainCommit,
  mayWrite,
  mayWriteDespiteClassification,
  mustRunBeforeFirstSnapshot,
} from '../requests/client-request.ts';
import { sendInternalExtendedCommand } from '../requests/internal-commands.ts';
import type { PendingCommit } from '../requests/pending-commit.ts';
import { describeOpenPortals } from '../requests/portals.ts';
import {
  analyzesQuery,
  findStatementsNeedingColumnCheck,
  prepareAndFindInvalidStatement,
} from '../requests/prepare.ts';
import { sendRequest } from '../requests/send-request.ts';
import { describeRequestForCheckout } from '../state/checkout-facts.ts';
import { createInFlightRequest } from '../state/in-flight-request.ts';
import { createStartupSettingsRestorer } from '../state/resets.ts';
import { createPendingCommit, requestCommitId, requestTransactionIdIfNeeded } from './commit-tracking.ts';
import { makeWayForDatabaseCommands } from './database-commands.ts';
import { noticeStatisticsOfOneServer } from './statistics-notice.ts';
import { getSetTransactionBeforeFirstQuery, takeSkippedSnapshot } from './transaction-modes.ts';

type Components = SessionComponents<
  | 'context'
  | 'database'
  | 'classifier'
  | 'catalog'
  | 'sendContext'
  | 'client'
  | 'state'
  | 'queue'
  | 'inFlight'
  | 'backends'
  | 'responder'
  | 'readCounter'
  | 'snapshots'
  | 'recordRoute'
>;

/**
 * `dispatched` if the request at the head of the queue was sent to a backend or answered by the router, `blocked` if it
 * must wait.
 */
export type DispatchResult = 'dispatched' | 'blocked';

/** Sends requests on their chosen connections, together with any internal commands that must precede them. */
export class RequestSender {
  readonly #components: Components;
  readonly #waiter: RequestWaiter;
  readonly #recovery: SessionRecovery;
  readonly #preamble: SessionPreamble;
  readonly speculation: SessionSpeculation;

  constructor(components: Components, waiter: RequestWaiter, recovery: SessionRecovery, preamble: SessionPreamble) {
    this.#preamble = preamble;
    this.#components = components;
    this.#waiter = waiter;
    this.#recovery = recovery;
    this.speculation = new SessionSpeculation(components);
  }

  /** The transaction status after all in-flight requests, if they succeed. */
  get predictedStatus(): TransactionStatus {
    return this.#components.inFlight.last?.statusAfter ?? this.#components.state.status;
  }

  /**
   * Sends the messages that have arrived of a new request. Returns `blocked` if other work must finish first. With
   * `speculativeRead`, the replica may be stale, so nothing may rely on its answers before that read is validated.
   */
  send(
    request: ClientRequest,
    connection: BackendConnection,
    reason: RouteReason,
    speculativeRead: SpeculativeRead | null = null,
  ): DispatchResult {
    const { context, recordRoute, state, inFlight } = this.#components;
    const { pendingRead } = this.speculation;
    if (pendingRead !== null && pendingRead !== speculativeRead) return 'blocked';
    const newRead = pendingRead === null ? speculativeRead : null;
    const { transaction } = state;
    if (transaction !== null && state.needsReplay && !this.#preamble.isAllowed(request, connection))
      return newRead
        ? this.#forgo(newRead, connection)
        : this.#waiter.blockOn(this.#recovery.replayOnConnection(request, transaction, connection));

    const leadingRead = connection.role === 'replica' ? state.classifyRead(request) : null;
    const isStandalone =
      leadingRead === 'standalone' || (connection.role === 'primary' && state.isTransactionOnReplica);
    const mustBegin = !isStandalone && transaction?.connection === null;
    const statusBefore = isStandalone ? 'I' : this.predictedStatus;
    // A plain read that a replica refuses runs again on the primary.
    const mayFailUnseen =
      statusBefore === 'I' ||
      (leadingRead === 'plain' &&
        inFlight.size === 0 &&
        request.statements.length === 1 &&
        request.progress.attempts === 0 &&
        request.bytes <= context.options.maxRetryBytes);
    if (connection.status !== 'E' && (!mayFailUnseen || !isReadWithoutPrepareOrClose(request))) {
      // The BEGIN that precedes the request replaces the backend's unnamed statement.
      if (mustBegin) connection.statementCache.dropUnnamed();
      const toValidate = findStatementsNeedingColumnCheck(request, connection);
      const mustNotTakeSnapshot = transaction?.hasRunQuery === false && state.usesOneSnapshot;
      if (toValidate.length > 0 && (!mustNotTakeSnapshot || analyzesQuery(request))) {
        if (inFlight.size > 0) return 'blocked';
        if (newRead !== null) return this.#forgo(newRead, connection);
        // If validation rejects a statement, the error must abort the client's transaction, so open the transaction
        // first. The exception is a request that sets transaction modes: validation takes a snapshot, after which
        // PostgreSQL would reject the new modes.
        if (mustBegin && !mustRunBeforeFirstSnapshot(request)) this.#openTransaction(request, connection);
        return this.#waiter.blockOn(this.#validateStatements(request, toValidate, connection));
      }
    }
    if (newRead !== null) this.speculation.beforeSend(newRead, connection);
    if (mustBegin) this.#openTransaction(request, connection);
    else if (inFlight.size === 0 && !isStandalone) takeSkippedSnapshot(request, state, connection);

    const commit = createPendingCommit(this.#components, request, connection, statusBefore);
    if (commit !== null) requestAddressAndServerRunId(connection);
    if (statusBefore === 'T' && connection.role === 'primary')
      requestTransactionIdIfNeeded(this.#components, request, connection, commit);
    if (connection.role === 'primary') noticeStatisticsOfOneServer(this.#components, request, connection.member);

    const isRetryable =
      statusBefore === 'I'
        ? connection.role === 'replica' || request.kind === 'extended'
        : transaction?.replayDisabledReason === null;
    const mayRetry = isRetryable && request.complete && request.bytes <= context.options.maxRetryBytes;
    // The transactions of a standby cluster never move to a primary.
    const mayLeavePortal =
      leadingRead === 'limited' &&
      statusBefore !== 'I' &&
      getStandbyClusterSource(context.topologyTracker.topology) === null;
    const leadingPortal = mayLeavePortal ? describeOpenPortals(request) : null;
    const hasPreamble = this.#preamble.finish(connection);
    const plan = {
      request,
      connection,
      statusBefore,
      reason,
      commit,
      isStandalone,
      leadingPortal,
      mayRetry,
      hasPreamble,
    };
    inFlight.push(createInFlightRequest(plan, performance.now()));
    if (newRead !== null) this.speculation.afterSend(newRead, inFlight.last!);
    context.freshness.onReadStarted(connection.member, inFlight.last!.sentAtMs);
    request.progress.beginAttempt('dedicated', statusBefore !== 'I');
    recordRoute(request, { member: connection.member, reason }, connection);
    makeWayForDatabaseCommands(this.#components, request);
    return this.#write(request, connection, commit);
  }

  #openTransaction(request: ClientRequest, connection: BackendConnection): void {
    openTransaction(this.#components, request, connection, () => this.#preamble.extend(connection));
  }

  /** Has the read dispatched again, without speculation. */
  #forgo({ wait }: SpeculativeRead, connection: BackendConnection): DispatchResult {
    wait.recordMiss('after-probe', 0);
    const preamble = this.#preamble.finish(connection) ? connection.run(frontend.SYNC) : Promise.resolve();
    return this.#waiter.blockOn(preamble.then(() => undefined));
  }

  /** Writes the request's unsent messages. */
  #write(request: ClientRequest, connection: BackendConnection, commit: PendingCommit | null): DispatchResult {
    const { sendContext, state, backends, inFlight, classifier, catalog } = this.#components;
    state.settings.dropPrefetchedReadBack();
    connection.record({ kind: 'used', session: backends, searchPathKey: state.settings.current.searchPathKey });
    if (connection.role === 'primary' && (mayWrite(request) || mayWriteDespiteClassification(request)))
      connection.record({ kind: 'sequences-used', session: backends });
    if (connection.role === 'primary')
      state.unloggedData.record(request, classifier, catalog, state.transactionHasWritten);
    backends.countRequest();
    if (request.hasNextPart) this.#components.client.deferParameters();
    if (!backends.usesLoginSettings(state.settings.startupSettings))
      request.progress.addInternalCommands(
        createStartupSettingsRestorer(request, this.predictedStatus, state.settings.startupSettings),
      );
    if (connection.role === 'replica')
      this.#components.snapshots.beforeSend(request, connection, inFlight.last!.statusBefore);
    const beforeSync = commit?.idQueryTiming === 'after-statement' ? () => requestCommitId(commit, connection) : null;
    sendRequest(request, connection, sendContext, beforeSync);
    const onlyChangesSettings =
      request.effects.length > 0
        ? request.texts.every(({ parsed }) => parsed.onlySetsConstants)
        : state.settings.needsReadBack && isPlainCommit(request);
    if (onlyChangesSettings && request.complete && inFlight.size === 1 && this.predictedStatus === 'I')
      state.settings.prefetchReadBack(request.effects, sql => connection.queryInBackground(sql));
    connection.flush();
    return 'dispatched';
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
      if (connection.role === 'primary' || state.classifyRead(request) === null)
        state.transaction?.disableReplay('a statement of it could not be prepared');
    };
    try {
      const setTransactionSql = getSetTransactionBeforeFirstQuery(request, state);
      if (setTransactionSql !== null && setTransactionSql !== '') await connection.query(setTransactionSql);
      const invalidStatement = await this.#waiter.awaitOrInterruptOnCancel(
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
      request.progress.recordValidation(invalidStatement);
      if (invalidStatement !== null) recordFailure();
    } catch (error) {
      if (connection.isLost) return;
      if (!(error instanceof StatementRefused) || connection.status !== 'E') throw error;
      // The transaction is now in the failed state on its backend. The client can still roll back to a savepoint.
      recordFailure();
      responder.sendError(request, new RouterFailure(error.fields), 'E', connection.parameters);
      queue.markDispatched(request);
    }
  }

  /** Sends further messages of a request that has already started on a backend. */
  sendContinuation(request: ClientRequest): DispatchResult {
    const entry = this.#components.inFlight.last;
    if (entry === undefined || entry.request !== request) return 'blocked';
    if (request.progress.sentMessageCount === request.messages.length) return 'dispatched';
    if (entry.responseStarted && entry.connection.role === 'primary')
      this.#components.readCounter.count(entry, freeSentMessagesOfOversizedBatch(request));
    this.#components.inFlight.extendLast();
    if (this.#mayReadOtherSequenceValues(request, entry.connection)) {
      // In a failed transaction the DISCARD fails too, and the backend then skips to a Sync, which a Query lacks.
      if (!entry.hasCompletedStatement && request.messages.at(-1)?.type === FrontendMessageType.query) {
        entry.connection.destroy(new Error("the connection holds another client's sequence values"));
        return 'blocked';
      }
      sendInternalExtendedCommand('DISCARD SEQUENCES', entry.connection);
    }
    return this.#write(request, entry.connection, null);
  }

  /** The checkout discards the values before an incomplete request, except where no command can precede it. */
  #mayReadOtherSequenceValues(request: ClientRequest, { role, leftovers }: BackendConnection): boolean {
    const { state, backends, catalog } = this.#components;
    if (role !== 'primary' || (leftovers.sequenceOwner ?? backends) === backends) return false;
    const { runsQueries, readsSequenceState, runsUnknownSql } = describeRequestForCheckout(request, state, false);
    return (
      runsQueries && (readsSequenceState || runsUnknownSql || catalog.lookup.snapshot?.readsSequenceState === true)
    );
  }
}

/**
 * Returns true if the request only reads, and neither prepares nor closes a statement. Such a request needs no
 * validation in advance: if a result type has changed, its response can be replaced with an error.
 */
const isReadWithoutPrepareOrClose = ({ destination, messages }: ClientRequest): boolean =>
  destination === 'replica' && messages.every(({ nameChange }) => nameChange === null);
