// The router's own record of a request: its state, how much of it was sent, how long it has waited, and what its
// attempts showed. Other files see a read-only view, and report events through its methods.

import { type ReadBarrier, ReadWait, type RouteReason } from '@understudy/core/routing';
import type { Statement } from '@understudy/sql';
import { type ResponseHandler } from '../backend/pending-responses.ts';
import type { ClientPreparedStatement } from '../backend/prepared-statements.ts';
import type { CancelCause } from '../errors.ts';
import type { RequestInDoubt, RequestState } from './request-state.ts';

/** A request is not retried after this many attempts, or this many failures to get a connection. */
const MAX_REQUEST_ATTEMPTS = 3;
/** A read that has waited in vain for this many identical reads runs alone. */
const MAX_SHARING_FAILURES = 2;
/**
 * When a server fails, each of its connections is lost separately, so a retry may hit another dead connection. Losses
 * on the same server within this time count as one failure.
 */
const SAME_FAILURE_WINDOW_MS = 1000;

/** Why an attempt to serve a request has ended without a response for the client. It need not have been sent. */
export type AttemptOutcome =
  /** A replica cannot serve the request. */
  | { readonly kind: 'needs-primary'; readonly reason: RouteReason }
  /** The read has left the primary, which does not answer. */
  | { readonly kind: 'primary-away' }
  /** The request has failed, possibly because of a cached Parse result or of what other clients left on the backend. */
  | { readonly kind: 'failed' }
  /** The connection was lost at `atMs` (monotonic clock). */
  | { readonly kind: 'lost'; readonly member: string; readonly atMs: number }
  /** A change of the primary has taken the replica away. This precedes `lost`, which then counts no failure. */
  | { readonly kind: 'withdrawn' }
  /** The response is unusable because an earlier request must be retried. */
  | { readonly kind: 'discarded' }
  /** The server has skipped the request, because its preamble failed. */
  | { readonly kind: 'skipped' }
  /** The read was speculative, and its replica was not proven fresh enough. */
  | { readonly kind: 'stale' }
  /** The read has waited for this server's new lane. It stays there, or a replica without lanes would get no trial. */
  | { readonly kind: 'lane-opened'; readonly member: string }
  /** No lane could take the read, or keep it. */
  | { readonly kind: 'no-lane' }
  /** The read has left a lane because it is slow. It stays on its replica, so that a stall there can be proven. */
  | { readonly kind: 'slow'; readonly member: string; readonly ranMs: number }
  /** The read was too long or too large for index-only scans. */
  | { readonly kind: 'long-scan' }
  /** The read has left a replica that gave no response. `waitedMs` is 0 if the cause is known not to be its health. */
  | { readonly kind: 'moved'; readonly member: string; readonly waitedMs: number; readonly ranMs?: number }
  /** The identical read that this one waited for has no response for it. */
  | { readonly kind: 'not-shared'; readonly mayShareAgain: boolean }
  | { readonly kind: 'no-connection' };

/** A prepared statement that can no longer run on `connection` as it was described to the client. */
export interface InvalidStatement {
  readonly statement: ClientPreparedStatement;
  readonly error: Buffer;
  readonly connection: object;
}

/** Returns the SQL commands that the router itself runs right after one of the request's statements. */
export type InternalCommands = (statement: Statement) => readonly string[];

type BarrierSource = { createBarrier(isPing?: boolean): ReadBarrier };

const READY: RequestState = { kind: 'ready' };

class Progress {
  /** The result of `prepareClientSignal`, once that has run. */
  signalHandler: ResponseHandler | null = null;
  state: RequestState;
  /** Number of messages that were sent to a backend or answered by the router. */
  sentMessageCount = 0;
  /** Null until the request is routed as a read. */
  readWait: ReadWait | null = null;
  #readWaitBytes = 0;
  #queuedBytes = 0;
  #heldSinceMs: number | null = null;
  #hasWaitedForCatalog = false;
  isCanceled = false;
  cancelCause: CancelCause = 'user request';
  #mayHaveMissedCancel = false;

  // ---- The latest attempt

  /** How the request is being served. Null before that, and after an outcome. */
  #transport: 'dedicated' | 'lane' | 'shared' | null = null;
  /** The request was sent inside a backend's transaction, where a failed statement cannot be retried. */
  inTransaction = false;
  internalCommands: InternalCommands | null = null;
  /** Found just before the request is sent. */
  invalidStatement: InvalidStatement | null = null;
  /** The backend has found that a statement's result columns differ from those described to the client. */
  resultTypeChanged = false;
  /** The router has sent a failing message in place of one of the request's. */
  hasRefusedMessage = false;

