// Forwards backend responses to the client, and matches them to the session's in-flight requests. The start of a
// response is withheld while a transparent retry is still possible. Completions, retries and lost connections are
// reported to an `InFlightObserver`.

import { performance } from 'node:perf_hooks';
import {
  Backend,
  backend,
  type ErrorFields,
  frontend,
  ProtocolError,
  readErrorFields,
  type TransactionStatus,
} from '@understudy/wire';
import type { BackendConnection, BackendConnectionOwner } from '../backend/connection.ts';
import { Deque } from '../backend/deque.ts';
import { SessionEnded } from '../backend/errors.ts';
import { CLIENT_RESPONSES, type ResponseProgress } from '../backend/pending-responses.ts';
import { restoreNamesInError, restoreNamesInNotice } from '../backend/prepared-statements.ts';
import { notReplicatedError } from '../errors.ts';
import { type ClientRequest, mayCommitMidway } from '../requests/client-request.ts';
import { markForReparse, RESULT_CHANGED_FRAME } from '../requests/prepare.ts';
import { isReplicaSpecificError } from '../requests/replica-errors.ts';
import {
  type InFlightRequest,
  isConvertedToExtended,
  isPreliminaryMessage,
  mayHaveCommitted,
} from '../state/in-flight-request.ts';
import { MAX_DIGEST_BYTES, MAX_RETURNED_ROWS_BYTES } from '../state/open-transaction.ts';
import type { ResetSettings } from '../state/resets.ts';
import { digestError } from '../state/response-digest.ts';
import type { ClientStream } from './client-stream.ts';

/** A read that runs longer than this counts as long-running: an operator may look for it in pg_stat_activity and cancel it. */
export const LONG_READ_MS = 1_000;

/** SQLSTATE of "invalid configuration parameter name", raised when a loaded library has reserved the prefix of a custom setting (assignable_custom_variable_name in guc.c). */
const RESERVED_NAME_SQLSTATE = '42602';

/** A request that has failed on this many servers is not retried. */
export const MAX_ATTEMPTS = 3;

/** Up to this much of the response to a committing request is withheld until the commit is confirmed. */
const MAX_WITHHELD_BYTES = 64 * 1024;

/** Receives the events of a session's in-flight requests. */
export interface InFlightObserver {
  /** The client is about to learn from the primary that a transaction has committed. */
  onCommitSeen(): void;
  /** A notification has arrived, which implies that its sender has committed. Returns the name of the `ClientStream` method that should deliver the notification. */
  onNotification(): 'notify' | 'notifyLater';
  /** The response to a request is complete. Called before its ReadyForQuery is sent to the client. */
  onFinished(entry: InFlightRequest, status: TransactionStatus): void;
  /** The ReadyForQuery has been queued for the client, so more requests may be sent. */
  onSettled(entry: InFlightRequest, status: TransactionStatus): void;
  /** A replica rejected a request that the primary may accept. */
  onRefused(entry: InFlightRequest, cause: ErrorFields): void;
  /** A request failed because of state that earlier clients left on the connection. It will be retried. */
  onDirtyConnection(entry: InFlightRequest): void;
  /** The responses to these requests were discarded. The requests must be retried in this order. */
  onRetry(requests: readonly ClientRequest[], from: BackendConnection): void;
  /**
   * A connection was lost with the requests `inFlight` on it. `retrying` holds those that were already due for a retry.
   */
  onConnectionLost(
    from: BackendConnection,
    inFlight: readonly InFlightRequest[],
    retrying: readonly ClientRequest[],
    cause: Error,
  ): void;
  /** The server ended the session, and its error was forwarded to the client. */
  onSessionEnded(): void;
  /** More data can be sent to a backend, because its socket has drained or it is waiting for COPY data. */
  onBackendDrained(): void;
  /** Returns true if closing this connection would lose any session state. */
  hasStateOn(connection: BackendConnection): boolean;
  /** Returns true if the session has set this extension or application setting. */
  hasCustomSetting(name: string): boolean;
  /** Returns the startup settings that the request resets. The backend logged in without the client's startup values, so the ParameterStatus that it sends for these settings is wrong for the client. */
  getResets(entry: InFlightRequest): ResetSettings;
  /** Flushes output to the client, and pauses the backends on backpressure. */
  flushClient(): void;
}

