// A lane is a multiplexed connection: one backend connection on which the quick autocommit reads of many clients are
// pipelined, each with its own Sync. Batching reads this way saves system calls and backend wake-ups, and needs far
// fewer connections than one per client.
//
// PostgreSQL responds in order, so a FIFO queue matches responses to reads. Each response is buffered until its
// ReadyForQuery, so a read can be retried on a dedicated connection without the client noticing. A read is retried
// when:
// - the lane's connection is lost
// - the response is too large to buffer
// - the read's SQL must be parsed again
// - it is slow, or a slow read blocks the lane
// - its batch has met a changed definition, and so may have left or met session state (requests/definition-check.ts)

import { performance } from 'node:perf_hooks';
import { BackendMessageType, type ErrorFields, ProtocolError, type RangeList, readErrorFields } from '@understudy/wire';
import type { BackendConnection, BackendConnectionOwner } from '../backend/connection.ts';
import { Deque } from '../backend/deque.ts';
import { StatementRefused } from '../backend/errors.ts';
import { restoreClientStatementNamesInError } from '../backend/prepared-statements.ts';
import type { ClientRequest } from '../requests/client-request.ts';
import { type DefinitionVerdict, getDefinitionCheck } from '../requests/definition-check.ts';
import { RESULT_TYPE_CHANGED_ERROR, usedCachedParse } from '../requests/prepare.ts';
import { isReplicaSpecificError } from '../requests/replica-errors.ts';
import { type SendContext, sendRequest } from '../requests/send-request.ts';

/**
 * Receives the outcome of a multiplexed read. Exactly one outcome is reported per read, and none after {@link
 * MultiplexedLaneRead.listener} was set to null.
 */
export interface MultiplexedReadListener {
  /** Messages that are queued on the lane's connection now precede the read. */
  beforeLaneSend(connection: BackendConnection): void;
  /** The response is complete. */
  onLaneResponse(read: MultiplexedLaneRead): void;
  /** The read was removed from the lane and must be retried on a dedicated connection. */
  onLaneEviction(read: MultiplexedLaneRead, from: BackendConnection, reason: ReadEvictionReason): void;
}

/**
 * Why a read was removed from its lane. These values appear in the retry statistics.
 * - `lost`: the connection was lost.
 * - `shed`: the read was queued with a slow read or a changed definition, or behind settings that were refused.
 * - `slow`: the read itself has run too long.
 * - `too-large`: the response exceeded the buffer limit.
 * - `anew`: the read failed after the router had answered its Parse message from the cache, so a backend must parse the
 *   SQL again.
 */
export type ReadEvictionReason = 'lost' | 'shed' | 'too-large' | 'anew' | 'slow';

/**
 * One read on a lane. The response is buffered here until it is complete, so that the read can be retried elsewhere
 * without the client noticing.
 */
export interface MultiplexedLaneRead {
  readonly connection: BackendConnection;
  readonly request: ClientRequest;
  /**
   * Receives the outcome of the read. Null once the read has been completed or evicted, or no longer has a client
   * waiting for it. Any further response data is then discarded.
   */
  listener: MultiplexedReadListener | null;
  readonly sentAtMs: number;
  /** The time that the backend has spent on the read, once it is complete. */
  serviceMs: number;
  /** The response so far, without ReadyForQuery. */
  response: RangeList | null;
  /** The total size of the response received so far. */
  bytes: number;
  /** True if the response contains an error. */
  failed: boolean;
  /** An error that another server might not raise, or a changed result type. The response is then unusable. */
  refusal: ErrorFields | null;
}

/**
 * Maximum size of a buffered response. A read with a larger response is retried on a dedicated connection, where the
 * client's backpressure applies.
 */
const MAX_RESPONSE_BYTES = 256 * 1024;
/** Bounds of the in-flight limit, which is the number of reads that a lane may have in flight. */
const MIN_IN_FLIGHT_LIMIT = 4;
const MAX_IN_FLIGHT_LIMIT = 256;
/**
 * A read should complete within this time, so the in-flight limit is this time divided by the backend's mean service
 * time per read. Reads over the limit use dedicated connections. The limit rests on service time and not on measured
 * latency, because on a saturated machine moving reads off the lane would only lower throughput.
 */
const TARGET_LATENCY_MS = 50;
/** Service time assumed before the lane has measured any read. */
const INITIAL_SERVICE_MS = 1;
/** Weight of the newest read in the moving average. */
const SERVICE_TIME_WEIGHT = 1 / 16;
/**
 * Reads from one turn of the event loop share a lane as long as the backend can finish them within this time. Further
 * reads may go to another lane, so that several backends work in parallel.
 */
const MAX_BATCH_MS = 4;
/** When the first read has blocked the lane for this long, the reads behind it are retried elsewhere. */
const STALL_THRESHOLD_MS = 100;
/**
 * After this time the first read is stopped as well. It runs again on a connection of its own, where its client or an
 * operator can cancel it, and its snapshot is protected.
 */
