// The asynchronous steps of recovering a session after its server was lost. `RequestOutcomeHandler` marks and requeues
// the affected requests. When such a request reaches the head of the queue, the dispatcher calls a method of
// `SessionRecovery` to find out whether the request committed, to check that it may be retried, or to replay its
// transaction.

import { performance } from 'node:perf_hooks';
import { isEndOfTransaction } from '@understudy/core/sql';
import { backend } from '@understudy/wire';
import type { BackendConnection } from '../backend/connection.ts';
import { didBackendCrash } from '../backend/crash-detection.ts';
import {
  backendCrashedError,
  commitOutcomeUnknownError,
  primaryLostRollbackError,
  transactionReplayFailedError,
} from '../errors.ts';
import { MAX_REQUEST_ATTEMPTS } from '../frontend/in-flight-queue.ts';
import type { RequestWaiter } from '../frontend/request-waiter.ts';
import type { SessionComponents } from '../frontend/session-components.ts';
import { type ClientRequest, getUnresolvedCatalogNames, referencedStatements } from '../requests/client-request.ts';
import { commandTagResult } from '../requests/local-response.ts';
import type { LostCommit } from '../requests/pending-commit.ts';
import type { OpenTransaction, RecordedRequest } from '../state/open-transaction.ts';
import { formatStatementFingerprint } from '../stats/statement-sampler.ts';
import { type CommitStatus, ROLLED_BACK_STATUS, resolveCommitStatus } from './commit-status.ts';
import { lostRequestMayHaveWritten, mayHaveChangedSessionState } from './lost-session-state.ts';
import { areAllRequestsReplayable, forceTransactionIntoFailedState, replayTransaction } from './replay.ts';

/**
 * Polling interval while waiting for a new primary's catalog. The catalog is needed to rule out that a statement had
 * effects outside the database.
 */
const CATALOG_POLL_MS = 200;

/**
 * Recovers the request at the head of a session's queue after the loss of the server that was running the request or
 * its transaction.
 */
export class SessionRecovery {
  readonly #components: SessionComponents;
  readonly #waiter: RequestWaiter;

  constructor(components: SessionComponents, waiter: RequestWaiter) {
    this.#components = components;
    this.#waiter = waiter;
  }

  /**
   * Fails the request if its backend crashed while running it, unless the request may have committed. Without this
   * check, a query that exhausts memory, for example, would be retried and would crash one server after another.
   */
  async failIfCausedCrash(
    request: ClientRequest,
    { server, atMs, primaryTerm }: NonNullable<ClientRequest['crashSuspicion']>,
  ): Promise<void> {
    const { topologyTracker } = this.#components.context;
    const isPrimaryReplaced = (): boolean =>
      primaryTerm !== null &&
      topologyTracker.topology.term > primaryTerm &&
      topologyTracker.topology.primary.kind === 'open';
    const causedCrash = await didBackendCrash(server, atMs, isPrimaryReplaced);
    request.crashSuspicion = null;
    if (causedCrash && (request.lostCommit === null || request.lostCommit.isRolledBack))
      this.#waiter.fail(request, backendCrashedError());
  }

