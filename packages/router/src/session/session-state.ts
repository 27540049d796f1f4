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

/** What the client of a lost transaction is told. Null failure: its ROLLBACK is done, there is nothing left to roll back. */
export interface LostAnswer {
  readonly failure: RouterFailure | null;
  readonly status: TransactionStatus;
}

/** What a transaction may leave on its connection, beyond its settings. */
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

/** What a session has done, set and seen, apart from any connection. */
export class SessionState {
  readonly settings: SessionSettings;
  readonly pins: Pins = new Pins();
  /** Settings of an application's own that the client has used: a server would know their names. */
  readonly settingNames: Set<string> = new Set();
  /** Units that were done on a server which was lost before anybody knew whether they leave something in the session. */
  readonly unaudited: ClientUnit[] = [];
  causality: SessionCausality = newSessionCausality();
  readonly scopes: WishScopes;
  last: LastRoute | null = null;
  /** Settings that a replica would not take; reads stay on the primary as long as they are in force. */
  refusedByReplicas: SettingsSet | null = null;
  /** A read-only transaction could not leave its replica when it had to: run again it must go well, so the next ones begin on the primary. */
  wasStranded = false;
  /** Transaction status that the client was told last. */
  status: TransactionStatus = 'I';
  /** The transaction that is open; null: there is none, or it is lost. */
  transaction: OpenTransaction | null = null;
  /** The transaction on the replica leaves something on its connection that no other session may meet. */
  #spoilsReplica = false;
  /** Code of a user's, which may have changed definitions, ran at this time (monotonic). */
  #redefinedAtMs = Number.NEGATIVE_INFINITY;
  /** The open transaction may have written. */
  wrote = false;
  /** The open transaction may have written though it is not proven to. */
  #unsure = false;
  /** The transaction that the client believes to be open was lost with its primary; null when there is none. */
  #lostTransaction: 'untold' | 'told' | null = null;
  /** What is chained to it begins with these. */
  #lostModes: TransactionModes = NO_MODES;
  /** Why it did not go on elsewhere, for people. */
  #lostBecause = '';
  /** What else was lost and not yet told, for people. */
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

  /** The session's own statements may have made something else of a text than others know yet. */
  parsesAnew(nowMs: number): boolean {
    return nowMs - this.#redefinedAtMs < READ_FOR_MS;
  }

  /** Why a unit must go to the primary; null: a replica may take it. */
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

  /**
   * Whether the open transaction, which has done nothing yet, may run on a replica. Only what the session holds on the primary is against it; in a standby
   * cluster there is none, and each transaction is read only that does not say otherwise.
   */
  mayRunOnReplica({ modes, hints }: OpenTransaction, cluster: 'takes-writes' | 'standby'): boolean {
    if (modes === null || hints.route === 'primary') return false;
    const { readOnly, ...defaults } = transactionDefaults(this.settings.current.values);
    if (cluster === 'standby') return mayRunOnReplica(modes, { ...defaults, readOnly: readOnly ?? true });
    return !this.pins.holdsState && !this.wasStranded && mayRunOnReplica(modes, { ...defaults, readOnly });
  }

  /** How fresh a read must be: as its hint says, that of its transaction, or the session's wish. */
  levelOf(unit: ClientUnit): ConsistencyLevel {
    const hint = unit.texts[0]?.unit.hints.consistency ?? this.transaction?.hints.consistency;
    return levelOf(hint ?? this.wishes.consistency, this.wishes.maxLagMs);
  }

  /** The open transaction is on a replica, or on no server yet and may begin on one. */
  get isForReplica(): boolean {
    const { status, transaction } = this;
    if (status !== 'T' || transaction === null) return false;
    return this.onReplica || (transaction.on === null && this.mayRunOnReplica(transaction, 'takes-writes'));
  }

  /** Transactions of this session see one state of the data, whatever is committed meanwhile. */
  get seesOneState(): boolean {
    return (this.settings.current.values.get('default_transaction_isolation') ?? 'read committed') !== 'read committed';
  }

  /** The open transaction sees one state of the data, and has chosen it. */
  get hasSnapshot(): boolean {
    const { transaction } = this;
    if (transaction === null || transaction.modes === null || !transaction.hasRead) return false;
    return (transaction.isolation ?? this.settings.current.values.get('default_transaction_isolation')) === 'repeatable read';
  }