const noop = (): void => undefined;
/** Placeholder until `setObserver` is called. No request is in flight before that. */
const NOOP_OBSERVER: InFlightObserver = {
  onCommitSeen: noop,
  onNotification: () => 'notify',
  onFinished: noop,
  onSettled: noop,
  onRefused: noop,
  onDirtyConnection: noop,
  onRetry: noop,
  onConnectionLost: noop,
  onSessionEnded: noop,
  onBackendDrained: noop,
  hasStateOn: () => true,
  hasCustomSetting: () => false,
  getResets: () => new Map(),
  flushClient: noop,
};

/** Messages of the extended protocol that a client does not expect in response to a simple Query. */
const EXTENDED_ONLY_MESSAGES: ReadonlySet<number> = new Set([
  Backend.parseComplete,
  Backend.bindComplete,
  Backend.noData,
]);

/** Returns true if part of the request may have started to execute. */
function hasStartedExecuting({ withheld }: InFlightRequest): boolean {
  return withheld?.some(part => part[0] === Backend.bindComplete) ?? true;
}

/** A session's in-flight requests, in the order sent. At any time they are all on the same connection. */
export class InFlightQueue implements BackendConnectionOwner {
  readonly isSession = true;
  #observer: InFlightObserver = NOOP_OBSERVER;
  readonly #client: ClientStream;
  readonly #entries = new Deque<InFlightRequest>();
  /** Requests whose responses were discarded, collected until the last of them has completed. */
  #retrying: ClientRequest[] = [];
  /** Returns true if the open transaction wrote before the requests now in flight. */
  readonly #wrote: () => boolean;

  constructor(client: ClientStream, wrote: () => boolean) {
    this.#client = client;
    this.#wrote = wrote;
  }

  setObserver(observer: InFlightObserver): void {
    this.#observer = observer;
  }

  get size(): number {
    return this.#entries.size;
  }

  get head(): InFlightRequest | undefined {
    return this.#entries.peek();
  }

  get last(): InFlightRequest | undefined {
    return this.#entries.last();
  }

  [Symbol.iterator](): Iterator<InFlightRequest> {
    return this.#entries[Symbol.iterator]();
  }

  push(entry: InFlightRequest): void {
    this.#entries.push(entry);
  }

  /** Removes the first request. Used when a request is split between two servers, after the first server has responded to the router's hidden Sync. */
  dropHead(): void {
    this.#entries.shift();
  }

  onResponse(
    from: BackendConnection,
    answer: ResponseProgress,
    type: number,
    chunk: Buffer,
    start: number,
    end: number,
  ): void {
    const entry = this.#entries.peek();
    if (entry === undefined || entry.connection !== from) {
      from.destroy(new ProtocolError('an answer that no statement waits for'));
      return;
    }
    if (entry.request.resultTypeChanged && answer !== 'ready') {
      // The backend would return a result whose columns differ from those described to the client.
      if (!entry.failed) this.#onError(entry, RESULT_CHANGED_FRAME, 0, RESULT_CHANGED_FRAME.length);
      return;
    }
    switch (answer) {
      case 'within':
      case 'completes':
        // A CommandComplete may show the client that a commit has happened (only the implicit commit at Sync comes later). Record the commit before forwarding the message, so that any read that the client then triggers will see it.
        if (type === Backend.commandComplete) {
          entry.hasCompletedStatement = true;
          entry.completedCount += 1;
          if (mayHaveCommitted(entry, this.#wrote())) this.#observer.onCommitSeen();
        }
        if (type === Backend.bindComplete) entry.bindCount += 1;
        if (!isConvertedToExtended(entry)) this.#forward(entry, type, chunk, start, end);
        else if (type === Backend.commandComplete) entry.withheldTag = chunk.subarray(start, end);
        else if (!EXTENDED_ONLY_MESSAGES.has(type)) this.#forward(entry, type, chunk, start, end);
        return;
      case 'fails':
        this.#onError(entry, chunk, start, end);
        // An internal extended-protocol command that preceded the request has failed. The backend now skips every message up to the next Sync, including the client's simple Query, so send a Sync.
        if (from.pendingResponses.size === 0 && entry.request.kind !== 'extended' && !from.lost) {
          from.expect(CLIENT_RESPONSES.sync);
          from.out.add(frontend.SYNC);
          from.out.flush();
        }
        return;
      case 'ready':
        this.#onReady(entry, chunk, start, end);
        return;
    }
  }

  #forward(entry: InFlightRequest, type: number, chunk: Buffer, start: number, end: number): void {
    if (entry.willRetry || entry.replacementError !== null) return;
    entry.bytes += end - start;
    if (entry.withheld !== null) {
      if (isPreliminaryMessage(type) || (entry.commit !== null && entry.bytes <= MAX_WITHHELD_BYTES)) {
        entry.withheld.push(chunk.subarray(start, end));
        return;
      }
      this.#release(entry);
    }
    entry.responseStarted = true;
    this.#digest(entry, chunk, start, end);
    this.#client.range(chunk, start, end);
  }

  #digest(entry: InFlightRequest, chunk: Buffer, start: number, end: number): void {
    if (entry.digest === null) return;
    entry.digest.add(chunk, start, end);
    if (entry.digest.bytes > MAX_DIGEST_BYTES) entry.digest = null;
    if (entry.rows === null || chunk[start] !== Backend.dataRow) return;
    if (entry.digest === null || entry.digest.bytes > MAX_RETURNED_ROWS_BYTES) entry.rows = null;
    else entry.rows.push(Buffer.from(chunk.subarray(start, end)));
  }

