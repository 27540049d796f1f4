// The state of a client's session that is independent of any connection: settings, pins, the open transaction, and losses still to be reported. Because the router keeps it, a session can change backends between transactions and survive a failover.

import { type ConsistencyLevel, newSessionCausality, ROUTE_IS_PRIMARY, type SessionCausality } from '@understudy/core/routing';
import {
  type Hints,
  isEndOfTransaction,
  type Leftover,
  loneControl,
  loneTransactionModes,
  mayRunOnReplica,
  NO_HINTS,
  NO_MODES,
  type SessionEffect,
  type Statement,
  transactionDefaults,
  type TransactionModes,
} from '@understudy/core/sql';
import { Frontend, type TransactionStatus } from '@understudy/wire';
import {
  type ClientMessage,
  type ClientUnit,
  commits,
  endsTransaction,
  mayWrite,
  mayWriteUnseen,
  opensTransaction,
  runsCode,
} from '../units/client-unit.ts';
import type { ServerConnection } from '../servers/server-connection.ts';
import { inFailedTransaction, type RouterFailure, rolledBack, sessionStateLost } from '../errors.ts';
import { doneBy, undoes } from './done.ts';
import type { Flight } from './flight.ts';
import { OpenTransaction } from './open-transaction.ts';
import { Pins } from './pins.ts';
import { type LastRoute, levelOf, type RouterWishes } from './router-state.ts';
import type { SessionSettings } from './settings.ts';
import type { SettingsSet } from '../servers/settings-set.ts';
import { READ_FOR_MS } from '../servers/statements.ts';
import { WishScopes } from './wish-scopes.ts';

/** The response to a request that follows a loss. A null `failure` means that the client's ROLLBACK succeeds, as nothing is left to roll back. */
export interface LostAnswer {
  readonly failure: RouterFailure | null;
  readonly status: TransactionStatus;
}

/** Effects, other than settings, that a transaction may leave on its connection. */
const STAYS_ON_CONNECTION: ReadonlySet<SessionEffect['kind']> = new Set<SessionEffect['kind']>([
  'prepare',
  'deallocate',
  'advisory-lock',
  'advisory-unlock',
  'declare-cursor',
  'load',
  'discard',
  'random-seed',
  'bind',
]);

/** The connection-independent state of one session. */
export class SessionState {
  readonly settings: SessionSettings;
  readonly pins: Pins = new Pins();
  /** Custom setting names that the client has used. A dedicated backend would have them defined. */
  readonly settingNames: Set<string> = new Set();
  /** Requests that completed on a server that was lost before their session side effects were audited. */
  readonly unaudited: ClientUnit[] = [];
  causality: SessionCausality = newSessionCausality();
  readonly scopes: WishScopes;
  last: LastRoute | null = null;
  /** Settings that a replica rejected. Reads stay on the primary while they are in effect. */
  refusedByReplicas: SettingsSet | null = null;
  /** A read-only transaction needed the primary but could not leave its replica. Later transactions start on the primary, so that the client's retry succeeds. */
  wasStranded = false;
  /** The transaction status last reported to the client. */
  status: TransactionStatus = 'I';
  /** The open transaction. Null if there is none, or if it was lost. */
  transaction: OpenTransaction | null = null;
  /** The transaction on the replica leaves state on its connection that no other session may see. */
  #spoilsReplica = false;
  /** When the session last ran user code, which may have included DDL (monotonic clock). */
  #redefinedAtMs = Number.NEGATIVE_INFINITY;
  /** The open transaction may have written. */
  wrote = false;
  /** The open transaction may have written although no statement is classified as a write. */
  #unsure = false;
  /** Set if the transaction that the client believes to be open was lost, and shows whether the client has received the error yet. */
  #lostTransaction: 'untold' | 'told' | null = null;
  /** The modes for a transaction chained to the lost one. */
  #lostModes: TransactionModes = NO_MODES;
  /** Human-readable reason why the lost transaction was not replayed. */
  #lostBecause = '';
  /** Human-readable list of other lost session state that has not been reported yet. */
  #lostState = '';