  /** All of the unit runs under that snapshot. */
  keepsSnapshot({ statements }: ClientUnit): boolean {
    return this.hasSnapshot && !statements.some(isEndOfTransaction);
  }

  /** The open transaction is a read-only one on a replica. */
  get onReplica(): boolean {
    return this.transaction?.on?.role === 'replica';
  }

  /** A transaction is open on a server. One that no server has yet holds nothing there. */
  get isPlaced(): boolean {
    return this.status !== 'I' && this.transaction?.on !== null;
  }

  /** A replica has answered a unit of a transaction whole. `spoiled`: its connection must not serve anybody else. */
  finishedOnReplica(flight: Flight, status: TransactionStatus): 'clean' | 'spoiled' {
    for (const effect of this.#finished(flight, status)) this.#spoilsReplica ||= STAYS_ON_CONNECTION.has(effect.kind);
    if (status !== 'I') return 'clean';
    const spoiled = this.#spoilsReplica;
    this.#spoilsReplica = false;
    return spoiled ? 'spoiled' : 'clean';
  }

  /** The primary has answered a unit whole. True: a transaction has been committed that may have written. */
  finishedOnPrimary(flight: Flight, status: TransactionStatus, leaves: Leftover): boolean {
    const { unit } = flight;
    for (const effect of this.#finished(flight, status)) this.pins.note(effect);
    this.wrote ||= mayWrite(unit);
    this.#unsure ||= mayWriteUnseen(unit);
    if (leaves === 'unknown') this.pins.add('settings that cannot be known');
    // What the session holds may be gone: DDL drops temporary objects, code gives locks back.
    this.pins.inDoubt ||= leaves !== 'nothing' || (this.pins.holds && unit.statements.some(s => s.reason.code === 'ddl' || runsCode(s)));
    if (status !== 'I' && !unit.statements.some(isEndOfTransaction)) return false;
    this.pins.transactionEnded('unknown');
    const committed = (this.wrote || this.#unsure) && (status === 'I' || unit.statements.some(commits));
    // What stands behind the COMMIT may have written in the next transaction.
    this.wrote = status !== 'I' && mayWrite(unit);
    this.#unsure = status !== 'I' && mayWriteUnseen(unit);
    return committed;
  }

  /** Takes an answered unit into account, wherever it ran. Returns what it has done to the session. */
  #finished(flight: Flight, status: TransactionStatus): readonly SessionEffect[] {
    const { unit, failed } = flight;
    const mayUndo = failed || this.status === 'E' || unit.statements.some(undoes);
    this.#follow(flight, status);
    this.status = status;
    // What came before the statement that failed has been done.
    if (failed) this.scopes.ran(unit.statements.slice(0, flight.tags), false, true);
    this.scopes.ran(unit.statements, failed, status !== 'I');
    const done = doneBy(flight);
    for (const effect of done) if (!this.settings.note(effect)) this.pins.add('settings that cannot be known');
    if (mayUndo) this.settings.mayBeUndone();
    return done;
  }

  /** Keeps what the open transaction has done, or forgets it when it is over. */
  #follow({ unit, from, digest, rows, failed }: Flight, status: TransactionStatus): void {
    if (status === 'I') {
      this.transaction = null;
      return;
    }
    // What the one before has set for the session is asked for only when no transaction is open: until then this one cannot leave its server.
    const isLone = !this.settings.hasTouched && !this.pins.inDoubt && unit.effects.length === 0;
    const next = isLone ? (this.#chained(unit) ?? this.#begun(unit)) : null;
    if (next !== null) {
      this.transaction = next;
      next.on = from;
      return;
    }
    // Also where none was open before the unit: what that has committed must not be done again.
    const isNext = unit.statements.some(isEndOfTransaction);
    if (this.transaction === null || isNext) {
      this.transaction = new OpenTransaction(null, hintsOf(unit), isNext ? null : NO_MODES);
      if (isNext) this.transaction.forget('it began with the end of another one');
    }
    this.transaction.on = from;
    this.transaction.note(unit, digest?.value ?? null, rows ?? [], this.status === 'E');
    this.transaction.noteSnapshot(unit.statements, failed ? 'failed' : 'done');
  }

  /** The transaction that COMMIT or ROLLBACK AND CHAIN has begun, with the modes of the one before; null where these are not known. */
  #chained(unit: ClientUnit): OpenTransaction | null {
    const before = this.transaction;
    if (before === null || unit.statements.length !== 1 || !unit.statements.every(isEndOfTransaction)) return null;
    // What BEGIN and SET TRANSACTION have said is taken back with a transaction that has failed.
    if (this.status === 'E')
      return before.inherited === null ? null : new OpenTransaction(before.inherited, before.hints, before.inherited);
    if (before.modes === null || before.unrepeatable !== null) return null;
    const isOther = before.done.some(({ unit: done }) =>
      done.effects.some(({ kind }) => kind === 'set-transaction' || kind === 'set-config'),
    );
    return isOther ? null : new OpenTransaction(before.modes, before.hints, before.modes);
  }

  /** The transaction that a BEGIN at the end of the unit has begun, after the end of the one before; null: there is none, or it has done something. */
  #begun(unit: ClientUnit): OpenTransaction | null {
    const last = unit.statements.at(-1);
    if (last?.kind !== 'transaction' || last.control.kind !== 'begin') return null;
    const before = unit.statements.at(-2);
    const isFirst = before === undefined ? this.status === 'I' : isEndOfTransaction(before) && !chains(before);
    return isFirst ? new OpenTransaction(last.control.modes, hintsOf(unit)) : null;
  }