  /** Sends the withheld messages to the client. After this the request cannot be retried. */
  #release(entry: InFlightRequest): void {
    if (entry.withheld === null) return;
    for (const part of entry.withheld) {
      if (part[0] === Backend.parameterStatus) {
        this.#forwardParameterStatus(entry, part, 0, part.length);
        continue;
      }
      if (part[0] !== Backend.noticeResponse) this.#digest(entry, part, 0, part.length);
      this.#client.add(part);
    }
    entry.responseStarted ||= entry.withheld.length > 0;
    entry.withheld = null;
  }

  #onError(entry: InFlightRequest, chunk: Buffer, start: number, end: number): void {
    const fields = readErrorFields(chunk, start, end);
    // The server is crashing, possibly in the middle of a commit. The statement's outcome is unknown, so it does not
    // count as failed.
    if (fields.severity === 'PANIC') return;
    entry.failed = true;
    if (entry.willRetry || entry.replacementError !== null) return;
    const mayRetry = entry.withheld !== null && entry.request.attempts < MAX_ATTEMPTS;
    const isOutsideTransaction =
      entry.statusBefore === 'I' && (entry.connection.role === 'replica' || this.#entries.size === 1);
    if (mayRetry && isOutsideTransaction && !hasStartedExecuting(entry) && markForReparse(entry.request)) {
      this.#markForRetry();
      return;
    }
    if (entry.connection.role === 'replica' && mayRetry && isReplicaSpecificError(fields)) {
      entry.request.mustReparse = true;
      this.#observer.onRefused(entry, fields);
      this.#markForRetry();
      return;
    }
    if (fields.code === RESERVED_NAME_SQLSTATE && !entry.connection.isNew && this.#canRetryUnnoticed(entry)) {
      this.#observer.onDirtyConnection(entry);
      this.#markForRetry();
      return;
    }
    if (fields.severity === 'FATAL') {
      // If a statement has completed, it may have been committed.
      entry.abortedByFatal =
        !entry.hasCompletedStatement && !(entry.statusBefore === 'I' && mayCommitMidway(entry.request));
      // Do not forward a shutdown error (class 57P0, except the idle session timeout 57P05). The connection is about to close, and `onLost` then decides whether to retry or fail.
      if (fields.code.startsWith('57P0') && fields.code !== '57P05') return;
      this.#release(entry);
      this.#client.range(chunk, start, end);
      this.#observer.onSessionEnded();
      return;
    }
    if (isConvertedToExtended(entry)) dropRowDescription(entry);
    this.#release(entry);
    entry.responseStarted = true;
    if (entry.digest !== null) digestError(entry.digest, chunk, start, end);
    const renamed = restoreNamesInError(fields, entry.request.messages, entry.bindCount);
    if (renamed === null) this.#client.range(chunk, start, end);
    else this.#client.add(renamed);
  }

  /**
   * Returns true for a single autocommit statement on the primary of which the client has seen nothing. It can be
   * retried on another connection.
   */
  #canRetryUnnoticed({ connection, statusBefore, responseStarted, request }: InFlightRequest): boolean {
    return (
      connection.role === 'primary' &&
      statusBefore === 'I' &&
      !responseStarted &&
      request.complete &&
      request.statements.length === 1 &&
      this.#entries.size === 1
    );
  }

  /** Marks all in-flight requests for a retry, which starts once the backend has responded to all of them. */
  #markForRetry(): void {
    for (const other of this.#entries) {
      other.willRetry = true;
      other.withheld = null;
    }
  }

  #onReady(entry: InFlightRequest, chunk: Buffer, start: number, end: number): void {
    const { connection } = entry;
    connection.awaitsFirstResponse = false;
    if (entry.willRetry) {
      this.#entries.shift();
      this.#retrying.push(entry.request);
      if (this.#entries.size === 0) this.#observer.onRetry(this.#takeRetrying(), connection);
      return;
    }
    this.#release(entry);
    if (entry.withheldTag !== null && !entry.failed && entry.replacementError === null)
      this.#client.add(entry.withheldTag);
    this.#entries.shift();
    this.#observer.onFinished(entry, connection.status);
    // The backend ignores a Sync that arrives among COPY data. A request that ended in such a Sync gets no ReadyForQuery of its own, so it completes together with this one.
    for (let more = connection.pendingResponses.takeIgnoredSyncs(); more > 0; more--) {
      const next = this.#entries.shift();
      if (next !== undefined) this.#observer.onFinished(next, connection.status);
    }
    if (entry.replacementError !== null) this.#client.add(entry.replacementError.frame());
    const reset = this.#observer.getResets(entry);
    if (reset.size > 0) this.#client.sendResetParameters(new Set(reset.keys()));
    if (entry.request.endsInFlush) entry.request.skipped = entry.failed || entry.replacementError !== null;
    else {
      if (connection.status === 'I') this.#client.flushNotifications();
      this.#client.range(chunk, start, end);
    }
    // The read left a transaction open although its SQL contains no BEGIN. The session does not track that transaction, so close the connection.
    if (
      connection.role === 'replica' &&
      connection.status !== 'I' &&
      entry.statusBefore === 'I' &&
      entry.statusAfter === 'I' &&
      !entry.failed
    )
      connection.destroy(new Error('a read opened a transaction on a replica'));
    this.#observer.onSettled(entry, connection.status);
  }

  #takeRetrying(): readonly ClientRequest[] {
    const requests = this.#retrying;
    this.#retrying = [];
    return requests;
  }

  onAsyncMessage(from: BackendConnection, type: number, chunk: Buffer, start: number, end: number): void {
    const entry = this.#entries.peek();
    const current = entry?.connection === from ? entry : undefined;
    // The client has received part of a row from another backend, so no message can be inserted now.
    if (entry?.connection.isMidRow && current === undefined) {
      if (type !== Backend.notificationResponse) return;
      this.#observer.onNotification();
      return this.#client.notifyLater(chunk, start, end, from.key?.processId);
    }
    switch (type) {
      case Backend.noticeResponse:
        // The backend warns that it stopped waiting for synchronous replication, so the commit may not be on any standby. Report that as an error. The routine name is matched because it does not depend on the server's language.
        if (current !== undefined && chunk.subarray(start, end).includes('SyncRepWaitForLSN'))
          current.replacementError = notReplicatedError();
        else if (current === undefined ? from.role === 'primary' : !current.willRetry)
          this.#forwardNotice(current, chunk, start, end);
        return;
      case Backend.parameterStatus:
        // Ignore ParameterStatus from an idle replica. It results from a configuration reload, which the replica may perform at a different time than the primary.
        if (current === undefined && from.role === 'replica') return;
        // PostgreSQL sends ParameterStatus after the commit and after CommandComplete. To keep that order, pass on the withheld CommandComplete first.
        if (
          current !== undefined &&
          current.withheldTag !== null &&
          !current.failed &&
          current.replacementError === null
        ) {
          if (current.withheld === null) this.#client.add(current.withheldTag);
          else current.withheld.push(current.withheldTag);
          current.withheldTag = null;
        }
        if (current !== undefined && current.withheld !== null) current.withheld.push(chunk.subarray(start, end));
        else if (current?.willRetry !== true) this.#forwardParameterStatus(current, chunk, start, end);
        return;
      case Backend.notificationResponse:
        if (from.role !== 'primary') return;
        this.#client[this.#observer.onNotification()](chunk, start, end, from.key?.processId);
        return;
      default:
        // An unsolicited error only explains why the connection is about to close. It does not concern the client.
        return;
    }
  }

  #forwardParameterStatus(entry: InFlightRequest | undefined, chunk: Buffer, start: number, end: number): void {
    const { name, value } = backend.readParameterStatus(chunk, start, end);
    // After a RESET the backend reports its own default, but the client must see its startup value, which `#onReady` sends.
    if (entry !== undefined && this.#observer.getResets(entry).has(name.toLowerCase())) return;
    if (name !== 'in_hot_standby' && this.#client.updateParameter(name, value)) this.#client.range(chunk, start, end);
  }

  #forwardNotice(entry: InFlightRequest | undefined, chunk: Buffer, start: number, end: number): void {
    const removed = parseRemovedSetting(chunk, start, end);
    if (removed !== null && !this.#observer.hasCustomSetting(removed)) return;
    const renamed = entry === undefined ? null : restoreNamesInNotice(chunk, start, end, entry.request.messages);
    // Inside a transaction, deliver the primary's notices immediately, because they may report the progress of a long
    // statement.
    if (entry !== undefined && entry.statusBefore !== 'I' && entry.connection.role === 'primary') this.#release(entry);
    if (entry !== undefined && entry.withheld !== null)
      entry.withheld.splice(
        entry.withheld.length - (hasEarlyRowDescription(entry) ? 1 : 0),
        0,
        renamed ?? chunk.subarray(start, end),
      );
    else if (renamed !== null) this.#client.add(renamed);
    else this.#client.range(chunk, start, end);
  }

  onChunkEnd(from: BackendConnection): void {
    const entry = this.#entries.peek();
    // A client that sent Flush before its Sync is waiting for these messages.
    if (entry !== undefined && !entry.request.complete) this.#release(entry);
    // During a COPY, let the session send its next queued request, which may contain the Sync that the backend is waiting for.
    if (from.pendingResponses.isMidCopy) this.#observer.onBackendDrained();
    this.#observer.flushClient();
  }

  onDrain(): void {
    this.#observer.onBackendDrained();
  }

  /** Returns true if a pg_terminate_backend() was probably aimed at another client that used the pooled connection earlier. An operator picks a backend by what it was running a while ago, so a statement that has only just started is unlikely to be the target. */
  #isTerminationMisdirected(from: BackendConnection): boolean {
    const entry = this.#entries.peek();
    const hasState = this.#observer.hasStateOn(from);
    if (entry === undefined) return !hasState;
    if (entry.responseStarted || entry.hasCompletedStatement || performance.now() - entry.sentAtMs >= LONG_READ_MS)
      return false;
    return from.awaitsFirstResponse || !hasState || (from.role === 'replica' && entry.statusBefore === 'I');
  }

  onLost(from: BackendConnection, cause: Error): void {
    if (cause instanceof SessionEnded && !this.#isTerminationMisdirected(from)) {
      // If the client has received only part of a row, it would read the error as the rest of that row.
      if (!from.isMidRow) this.#client.add(cause.fatalError);
      this.#observer.onSessionEnded();
      return;
    }
    const lost: InFlightRequest[] = [];
    for (const entry of this.#entries.clear()) {
      if (entry.connection === from) lost.push(entry);
      else this.#entries.push(entry);
    }
    this.#observer.onConnectionLost(from, lost, lost.length > 0 ? this.#takeRetrying() : [], cause);
  }
}

