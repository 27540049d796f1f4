// Keeps work that began on a replica there while the replica is fresh enough for each statement, and moves it to the primary otherwise. The dispatcher calls it for each request of a read-only transaction, and for each continuation of a partly sent request.

import { performance } from 'node:perf_hooks';
import { writesElsewhere } from '@understudy/core/routing';
import { goOnAfterFailure, isEndOfTransaction, takesSnapshot } from '@understudy/core/sql';
import { Frontend } from '@understudy/wire';
import { cannotGoOn } from '../errors.ts';
import type { ServerConnection } from '../servers/server-connection.ts';
import { type ClientUnit, namedStatements, onlyFetches, usesPortalLater } from '../units/client-unit.ts';
import type { Flight } from './flight.ts';
import type { HeadWait } from './head-wait.ts';
import type { Outcomes } from './outcomes.ts';
import { fitsReplica } from './route.ts';
import type { Dispatch, Sender } from './sender.ts';
import type { SessionParts } from './session-parts.ts';

/** Dispatches requests whose transaction, or whose earlier messages, are already on a backend. */
export class Staying {
  readonly #parts: SessionParts;
  readonly #wait: HeadWait;
  readonly #sender: Sender;
  readonly #outcomes: Outcomes;

  constructor(parts: SessionParts, wait: HeadWait, sender: Sender, outcomes: Outcomes) {
    this.#parts = parts;
    this.#wait = wait;
    this.#sender = sender;
    this.#outcomes = outcomes;
  }

  /** Dispatches a request of the transaction that is open on this replica. At READ COMMITTED, each statement must see what was committed before it began. */
  inTransaction(unit: ClientUnit, on: ServerConnection): Dispatch {
    const { context, state, flights } = this.#parts;
    if (!this.#readsAnew(unit) || this.#isFresh(unit, on)) return this.#sender.send(unit, on, 'in a read-only transaction');
    if (flights.size > 0) return 'blocked';
    // A transaction that cannot be replayed elsewhere must wait longer for its replica.
    const { freshWaitMs, holdTimeoutMs } = context.options;
    const waiting = this.#untilCloser(unit, state.transaction?.unrepeatable === null ? freshWaitMs : holdTimeoutMs);
    return waiting ?? this.move(unit, on, `${on.member} is behind`);
  }

  /** Dispatches further messages of a request that has started on a backend. A read that follows a Flush must see what was committed in the meantime. */
  inGroup(unit: ClientUnit): Dispatch {
    const { context, flights } = this.#parts;
    const flight = flights.last;
    const isOnReplica = flight?.unit === unit && flight.from.role === 'replica' && writesElsewhere(context.watch.topology) === null;
    if (!isOnReplica || flight.failed || !unit.messages.slice(unit.sent).some(({ type }) => type === Frontend.bind))
      return this.#sender.continueOpen(unit);
    if (unit.needsFor !== unit.messages.length) Object.assign(unit, { needsFor: unit.messages.length, need: null, beganAtMs: 0 });
    if (flight.before !== 'I') return this.#inGroupOfTransaction(unit, flight);
    if (unit.demand !== 'replica' || this.#isFresh(unit, flight.from)) return this.#sender.continueOpen(unit);
    // A portal cannot move to another server.
    const { freshWaitMs, holdTimeoutMs } = context.options;
    const waiting = this.#untilCloser(unit, freshWaitMs) ?? (usesPortalLater(unit) ? this.#untilCloser(unit, holdTimeoutMs) : null);
    return waiting ?? this.#sender.split(unit, flight, `${flight.from.member} is behind`);
  }

  /** A transaction cannot move in the middle of a request. If the replica must not run the rest, the connection is closed and the client gets an error. */
  #inGroupOfTransaction(unit: ClientUnit, { from, before }: Flight): Dispatch {
    const { context, state } = this.#parts;
    const fits = before === 'E' || fitsReplica(unit);
    if (fits && (state.keepsSnapshot(unit) || this.#isFresh(unit, from))) return this.#sender.continueOpen(unit);
    const waiting = fits ? this.#untilCloser(unit, context.options.holdTimeoutMs) : null;
    if (waiting === null) from.destroy(new Error(`${from.member} cannot take the rest of a group`));
    return 'blocked';
  }

  /** Rolls the transaction back on its replica, so that it is replayed on the primary. Fails the request if the transaction cannot be replayed. */
  move(unit: ClientUnit, from: ServerConnection, because: string): Dispatch {
    const { context, state, own } = this.#parts;
    const { transaction } = state;
    if (transaction === null || transaction.unrepeatable !== null) {
      state.wasStranded = true;
      own.fail(unit, cannotGoOn(`it began on a replica, which cannot take this statement (${because})`));
      return 'served';
    }
    transaction.on = null;
    unit.primaryBecause ??= because;
    context.stats.countRetry('moved');
    this.#outcomes.rollBack(from);
    return 'blocked';
  }

  /** Returns true if a statement of the request takes a new snapshot. */
  #readsAnew(unit: ClientUnit): boolean {
    const statements = namedStatements(unit);
    if (onlyFetches(unit)) return false;
    if (this.#sender.predictedStatus === 'E' && !goOnAfterFailure(statements)) return false;
    const { state, flights } = this.#parts;
    const isSameTransaction = [...flights].every(flight => !flight.unit.statements.some(isEndOfTransaction));
    if (!state.hasSnapshot || !isSameTransaction) return statements.some(takesSnapshot);
    const end = statements.findIndex(isEndOfTransaction);
    return end >= 0 && statements.slice(end).some(takesSnapshot);
  }

  #isFresh(unit: ClientUnit, on: ServerConnection): boolean {
    const { context, state } = this.#parts;
    if (writesElsewhere(context.watch.topology) !== null) return true;
    unit.need ??= context.freshness.needNow();
    return context.freshness.mayFollow(on.member, state.levelOf(unit), unit.need, state.causality);
  }

  /** Waits for the replica to replay more WAL. Returns null when the request has waited for `timeoutMs`. */
  #untilCloser(unit: ClientUnit, limitMs: number): Dispatch | null {
    const now = performance.now();
    if (unit.beganAtMs === 0) unit.beganAtMs = now;
    if (unit.need === null || now - unit.beganAtMs >= limitMs) return null;
    return this.#wait.until(unit, this.#parts.context.freshness.untilCloser(unit.need));
  }
}
