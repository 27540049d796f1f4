// The record of a request that was sent to a backend and is not complete yet. The record tracks how much of the
// response the client has received, because that determines whether the request can still be retried.

import { performance } from 'node:perf_hooks';
import type { RouteReason } from '@understudy/core/routing';
import { BackendMessageType, type ErrorFields, type TransactionStatus } from '@understudy/wire';
import type { BackendConnection, MessageRange } from '../backend/connection.ts';
import { EMPTY_LIST } from '../backend/deque.ts';
import type { RouterFailure } from '../errors.ts';
import { ResponseDigest } from '../replay/response-digest.ts';
import { mayReturnSequenceValues } from '../replay/sequence-values.ts';
import { type ClientRequest } from '../requests/client-request.ts';
import { getLastDescription } from '../requests/description/describe-request.ts';
import { type OpenPortals } from '../requests/description/request-description.ts';
import type { PendingCommit } from '../requests/pending-commit.ts';

/** A request that a backend is working on. Only `InFlightQueue` changes it. */
export interface InFlightRequest {
  readonly request: ClientRequest;
  readonly connection: BackendConnection;
  readonly sentAtMs: number;
  /** The socket's `bytesRead` when the request's latest messages were sent. */
  readonly bytesReadAtSend: number;
  /** The reason for the choice of server. */
  readonly reason: RouteReason;
  /** Transaction status before the request. */
  readonly statusBefore: TransactionStatus;
  /** Expected transaction status after the request, if nothing fails. */
  readonly statusAfter: TransactionStatus;
  /**
   * Response messages withheld from the client while the request could still be retried. Null when messages are no
   * longer withheld.
   */
  readonly withheldMessages: readonly MessageRange[] | null;
  /** An error that the client receives instead of the rest of the response. */
  readonly replacementError: RouterFailure | null;
  /** The response's error, if it stands for a message that the router has refused; see `sendFailingParse`. */
  readonly refusal: RouterFailure | null;
  /** True if the request will be retried. The response to this attempt is then discarded. */
  readonly willRetry: boolean;
  /** Part of the response has been sent to the client. */
  readonly responseStarted: boolean;
  /** True if the response contains an error. A PANIC does not count, because it leaves the outcome unknown. */
  readonly failed: boolean;
  /** True if the request has failed in parse analysis, so that it has had no effect, whatever its text says. */
  readonly hasRunNothing: boolean;
  /** True if the request has failed the check of hidden-resets.ts. */
  readonly hasHiddenReset: boolean;
  /** For a request without its Sync: its state when the client last had the responses to all its messages. */
  readonly answered: { readonly messageCount: number; readonly bytes: number; readonly failed: boolean } | null;
  /** Size of the response so far. */
  readonly bytes: number;
  /**
   * Checksum of the response, for comparison in a transaction replay. Null for an autocommit request, or if the
   * response is too large.
   */
  readonly digest: ResponseDigest | null;
  /**
   * Rows returned by an INSERT in a transaction, which contain the generated sequence values. Null if they are not
   * needed or too large.
   */
  readonly returnedRows: Buffer[] | null;
  /** The result of a request with a `soleEffect` that calls a function. Undefined if no short row has arrived. */
  readonly callResult: string | null | undefined;
  /** True once at least one statement of the request has completed. That statement may already have committed. */
  readonly hasCompletedStatement: boolean;
  /** True once the backend has reported a COMMIT, which may be part of an unknown text. */
  readonly hasCommitTag: boolean;
  /** Number of BindComplete messages received. */
  readonly bindCompleteCount: number;
  /** Number of CommandComplete messages received. */
  readonly commandCompleteCount: number;
  /**
   * The CommandComplete of a simple Query that was converted to the extended protocol. The router withholds this
   * message until the commit, because the sender of a simple Query treats CommandComplete as proof of the commit.
   */
  readonly withheldCommandComplete: MessageRange | null;
  /** True if the backend sent a FATAL error before any statement of the request could have committed. */
  readonly abortedByFatal: boolean;
  /**
   * True for a standalone read: the client is in a transaction, but the replica runs the read in autocommit mode.
   * `statusBefore` and `statusAfter` are then those of the backend.
   */
  readonly isStandalone: boolean;
  /**
   * Set for a leading read with a row limit on a replica; see `OpenPortals`. The response of a `paged` read is
   * withheld, and discarded if rows are left, because the client will fetch those and may write in between.
   */
  readonly leadingPortal: OpenPortals | null;
  /**
   * True if the whole response is withheld, so that the request can be retried until it is complete. A response of more
   * than `EXPORT_BYTES` is discarded.
   */
  readonly withholdsRows: boolean;
  readonly indexOnlyScans: IndexOnlyScans | null;
  /** When the backend began the request, which in a pipeline is later than `sentAtMs`. */
  readonly startedAtMs: number;
  /** True if the request follows statements of the router that may fail; see backend/preamble.ts. */
  readonly hasPreamble: boolean;
  /** True once the router has sent a commit of its own behind the request's; see `CommitSafety.confirm`. */
  readonly isConfirmingCommit: boolean;
  /** True if the response contains PortalSuspended. */
  readonly wasSuspended: boolean;
  /**
   * Set if the request ends in a commit whose outcome the router can look up if the connection is lost. In that case
   * the router withholds a short response until all of it has arrived.
   */
  readonly commit: PendingCommit | null;
}