/**
 * Drops the RowDescription of a write that failed. For a simple Query, PostgreSQL describes the columns of a write only
 * after it has run to completion (FillPortalStore in pquery.c).
 */
function dropRowDescription(entry: InFlightRequest): void {
  if (entry.hasCompletedStatement || entry.withheld === null || entry.request.statements[0]?.kind !== 'write') return;
  entry.withheld = entry.withheld.filter(part => part[0] !== Backend.rowDescription);
}

/**
 * Returns true if the last withheld message is the RowDescription of an unfinished write. For a simple Query, notices
 * from its triggers come before that message.
 */
function hasEarlyRowDescription(entry: InFlightRequest): boolean {
  return (
    isConvertedToExtended(entry) &&
    !entry.hasCompletedStatement &&
    entry.request.statements[0]?.kind === 'write' &&
    entry.withheld?.at(-1)?.[0] === Backend.rowDescription
  );
}

/**
 * When a library is loaded, PostgreSQL removes the unknown settings that have the library's prefix, and warns about each. Earlier clients of the connection may have set them. Returns the setting's name for such a warning, and null for any other notice.
 *
 * Source: MarkGUCPrefixReserved in src/backend/utils/misc/guc.c, EmitWarningsOnPlaceholders before PostgreSQL 15
 */
function parseRemovedSetting(chunk: Buffer, start: number, end: number): string | null {
  const notice = chunk.subarray(start, end);
  if (!notice.includes('MarkGUCPrefixReserved') && !notice.includes('EmitWarningsOnPlaceholders')) return null;
  return /"([^"]+)"/.exec(readErrorFields(notice).message)?.[1]?.toLowerCase() ?? null;
}
