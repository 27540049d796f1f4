import { backend, type TransactionStatus } from '@understudy/wire';
import type { ClientStream } from './client-stream.ts';
import { type ClientUnit, endsTransaction, newUnit, passOver } from '../units/client-unit.ts';
import { RouterFailure } from '../errors.ts';
import type { Reported } from '../servers/reported.ts';
import { answerLocally, isReady, type LocalResult, tagOnly } from './local-answer.ts';
import { runRouterUnit } from './router-answers.ts';
import type { SessionContext } from './session-context.ts';
import type { SessionState } from './session-state.ts';

/** It fails before a snapshot is taken, which on a late replica would be an old one. The words are for whoever reads the server's log. */
const NO_SQL = 'a statement of this transaction has failed in the router';

/** Answers to one client that no server gives: to what it says to the router itself, after a loss, and the errors of the router. */
export class OwnAnswers {
  readonly #context: SessionContext;
  readonly #state: SessionState;
  readonly #client: ClientStream;

  constructor(context: SessionContext, state: SessionState, client: ClientStream) {
    this.#context = context;
    this.#state = state;
    this.#client = client;
  }

  /**
   * Answers the unit, and returns null. A promise: others must be asked first; results are to be given, a failure is for {@link failStatement}, and with
   * null the unit is to be answered anew.
   */
  answer(unit: ClientUnit): Promise<readonly LocalResult[] | RouterFailure | null> | null {
    if (unit.skipped) {
      // What remains of a unit that has failed is passed over up to its Sync.
      this.#end(unit, this.#state.status);
      passOver(unit);
      unit.sent = unit.messages.length;
      return null;
    }
    // Ahead of a loss: drivers do not wait for the answer to a BEGIN, and without it their next statements would commit.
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
    // What still comes of its group may be for a server.
    if (!unit.complete) Object.assign(unit, newUnit(unit.kind, unit.arrivedAtMs), { waitingBytes: unit.waitingBytes });
    unit.sent = unit.messages.length;
  }

  /** Has the open transaction fail on its server, while nothing is under way. Nothing may be sent before this resolves: how depends on the status that the server has told. */
  async failOnServer(unit: ClientUnit): Promise<void> {
    const on = this.#state.transaction?.on;
    if (on?.status === 'T' && unit.sent === 0) await on.ask(NO_SQL).catch(() => undefined);
  }

  /** Where the transaction has failed on its server ({@link failOnServer}), the unit fails as a statement does there: the client can still go back to a savepoint. */
  failStatement(unit: ClientUnit, failure: RouterFailure): void {
    const { transaction, scopes, settings } = this.#state;
    const on = transaction?.on ?? null;
    if (on?.status !== 'E' || on.lost || unit.sent > 0 || endsTransaction(unit) !== null) return this.fail(unit, failure);
    scopes.ran([], true, true);
    settings.mayBeUndone();
    this.tell(unit, failure, 'E', on.parameters);
  }

  /** The unit fails, and with it the transaction that is open. As on a server, a COMMIT that fails ends it, and a ROLLBACK does not fail. */
  fail(unit: ClientUnit, failure: RouterFailure): void {
    const { status } = this.#state;
    const end = status !== 'I' && unit.complete && unit.sent === 0 ? endsTransaction(unit) : null;
    this.#state.refused(unit);
    if (end === 'rollback' || (end === 'commit' && status === 'E')) return void this.answer(unit);
    if (end === 'commit') this.#state.lossTold('I');
    this.tell(unit, failure, this.#state.status);
  }

  /** The unit fails with this error; what remains of it is skipped. `settings`: of the server on which the failure has taken some back. */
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