  /**
   * Resolves a commit that the lost primary did not confirm. Sends the client the result or an error, or leaves a
   * rolled-back request in the queue to be retried.
   */
  async resolveLostCommit(request: ClientRequest, commit: LostCommit): Promise<void> {
    const { context, state, client, responder, queue } = this.#components;
    const status = commit.isRolledBack ? ROLLED_BACK_STATUS : await this.#resolveStatus(request, commit);
    const mayHaveChangedState =
      status.kind === 'committed' &&
      (await mayHaveChangedSessionState([...(state.transaction?.unauditedRequests ?? []), request], this.#components));
    if (queue.head !== request) return;
    request.lostCommit = null;
    context.stats.countRetry(`commit-${status.kind}`);
    if (status.kind === 'unknown') state.pins.recordTransactionEnd('unknown');
    if (status.kind !== 'committed' && state.pins.revertUncommittedChannels()) this.#discardPrimaryConnection();
    const noRetryReason = status.kind === 'rolled-back' ? await this.#findNoRetryReason(request) : '';
    if (noRetryReason === null) return;
    if (status.kind === 'committed') {
      context.freshness.recordCommit(state.consistencyState);
      state.applyResolvedCommit(request, mayHaveChangedState);
      if (state.pins.revertUncommittedChannels()) this.#discardPrimaryConnection();
      if (commit.response === null) responder.sendResults(request, [commandTagResult('COMMIT')]);
      else for (const message of [...commit.response, backend.READY_FOR_QUERY.I]) client.add(message);
    } else {
      state.markFailureReported('I');
      responder.sendError(
        request,
        status.kind === 'unknown' ? commitOutcomeUnknownError(status.reason) : primaryLostRollbackError(noRetryReason),
        'I',
      );
    }
    queue.markDispatched(request);
  }

  /**
   * Closes the connection that was used to query the commit status. That connection listens on the wrong channels: it
   * was set up before the session's uncommitted LISTEN and UNLISTEN commands were reverted.
   */
  #discardPrimaryConnection(): void {
    const { backends } = this.#components;
    const { primary } = backends;
    if (primary === null) return;
    backends.detach(primary);
    primary.owner = null;
    primary.destroy(new Error('it listens on other channels than its session'));
  }

  /**
   * Finds out whether the transaction committed, allowing for writes outside the database. A write to a foreign table,
   * for example, gets no local transaction ID, and the remote server commits it before the local transaction commits.
   * If such a write is possible, the status is `unknown` for a transaction that has no ID. It is also `unknown` for a
   * transaction that was rolled back locally, unless the database is known to have no foreign tables.
   */
  async #resolveStatus(request: ClientRequest, commit: LostCommit): Promise<CommitStatus> {
    const { state, catalog } = this.#components;
    const { transaction } = state;
    const deadlineAtMs = this.#getRecoveryDeadlineMs(request);
    const status = await resolveCommitStatus(commit, this.#components, deadlineAtMs);
    if (commit.xid !== null && status.kind !== 'rolled-back') return status;
    const externalEffectReason =
      transaction?.replayDisabledReason ??
      (await this.#findExternalEffectReason([...(transaction?.recordedRequests ?? []), { request }], deadlineAtMs));
    return externalEffectReason === null || (commit.xid !== null && catalog.lookup.snapshot?.hasForeignTables === false)
      ? status
      : { kind: 'unknown', reason: externalEffectReason };
  }

  /**
   * Uses the next primary's catalog to check whether a lost request that looked like a read may have written. If so,
   * the request fails with the error that its outcome is unknown.
   */
  async failIfLostReadMayHaveWritten(request: ClientRequest): Promise<void> {
    const mayHaveWritten = await lostRequestMayHaveWritten(request, this.#components);
    request.isUnverifiedRead = false;
    if (mayHaveWritten)
      this.#waiter.fail(request, commitOutcomeUnknownError('it may have written by way of a view or a function'));
  }

  /**
   * Handles a transaction whose requests, including its BEGIN, were all in flight when the primary was lost. The
   * requests are resent only if they have no effects outside the database. Otherwise the request with the BEGIN fails.
   */
  async failIfLostTransactionNotRetryable(begin: ClientRequest): Promise<void> {
    const { context, queue } = this.#components;
    const sentRequests = [...queue]
      .filter(request => request === begin || request.attempts > 0)
      .map(request => ({ request }));
    const noRetryReason = await this.#findExternalEffectReason(sentRequests, this.#getRecoveryDeadlineMs(begin));
    begin.isUnverifiedBegin = false;
    if (noRetryReason === null) return;
    context.stats.countRetry('given-up');
    this.#waiter.fail(begin, primaryLostRollbackError(noRetryReason));
  }

  /**
   * Returns the time (monotonic clock) until which recovery may wait on behalf of the request. This is the same limit
   * as for waiting for a primary.
   */
  #getRecoveryDeadlineMs(request: ClientRequest): number {
    return request.arrivedAtMs + this.#components.context.options.holdTimeoutMs;
  }

  /**
   * For a request that was rolled back when the primary was lost, returns why it cannot be retried, or null if it can
   * be.
   */
  async #findNoRetryReason(request: ClientRequest): Promise<string | null> {
    const { transaction, hasUnresolvedLoss, routerSettings } = this.#components.state;
    if (routerSettings.continuity !== 'on') return `understudy.continuity is ${routerSettings.continuity}`;
    if (hasUnresolvedLoss) return 'state of the session was lost with the primary';
    if (transaction !== null && transaction.replayDisabledReason !== null) return transaction.replayDisabledReason;
    if (request.attempts >= MAX_REQUEST_ATTEMPTS) return 'it was lost with several servers';
    return await this.#findExternalEffectReason(
      [...(transaction?.recordedRequests ?? []), { request }],
      this.#getRecoveryDeadlineMs(request),
    );
  }

