// Transaction replay: continues an open transaction on another server, after a failover or when a read-only transaction must leave its replica.
//
// `OpenTransaction` records each request with a digest of the response that the client received. Replay begins a new transaction, pipelines the recorded requests and compares the digests. If all match, the client has seen nothing that the new transaction would not have shown, so it can continue and notices only a pause. If one differs, the caller discards the connection and the client gets 40001.
//
// Two adjustments avoid needless mismatches. INSERTs reuse their original sequence values. At READ COMMITTED, plain reads before the first write are skipped, because each had its own snapshot. The caller must first check that the transaction had no effects outside the database.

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

/** Puts the connection's open transaction into the failed state, unless it is there already. */
export async function failOn(on: ServerConnection): Promise<void> {
  if (on.status !== 'E') await on.ask(FAIL).catch(() => undefined);
}

/** Returns true if, according to the current catalog, none of the requests has effects that survive a rollback. */
export function mayDoAgain(done: readonly Pick<DoneUnit, 'unit'>[], classifier: SqlClassifier): boolean {
  return done.every(({ unit }) => {
    judgeAnew(unit, classifier);
    return isRepeatable(unit);
  });
}

/** Result of replaying a transaction on another server. */
export type ReplayOutcome =
  /** Every response matched, so the transaction can continue. */
  | { readonly kind: 'same' }
  /** A response differed. `at` is its index in {@link OpenTransaction.recorded}. */
  | { readonly kind: 'differs'; readonly at: number }
  | { readonly kind: 'lost'; readonly why: Error };

/**
 * Replays the recorded requests on an idle connection, and compares the responses with those that the client received. The connection's owner is restored afterwards. Unless the outcome is `same`, a transaction may be left open on it.
 *
 * @param sequenceMode whether inserted rows reuse the sequence values that the client has seen
 * @param purpose `end` for a read-only transaction that is replayed only to be ended, so that nothing depends on its reads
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
      // A query takes a snapshot and thereby fixes the transaction's modes. Do the same here, even if the original query is skipped.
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
  // If the first request contains the BEGIN, send it alone. It could fail before the transaction starts, and the others would then autocommit.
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

/** Returns true if the statement may change the transaction's modes. A nested BEGIN can do that too. */
function setsModes(statement: Statement): boolean {
  if (statement.kind === 'transaction') return statement.control.kind === 'begin';
  return statement.kind === 'session' && (statement.effect.kind === 'set-transaction' || statement.effect.kind === 'set-config');
}

/** Drops the plain reads before the first write. Their results were correct when they were returned, and no later statement shares their snapshot. */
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
      // The previous owner must learn that the connection is lost.
      if (outcome.kind === 'lost') owner?.onLost(on, outcome.why);
      resolve(outcome);
    });
    // Pipeline all requests. If any response differs, the whole transaction is rolled back anyway.
    for (const unit of again) {
      unit.sent = 0;
      sendUnit(unit, on, sending);
    }
    on.out.flush();
  });
}

/** Owns the connection during a replay, and compares each response's digest with the recorded one. */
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

/** Queues the transaction's BEGIN under the same Sync as the next request, so that the request cannot run if BEGIN fails. */
export function beginOn({ beginStatements }: OpenTransaction, on: ServerConnection): void {
  for (const statement of beginStatements) on.tellFirst(statement);
}
