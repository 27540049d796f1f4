// Obtains a transaction's ID before it commits, so that `resolveCommitStatus` can determine the outcome if the primary is lost.
//
// In an explicit transaction, the ID query accompanies the statement after the first write, or at the latest precedes the COMMIT. For an autocommit write, it goes between the statement and the Sync, for which a simple Query is converted to the extended protocol. Either way, the backend sends the ID before it starts to commit.

import { type DatabaseEvidence, loneControl, type Statement } from '@understudy/core/sql';
import type { TransactionStatus } from '@understudy/wire';
import type { ServerConnection } from '../servers/server-connection.ts';
import { type ClientUnit, leftovers, mayWrite } from '../units/client-unit.ts';
import type { PendingCommit } from '../units/pending-commit.ts';
import { askTransactionId } from '../servers/transaction-id.ts';
import type { SessionParts } from './session-parts.ts';

const changesRows = ({ kind, reason }: Statement): boolean => (kind === 'write' && CHANGES.has(reason.code)) || kind === 'read';
const CHANGES: ReadonlySet<string> = new Set(['insert', 'update', 'delete', 'merge', 'writing-cte']);

/** Returns the record that tracks the request's commit, including when to query its transaction ID. Returns null if the request commits nothing, or if its commit cannot be tracked. */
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
  // After a request that certainly ends its transaction, none is open, even if the backend has not reported that yet.
  const isIdle = to.status === 'I' || (flights.last !== undefined && flights.last.commit !== null);
  const isChange = before === 'I' && isIdle && unit.statements.every(changesRows) && mayWrite(unit);
  // Rules can expand one statement into several, and the extended protocol returns only one result for them.
  const mayBeParts =
    isOneChangeWithoutParameters(unit) &&
    !to.applied.hearsLog &&
    !evidence.mayHaveRules &&
    !asksStatementTime(unit, evidence.facts.evidence);
  return isChange && (unit.kind === 'extended' || mayBeParts) ? { id: undefined, asked: 'after-statement', term, timeline } : null;
}

/** Queries the ID of the open transaction as soon as it has written, so that the ID is known long before the commit. The query accompanies the next request and costs no round trip. If the commit comes first, the backend sends the ID before it commits. */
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
  // The query would take the transaction's snapshot, which may not exist yet after a LOCK. Send it only before a statement that takes one anyway.
  const [first] = unit.statements;
  if (first === undefined || !changesRows(first)) return;
  transaction.isAsked = true;
  askTransactionId(to, 'with-the-next', id => {
    if (transaction.on === to) transaction.id = id;
  });
}

/** A fingerprint has its constants folded, so any remaining dollar sign is a parameter or part of a name. */
function isOneChangeWithoutParameters(unit: ClientUnit): boolean {
  const { kind, statements, texts } = unit;
  const [text] = texts;
  const isChange = kind === 'query' && statements.length === 1 && statements[0]?.kind === 'write';
  return isChange && leftovers(unit) === 'nothing' && text !== undefined && !text.fingerprint.includes(DOLLAR);
}

const DOLLAR = 0x24;

/** In the extended protocol, statement_timestamp() is later than the start of the transaction, so the conversion would be visible. */
function asksStatementTime({ texts }: ClientUnit, evidence: DatabaseEvidence | null): boolean {
  return (
    evidence?.asksStatementTime !== false || texts.some(({ unit }) => unit.functions.some(({ name }) => name === 'statement_timestamp'))
  );
}
