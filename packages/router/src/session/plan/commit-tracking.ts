// Obtains a transaction's ID before it commits, so that `resolveCommitStatus` can determine the outcome if the primary
// is lost.
//
// In an explicit transaction, the ID query is sent with the statement after the first write, or at the latest just
// before the COMMIT. For an autocommit write, it is sent between the statement and the Sync. A simple Query has no
// Sync, so it is converted to the extended protocol for this purpose. Either way, the backend sends the ID before it
// starts to commit.

import { type Topology } from '@understudy/core/routing';
import { type CatalogSnapshot, TextTrait } from '@understudy/sql';
import { FrontendMessageType } from '@understudy/wire';
import { type ClientRequest } from '../../requests/client-request.ts';
import { describeRequest } from '../../requests/description/describe-request.ts';
import { type RequestDescription } from '../../requests/description/request-description.ts';
import { commitsOnlyAtSync, isCommit, isQueryOrDml } from '../../requests/description/statements.ts';
import { type PendingCommit } from '../../requests/pending-commit.ts';
import { findCommitMessage } from '../../requests/send-request.ts';
import { type SessionState } from '../../state/session-state.ts';
import { type RouteContext } from './route.ts';
import { type TransportContext } from './transport.ts';

/** When the transaction's ID is queried. With `after-write`, the request itself commits nothing. */
export type CommitTracking = PendingCommit['idQueryTiming'] | 'after-write';

/** Returns null if the request needs no transaction ID, or if its commit cannot be tracked. */
export function chooseCommitTracking(
  request: ClientRequest,
  { mayWrite, isOnlyQueriesOrDml, isPlainCommit, hasCommit }: RequestDescription,
  state: SessionState,
  { status, hasInFlight, sendContext }: RouteContext & TransportContext,
): CommitTracking | null {
  if (request.kind === 'extended' && request.statements.length > 1 && (hasCommit || status === 'I'))
    return chooseBatchTracking(request, status, state);
  if (!(status === 'I' ? mayWrite : state.transactionMayHaveWritten) || state.routerSettings.continuity === 'off')
    return null;
  if (status === 'I') {
    const isExtended =
      request.kind === 'extended' || canConvertToExtended(request, state, sendContext.catalogLookup.snapshot);
    return request.complete && isOnlyQueriesOrDml && isExtended ? 'after-statement' : null;
  }
  if (status !== 'T' || hasInFlight) return null;
  if (isPlainCommit) return 'before-commit';
  // The ID query takes an MVCC snapshot. A transaction that has only run LOCK has no snapshot yet, and must not get one
  // early. Therefore the ID query precedes only a statement that takes a snapshot anyway.
  const [place, first] = [state.transaction?.place, request.statements[0]];
  const lacksId = place?.kind === 'on-primary' && place.id === undefined && state.transactionHasWritten;
  return lacksId && first !== undefined && isQueryOrDml(first) ? 'after-write' : null;
}

/** The same for several extended-protocol statements, of which the backend may already have some. */
export function chooseBatchTracking(
  request: ClientRequest,
  status: RouteContext['status'],
  state: SessionState,
): PendingCommit['idQueryTiming'] | null {
  const { messages, statements, progress } = request;
  const { mayWrite, statusAfter } = describeRequest(request);
  if (messages.at(-1)?.type !== FrontendMessageType.sync || state.routerSettings.continuity === 'off') return null;
  if (status === 'E' || !(mayWrite || state.transactionMayHaveWritten)) return null;
  const first = statements.findIndex(each => !commitsOnlyAtSync(each));
  if (first < 0) return statusAfter[status] === 'I' ? 'after-statement' : null;
  const position = findCommitMessage(request);
  if (first === 0 || !isCommit(statements[first]!) || position < progress.sentMessageCount) return null;
  // An earlier COMMIT may be among the messages that were freed.
  if (request.isTruncated && first < statements.length - 1) return null;
  return position === messages.length - 2 && statusAfter[status] === 'I'
    ? 'before-last-statement'
    : 'before-first-commit';
}

/** Returns the record that tracks a commit, or null if there is no primary. */
export function createPendingCommit(
  idQueryTiming: PendingCommit['idQueryTiming'],
  { transaction, pins }: SessionState,
  { term, primary }: Topology,
  checksSettings: boolean,
): PendingCommit | null {
  if (primary.kind === 'absent') return null;
  const isExplicit = idQueryTiming === 'before-commit';
  const xid = (isExplicit && transaction?.place.kind === 'on-primary' && transaction.place.id) || undefined;
  const mayWriteAtCommit = idQueryTiming !== 'after-statement' && pins.has('cursors with hold');
  return { xid, idQueryTiming, term, timeline: primary.server.timeline, mayWriteAtCommit, checksSettings };
}

/** Returns true for a simple Query whose client cannot notice a conversion to the extended protocol. */
function canConvertToExtended(request: ClientRequest, state: SessionState, catalog: CatalogSnapshot | null): boolean {
  if (request.kind !== 'query' || request.statements.length !== 1 || request.statements[0]?.kind !== 'write')
    return false;
  const { parsed } = request.texts[0]!;

  if (describeRequest(request).sideEffects !== 'nothing' || state.settings.receivesLogMessages) return false;
  // A rewrite rule can expand one statement into several, of which the extended protocol returns only one result. A
  // parameter would get another error there.
  if (parsed.mayBeRewritten || request.queryTraits & TextTrait.parameter) return false;
  // Only in a simple Query does statement_timestamp() equal the transaction's start time.
  return catalog?.readsStatementTime === false && !parsed.functions.some(({ name }) => name === 'statement_timestamp');
}
