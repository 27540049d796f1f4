// The asynchronous steps of recovering a session after its server was lost. `OutcomeHandler` marks and requeues the
// affected requests. When one reaches the head of the queue, the dispatcher calls the matching method here to resolve
// its commit, check that it may be retried, or replay its transaction.

import { performance } from 'node:perf_hooks';
import { isEndOfTransaction } from '@understudy/core/sql';
import { backend } from '@understudy/wire';
import type { BackendConnection } from '../backend/connection.ts';
import { didBackendCrash } from '../backend/crash-detection.ts';
import { backendCrashedError, outcomeUnknownError, replayFailedError, rolledBackError } from '../errors.ts';
import { MAX_ATTEMPTS } from '../frontend/in-flight-queue.ts';
import type { RequestWaiter } from '../frontend/request-waiter.ts';
import type { SessionParts } from '../frontend/session-parts.ts';
import { type ClientRequest, referencedStatements, unresolvedNames } from '../requests/client-request.ts';
import { tagOnlyResult } from '../requests/local-response.ts';
import type { LostCommit } from '../requests/pending-commit.ts';
import type { OpenTransaction, RecordedRequest } from '../state/open-transaction.ts';
import { formatFingerprint } from '../stats/statement-sampler.ts';
import { type CommitStatus, ROLLED_BACK, resolveCommitStatus } from './commit-status.ts';
import { lostRequestMayHaveWritten, mayHaveChangedSession } from './lost-session-state.ts';
import { abortTransaction, areAllReplayable, replayTransaction } from './replay.ts';

/** Polling interval while waiting for a new primary's catalog. The catalog is needed to rule out that a statement had effects outside the database. */
const CATALOG_POLL_MS = 200;

/** Recovers the request at the head of a session's queue after its server, or its transaction's server, was lost. */
export class SessionRecovery {
  readonly #parts: SessionParts;
  readonly #wait: RequestWaiter;

  constructor(parts: SessionParts, wait: RequestWaiter) {
    this.#parts = parts;
    this.#wait = wait;
  }

  /** Fails the request if its backend crashed while running it. Otherwise a query that exhausts memory, for example, would be retried and crash one server after another. */
  async failIfCausedCrash(
    request: ClientRequest,
    { server, atMs, primaryTerm }: NonNullable<ClientRequest['crashSuspicion']>,
  ): Promise<void> {
    const { watch } = this.#parts.context;
    const isReplaced = (): boolean =>
      primaryTerm !== null && watch.topology.term > primaryTerm && watch.topology.primary.kind === 'open';
    const isCause = await didBackendCrash(server, atMs, isReplaced);
    request.crashSuspicion = null;
    if (isCause && (request.lostCommit === null || request.lostCommit.isRolledBack))
      this.#wait.fail(request, backendCrashedError());
  }