  /**
   * Returns why these requests may have had effects that a rollback does not undo, or null if all can be replayed. If
   * the router's cached catalog is not loaded or is outdated, waits for a new load until the deadline.
   */
  async #findExternalEffectReason(
    requests: readonly Pick<RecordedRequest, 'request'>[],
    deadlineAtMs: number,
  ): Promise<string | null> {
    const { classifier, catalog } = this.#components;
    // The cached catalog may lack DDL that the server had already applied when the requests ran.
    const usedStaleCatalog =
      catalog.lookup.snapshot !== null && requests.some(({ request }) => request.usedStaleCatalog);
    while (!areAllRequestsReplayable(requests, classifier) || (usedStaleCatalog && catalog.isStale)) {
      const unknownNames = requests.flatMap(({ request }) => getUnresolvedCatalogNames(request));
      if (catalog.areKnownMissing(unknownNames) && !catalog.isStale)
        return 'it may have done what reaches beyond the database';
      if (performance.now() > deadlineAtMs) return 'it was not known in time where its statements lead';
      catalog.recordUse(unknownNames);
      await catalog.waitForLoad(CATALOG_POLL_MS);
    }
    return null;
  }

  /** Waits until the router has a cached copy of the database's catalog, or until the deadline passes. */
  async #awaitCatalog(deadlineAtMs: number): Promise<void> {
    const { catalog } = this.#components;
    while (catalog.lookup.snapshot === null && performance.now() < deadlineAtMs) {
      catalog.recordUse([]);
      await catalog.waitForLoad(CATALOG_POLL_MS);
    }
  }

  /**
   * Replays the transaction on `connection`. If every response matches what the client received, the transaction
   * continues on that connection. The request fails if a response differs or if a replay is unsafe. If the connection
   * is lost during the replay, the request stays queued until it reaches `MAX_REQUEST_ATTEMPTS` connection failures.
   */
  async replayOnConnection(
    request: ClientRequest,
    transaction: OpenTransaction,
    connection: BackendConnection,
  ): Promise<void> {
    const { sendContext, backends, state, catalog, queue } = this.#components;
    // Also check the requests that were sent but not answered, because the lost server may have executed them.
    const sentRequests = [...queue].filter(
      queued => queued.attempts > 0 && (queued === request || queued.inTransaction),
    );
    const toReplay = [...transaction.recordedRequests, ...sentRequests.map(queued => ({ request: queued }))];
    const noRetryReason = transaction.hasBeenOnPrimary
      ? await this.#findExternalEffectReason(toReplay, this.#getRecoveryDeadlineMs(request))
      : null;
    if (noRetryReason !== null) {
      this.#components.context.stats.countRetry('given-up');
      return this.#waiter.fail(request, primaryLostRollbackError(noRetryReason));
    }
    if (transaction.recordedRequests.some(({ returnedRows }) => returnedRows.length > 0))
      await this.#awaitCatalog(this.#getRecoveryDeadlineMs(request));
    // If the session ended during the waits above, its connection was returned to the pool and may belong to another
    // client by now.
    if (backends.hasEnded || connection.isLost) return;
    // Reusing the original sequence values is safe only if no function in the database calls currval() or lastval().
    // Such a function would get a value that differs from the one in the replayed row.
    const sequenceMode = catalog.lookup.snapshot?.readsSequenceState === false ? 'reuse' : 'regenerate';
    const [first] = referencedStatements(request);
    const onlyEndsTransaction =
      !transaction.hasBeenOnPrimary &&
      first !== undefined &&
      request.statements[0] === first &&
      isEndOfTransaction(first);
    const outcome = await replayTransaction(
      transaction,
      connection,
      sendContext,
      sequenceMode,
      onlyEndsTransaction ? 'end' : 'continue',
    );
    // The original transaction had failed. The failing statement may have been a read that the replay skipped, so fail
    // the new transaction explicitly.
    if (outcome.kind === 'same' && state.status === 'E') await forceTransactionIntoFailedState(connection);
    switch (outcome.kind) {
      case 'same':
        if (connection.isLost) return;
        transaction.connection = connection;
        for (const effect of transaction.recordedRequests.flatMap(recorded => recorded.request.effects))
          if (effect.kind === 'listen' || effect.kind === 'unlisten') state.pins.applyEffect(effect);
        connection.updateLeftovers({ sequenceOwner: transaction.hasReusedSequenceValues ? null : backends });
        this.#components.context.stats.countRetry('carried-over');
        return;
      case 'differs': {
        this.#components.context.stats.countRetry('differs');
        const text = transaction.recordedRequests[outcome.index]?.request.texts[0];
        connection.destroy(new Error('a transaction was answered otherwise than before'));
        this.#waiter.fail(
          request,
          transactionReplayFailedError(
            `statement ${outcome.index + 1} has another answer there${text ? `: ${formatStatementFingerprint(text.fingerprint)}` : ''}`,
          ),
        );
        return;
      }
      case 'lost':
        request.connectFailures += 1;
        if (request.connectFailures >= MAX_REQUEST_ATTEMPTS)
          this.#waiter.fail(request, transactionReplayFailedError(outcome.cause.message));
        return;
      default:
        outcome satisfies never;
    }
  }
}