  constructor(wishes: RouterWishes, settings: SessionSettings) {
    this.settings = settings;
    this.scopes = new WishScopes(wishes);
  }

  get wishes(): RouterWishes {
    return this.scopes.current;
  }

  mayHaveRedefined(nowMs: number): void {
    this.#redefinedAtMs = nowMs;
  }

  /** Returns true if the session recently ran code that may have changed the meaning of a text, so that cached parse results must not be used. */
  parsesAnew(nowMs: number): boolean {
    return nowMs - this.#redefinedAtMs < READ_FOR_MS;
  }

  /** Returns why a request must go to the primary, or null if a replica may run it. */
  whyPrimary(unit: ClientUnit): string | null {
    if (unit.primaryBecause !== null) return unit.primaryBecause;
    if (this.wishes.route === 'primary') return ROUTE_IS_PRIMARY;
    if (this.refusedByReplicas === this.settings.current) return 'replicas do not take the settings of the session';
    if (this.pins.holdReads) return 'the session has state on the primary that reads can see';
    if (this.settings.current.values.get('default_transaction_isolation') === 'serializable') {
      return 'replicas cannot be read at isolation level serializable';
    }
    return null;
  }

  /** Returns true if the open transaction, which has run nothing yet, may run on a replica. Session state on the primary rules that out. In a standby cluster there is no such state, and every transaction is read-only unless it declares otherwise. */
  mayRunOnReplica({ modes, hints }: OpenTransaction, cluster: 'takes-writes' | 'standby'): boolean {
    if (modes === null || hints.route === 'primary') return false;
    const { readOnly, ...defaults } = transactionDefaults(this.settings.current.values);
    if (cluster === 'standby') return mayRunOnReplica(modes, { ...defaults, readOnly: readOnly ?? true });
    return !this.pins.holdsState && !this.wasStranded && mayRunOnReplica(modes, { ...defaults, readOnly });
  }

  /** Returns the consistency level of a read: from its hint, else from its transaction's hint, else from the session's setting. */
  levelOf(unit: ClientUnit): ConsistencyLevel {
    const hint = unit.texts[0]?.unit.hints.consistency ?? this.transaction?.hints.consistency;
    return levelOf(hint ?? this.wishes.consistency, this.wishes.maxLagMs);
  }

  /** True if the open transaction is on a replica, or is on no server yet and may start on a replica. */
  get isForReplica(): boolean {
    const { status, transaction } = this;
    if (status !== 'T' || transaction === null) return false;
    return this.onReplica || (transaction.on === null && this.mayRunOnReplica(transaction, 'takes-writes'));
  }

  /** True if the default isolation level uses one snapshot per transaction (REPEATABLE READ or SERIALIZABLE). */
  get seesOneState(): boolean {
    return (this.settings.current.values.get('default_transaction_isolation') ?? 'read committed') !== 'read committed';
  }

  /** True if the open transaction is REPEATABLE READ and has taken its snapshot. */
  get hasSnapshot(): boolean {
    const { transaction } = this;
    if (transaction === null || transaction.modes === null || !transaction.hasRead) return false;
    return (transaction.isolation ?? this.settings.current.values.get('default_transaction_isolation')) === 'repeatable read';
  }

  /** Returns true if the whole request runs under the transaction's existing snapshot. */
  keepsSnapshot({ statements }: ClientUnit): boolean {
    return this.hasSnapshot && !statements.some(isEndOfTransaction);
  }

  /** True if the open transaction is a read-only one on a replica. */
  get onReplica(): boolean {
    return this.transaction?.on?.role === 'replica';
  }

  /** True if a transaction is open on a backend. A deferred BEGIN does not count, because it holds nothing there. */
  get isPlaced(): boolean {
    return this.status !== 'I' && this.transaction?.on !== null;
  }

