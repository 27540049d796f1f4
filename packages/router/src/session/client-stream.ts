// The output side of a client connection. It buffers outgoing messages, and tracks which ParameterStatus values and which process ID the client has received, so that many backends look like one.

import { isScannable } from '@understudy/core/sql';
import { backend, HEADER_BYTES } from '@understudy/wire';
import { ByteSink, type Outlet } from '../servers/byte-sink.ts';
import { NOTHING_REPORTED, type Reported, reportedParameters } from '../servers/reported.ts';

const BACKSLASH = 92;
/** Maximum size of the notifications that are deferred until the end of a transaction. */
const MAX_LATER_BYTES = 1024 * 1024;

/** The client connection as a session uses it: a socket, or an in-process equivalent. */
export interface ClientSocket extends Outlet {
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
  readonly #sink: ByteSink;
  #told: Reported = NOTHING_REPORTED;
  /** The values reported at startup, to which RESET returns. */
  #greeted: Reported = NOTHING_REPORTED;
  /** The parameters from which `#isScannable` was computed; see {@link canScan}. */
  #judged: Reported = NOTHING_REPORTED;
  #isScannable = true;
  readonly #later: (() => void)[] = [];
  #laterBytes = 0;
  /** The process ID that the client received in BackendKeyData. */
  #processId = 0;

  constructor(socket: Outlet) {
    this.#sink = new ByteSink(socket);
  }

  add(part: Buffer): void {
    this.#sink.add(part);
  }

  /** Sends BackendKeyData, the key for cancel requests. */
  tellKey(key: Buffer): void {
    this.#processId = key.readInt32BE(HEADER_BYTES);
    this.#sink.add(key);
  }

  /** Forwards a notification. If the client's own backend sent it, the process ID is replaced with the one that the client knows. */
  notify(chunk: Buffer, start: number, end: number, servedBy: number | undefined): void {
    if (chunk.readInt32BE(start + HEADER_BYTES) !== servedBy) return this.#sink.range(chunk, start, end);
    const own = Buffer.from(chunk.subarray(start, end));
    own.writeInt32BE(this.#processId, HEADER_BYTES);
    this.#sink.add(own);
  }

  /** Like {@link notify}, but deferred until the client's transaction ends. PostgreSQL never delivers notifications inside a transaction. */
  notifyLater(chunk: Buffer, start: number, end: number, servedBy: number | undefined): void {
    const frame = Buffer.from(chunk.subarray(start, end));
    this.#laterBytes += frame.length;
    this.#later.push(() => this.notify(frame, 0, frame.length, servedBy));
    if (this.#laterBytes > MAX_LATER_BYTES) this.transactionIsOver();
  }

  /** Sends the deferred notifications. Call this before sending the ReadyForQuery that ends a transaction. */
  transactionIsOver(): void {
    if (this.#laterBytes === 0) return;
    this.#laterBytes = 0;
    for (const tell of this.#later.splice(0)) tell();
  }

  range(chunk: Buffer, start: number, end: number): void {
    this.#sink.range(chunk, start, end);
  }

  /** Writes the buffered output. Returns false on backpressure: the caller must pause the session's backends until the socket drains. */
  flush(): boolean {
    return this.#sink.flush();
  }

  /** Sends ParameterStatus for each value that differs from the one the client last received. */
  tellSettings(parameters: Reported): void {
    if (parameters === this.#told) return;
    for (const [name, value] of parameters) if (this.#told.get(name) !== value) this.#sink.add(backend.parameterStatus(name, value));
    this.#told = parameters;
    if (this.#greeted === NOTHING_REPORTED) this.#greeted = parameters;
  }

  /** Reports that these parameters (lower-case names) have their startup values again. */
  tellReset(names: ReadonlySet<string>): void {
    for (const [name, value] of this.#greeted)
      if (names.has(name.toLowerCase()) && this.isNews(name, value)) this.#sink.add(backend.parameterStatus(name, value));
  }

  /** Returns true if scanning the SQL text byte by byte gives the same tokens as the server's lexer, under the client's current `client_encoding` and `standard_conforming_strings`. */
  reads(text: Buffer, start: number, end: number): boolean {
    if (this.#judged !== this.#told) {
      this.#judged = this.#told;
      this.#isScannable = isScannable(this.#told.get('client_encoding') ?? '', this.#told.get('standard_conforming_strings') ?? 'on');
    }
    if (this.#isScannable) return true;
    for (let at = start; at < end; at++) if ((text[at] as number) >= 128 || text[at] === BACKSLASH) return false;
    return true;
  }

  /** Records a parameter value as reported. Returns false if the client already has that value. */
  isNews(name: string, value: string): boolean {
    if (this.#told.get(name) === value) return false;
    this.#told = reportedParameters(this.#told, [[name, value]]);
    return true;
  }
}
