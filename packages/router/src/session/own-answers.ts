// Responds to requests that no backend sees: router commands, transaction control before the first statement, requests that follow a lost transaction, and errors raised by the router.

import { backend, type TransactionStatus } from '@understudy/wire';
import type { ClientStream } from './client-stream.ts';
import { type ClientUnit, endsTransaction, newUnit, passOver } from '../units/client-unit.ts';
import { RouterFailure } from '../errors.ts';
import type { Reported } from '../servers/reported.ts';
import { answerLocally, isReady, type LocalResult, tagOnly } from './local-answer.ts';
import { runRouterUnit } from './router-answers.ts';
import type { SessionContext } from './session-context.ts';
import type { SessionState } from './session-state.ts';

/** Invalid SQL that aborts a transaction. It fails before taking a snapshot, which would be stale on a lagging replica. The wording is for readers of the server log. */
const NO_SQL = 'a statement of this transaction has failed in the router';

/** Sends one client the responses that the router generates itself. */
export class OwnAnswers {
  readonly #context: SessionContext;
  readonly #state: SessionState;
  readonly #client: ClientStream;

  constructor(context: SessionContext, state: SessionState, client: ClientStream) {
    this.#context = context;
    this.#state = state;
    this.#client = client;
  }

  /** Responds to the request and returns null, or returns a promise if the response is not available yet. The promise resolves to results for {@link sendResults}, a failure for {@link failStatement}, or null if the caller must call this method again. */
  answer(unit: ClientUnit): Promise<readonly LocalResult[] | RouterFailure | null> | null {
    if (unit.skipped) {
      // The rest of a failed request is skipped up to its Sync.
      this.#end(unit, this.#state.status);
      passOver(unit);
      unit.sent = unit.messages.length;
      return null;
    }
    // Handle BEGIN before reporting a loss. Drivers do not wait for its response, and without it their next statements would autocommit.
    if (this.#state.isOfUnplaced(unit)) {
      this.give(unit, [tagOnly(this.#state.moveUnplaced(unit))]);
      return null;
    }
    if (this.#state.hasLoss) {
      const { failure, status } = this.#state.answerLoss(unit);
      if (failure === null) this.give(unit, [tagOnly('ROLLBACK')]);
      else this.tell(unit, failure, status);
      return null;
    }
    const { freshness, options } = this.#context;
    const results = runRouterUnit(unit, this.#state, this.#context);
    if (results === 'wait') return freshness.untilFloor(options.freshWaitMs).then(() => null);
    if (results instanceof RouterFailure) return this.failOnServer(unit).then(() => results);
    if (!results.every(isReady)) return Promise.all(results);
    this.give(unit, results);
    return null;
  }

  give(unit: ClientUnit, results: readonly LocalResult[]): void {
    if (this.#state.status === 'I') this.#client.transactionIsOver();
    for (const part of answerLocally(unit, results, this.#state.status)) this.#client.add(part);
    for (const { statement } of unit.messages) if (statement !== null) statement.state = 'accepted';
    // The remaining messages before the Sync may be meant for a backend.
    if (!unit.complete) Object.assign(unit, newUnit(unit.kind, unit.arrivedAtMs), { waitingBytes: unit.waitingBytes });
    unit.sent = unit.messages.length;
  }

  /** Puts the open transaction into the failed state on its backend. Nothing may be in flight. Nothing may be sent until this resolves, because sending depends on the status that the backend reports. */
  async failOnServer(unit: ClientUnit): Promise<void> {
    const on = this.#state.transaction?.on;
    if (on?.status === 'T' && unit.sent === 0) await on.ask(NO_SQL).catch(() => undefined);
  }

  /** Fails the request like an ordinary statement error if the backend's transaction has failed ({@link abortBackendTransaction}), so that the client can still roll back to a savepoint. Otherwise behaves like {@link fail}. */
  failStatement(unit: ClientUnit, failure: RouterFailure): void {
    const { transaction, scopes, settings } = this.#state;
    const on = transaction?.on ?? null;
    if (on?.status !== 'E' || on.lost || unit.sent > 0 || endsTransaction(unit) !== null) return this.fail(unit, failure);
    scopes.ran([], true, true);
    settings.mayBeUndone();
    this.tell(unit, failure, 'E', on.parameters);
  }

  /** Fails the request and the open transaction. As in PostgreSQL, a failed COMMIT ends the transaction, and ROLLBACK never fails. */
  fail(unit: ClientUnit, failure: RouterFailure): void {
    const { status } = this.#state;
    const end = status !== 'I' && unit.complete && unit.sent === 0 ? endsTransaction(unit) : null;
    this.#state.refused(unit);
    if (end === 'rollback' || (end === 'commit' && status === 'E')) return void this.answer(unit);
    if (end === 'commit') this.#state.lossTold('I');
    this.tell(unit, failure, this.#state.status);
  }

  /** Sends the error and skips the rest of the request. `settings` are the parameters of the backend on which the failure reverted some. */
  tell(unit: ClientUnit, failure: RouterFailure, status: TransactionStatus, settings: Reported | null = null): void {
    this.#state.status = status;
    this.#client.add(failure.frame());
    if (settings !== null) this.#client.tellSettings(settings);
    this.#end(unit, status);
    unit.skipped = !unit.complete || unit.endsInFlush;
    passOver(unit);
    unit.sent = unit.messages.length;
  }

  #end({ complete, endsInFlush }: ClientUnit, status: TransactionStatus): void {
    if (status === 'I') this.#client.transactionIsOver();
    if (complete && !endsInFlush) this.#client.add(backend.READY[status]);
  }
}