/** A response of this size is streamed to the client, and cannot be retried then. */
export const EXPORT_BYTES = 1_048_576;

/** A read or a transaction counts as long from this duration on. */
export const LONG_READ_MS = 1_000;

/** Whether a read on a replica may use index-only scans; see session/plan/index-only-scans.ts. */
export type IndexOnlyScans = 'if-short' | 'off';

/** The decisions of `planSend` about a request. */
export type SendPlan = Pick<
  InFlightRequest,
  'statusBefore' | 'statusAfter' | 'commit' | 'isStandalone' | 'leadingPortal' | 'withholdsRows' | 'indexOnlyScans'
> & { readonly mayRetry: boolean };

export function createInFlightRequest(
  request: ClientRequest,
  connection: BackendConnection,
  reason: RouteReason,
  { statusBefore, statusAfter, commit, isStandalone, withholdsRows, indexOnlyScans, leadingPortal, mayRetry }: SendPlan,
  hasPreamble: boolean,
  sentAtMs: number,
): InFlightRequest {
  const isAutocommit = statusBefore === 'I' && statusAfter === 'I';
  return {
    request,
    connection,
    sentAtMs,
    bytesReadAtSend: connection.socket.bytesRead,
    reason,
    statusBefore,
    statusAfter,
    withheldMessages: mayRetry || withholdsRows || commit !== null ? EMPTY_LIST : null,
    replacementError: null,
    refusal: null,
    willRetry: false,
    responseStarted: false,
    failed: false,
    hasRunNothing: false,
    hasHiddenReset: false,
    answered: null,
    bytes: 0,
    digest: isAutocommit && !isStandalone ? null : new ResponseDigest(),
    returnedRows: !isAutocommit && mayReturnSequenceValues(request) ? [] : null,
    callResult: undefined,
    hasCompletedStatement: false,
    hasCommitTag: false,
    bindCompleteCount: 0,
    commandCompleteCount: 0,
    withheldCommandComplete: null,
    abortedByFatal: false,
    isStandalone,
    withholdsRows,
    indexOnlyScans,
    startedAtMs: sentAtMs,
    leadingPortal,
    hasPreamble,
    isConfirmingCommit: false,
    wasSuspended: false,
    commit,
  };
}

/** Returns true if the request has run for too long to trust an index-only scan, and can still run again. */
export const isLongScan = ({ indexOnlyScans, withheldMessages, startedAtMs }: InFlightRequest): boolean =>
  indexOnlyScans === 'if-short' && withheldMessages !== null && performance.now() - startedAtMs >= LONG_READ_MS;

/** Returns true for a simple Query that was sent as extended-protocol messages; see `sendRequest`. */
export function wasConvertedToExtendedProtocol({ request, commit }: InFlightRequest): boolean {
  return commit?.idQueryTiming === 'after-statement' && request.kind === 'query';
}

/**
 * Returns true for the message types that precede any result: acknowledgements and descriptions. A request can be
 * retried on another server as long as only such messages have arrived.
 */
export function isPreResultMessage(type: number): boolean {
  switch (type) {
    case BackendMessageType.parseComplete:
    case BackendMessageType.bindComplete:
    case BackendMessageType.closeComplete:
    case BackendMessageType.parameterDescription:
    case BackendMessageType.rowDescription:
    case BackendMessageType.noData:
      return true;
    default:
      return false;
  }
}

/**
 * Returns true if the request may have committed a write, even if another transaction is open afterwards. `wroteBefore`
 * means that an earlier request of the same transaction may have written.
 */
export function mayHaveCommitted(
  { connection, statusAfter, statusBefore, request }: InFlightRequest,
  wroteBefore: boolean,
): boolean {
  // A newer classification changes neither fact, and a batch must not check all its texts after each statement.
  const { hasCommit, mayWrite } = getLastDescription(request);
  if (connection.role !== 'primary' || (statusAfter !== 'I' && !hasCommit)) return false;
  return mayWrite || (statusBefore !== 'I' && wroteBefore);
}

const [POSITION_FIELD, CONTEXT_FIELD] = [0x50, 0x57];

/**
 * Returns true if the error shows that the request's first statement has failed in parse analysis: it has a position in
 * the client's text, and no context, as one from inside a function has. DDL is analyzed in steps while it runs.
 */
export function hasFailedInParseAnalysis({ request, bytes }: InFlightRequest, { others }: ErrorFields): boolean {
  return (
    bytes === 0 &&
    others?.has(POSITION_FIELD) === true &&
    !others.has(CONTEXT_FIELD) &&
    request.statements[0]?.type !== 'ddl'
  );
}
