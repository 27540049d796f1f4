import { showsRowsOnly, type SqlClassifier, type Statement } from '@understudy/core/sql';
import { Backend } from '@understudy/wire';
import type { Answer } from '../servers/expectations.ts';
import type { ServerConnection, ServerConnectionOwner } from '../servers/server-connection.ts';
import { type ClientUnit, isRepeatable, judgeAnew, mayWrite, usesPortalLater } from '../units/client-unit.ts';
import { type SendContext, sendUnit } from '../units/send-unit.ts';
import { AnswerDigest, digestError } from './answer-digest.ts';
import { withGivenNumbers } from './given-numbers.ts';
import type { DoneUnit, OpenTransaction } from './open-transaction.ts';

const FAIL = `SELECT 'this transaction had failed on another server'::pg_catalog.int4`;

/** Has the transaction that is open on the connection fail, unless it has. */
export async function failOn(on: ServerConnection): Promise<void> {
  if (on.status !== 'E') await on.ask(FAIL).catch(() => undefined);
}

/** Whether nothing of it reaches beyond its transaction, by what is known of the database now: then it can be done once more after a rollback. */
export function mayDoAgain(done: readonly Pick<DoneUnit, 'unit'>[], classifier: SqlClassifier): boolean {
  return done.every(({ unit }) => {
    judgeAnew(unit, classifier);
    return isRepeatable(unit);
  });
}

/** How a transaction came to be on another server. */
export type ReplayOutcome =
  /** All that its client was told is the same there: it can go on. */
  | { readonly kind: 'same' }
  /** `at`: of {@link OpenTransaction.done}. */
  | { readonly kind: 'differs'; readonly at: number }
  | { readonly kind: 'lost'; readonly why: Error };

/**
 * Does on this connection, on which nothing is under way, what the transaction has done so far, and compares what its client would have been told. The
 * connection has its owner back afterwards; where the outcome is not `same`, the transaction may be open on it. `numbers`: whether new rows keep those that their client was told.
 * `purpose`: `end` for a read-only transaction that comes only to be ended, so that nothing rests on what it was shown.
 */
export async function replay(
  transaction: OpenTransaction,
  on: ServerConnection,
  sending: SendContext,
  numbers: 'given' | 'drawn',
  purpose: 'go-on' | 'end' = 'go-on',
): Promise<ReplayOutcome> {
  let { done } = transaction;
  let numbered: ReadonlyMap<DoneUnit, ClientUnit> = new Map();
  try {
    if (numbers === 'given') numbered = await withGivenNumbers(done, on);
    transaction.hasGivenNumbers = numbered.size > 0;
    if (transaction.modes !== null) {
      beginOn(transaction, on);
      const mayDiffer = done.some(({ unit }) => unit.statements.some(setsModes));
      // A query chooses the state that is seen, and with it the modes are settled: here, too, though it may not be asked again.
      const hasAsked = !mayDiffer && done.some(({ unit }) => unit.demand === 'replica');
      const [isolation] = await on.ask(
        hasAsked ? `SELECT pg_catalog.current_setting('transaction_isolation')` : 'SHOW transaction_isolation',
      );
      if (purpose === 'end' || (isolation?.[0] === 'read committed' && !mayDiffer)) done = withoutOldReads(done);
    }
  } catch (error) {
    return { kind: 'lost', why: error as Error };
  }
  if (done.length === 0) return { kind: 'same' };
  const again = done.map(each => numbered.get(each) ?? each.unit);
  // Where the first begins the transaction, it may fail before it has: each of the others would then commit by itself.
  const alone = transaction.modes === null ? 1 : 0;
  const starts = done.flatMap(({ followsFailure }, i) => (i <= alone || followsFailure ? [i] : []));
  for (const [i, from] of starts.entries()) {
    const to = starts[i + 1];
    if (done[from]?.followsFailure && !on.lost) await failOn(on);
    if (on.lost) break;
    const outcome = await redo(again.slice(from, to), done.slice(from, to), on, sending);
    if (outcome.kind === 'differs') return { kind: 'differs', at: transaction.done.indexOf(done[from + outcome.at] as DoneUnit) };
    if (outcome.kind === 'lost') return outcome;
  }
  return on.lost ? { kind: 'lost', why: new Error('the connection was lost') } : { kind: 'same' };
}

/** It may change what the transaction is: a BEGIN within it does, too. */
function setsModes(statement: Statement): boolean {
  if (statement.kind === 'transaction') return statement.control.kind === 'begin';
  return statement.kind === 'session' && (statement.effect.kind === 'set-transaction' || statement.effect.kind === 'set-config');
}

/** What the transaction was shown before its first change was right when it was told, and nothing rests on it. */
function withoutOldReads(done: readonly DoneUnit[]): readonly DoneUnit[] {
  const firstChange = done.findIndex(({ unit }) => mayWrite(unit));
  return done.filter(
    ({ unit }, i) => (firstChange >= 0 && i >= firstChange) || !unit.texts.every(text => showsRowsOnly(text.unit)) || usesPortalLater(unit),
  );
}

function redo(again: readonly ClientUnit[], done: readonly DoneUnit[], on: ServerConnection, sending: SendContext): Promise<ReplayOutcome> {
  return new Promise(resolve => {
    const { owner } = on;
    on.owner = new Replay(done, outcome => {
      on.owner = owner;
      // Whoever has the connection must not keep one that is gone.
      if (outcome.kind === 'lost') owner?.onLost(on, outcome.why);
      resolve(outcome);
    });
    // One after the other without waiting: where one answer differs, all of it is rolled back.
    for (const unit of again) {
      unit.sent = 0;
      sendUnit(unit, on, sending);
    }
    on.out.flush();
  });
}

class Replay implements ServerConnectionOwner {
  readonly #done: readonly DoneUnit[];
  readonly #settle: (outcome: ReplayOutcome) => void;
  #at = 0;
  #digest = new AnswerDigest();

  constructor(done: readonly DoneUnit[], settle: (outcome: ReplayOutcome) => void) {
    this.#done = done;
    this.#settle = settle;
  }

  onAnswer(_from: ServerConnection, answer: Answer, type: number, chunk: Buffer, start: number, end: number): void {
    if (answer === 'fails') digestError(this.#digest, chunk, start, end);
    else if (type !== Backend.readyForQuery) this.#digest.add(chunk, start, end);
    else this.#next();
  }

  #next(): void {
    if (this.#digest.value !== this.#done[this.#at]?.digest) return this.#settle({ kind: 'differs', at: this.#at });
    this.#digest = new AnswerDigest();
    this.#at += 1;
    if (this.#at === this.#done.length) this.#settle({ kind: 'same' });
  }

  onAside(): void {}
  onChunkEnd(): void {}
  onDrain(): void {}

  onLost(_from: ServerConnection, why: Error): void {
    this.#settle({ kind: 'lost', why });
  }
}

/** Begins the transaction on the connection, in one group with what is sent next: without the one there is no other. */
export function beginOn({ beginStatements }: OpenTransaction, on: ServerConnection): void {
  for (const statement of beginStatements) on.tellFirst(statement);
}