  /** Applies a request of a transaction that completed on a replica. Returns `spoiled` if the connection must not serve another client. */
  finishedOnReplica(flight: Flight, status: TransactionStatus): 'clean' | 'spoiled' {
    for (const effect of this.#finished(flight, status)) this.#spoilsReplica ||= STAYS_ON_CONNECTION.has(effect.kind);
    if (status !== 'I') return 'clean';
    const spoiled = this.#spoilsReplica;
    this.#spoilsReplica = false;
    return spoiled ? 'spoiled' : 'clean';
  }

  /** Applies a request that completed on the primary. Returns true if it committed a transaction that may have written. */
  finishedOnPrimary(flight: Flight, status: TransactionStatus, leaves: Leftover): boolean {
    const { unit } = flight;
    for (const effect of this.#finished(flight, status)) this.pins.note(effect);
    this.wrote ||= mayWrite(unit);
    this.#unsure ||= mayWriteUnseen(unit);
    if (leaves === 'unknown') this.pins.add('settings that cannot be known');
    // The pinned state may be gone: DDL drops temporary objects, and code releases locks.
    this.pins.inDoubt ||= leaves !== 'nothing' || (this.pins.holds && unit.statements.some(s => s.reason.code === 'ddl' || runsCode(s)));
    if (status !== 'I' && !unit.statements.some(isEndOfTransaction)) return false;
    this.pins.transactionEnded('unknown');
    const committed = (this.wrote || this.#unsure) && (status === 'I' || unit.statements.some(commits));
    // Statements after the COMMIT may have written in the next transaction.
    this.wrote = status !== 'I' && mayWrite(unit);
    this.#unsure = status !== 'I' && mayWriteUnseen(unit);
    return committed;
  }

  /** Applies a completed request, whichever server ran it. Returns its effects on the session. */
  #finished(flight: Flight, status: TransactionStatus): readonly SessionEffect[] {
    const { unit, failed } = flight;
    const mayUndo = failed || this.status === 'E' || unit.statements.some(undoes);
    this.#follow(flight, status);
    this.status = status;
    // The statements before the failing one did run.
    if (failed) this.scopes.ran(unit.statements.slice(0, flight.tags), false, true);
    this.scopes.ran(unit.statements, failed, status !== 'I');
    const done = doneBy(flight);
    for (const effect of done) if (!this.settings.note(effect)) this.pins.add('settings that cannot be known');
    if (mayUndo) this.settings.mayBeUndone();
    return done;
  }

  /** Records the request in the open transaction, or drops the record when the transaction has ended. */
  #follow({ unit, from, digest, rows, failed }: Flight, status: TransactionStatus): void {
    if (status === 'I') {
      this.transaction = null;
      return;
    }
    // The previous transaction's session changes are read back only when no transaction is open. If there are any, the next transaction cannot leave its server.
    const isLone = !this.settings.hasTouched && !this.pins.inDoubt && unit.effects.length === 0;
    const next = isLone ? (this.#chained(unit) ?? this.#begun(unit)) : null;
    if (next !== null) {
      this.transaction = next;
      next.on = from;
      return;
    }
    // This also applies if no transaction was open before the request: what the request committed must not be replayed.
    const isNext = unit.statements.some(isEndOfTransaction);
    if (this.transaction === null || isNext) {
      this.transaction = new OpenTransaction(null, hintsOf(unit), isNext ? null : NO_MODES);
      if (isNext) this.transaction.forget('it began with the end of another one');
    }
    this.transaction.on = from;
    this.transaction.note(unit, digest?.value ?? null, rows ?? [], this.status === 'E');
    this.transaction.noteSnapshot(unit.statements, failed ? 'failed' : 'done');
  }

  /** Returns the transaction begun by COMMIT or ROLLBACK AND CHAIN, with the previous one's modes. Returns null if those are unknown. */
  #chained(unit: ClientUnit): OpenTransaction | null {
    const before = this.transaction;
    if (before === null || unit.statements.length !== 1 || !unit.statements.every(isEndOfTransaction)) return null;
    // A failed transaction reverts the modes set by BEGIN and SET TRANSACTION.
    if (this.status === 'E')
      return before.inherited === null ? null : new OpenTransaction(before.inherited, before.hints, before.inherited);
    if (before.modes === null || before.unrepeatable !== null) return null;
    const isOther = before.done.some(({ unit: done }) =>
      done.effects.some(({ kind }) => kind === 'set-transaction' || kind === 'set-config'),
    );
    return isOther ? null : new OpenTransaction(before.modes, before.hints, before.modes);
  }

  /** Returns the transaction begun by a BEGIN at the end of the request, outside any other transaction. Returns null if there is none, or if it has already run a statement. */
  #begun(unit: ClientUnit): OpenTransaction | null {
    const last = unit.statements.at(-1);
    if (last?.kind !== 'transaction' || last.control.kind !== 'begin') return null;
    const before = unit.statements.at(-2);
    const isFirst = before === undefined ? this.status === 'I' : isEndOfTransaction(before) && !chains(before);
    return isFirst ? new OpenTransaction(last.control.modes, hintsOf(unit)) : null;
  }

