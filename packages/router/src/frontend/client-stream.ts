// The output side of a client connection. This module buffers outgoing messages, and tracks the ParameterStatus values
// and the process ID that the client has received. The client thus sees what looks like a single backend, although many
// backends serve it.

import { isAscii } from 'node:buffer';
import type { Socket } from 'node:net';
import { canScanSqlBytes } from '@understudy/sql';
import {
  BackendMessageType,
  backend,
  FRAME_HEADER_BYTES,
  type RangeList,
  readErrorFields,
  type TransactionStatus,
} from '@understudy/wire';
import {
  NO_REPORTED_PARAMETERS,
  type ReportedParameters,
  updateReportedParameters,
} from '../backend/reported-parameters.ts';
import { WriteBuffer } from '../backend/write-buffer.ts';

const BACKSLASH = 92;
const { READY_FOR_QUERY } = backend;
/**
 * Notifications are deferred until the client's transaction ends, but are sent early once their total size exceeds this
 * limit.
 */
const MAX_DEFERRED_BYTES = 1024 * 1024;

/** Clients with the same login share one object of parameters. */
const encodedParameters = new WeakMap<ReportedParameters, Buffer>();

function encodeAll(parameters: ReportedParameters): Buffer {
  let messages = encodedParameters.get(parameters);
  if (messages === undefined) {
    messages = Buffer.concat([...parameters].map(([name, value]) => backend.encodeParameterStatus(name, value)));
    encodedParameters.set(parameters, messages);
  }
  return messages;
}

/** Buffers the output to one client, and remembers the parameter values that the client has received. */
export class ClientStream {
  readonly #out: WriteBuffer;
  #reportedParameters: ReportedParameters = NO_REPORTED_PARAMETERS;
  /** While changes are deferred, the values that the client has really received. See {@link deferParameters}. */
  #parametersBeforeDeferral: ReportedParameters | null = null;
  /** The values reported at startup. RESET restores these values. */
  #startupParameters: ReportedParameters = NO_REPORTED_PARAMETERS;
  /** The parameter values for which `#canScanAnySql` was last computed; see {@link canScanSql}. */
  #scanCheckedParameters: ReportedParameters = NO_REPORTED_PARAMETERS;
  #canScanAnySql = true;

  readonly #deferredNotifications: (() => void)[] = [];
  #deferredBytes = 0;
  /** The process ID that the client received in BackendKeyData. */
  #processId = 0;
  /** Non-null while responses are discarded; see {@link discardResponses}. */
  #discarding: { remaining: number; readonly onError: () => void } | null = null;
  #recording: { readonly parts: Buffer[]; remainingBytes: number; readonly onOverflow: () => void } | null = null;

  constructor(socket: Socket) {
    this.#out = new WriteBuffer(socket);
  }

  add(bytes: Buffer): void {
    this.addRange(bytes, 0, bytes.length);
  }

  /** Adds the response to a read that ran in autocommit mode, and a ReadyForQuery with the client's status. */
  addResponse(ranges: RangeList | null, status: TransactionStatus): void {
    for (let range = ranges; range !== null; range = range.next) this.addRange(range.chunk, range.start, range.end);
    this.sendReadyForQuery(status);
  }

  /** Keeps the output from now on. If it exceeds `maxBytes`, stops recording and calls `onOverflow`. */
  startRecording(maxBytes: number, onOverflow: () => void): void {
    this.#recording = { parts: [], remainingBytes: maxBytes, onOverflow };
  }

  /** Returns a copy of the recorded output. It is empty if nothing is being recorded. */
  stopRecording(): Buffer {
    const parts = this.#recording?.parts ?? [];
    this.#recording = null;
    return Buffer.concat(parts);
  }

  /**
   * Discards the responses to the next `count` requests, and calls `onError` if one of them fails. ParameterStatus and
   * FATAL errors still reach the client. Those messages and ReadyForQuery must each be added alone.
   */
  discardResponses(count: number, onError: () => void): void {
    this.#discarding = { remaining: count + (this.#discarding?.remaining ?? 0), onError };
  }

