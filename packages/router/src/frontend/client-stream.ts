// The output side of a client connection. It buffers outgoing messages, and tracks the ParameterStatus values and the process ID that the client has received, so that the client appears to talk to a single backend although many serve it.

import { canScanSqlBytes } from '@understudy/core/sql';
import { backend, HEADER_BYTES } from '@understudy/wire';
import {
  NO_REPORTED_PARAMETERS,
  type ReportedParameters,
  updateReportedParameters,
} from '../backend/reported-parameters.ts';
import { type WritableSocket, WriteBuffer } from '../backend/write-buffer.ts';

const BACKSLASH = 92;
/** Maximum size of the notifications that are deferred until the end of a transaction. */
const MAX_DEFERRED_BYTES = 1024 * 1024;

/** The client connection as a session uses it: a socket, or an in-process equivalent. */
export interface ClientSocket extends WritableSocket {
  on(event: 'data', listener: (chunk: Buffer) => void): unknown;
  on(event: 'close' | 'drain' | 'error', listener: () => void): unknown;
  isPaused(): boolean;
  pause(): unknown;
  resume(): unknown;
  end(): unknown;
  destroy(): unknown;
  setTimeout(ms: number, onTimeout: () => void): unknown;
}

/** Buffers the output to one client, and remembers the parameter values reported to it. */
export class ClientStream {
  readonly #sink: WriteBuffer;
  #reported: ReportedParameters = NO_REPORTED_PARAMETERS;
  /** The values reported at startup, to which RESET returns. */
  #reportedAtStartup: ReportedParameters = NO_REPORTED_PARAMETERS;
  /** The parameter values for which `#canScanAnySql` was last computed; see {@link canScanSql}. */
  #scannableFor: ReportedParameters = NO_REPORTED_PARAMETERS;
  #isScannable = true;
  readonly #deferred: (() => void)[] = [];
  #deferredBytes = 0;
  /** The process ID that the client received in BackendKeyData. */
  #processId = 0;

  constructor(socket: WritableSocket) {
    this.#sink = new WriteBuffer(socket);
  }

  add(part: Buffer): void {
    this.#sink.add(part);
  }

  /** Sends BackendKeyData, the key for cancel requests. */
  sendBackendKey(key: Buffer): void {
    this.#processId = key.readInt32BE(HEADER_BYTES);
    this.#sink.add(key);
  }

  /** Forwards a notification. `backendPid` is the process ID of the backend that serves this client. If that backend also sent the notification, its process ID is replaced with the ID from the client's BackendKeyData, so that the client recognizes notifications from its own session. */
  notify(chunk: Buffer, start: number, end: number, backendPid: number | undefined): void {
    if (chunk.readInt32BE(start + HEADER_BYTES) !== backendPid) return this.#sink.addRange(chunk, start, end);
    const rewritten = Buffer.from(chunk.subarray(start, end));
    rewritten.writeInt32BE(this.#processId, HEADER_BYTES);
    this.#sink.add(rewritten);
  }

  /**
   * Like {@link notify}, but deferred until the client's transaction ends. PostgreSQL never delivers notifications
   * inside a transaction.
   */
  notifyLater(chunk: Buffer, start: number, end: number, backendPid: number | undefined): void {
    const frame = Buffer.from(chunk.subarray(start, end));
    this.#deferredBytes += frame.length;
    this.#deferred.push(() => this.notify(frame, 0, frame.length, backendPid));
    if (this.#deferredBytes > MAX_DEFERRED_BYTES) this.flushNotifications();
  }

  /** Sends the deferred notifications. Call this before sending the ReadyForQuery that ends a transaction. */
  flushNotifications(): void {
    if (this.#deferredBytes === 0) return;
    this.#deferredBytes = 0;
    for (const deliver of this.#deferred.splice(0)) deliver();
  }

  range(chunk: Buffer, start: number, end: number): void {
    this.#sink.addRange(chunk, start, end);
  }

  /**
   * Writes the buffered output. Returns false on backpressure: the caller must pause the session's backends until the
   * socket drains.
   */
  flush(): boolean {
    return this.#sink.flush();
  }

  /** Sends ParameterStatus for each value that differs from the one the client last received. */
  syncParameters(parameters: ReportedParameters): void {
    if (parameters === this.#reported) return;
    for (const [name, value] of parameters)
      if (this.#reported.get(name) !== value) this.#sink.add(backend.parameterStatus(name, value));
    this.#reported = parameters;
    if (this.#reportedAtStartup === NO_REPORTED_PARAMETERS) this.#reportedAtStartup = parameters;
  }

  /** Sends ParameterStatus with the startup value for each of these parameters (lower-case names), unless the client already has that value. */
  sendResetParameters(names: ReadonlySet<string>): void {
    for (const [name, value] of this.#reportedAtStartup)
      if (names.has(name.toLowerCase()) && this.updateParameter(name, value))
        this.#sink.add(backend.parameterStatus(name, value));
  }

  /**
   * Returns true if scanning the SQL text byte by byte gives the same tokens as the server's lexer, under the client's
   * current `client_encoding` and `standard_conforming_strings`.
   */
  canScan(text: Buffer, start: number, end: number): boolean {
    if (this.#scannableFor !== this.#reported) {
      this.#scannableFor = this.#reported;
      this.#isScannable = canScanSqlBytes(
        this.#reported.get('client_encoding') ?? '',
        this.#reported.get('standard_conforming_strings') ?? 'on',
      );
    }
    if (this.#isScannable) return true;
    for (let at = start; at < end; at++) if ((text[at] as number) >= 128 || text[at] === BACKSLASH) return false;
    return true;
  }

  /** Records a parameter value as reported. Returns false if the client already has that value. */
  updateParameter(name: string, value: string): boolean {
    if (this.#reported.get(name) === value) return false;
    this.#reported = updateReportedParameters(this.#reported, [[name, value]]);
    return true;
  }
}