  /** Returns true if the request only begins, configures or ends a transaction that is on no backend yet. The router handles such a request itself. */
  isOfUnplaced(unit: ClientUnit): boolean {
    if (!unit.complete || unit.runsUnknown || unit.statements.length !== 1 || !unit.messages.every(isOrdinary)) return false;
    if (this.status === 'I') return unit.texts.every(text => loneControl(text.unit)?.kind === 'begin');
    if (this.transaction === null || this.transaction.on !== null || this.transaction.done.length > 0) return false;
    return unit.texts.every(text => ENDS.has(loneControl(text.unit)?.kind ?? '') || loneTransactionModes(text.unit) !== null);
  }

  /** Applies a request for which {@link isDeferredTransactionControl} is true. Returns its command tag. */
  moveUnplaced(unit: ClientUnit): string {
    const control = loneControl(unit);
    const modes = loneTransactionModes(unit);
    if (control?.kind === 'begin') {
      this.transaction = new OpenTransaction(control.modes, hintsOf(unit));
      this.status = 'T';
    } else if (modes !== null) this.transaction?.setModes(modes);
    else if (unit.statements.some(chains)) {
      const { modes: inherited, hints } = this.transaction ?? new OpenTransaction(NO_MODES, hintsOf(unit));
      this.transaction = new OpenTransaction(inherited, hints, inherited);
    } else {
      this.transaction = null;
      this.status = 'I';
    }
    this.scopes.ran(unit.statements, false, this.status !== 'I');
    if (modes !== null) return 'SET';
    return control?.kind === 'begin' ? control.tag : control?.kind === 'rollback' ? 'ROLLBACK' : 'COMMIT';
  }

  /** Records the loss of a connection and of the transaction open on it. `hadInFlight` means that requests were in flight, which get their own errors. `reason` explains why the transaction is not replayed. */
  connectionLost(from: ServerConnection, inFlight: boolean, why: string = ''): void {
    this.#lostBecause = why;
    if (from.role === 'primary') this.#lostState = [this.#lostState, this.pins.takeLost()].filter(Boolean).join(', ');
    else this.#spoilsReplica = false;
    if (!inFlight && this.transaction?.on === from) this.#lostTransaction = 'untold';
  }

  /** Records that the server was lost before the last transaction's settings were read back. */
  settingsLost(): void {
    this.#lostState = [this.#lostState, 'settings of the last transaction'].filter(Boolean).join(', ');
    this.settings.forgetTouched();
  }