  // ---- Derived from the outcomes of earlier attempts

  /** Why the request must go to the primary. Null if a replica is still allowed. */
  primaryReason: RouteReason | null = null;
  needsDedicatedConnection = false;
  isLongScan = false;
  /** True once the read has left a primary that did not answer. */
  hasLeftPrimary = false;
  /** True after a preamble has failed. The request then gets none. */
  wasSkipped = false;
  /** The last attempt that has waited too long for its server. */
  lastMove: Extract<AttemptOutcome, { kind: 'moved' }> | null = null;
  /** `BackendConnection.hasLeftRecovery` at the end of the response, for the clients that share it. */
  hasLeftRecovery = false;
  /** The time for which the statement has run in attempts that the router stopped for being slow. */
  earlierRunMs = 0;
  /** The server that gets the next attempt, if it can serve the read. */
  preferredReplicaId: string | null = null;
  /** True if the last outcome was `stale`. */
  wasStale = false;
  #failures = 0;
  #connectFailures = 0;
  #sharingFailures = 0;

  constructor(state: RequestState) {
    this.state = state;
  }

  /** The attempts that have failed on a server, plus the one that is running. */
  get attempts(): number {
    return this.#failures + (this.#transport === null ? 0 : 1);
  }

  /** Attempts are limited because a request that is running each time a server fails may be causing the failures. */
  get isOutOfAttempts(): boolean {
    return this.attempts >= MAX_REQUEST_ATTEMPTS;
  }

  get isOutOfConnectAttempts(): boolean {
    return this.#connectFailures >= MAX_REQUEST_ATTEMPTS;
  }

  get mayShare(): boolean {
    return this.attempts === 0 && this.#sharingFailures < MAX_SHARING_FAILURES;
  }

  get isSkipped(): boolean {
    return this.state.kind === 'skipped';
  }

  beginAttempt(transport: 'dedicated' | 'lane' | 'shared', inTransaction: boolean = false): void {
    this.#transport = transport;
    this.inTransaction = inTransaction;
  }

  recordAttempt(outcome: AttemptOutcome): void {
    const transport = this.#transport;
    this.#transport = null;
    this.needsDedicatedConnection ||= outcome.kind === 'no-lane' || (transport === 'lane' && outcome.kind !== 'stale');
    this.preferredReplicaId = null;
    this.wasStale = outcome.kind === 'stale';
    this.wasSkipped ||= outcome.kind === 'skipped';
    this.#mayHaveMissedCancel ||=
      outcome.kind === 'moved' ||
      outcome.kind === 'primary-away' ||
      outcome.kind === 'skipped' ||
      outcome.kind === 'long-scan' ||
      this.wasStale;
    switch (outcome.kind) {
      case 'needs-primary':
        this.primaryReason = outcome.reason;
        break;
      case 'primary-away':
        this.primaryReason = null;
        this.hasLeftPrimary = true;
        return;
      case 'failed':
        break;
      case 'lost': {
        const previous = this.state.kind === 'retrying' ? this.state.loss : null;
        if (previous?.member === outcome.member && outcome.atMs - previous.atMs < SAME_FAILURE_WINDOW_MS) return;
        if (!this.isSkipped) this.state = { kind: 'retrying', loss: outcome };
        break;
      }
      case 'slow':
        this.earlierRunMs += outcome.ranMs;
        this.preferredReplicaId = outcome.member;
        return;
      case 'long-scan':
        this.isLongScan = true;
        return;
      case 'lane-opened':
        this.preferredReplicaId = outcome.member;
        return;
      case 'moved':
        this.lastMove = outcome;
        this.earlierRunMs += outcome.ranMs ?? 0;
        break;
      case 'no-connection':
        this.#connectFailures += 1;
        break;
      case 'not-shared':
        this.#sharingFailures += outcome.mayShareAgain ? 1 : MAX_SHARING_FAILURES;
        return;
      case 'skipped':
      case 'withdrawn':
      case 'discarded':
      case 'stale':
      case 'no-lane':
        return;
    }
    if (transport !== null) this.#failures += 1;
  }

  // ---- Changes of state

  /** Records whether the request has failed before its Sync, so that its remaining messages must be skipped. */
  setSkipped(skips: boolean): void {
    if (skips) this.state = { kind: 'skipped' };
    else if (this.isSkipped) this.state = READY;
  }

  recordLeftRecovery(): void {
    this.hasLeftRecovery = true;
  }