  /**
   * Resolves a commit that the lost primary did not confirm. Sends the client the result or an error, or leaves a
   * rolled-back request in the queue to be retried.
   */
  async resolveLostCommit(request: ClientRequest, commit: LostCommit): Promise<void> {
    const { context, state, client, responder, queue } = this.#parts;
    const status = commit.isRolledBack ? ROLLED_BACK : await this.#resolveStatus(request, commit);
    const hasSideEffects =
      status.kind === 'committed' &&
      (await mayHaveChangedSession([...(state.transaction?.unauditedRequests ?? []), request], this.#parts));
    if (queue.head !== request) return;
    request.lostCommit = null;
    context.stats.countRetry(`commit-${status.kind}`);
    if (status.kind === 'unknown') state.pins.transactionEnded('unknown');
    if (status.kind !== 'committed' && state.pins.revertUncommittedChannels()) this.#discardPrimaryConnection();
    const obstacle = status.kind === 'rolled-back' ? await this.#findRetryObstacle(request) : '';
    if (obstacle === null) return;
    if (status.kind === 'committed') {
      context.freshness.noteCommit(state.causality);
      state.applyResolvedCommit(request, hasSideEffects);
      if (state.pins.revertUncommittedChannels()) this.#discardPrimaryConnection();
      if (commit.response === null) responder.sendResults(request, [tagOnlyResult('COMMIT')]);
      else for (const part of [...commit.response, backend.READY_FOR_QUERY.I]) client.add(part);
    } else {
      state.markLossReported('I');
      responder.sendError(
        request,
        status.kind === 'unknown' ? outcomeUnknownError(status.why) : rolledBackError(obstacle),
        'I',
      );
    }
    queue.markServed(request);
  }

  /** Closes the connection that was used to query the commit status. It listens on the channels from before the session's uncommitted LISTEN and UNLISTEN commands were reverted. */
  #discardPrimaryConnection(): void {
    const { backends } = this.#parts;
    const { primary } = backends;
    if (primary === null) return;
    backends.detach(primary);
    primary.owner = null;
    primary.destroy(new Error('it listens on other channels than its session'));
  }

  /** Resolves the commit status, allowing for writes outside the database. A write to a foreign table, for example, assigns no local transaction ID, and is committed on the remote server before the local transaction. If there may have been such a write, a missing or rolled-back ID proves nothing, and the status is unknown. */
  async #resolveStatus(request: ClientRequest, commit: LostCommit): Promise<CommitStatus> {
    const { state, catalog } = this.#parts;
    const { transaction } = state;
    const deadlineAtMs = this.#holdDeadline(request);
    const status = await resolveCommitStatus(commit, this.#parts, deadlineAtMs);
    if (commit.id !== null && status.kind !== 'rolled-back') return status;
    const why =
      transaction?.replayObstacle ??
      (await this.#findExternalEffect([...(transaction?.recorded ?? []), { request }], deadlineAtMs));
    return why === null || (commit.id !== null && catalog.facts.snapshot?.hasForeignTables === false)
      ? status
      : { kind: 'unknown', why };
  }

  /** Checks whether functions called by completed requests may have changed settings on the lost server before the router could read them back. If so, the client's next request fails, so that it does not run with the wrong settings. */
  async checkUnauditedRequests(): Promise<void> {
    const { state } = this.#parts;
    if (await mayHaveChangedSession(state.unauditedRequests.splice(0), this.#parts)) state.settingsLost();
  }

  /** Uses the next primary's catalog to check that a lost request that looked like a read did not write. If it may have written, it fails with an unknown outcome. */
  async verifyLostRead(request: ClientRequest): Promise<void> {
    const isUnknown = await lostRequestMayHaveWritten(request, this.#parts);
    request.isUnverifiedRead = false;
    if (isUnknown) this.#wait.fail(request, outcomeUnknownError('it may have written by way of a view or a function'));
  }

  /** Checks a transaction whose requests were all in flight, including its BEGIN, when the primary was lost. The requests are resent only if they have no effects outside the database. Otherwise the first one fails. */
  async verifyLostBegin(begin: ClientRequest): Promise<void> {
    const { context, queue } = this.#parts;
    const sent = [...queue].filter(request => request === begin || request.attempts > 0).map(request => ({ request }));
    const obstacle = await this.#findExternalEffect(sent, this.#holdDeadline(begin));
    begin.isLostBegin = false;
    if (obstacle === null) return;
    context.stats.countRetry('given-up');
    this.#wait.fail(begin, rolledBackError(obstacle));
  }

  /** Returns the time (monotonic clock) until which recovery may wait on behalf of the request. This is the same limit as for waiting for a primary. */
  #holdDeadline(request: ClientRequest): number {
    return request.arrivedAtMs + this.#parts.context.options.holdTimeoutMs;
  }

  /** Returns why a request that was rolled back with the lost primary cannot be retried, or null if it can. */
  async #findRetryObstacle(request: ClientRequest): Promise<string | null> {
    const { transaction, hasPendingLoss, routerSettings } = this.#parts.state;
    if (routerSettings.continuity !== 'on') return `understudy.continuity is ${routerSettings.continuity}`;
    if (hasPendingLoss) return 'state of the session was lost with the primary';
    if (transaction !== null && transaction.replayObstacle !== null) return transaction.replayObstacle;
    if (request.attempts >= MAX_ATTEMPTS) return 'it was lost with several servers';
    return await this.#findExternalEffect([...(transaction?.recorded ?? []), { request }], this.#holdDeadline(request));
  }

  /**
   * Returns why these requests may have had effects that a rollback does not undo, or null if all can be replayed.
   * Waits for the catalog, which may not have been loaded before the primary was lost.
   */
  async #findExternalEffect(
    done: readonly Pick<RecordedRequest, 'request'>[],
    deadlineAtMs: number,
  ): Promise<string | null> {
    const { classifier, catalog } = this.#parts;
    // The cached catalog may be older than the one under which the requests ran.
    const usedStaleCatalog = catalog.facts.snapshot !== null && done.some(({ request }) => request.usedStaleCatalog);
    while (!areAllReplayable(done, classifier) || (usedStaleCatalog && catalog.isStale)) {
      const unknown = done.flatMap(({ request }) => unresolvedNames(request));
      if (catalog.areKnownMissing(unknown) && !catalog.isStale)
        return 'it may have done what reaches beyond the database';
      if (performance.now() > deadlineAtMs) return 'it was not known in time where its statements lead';
      catalog.touch(unknown);
      await catalog.waitForLoad(CATALOG_POLL_MS);
    }
    return null;
  }

  /** Waits until a catalog snapshot is loaded or the deadline passes. */
  async #awaitCatalog(deadlineAtMs: number): Promise<void> {
    const { catalog } = this.#parts;
    while (catalog.facts.snapshot === null && performance.now() < deadlineAtMs) {
      catalog.touch([]);
      await catalog.waitForLoad(CATALOG_POLL_MS);
    }
  }

  /**
   * Replays the transaction on this connection. The transaction continues there if every response matches what the
   * client received. Otherwise the request fails.
   */
  async replayOn(request: ClientRequest, transaction: OpenTransaction, connection: BackendConnection): Promise<void> {
    const { sendContext, backends, state, catalog, queue } = this.#parts;
    // The lost server may have executed every request of the transaction that was sent to it.
    const sent = [...queue].filter(each => each.attempts > 0 && (each === request || each.inTransaction));
    const toReplay = [...transaction.recorded, ...sent.map(each => ({ request: each }))];
    const obstacle = transaction.hasBeenOnPrimary
      ? await this.#findExternalEffect(toReplay, this.#holdDeadline(request))
      : null;
    if (obstacle !== null) {
      this.#parts.context.stats.countRetry('given-up');
      return this.#wait.fail(request, rolledBackError(obstacle));
    }
    if (transaction.recorded.some(({ rows }) => rows.length > 0)) await this.#awaitCatalog(this.#holdDeadline(request));
    // If the session ended during the waits above, its connection was released and may belong to another client by now.
    if (backends.hasEnded || connection.lost) return;
    // Reusing the original sequence values is safe only if no function in the database calls currval() or lastval(). Such a function would get a value that differs from the one in the replayed row.
    const sequenceMode = catalog.facts.snapshot?.readsSequenceState === false ? 'reuse' : 'regenerate';
    const [first] = referencedStatements(request);
    const onlyEnds =
      !transaction.hasBeenOnPrimary &&
      first !== undefined &&
      request.statements[0] === first &&
      isEndOfTransaction(first);
    const outcome = await replayTransaction(
      transaction,
      connection,
      sendContext,
      sequenceMode,
      onlyEnds ? 'end' : 'continue',
    );
    // The original transaction had failed. The failing statement may have been a read that the replay skipped, so fail the new transaction explicitly.
    if (outcome.kind === 'same' && state.status === 'E') await abortTransaction(connection);
    switch (outcome.kind) {
      case 'same':
        if (connection.lost) return;
        transaction.connection = connection;
        for (const effect of transaction.recorded.flatMap(done => done.request.effects))
          if (effect.kind === 'listen' || effect.kind === 'unlisten') state.pins.applyEffect(effect);
        connection.sequenceOwner = transaction.hasReusedSequenceValues ? null : backends;
        this.#parts.context.stats.countRetry('carried-over');
        return;
      case 'differs': {
        this.#parts.context.stats.countRetry('differs');
        const text = transaction.recorded[outcome.at]?.request.texts[0];
        connection.destroy(new Error('a transaction was answered otherwise than before'));
        this.#wait.fail(
          request,
          replayFailedError(
            `statement ${outcome.at + 1} has another answer there${text ? `: ${formatFingerprint(text.fingerprint)}` : ''}`,
          ),
        );
        return;
      }
      case 'lost':
        request.connectFailures += 1;
        if (request.connectFailures >= MAX_ATTEMPTS) this.#wait.fail(request, replayFailedError(outcome.why.message));
        return;
      default:
        outcome satisfies never;
    }
  }
}