export const MAX_READ_MS = 250;

/**
 * A backend connection shared by the autocommit reads of many clients. If a response cannot be matched to a read, the
 * lane destroys the connection, because it could otherwise deliver one client's rows to another.
 */
export class MultiplexedLane implements BackendConnectionOwner {
  readonly connection: BackendConnection;
  readonly #sendContext: SendContext;
  readonly #reads = new Deque<MultiplexedLaneRead>();
  /** The reads that have left `#reads`, and wait for the definition check of their batch. */
  readonly #answered = new Deque<MultiplexedLaneRead>();
  #deliveredCount = 0;
  /** The definition checks in flight, and those that had to be repeated. A check before a repetition proves nothing. */
  readonly #checks = { pending: 0, repeats: 0 };
  readonly #onEmpty: (lane: MultiplexedLane) => void;
  readonly #onClosed: (lane: MultiplexedLane) => void;
  /** When the first read's response would have arrived if the backend had needed no time for it. */
  #headSinceMs = 0;
  /** The end of the first read's response, if that has begun. */
  #lastRange: RangeList | null = null;
  #meanServiceMs = INITIAL_SERVICE_MS;
  /** True if the lane accepts no new reads. The lane then closes when the reads in flight have completed. */
  isClosing = false;
  emptySinceMs: number = performance.now();
  /** The part of each response time that is due to the network or to load. The lane's limits exclude it. */
  roundTripMs = 0;
  sentCount = 0;

  constructor(
    connection: BackendConnection,
    sendContext: SendContext,
    onEmpty: (lane: MultiplexedLane) => void,
    onClosed: (lane: MultiplexedLane) => void,
  ) {
    this.connection = connection;
    this.#sendContext = { ...sendContext, isLane: true };
    this.#onEmpty = onEmpty;
    this.#onClosed = onClosed;
    connection.checkOut(this);
  }

  get inFlightCount(): number {
    return this.#reads.size + this.#answered.size;
  }

  hasCapacity(nowMs: number): boolean {
    if (
      this.isClosing ||
      this.connection.isLost ||
      this.connection.isPrivate ||
      this.#reads.size >= computeInFlightLimit(this.#meanServiceMs, this.roundTripMs)
    )
      return false;
    // A client is waiting for a dedicated connection. Let the lane drain, so that its connection can be handed over.
    if (this.connection.pool?.lanesMustReleaseConnection) return false;
    return this.inFlightCount === 0 || nowMs - this.#headSinceMs < STALL_THRESHOLD_MS;
  }

  /** The number of reads that the backend can complete within {@link MAX_BATCH_MS}. */
  get maxBatchSize(): number {
    return MAX_BATCH_MS / this.#meanServiceMs;
  }