  recordCancel(cause: CancelCause = 'user request'): void {
    this.cancelCause = cause;
    this.isCanceled = true;
  }

  /** Records that a cancel request may have stopped one of the router's statements instead of this request. */
  recordPossiblyMissedCancel(): void {
    this.#mayHaveMissedCancel = true;
  }

  /** True if the request has left its server without an answer to its cancel request. It must not run again. */
  get hasUnansweredCancel(): boolean {
    return this.isCanceled && this.#mayHaveMissedCancel && this.sentMessageCount === 0 && !this.isSkipped;
  }

  /** Records a cancel request while an earlier part is running. */
  cancelAfterPart(cause: CancelCause): void {
    this.cancelCause = cause;
    if (this.state.kind === 'after-part') this.state = { ...this.state, isCanceled: true };
  }

  /** Call this when the earlier part has completed. Returns `canceled` if the caller must fail the request. */
  leavePreviousPart(): 'canceled' | 'continue' {
    if (this.state.kind !== 'after-part') return 'continue';
    const { previousPart, isCanceled } = this.state;
    this.state = previousPart.isSkipped ? { kind: 'skipped' } : READY;
    return isCanceled && !this.isSkipped ? 'canceled' : 'continue';
  }

  /** Keeps a lost request from being sent again until {@link resolveDoubt}. */
  raiseDoubt(doubt: RequestInDoubt['doubt'], silentClose: RequestInDoubt['silentClose']): void {
    if (this.state.kind === 'retrying') this.state = { kind: 'in-doubt', loss: this.state.loss, doubt, silentClose };
  }

  resolveDoubt(): void {
    if (this.state.kind === 'in-doubt') this.state = { kind: 'retrying', loss: this.state.loss };
  }

  // ---- Sending

  addInternalCommands(commands: InternalCommands | null): void {
    this.internalCommands = commands;
  }

  recordValidation(invalidStatement: InvalidStatement | null): void {
    this.invalidStatement = invalidStatement;
  }

  recordRefusedMessage(): void {
    this.hasRefusedMessage = true;
  }

  recordResultTypeChange(): void {
    this.resultTypeChanged = true;
  }

  /** Call this before messages are written to `connection`. It drops what was found out about other backends. */
  beginSending(connection: object): void {
    if (this.sentMessageCount === 0) this.resultTypeChanged = false;
    if (this.invalidStatement?.connection !== connection) this.invalidStatement = null;
  }

  /** Records that the first `count` messages need not be sent. With 0, the whole request will be sent again. */
  recordSignalHandler(handler: ResponseHandler): void {
    this.signalHandler = handler;
  }

  markSent(count: number): void {
    this.sentMessageCount = count;
    this.invalidStatement = null;
  }

  /** Records how many of the request's bytes wait in the session's queue, and returns the change. */
  countQueuedBytes(bytes: number): number {
    const change = bytes - this.#queuedBytes;
    this.#queuedBytes = bytes;
    return change;
  }

  // ---- Waiting

  /**
   * Returns the wait for a replica that has every commit from before the request's first `bytes` arrived. Messages that
   * arrive later get a new barrier.
   */
  beginRead(bytes: number, freshness: BarrierSource, isPing?: boolean): ReadWait {
    if (bytes !== this.#readWaitBytes) this.restartRead();
    this.#readWaitBytes = bytes;
    return (this.readWait ??= new ReadWait(freshness.createBarrier(isPing)));
  }

  /** Makes the read see the commits until now as well. */
  restartRead(): void {
    this.readWait = null;
  }

  /** Gives the read its whole time to wait again, for the same floor. */
  restartWait(): void {
    this.readWait &&= new ReadWait(this.readWait.barrier);
  }

  /** Returns true the first time, because a request waits for the catalog only once. */
  claimCatalogWait(): boolean {
    const isFirst = !this.#hasWaitedForCatalog;
    this.#hasWaitedForCatalog = true;
    return isFirst;
  }

  /** Records that the request waits for a primary. */
  beginHold(nowMs: number): void {
    this.#heldSinceMs ??= nowMs;
  }

  get isHeld(): boolean {
    return this.#heldSinceMs !== null;
  }

  /** Returns when the wait for a primary began, or null if the request has not waited since the last call. */
  endHold(): number | null {
    const sinceMs = this.#heldSinceMs;
    this.#heldSinceMs = null;
    return sinceMs;
  }
}

/** Everything about a request that changes while the router serves it. */
export type RequestProgress = Readonly<Progress>;

export const createRequestProgress = (state: RequestState = READY): RequestProgress => new Progress(state);