  #mustDiscard(chunk: Buffer, start: number, end: number): boolean {
    const discarding = this.#discarding!;
    if (chunk[start] === BackendMessageType.parameterStatus) return false;
    if (chunk[start] === BackendMessageType.errorResponse) {
      if (readErrorFields(chunk, start, end).severity === 'FATAL') return false;
      discarding.onError();
    }
    if (chunk[start] === BackendMessageType.readyForQuery && --discarding.remaining === 0) this.#discarding = null;
    return true;
  }

  /** Sends BackendKeyData, the key for cancel requests. */
  sendBackendKey(key: Buffer): void {
    this.#processId = key.readInt32BE(FRAME_HEADER_BYTES);
    this.#out.add(key);
  }

  /**
   * Forwards a notification. `backendPid` is the process ID of the backend that serves this client. If the NOTIFY was
   * run by that same backend, the sender's process ID is replaced with the ID from the client's BackendKeyData. This
   * lets the client recognize notifications from its own session.
   */
  forwardNotification(chunk: Buffer, start: number, end: number, backendPid: number | undefined): void {
    if (chunk.readInt32BE(start + FRAME_HEADER_BYTES) !== backendPid) return this.#out.addRange(chunk, start, end);
    const rewritten = Buffer.from(chunk.subarray(start, end));
    rewritten.writeInt32BE(this.#processId, FRAME_HEADER_BYTES);
    this.#out.add(rewritten);
  }

  /**
   * Like {@link forwardNotification}, but deferred until the client's transaction ends. PostgreSQL never delivers
   * notifications inside a transaction.
   */
  deferNotification(chunk: Buffer, start: number, end: number, backendPid: number | undefined): void {
    const frame = Buffer.from(chunk.subarray(start, end));
    this.#deferredBytes += frame.length;
    this.#deferredNotifications.push(() => this.forwardNotification(frame, 0, frame.length, backendPid));
    if (this.#deferredBytes > MAX_DEFERRED_BYTES) this.flushNotifications();
  }

  /** Sends the deferred notifications. Call this before sending the ReadyForQuery that ends a transaction. */
  flushNotifications(): void {
    if (this.#deferredBytes === 0) return;
    this.#deferredBytes = 0;
    for (const deliver of this.#deferredNotifications.splice(0)) deliver();
  }

  addRange(chunk: Buffer, start: number, end: number): void {
    if (this.#discarding !== null && this.#mustDiscard(chunk, start, end)) return;
    this.#out.addRange(chunk, start, end);
    const recording = this.#recording;
    if (recording === null) return;
    recording.parts.push(chunk.subarray(start, end));
    recording.remainingBytes -= end - start;
    if (recording.remainingBytes >= 0) return;
    this.#recording = null;
    recording.onOverflow();
  }

  /**
   * Writes the buffered output. Returns false on backpressure: the caller must pause the session's backends until the
   * socket drains. A recording suspends backpressure, because other clients are waiting for the recorded response.
   */
  flushSoon(): boolean {
    return this.#out.flushSoon() || this.#recording !== null;
  }

  /** See `WriteBuffer.isHeld`. */
  setHeld(isHeld: boolean): void {
    this.#out.isHeld = isHeld;
  }

  /** Writes the buffered output at once. */
  flush(): void {
    this.#out.flush();
  }

  /** Sends ParameterStatus for each value that differs from the one the client last received. */
  syncParameters(parameters: ReportedParameters): void {
    if (parameters === this.#reportedParameters) return;
    if (this.#reportedParameters === NO_REPORTED_PARAMETERS) this.#out.add(encodeAll(parameters));
    else
      for (const [name, value] of parameters)
        if (this.#reportedParameters.get(name) !== value) this.#sendParameter(name, value);
    this.#reportedParameters = parameters;
    if (this.#startupParameters === NO_REPORTED_PARAMETERS) this.#startupParameters = parameters;
  }

  /**
   * For each parameter in `names` (lowercase), sends a ParameterStatus with its startup value, unless the client
   * already has that value.
   */
  sendResetParameters(names: ReadonlySet<string>): void {
    for (const [name, value] of this.#startupParameters)
      if (names.has(name.toLowerCase())) this.reportParameter(name, value);
  }

  /** Sends a ParameterStatus, unless the client already has that value. */
  reportParameter(name: string, value: string): void {
    if (this.recordReportedParameter(name, value)) this.#sendParameter(name, value);
  }

  /** The values that the client has, or will have at the next ReadyForQuery. */
  get parameters(): ReportedParameters {
    return this.#reportedParameters;
  }

  /** Forwards a backend's ParameterStatus, unless changes are deferred. */
  forwardParameter(chunk: Buffer, start: number, end: number): void {
    if (this.#parametersBeforeDeferral === null) this.addRange(chunk, start, end);
  }

  #sendParameter(name: string, value: string): void {
    if (this.#parametersBeforeDeferral === null) this.#out.add(backend.encodeParameterStatus(name, value));
  }

  /**
   * Defers ParameterStatus until ReadyForQuery, for a request that runs in parts. A server reports only
   * the values that differ at the end (ReportChangedGUCOptions in guc.c).
   */
  deferParameters(): void {
    this.#parametersBeforeDeferral ??= this.#reportedParameters;
  }

  /** Sends ReadyForQuery, after the notifications and parameter changes that were deferred until then. */
  sendReadyForQuery(status: TransactionStatus): void {
    if (status === 'I' && this.#deferredBytes > 0) this.flushNotifications();
    if (this.#parametersBeforeDeferral !== null) this.#flushParameters(this.#parametersBeforeDeferral);
    this.addRange(READY_FOR_QUERY[status], 0, FRAME_HEADER_BYTES + 1);
  }

  #flushParameters(received: ReportedParameters): void {
    const current = this.#reportedParameters;
    this.#reportedParameters = received;
    this.#parametersBeforeDeferral = null;
    this.syncParameters(current);
  }

  /**
   * Returns true if the router can tokenize this SQL text byte by byte and get the same tokens as the server's lexer.
   * That depends on the client's current `client_encoding` and `standard_conforming_strings`.
   */
  canScanSql(text: Buffer, start: number, end: number): boolean {
    if (this.#scanCheckedParameters !== this.#reportedParameters) {
      this.#scanCheckedParameters = this.#reportedParameters;

      this.#canScanAnySql = canScanSqlBytes(
        this.#reportedParameters.get('client_encoding') ?? '',
        this.#reportedParameters.get('standard_conforming_strings') ?? 'on',
      );
    }
    if (this.#canScanAnySql) return true;
    const sql = text.subarray(start, end);
    return isAscii(sql) && !sql.includes(BACKSLASH);
  }

  /** Records a parameter value as reported. Returns false if the client already has that value. */
  recordReportedParameter(name: string, value: string): boolean {
    if (this.#reportedParameters.get(name) === value) return false;
    this.#reportedParameters = updateReportedParameters(this.#reportedParameters, [[name, value]]);
    return true;
  }
}