  /** Applies the last request of a transaction that committed although its server was lost before confirming. `hasSideEffects` means that the transaction's code may have changed session state there. */
  committedElsewhere({ statements, effects }: ClientUnit, hasLeft: boolean): void {
    for (const effect of effects) {
      if (!this.settings.note(effect)) this.pins.add('settings that cannot be known');
      this.pins.note(effect);
    }
    // A rollback to a savepoint may have undone an UNLISTEN.
    const { transaction } = this;
    const isWhole =
      transaction === null || (transaction.unrepeatable === null && !transaction.done.some(({ unit }) => unit.statements.some(undoes)));
    this.pins.transactionEnded(isWhole ? 'committed' : 'unknown');
    this.#lostState = [this.#lostState, this.pins.takeLost()].filter(Boolean).join(', ');
    if (hasLeft || this.settings.hasTouched) this.settingsLost();
    this.scopes.ran(statements, false, false);
    this.status = 'I';
    this.transaction = null;
    this.wrote = false;
    this.#unsure = false;
  }

  /** Records that the router rejected a request. As on a server, the transaction that it belongs to or begins has failed, so that pipelined statements behind it do not autocommit. */
  refused(unit: ClientUnit): void {
    if (this.status !== 'I' || opensTransaction(unit)) this.lossTold('E');
  }

  /** Records that the client has received the error for a lost request. `status` is the transaction status that it now assumes. */
  lossTold(status: TransactionStatus): void {
    this.status = status;
    this.#lostTransaction = status === 'I' ? null : 'told';
    // As after any failure, the modes set by BEGIN are reverted.
    if (this.transaction !== null) this.#lostModes = this.transaction.inherited ?? NO_MODES;
    this.transaction = null;
    this.scopes.ran([], true, status !== 'I');
    if (status !== 'I') return;
    this.wrote = false;
    this.#unsure = false;
  }

  get hasLoss(): boolean {
    return this.#lostTransaction !== null || this.#lostState !== '';
  }

  /** Returns the response to the next request after a loss. PostgreSQL's rules for a failed transaction apply: only COMMIT or ROLLBACK ends it. */
  answerLoss(unit: ClientUnit): LostAnswer {
    if (this.#lostTransaction === null) {
      const what = this.#lostState;
      this.#lostState = '';
      this.refused(unit);
      if (this.status === 'E' && endsTransaction(unit) !== null && !opensTransaction(unit)) this.lossTold('I');
      return { failure: sessionStateLost(what), status: this.status };
    }
    const told = this.#lostTransaction === 'told';
    const end = endsTransaction(unit);
    // A client that has seen no error expects the modes that it set.
    const modes = told ? this.#lostModes : (this.transaction?.modes ?? NO_MODES);
    this.lossTold(end === null ? 'E' : 'I');
    if (end === 'rollback' || (end === 'commit' && told)) {
      if (unit.statements.some(chains)) {
        this.transaction = new OpenTransaction(modes, hintsOf(unit), modes);
        this.status = 'T';
        this.scopes.ran(unit.statements, false, true);
      }
      return { failure: null, status: this.status };
    }
    return { failure: told ? inFailedTransaction() : rolledBack(this.#lostBecause), status: this.status };
  }
}

const ENDS: ReadonlySet<string> = new Set(['commit', 'rollback']);

const chains = (statement: Statement): boolean =>
  statement.kind === 'transaction' &&
  (statement.control.kind === 'commit' || statement.control.kind === 'rollback') &&
  statement.control.chain;

const hintsOf = (unit: ClientUnit): Hints => unit.texts[0]?.unit.hints ?? NO_HINTS;

/** Returns true if the message raises no question about statement names that only a backend could answer. */
function isOrdinary({ type, statement, ofPortal }: ClientMessage): boolean {
  if (statement === null) return type !== Frontend.bind && (type !== Frontend.describe || ofPortal);
  return statement.state !== 'refused' && statement.conflictsWith === null && statement.deallocates === null;
}