  /** Whether the unit only moves a transaction that no server has yet, so that none is needed for it. */
  isOfUnplaced(unit: ClientUnit): boolean {
    if (!unit.complete || unit.runsUnknown || unit.statements.length !== 1 || !unit.messages.every(isOrdinary)) return false;
    if (this.status === 'I') return unit.texts.every(text => loneControl(text.unit)?.kind === 'begin');
    if (this.transaction === null || this.transaction.on !== null || this.transaction.done.length > 0) return false;
    return unit.texts.every(text => ENDS.has(loneControl(text.unit)?.kind ?? '') || loneTransactionModes(text.unit) !== null);
  }

  /** Does what {@link isOfUnplaced} is true of. Returns the tag of its answer. */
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

  /** A connection is gone, with the transaction that was open on it. `inFlight`: units were under way there, which are told by themselves. `why` it does not go on elsewhere. */
  connectionLost(from: ServerConnection, inFlight: boolean, why: string = ''): void {
    this.#lostBecause = why;
    if (from.role === 'primary') this.#lostState = [this.#lostState, this.pins.takeLost()].filter(Boolean).join(', ');
    else this.#spoilsReplica = false;
    if (!inFlight && this.transaction?.on === from) this.#lostTransaction = 'untold';
  }

  /** Nobody knows what the last transaction has set for the session: its server was lost with that. */
  settingsLost(): void {
    this.#lostState = [this.#lostState, 'settings of the last transaction'].filter(Boolean).join(', ');
    this.settings.forgetTouched();
  }

  /** Its last unit has committed, though the server was lost before it said so. `hasLeft`: code of the transaction may have left something in the session there. */
  committedElsewhere({ statements, effects }: ClientUnit, hasLeft: boolean): void {
    for (const effect of effects) {
      if (!this.settings.note(effect)) this.pins.add('settings that cannot be known');
      this.pins.note(effect);
    }
    // A savepoint may have taken an UNLISTEN back.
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

  /** The router has refused a unit: the transaction that it is of, or begins, has failed as on a server. What was sent behind it must not commit by itself. */
  refused(unit: ClientUnit): void {
    if (this.status !== 'I' || opensTransaction(unit)) this.lossTold('E');
  }

  /** The client was told that its unit failed with the primary; `status` is what it believes now. */
  lossTold(status: TransactionStatus): void {
    this.status = status;
    this.#lostTransaction = status === 'I' ? null : 'told';
    // As after any failure, what BEGIN has said is taken back.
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

  /** The answer to the next unit after a loss. PostgreSQL's rules for a failed transaction apply: only its end ends it. */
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
    // For a client that has heard of no failure the transaction is as it has made it.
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

/** Nothing about names that only a server could say. */
function isOrdinary({ type, statement, ofPortal }: ClientMessage): boolean {
  if (statement === null) return type !== Frontend.bind && (type !== Frontend.describe || ofPortal);
  return statement.state !== 'refused' && statement.conflictsWith === null && statement.deallocates === null;
}
