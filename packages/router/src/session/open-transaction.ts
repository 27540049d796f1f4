import {
  beginStatements,
  type Hints,
  isEndOfTransaction,
  mergeModes,
  NO_MODES,
  type Statement,
  takesSnapshot,
  type TransactionModes,
} from '@understudy/core/sql';
import type { ServerConnection } from '../servers/server-connection.ts';
import type { ClientUnit } from '../units/client-unit.ts';

/** What is remembered of a transaction, so that it can be done again elsewhere. */
const MAX_UNITS = 1_000;
const MAX_BYTES = 1024 * 1024;
/** An answer longer than this is not summed up: reading it once more would take longer than anybody waits. */
export const MAX_DIGEST_BYTES: number = 4 * 1024 * 1024;
/** Rows of an INSERT that are kept. */
export const MAX_ROWS_BYTES: number = 16 * 1024;

/** A unit of work that was answered, and what its client was told. */
export interface DoneUnit {
  readonly unit: ClientUnit;
  /** Of the answer; see AnswerDigest. */
  readonly digest: string;
  /** Of an INSERT, as far as they are kept; see given-numbers.ts. */
  readonly rows: readonly Buffer[];
  /** The transaction had failed before it, perhaps by what is not done again: an error of the router's own, or a read. */
  readonly followsFailure: boolean;
}

/**
 * The transaction that a client has open. It begins on a server with its first statement, which says what it needs; and as long as all that it has
 * done is remembered, it can leave that server and go on at another one.
 */
export class OpenTransaction {
  /** What its client has said it is; null: it was begun together with other statements, which are the first of what it has done. */
  #modes: TransactionModes | null;
  /** Of the text that began it. */
  readonly hints: Hints;
  /** The modes that it has from the transaction before it, which no failure takes back; null: it is not known from which. */
  readonly inherited: TransactionModes | null;
  #on: ServerConnection | null = null;
  #hasBeenOnPrimary = false;
  #hasRead = false;
  #laterIsolation: TransactionModes['isolation'] = null;
  readonly #done: DoneUnit[] = [];
  #bytes = 0;
  #unrepeatable: string | null = null;
  /** Its ID on the server that it is open on (xid8, in decimal); null: that has not told one. */
  id: string | null = null;
  /** That server was asked for it. */
  isAsked = false;
  /** New rows have the numbers that another server had drawn: the one that it is open on cannot tell them as drawn. */
  hasGivenNumbers = false;
  /** Once its commit was lost: those of its units that may have left something in the session. */
  suspects: readonly ClientUnit[] = [];

  constructor(modes: TransactionModes | null, hints: Hints, inherited: TransactionModes | null = NO_MODES) {
    this.#modes = modes;
    this.hints = hints;
    this.inherited = inherited;
  }

  /** The connection on which it is open; null: on none yet, or on none any more. */
  get on(): ServerConnection | null {
    return this.#on;
  }

  set on(connection: ServerConnection | null) {
    if (connection !== this.#on) {
      this.id = null;
      this.isAsked = false;
    }
    this.#on = connection;
    this.#hasBeenOnPrimary ||= connection?.role === 'primary';
  }

  /** It may have done there what reaches beyond it. */
  get hasBeenOnPrimary(): boolean {
    return this.#hasBeenOnPrimary;
  }

  get modes(): TransactionModes | null {
    return this.#modes;
  }

  /** SET TRANSACTION before anything else. */
  setModes(modes: TransactionModes): void {
    if (this.#modes !== null) this.#modes = mergeModes(this.#modes, modes);
  }

  /** What begins it on a server; nothing where the first of {@link done} does. */
  get beginStatements(): readonly string[] {
    return this.#modes === null ? [] : beginStatements(this.#modes, this.inherited ?? NO_MODES);
  }

  get done(): readonly DoneUnit[] {
    return this.#done;
  }

  /** It has run a query: SET, SHOW and the like are none. */
  get hasRead(): boolean {
    return this.#hasRead;
  }

  /** The level that it was given last; null: the session's default. */
  get isolation(): TransactionModes['isolation'] {
    return this.#laterIsolation ?? this.#modes?.isolation ?? null;
  }

  /** Why it cannot be done again; null: it can. */
  get unrepeatable(): string | null {
    return this.#unrepeatable;
  }

  /** A unit of it was answered. `digest` null: the answer was too long. */
  note(unit: ClientUnit, digest: string | null, rows: readonly Buffer[] = [], followsFailure: boolean = false): void {
    if (this.#unrepeatable !== null) return;
    if (digest === null) return this.forget('one of its answers was too long');
    this.#bytes += rows.reduce((sum, { length }) => sum + length, unit.bytes);
    if (this.#done.length >= MAX_UNITS || this.#bytes > MAX_BYTES) return this.forget('it has done too much');
    this.#done.push({ unit, digest, rows, followsFailure });
  }

  /** What these statements mean for its snapshot. In doubt it has none, and each read is checked for freshness. */
  noteSnapshot(statements: readonly Statement[], outcome: 'done' | 'failed'): void {
    // Beside the end of the transaction before it, a read may have been that one's.
    this.#hasRead ||= outcome === 'done' && statements.some(takesSnapshot) && !statements.some(isEndOfTransaction);
    for (const each of statements) {
      const said = each.kind === 'transaction' ? each.control : each.kind === 'session' ? each.effect : null;
      const level = said?.kind === 'begin' || said?.kind === 'set-transaction' ? said.modes.isolation : null;
      if (level !== null && (outcome === 'done' || level !== 'repeatable read')) this.#laterIsolation = level;
    }
  }

  /** From here on it stays where it is. */
  forget(why: string): void {
    this.#unrepeatable ??= why;
    this.#done.length = 0;
  }
}