  /** Appends a read to the pipeline. The caller must call {@link flush}. */
  send(request: ClientRequest, listener: MultiplexedReadListener, nowMs: number): MultiplexedLaneRead {
    const read: MultiplexedLaneRead = {
      connection: this.connection,
      request,
      listener,
      sentAtMs: nowMs,
      serviceMs: 0,
      response: null,
      bytes: 0,
      failed: false,
      refusal: null,
    };
    if (this.#reads.size === 0) this.#headSinceMs = nowMs + this.roundTripMs;
    this.sentCount += 1;
    this.#reads.push(read);
    listener.beforeLaneSend(this.connection);
    sendRequest(request, this.connection, this.#sendContext);
    return read;
  }

  /** Writes the reads since the last call as one batch, which ends with the check of their definitions. */
  flush(): void {
    const { sentCount } = this;
    const { repeats } = this.#checks;
    const onVerdict = (verdict: DefinitionVerdict | 'again'): void => {
      this.#checks.pending -= 1;
      if (verdict === 'changed') this.#abort('shed');
      else if (verdict === 'again') {
        this.#checks.repeats += 1;
        this.flush();
      } else if (verdict === 'same' && repeats === this.#checks.repeats) this.#deliverUpTo(sentCount);
    };
    if (getDefinitionCheck(this.connection).send(onVerdict, null)) this.#checks.pending += 1;
    this.connection.flush();
  }

  /** Delivers the answered reads among the first `count` that the lane has sent. */
  #deliverUpTo(count: number): void {
    for (; this.#deliveredCount < count && this.#answered.size > 0; this.#deliveredCount++) {
      const read = this.#answered.shift()!;
      const { listener } = read;
      read.listener = null;
      if (this.inFlightCount === 0) this.emptySinceMs = performance.now();
      listener?.onLaneResponse(read);
    }
    if (this.inFlightCount === 0) this.#onEmpty(this);
  }

  /** Evicts the reads around a slow one, and later that read too. */
  evictReadsIfStalled(nowMs: number): void {
    if (this.inFlightCount === 0 || nowMs - this.#headSinceMs < STALL_THRESHOLD_MS) return;
    for (const read of this.#answered) evict(read, this.connection, 'shed');
    let isFirst = true;
    for (const read of this.#reads) {
      if (!isFirst) evict(read, this.connection, 'shed');
      isFirst = false;
    }
    if (nowMs - this.#headSinceMs >= MAX_READ_MS) this.#abort('slow');
  }

  /** Stops the backend's work. `reason` concerns the first read; the others have only been queued behind it. */
  #abort(reason: ReadEvictionReason): void {
    this.isClosing = true;
    this.#onClosed(this);
    this.connection.abort();
    for (const read of this.#answered.clear()) evict(read, this.connection, 'shed');
    for (const [i, read] of [...this.#reads.clear()].entries()) evict(read, this.connection, i === 0 ? reason : 'shed');
  }

  /** Closes the connection immediately. The reads in flight are retried elsewhere. */
  destroy(reason: Error): void {
    this.connection.destroy(reason);
  }

  onResponse(_from: BackendConnection, type: number, chunk: Buffer, start: number, end: number): void {
    const read = this.#reads.head;
    if (read === undefined) this.destroy(new ProtocolError('an answer that no read waits for'));
    else if (type === BackendMessageType.errorResponse) this.#onError(read, chunk, start, end);
    else if (type === BackendMessageType.readyForQuery) this.#onReady(read);
    else this.#bufferResponse(read, chunk, start, end);
  }

  #bufferResponse(read: MultiplexedLaneRead, chunk: Buffer, start: number, end: number): void {
    if (read.listener === null) return;
    read.bytes += end - start;
    if (read.bytes > MAX_RESPONSE_BYTES) {
      evict(read, this.connection, 'too-large');
      this.destroy(new Error('an answer was too large for a lane'));
      return;
    }
    const last = read.response && this.#lastRange;
    if (last === null) read.response = this.#lastRange = { chunk, start, end, next: null };
    else if (last.chunk === chunk && last.end === start) last.end = end;
    else last.next = this.#lastRange = { chunk, start, end, next: null };
  }

  #onError(read: MultiplexedLaneRead, chunk: Buffer, start: number, end: number): void {
    const fields = readErrorFields(chunk, start, end);
    // The server is closing the connection. `onLost` handles the consequences.
    if (fields.severity === 'FATAL' || fields.severity === 'PANIC') return;
    if (usedCachedParse(read.request)) return evict(read, this.connection, 'anew');
    if (isReplicaSpecificError(fields)) {
      read.refusal = fields;
      return;
    }
    read.failed = true;
    const withClientNames = restoreClientStatementNamesInError(fields, read.request.messages);
    if (withClientNames === null) this.#bufferResponse(read, chunk, start, end);
    else this.#bufferResponse(read, withClientNames, 0, withClientNames.length);
  }

  #onReady(read: MultiplexedLaneRead): void {
    if (this.connection.status !== 'I') return this.destroy(new ProtocolError('a read left a transaction open'));
    const now = performance.now();
    read.serviceMs = Math.max(0, now - this.#headSinceMs);
    this.#reads.shift();
    this.#headSinceMs = Math.max(now, (this.#reads.head?.sentAtMs ?? 0) + this.roundTripMs);
    this.#meanServiceMs += (read.serviceMs - this.#meanServiceMs) * SERVICE_TIME_WEIGHT;
    if (read.request.progress.resultTypeChanged) read.refusal = RESULT_TYPE_CHANGED_ERROR;
    this.#answered.push(read);
    if (this.#checks.pending === 0 && !getDefinitionCheck(this.connection).isDue) this.#deliverUpTo(this.sentCount);
  }

  onAsyncMessage(_from: BackendConnection, type: number, chunk: Buffer, start: number, end: number): void {
    const read = this.#reads.head;
    if (type === BackendMessageType.noticeResponse && read !== undefined) this.#bufferResponse(read, chunk, start, end);
  }

  onLost(_from: BackendConnection, cause: Error): void {
    // Refused settings say nothing about the server's health.
    const reason = cause instanceof StatementRefused ? 'shed' : 'lost';
    this.isClosing = true;
    this.#onClosed(this);
    for (const read of [...this.#answered.clear(), ...this.#reads.clear()]) evict(read, this.connection, reason);
  }
}

/** Returns how many reads with this service time complete within the target latency. */
function computeInFlightLimit(serviceMs: number, roundTripMs: number): number {
  const count = Math.ceil((TARGET_LATENCY_MS + roundTripMs) / serviceMs);
  return Math.min(MAX_IN_FLIGHT_LIMIT, Math.max(MIN_IN_FLIGHT_LIMIT, count));
}

function evict(read: MultiplexedLaneRead, from: BackendConnection, reason: ReadEvictionReason): void {
  const { listener } = read;
  read.listener = null;
  listener?.onLaneEviction(read, from, reason);
}
