import { type DatabaseEvidence, loneControl, type Statement } from '@understudy/core/sql';
import type { TransactionStatus } from '@understudy/wire';
import type { ServerConnection } from '../servers/server-connection.ts';
import { type ClientUnit, leftovers, mayWrite } from '../units/client-unit.ts';
import type { PendingCommit } from '../units/pending-commit.ts';
import { askTransactionId } from '../servers/transaction-id.ts';
import type { SessionParts } from './session-parts.ts';

const changesRows = ({ kind, reason }: Statement): boolean => (kind === 'write' && CHANGES.has(reason.code)) || kind === 'read';
const CHANGES: ReadonlySet<string> = new Set(['insert', 'update', 'delete', 'merge', 'writing-cte']);

/** When to ask which transaction the unit is about to commit; null: it commits none, or none that could be asked for. */
export function pendingCommit(
  { context, state, flights, evidence }: SessionParts,
  unit: ClientUnit,
  to: ServerConnection,
  before: TransactionStatus,
): PendingCommit | null {
  const { term, primary } = context.watch.topology;
  if (to.role !== 'primary' || primary.kind === 'absent' || state.wishes.continuity === 'off' || !unit.complete) return null;
  const { timeline } = primary.server;
  const control = loneControl(unit);
  if (before === 'T' && to.status === 'T' && flights.size === 0 && control?.kind === 'commit' && !control.chain) {
    const mayWriteLast = state.pins.has('cursors with hold');
    return state.wrote ? { id: state.transaction?.id ?? undefined, asked: 'before-commit', term, timeline, mayWriteLast } : null;
  }
  // Behind what surely ends a transaction none is open, though the server has not said so yet.
  const isIdle = to.status === 'I' || (flights.last !== undefined && flights.last.commit !== null);
  const isChange = before === 'I' && isIdle && unit.statements.every(changesRows) && mayWrite(unit);
  // Of what rules make of a statement, the extended protocol shows one answer.
  const mayBeParts =
    isOneChangeWithoutParameters(unit) &&
    !to.applied.hearsLog &&
    !evidence.mayHaveRules &&
    !asksStatementTime(unit, evidence.facts.evidence);
  return isChange && (unit.kind === 'extended' || mayBeParts) ? { id: undefined, asked: 'after-statement', term, timeline } : null;
}

/**
 * Asks for the ID of the open transaction as soon as it has written, so that it is known long before the commit; together with what is sent next, which costs
 * nothing. A commit that comes before that is taken up by the server only when it has told.
 */
export function learnTransactionId(
  { state, flights }: SessionParts,
  unit: ClientUnit,
  to: ServerConnection,
  commit: PendingCommit | null,
): void {
  const { transaction, wishes } = state;
  if (commit !== null) {
    if (commit.id === undefined) askTransactionId(to, 'at-once', id => (commit.id = id));
    return;
  }
  if (transaction === null || transaction.isAsked || !state.wrote || wishes.continuity === 'off') return;
  if (to.status !== 'T' || flights.size > 0) return;
  // A question fixes what the transaction sees. Behind a LOCK that is still open: so it is asked only ahead of what would fix it anyway.
  const [first] = unit.statements;
  if (first === undefined || !changesRows(first)) return;
  transaction.isAsked = true;
  askTransactionId(to, 'with-the-next', id => {
    if (transaction.on === to) transaction.id = id;
  });
}

/** In a fingerprint constants are folded: what is left of dollar signs is a parameter, or part of a name. */
function isOneChangeWithoutParameters(unit: ClientUnit): boolean {
  const { kind, statements, texts } = unit;
  const [text] = texts;
  const isChange = kind === 'query' && statements.length === 1 && statements[0]?.kind === 'write';
  return isChange && leftovers(unit) === 'nothing' && text !== undefined && !text.fingerprint.includes(DOLLAR);
}

const DOLLAR = 0x24;

/** In parts, a statement is younger than its transaction. */
function asksStatementTime({ texts }: ClientUnit, evidence: DatabaseEvidence | null): boolean {
  return (
    evidence?.asksStatementTime !== false || texts.some(({ unit }) => unit.functions.some(({ name }) => name === 'statement_timestamp'))
  );
}
