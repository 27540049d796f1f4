// Keeps work that began on a replica there while the replica is fresh enough for each statement, and moves it to the
// primary otherwise. The dispatcher calls it for each request of a read-only transaction, and for each continuation of
// a partly sent request.

import { performance } from 'node:perf_hooks';
import { getStandbySource } from '@understudy/core/routing';
import { continuesAfterAbort, isEndOfTransaction, takesSnapshot } from '@understudy/core/sql';
import { Frontend } from '@understudy/wire';
import type { BackendConnection } from '../backend/connection.ts';
import { replayFailedError } from '../errors.ts';
import type { RequestWaiter } from '../frontend/request-waiter.ts';
import type { SessionParts } from '../frontend/session-parts.ts';
import { type ClientRequest, onlyFetches, referencedStatements, usesPortalLater } from '../requests/client-request.ts';
import type { InFlightRequest } from '../state/in-flight-request.ts';
import type { OutcomeHandler } from './outcome-handler.ts';
import type { DispatchResult, RequestSender } from './request-sender.ts';
import { fitsReadOnlyTransaction } from './route.ts';

/** Dispatches requests whose transaction, or whose earlier messages, are already on a backend. */
export class ReplicaTransaction {
  readonly #parts: SessionParts;
  readonly #wait: RequestWaiter;
  readonly #sender: RequestSender;
  readonly #outcomes: OutcomeHandler;

  constructor(parts: SessionParts, wait: RequestWaiter, sender: RequestSender, outcomes: OutcomeHandler) {
    this.#parts = parts;
    this.#wait = wait;
    this.#sender = sender;
    this.#outcomes = outcomes;
  }

  /**
   * Dispatches a request of the transaction that is open on this replica. At READ COMMITTED, each statement must see
   * what was committed before it began.
   */
  dispatchInTransaction(request: ClientRequest, connection: BackendConnection): DispatchResult {
    const { context, state, inFlight } = this.#parts;
    if (!this.#takesNewSnapshot(request) || this.#isFresh(request, connection))
      return this.#sender.send(request, connection, 'in a read-only transaction');
    if (inFlight.size > 0) return 'blocked';
    // Wait briefly for the replica to catch up, and then move to the primary. A transaction that cannot be replayed on the primary would fail instead, so it waits longer.
    const { freshWaitMs, holdTimeoutMs } = context.options;
    const waiting = this.#waitForReplay(
      request,
      state.transaction?.replayObstacle === null ? freshWaitMs : holdTimeoutMs,
    );
    return waiting ?? this.moveToPrimary(request, connection, `${connection.member} is behind`);
  }

  /**
   * Dispatches further messages of a request that has started on a backend. A read that follows a Flush must see what
   * was committed in the meantime.
   */
  dispatchContinuation(request: ClientRequest): DispatchResult {
    const { context, inFlight } = this.#parts;
    const entry = inFlight.last;
    const isOnReplica =
      entry?.request === request &&
      entry.connection.role === 'replica' &&
      getStandbySource(context.watch.topology) === null;
    if (
      !isOnReplica ||
      entry.failed ||
      !request.messages.slice(request.sent).some(({ type }) => type === Frontend.bind)
    )
      return this.#sender.sendContinuation(request);
    if (request.barrierMessageCount !== request.messages.length)
      Object.assign(request, { barrierMessageCount: request.messages.length, barrier: null, beganAtMs: 0 });
    if (entry.statusBefore !== 'I') return this.#continueInTransaction(request, entry);
    if (request.demand !== 'replica' || this.#isFresh(request, entry.connection))
      return this.#sender.sendContinuation(request);
    // If the client will fetch from a portal of this request later, wait longer for the replica, because a portal cannot move to another server.
    const { freshWaitMs, holdTimeoutMs } = context.options;
    const waiting =
      this.#waitForReplay(request, freshWaitMs) ??
      (usesPortalLater(request) ? this.#waitForReplay(request, holdTimeoutMs) : null);
    return waiting ?? this.#sender.split(request, entry, `${entry.connection.member} is behind`);
  }

  /** Dispatches further messages of a request inside a replica transaction. The transaction cannot move to the primary in the middle of a request. If the replica cannot run the remaining messages or stays too far behind, the connection is closed and the client gets an error. */
  #continueInTransaction(request: ClientRequest, { connection, statusBefore }: InFlightRequest): DispatchResult {
    const { context, state } = this.#parts;
    const fits = statusBefore === 'E' || fitsReadOnlyTransaction(request);
    if (fits && (state.keepsSnapshot(request) || this.#isFresh(request, connection)))
      return this.#sender.sendContinuation(request);
    const waiting = fits ? this.#waitForReplay(request, context.options.holdTimeoutMs) : null;
    if (waiting === null) connection.destroy(new Error(`${connection.member} cannot take the rest of a group`));
    return 'blocked';
  }

  /**
   * Rolls the transaction back on its replica, so that it is replayed on the primary. Fails the request if the
   * transaction cannot be replayed.
   */
  moveToPrimary(request: ClientRequest, from: BackendConnection, reason: string): DispatchResult {
    const { context, state, responder } = this.#parts;
    const { transaction } = state;
    if (transaction === null || transaction.replayObstacle !== null) {
      state.wasStuckOnReplica = true;
      responder.fail(request, replayFailedError(`it began on a replica, which cannot take this statement (${reason})`));
      return 'served';
    }
    transaction.connection = null;
    request.primaryReason ??= reason;
    context.stats.countRetry('moved');
    this.#outcomes.rollBack(from);
    return 'blocked';
  }

  /** Returns true if a statement of the request takes a new snapshot. */
  #takesNewSnapshot(request: ClientRequest): boolean {
    const statements = referencedStatements(request);
    if (onlyFetches(request)) return false;
    if (this.#sender.predictedStatus === 'E' && !continuesAfterAbort(statements)) return false;
    const { state, inFlight } = this.#parts;
    const isSameTransaction = [...inFlight].every(entry => !entry.request.statements.some(isEndOfTransaction));
    if (!state.hasSnapshot || !isSameTransaction) return statements.some(takesSnapshot);
    const end = statements.findIndex(isEndOfTransaction);
    return end >= 0 && statements.slice(end).some(takesSnapshot);
  }

  #isFresh(request: ClientRequest, connection: BackendConnection): boolean {
    const { context, state } = this.#parts;
    if (getStandbySource(context.watch.topology) !== null) return true;
    request.barrier ??= context.freshness.createBarrier();
    return context.freshness.canPipelineOn(
      connection.member,
      state.consistencyLevelFor(request),
      request.barrier,
      state.causality,
    );
  }

  /** Waits for the replica to replay more WAL. Returns null when the request has waited for `timeoutMs`. */
  #waitForReplay(request: ClientRequest, timeoutMs: number): DispatchResult | null {
    const now = performance.now();
    if (request.beganAtMs === 0) request.beganAtMs = now;
    if (request.barrier === null || now - request.beganAtMs >= timeoutMs) return null;
    return this.#wait.blockOnCancellable(request, this.#parts.context.freshness.waitForProgress(request.barrier));
  }
}
