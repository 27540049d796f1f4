// Forwards backend responses to the client, and matches them to the session's in-flight requests. The start of a response is withheld while a transparent retry is still possible. Completions, retries and lost connections are reported to an `InFlightObserver`.

import { performance } from 'node:perf_hooks';
import { Backend, backend, type ErrorFields, frontend, ProtocolError, readErrorFields, type TransactionStatus } from '@understudy/wire';
import { MAX_DIGEST_BYTES, MAX_ROWS_BYTES } from './open-transaction.ts';
import { digestError } from './answer-digest.ts';
import type { ClientStream } from './client-stream.ts';
import { type ClientUnit, mayCommitMidway } from '../units/client-unit.ts';
import type { Resets } from './resets.ts';
import { Deque } from '../servers/deque.ts';
import { notReplicated } from '../errors.ts';
import { type Answer, VISIBLE } from '../servers/expectations.ts';
import { type Flight, isPreliminary, isSentInParts, mayHaveCommitted } from './flight.ts';
import { parsesAnew, RESULT_CHANGED_FRAME } from '../units/prepare.ts';
import { isOfReplica } from '../units/refusals.ts';
import { renameInError, renameInNotice } from '../servers/prepared.ts';
import { SessionEnded } from '../servers/refusals.ts';
import type { ServerConnection, ServerConnectionOwner } from '../servers/server-connection.ts';

/** A read that runs longer than this is one that an operator may look for and cancel. */
export const LONG_READ_MS = 1_000;

/** "invalid configuration parameter name": a loaded library has reserved the prefix (assignable_custom_variable_name in guc.c). */
const RESERVED_NAME = '42602';

/** A request that has failed on this many servers is not retried. */
export const MAX_ATTEMPTS = 3;

/** Up to this much of the response to a committing request is withheld until the commit is confirmed. */
const MAX_KEPT_BYTES = 64 * 1024;

/** Receives the events of a session's in-flight requests. */
export interface FlightObserver {
  /** The client is about to learn from the primary that a transaction has committed. */
  onCommitSeen(): void;
  /** A notification, which implies a commit, has arrived. Returns the `ClientStream` method that should deliver it. */
  onNotified(): 'notify' | 'notifyLater';
  /** The response to a request is complete. Called before its ReadyForQuery is sent to the client. */
  onFinished(flight: Flight, status: TransactionStatus): void;
  /** The ReadyForQuery has been queued for the client, so more requests may be sent. */
  onSettled(flight: Flight, status: TransactionStatus): void;
  /** A replica rejected a request that the primary may accept. */
  onRefused(flight: Flight, cause: ErrorFields): void;
  /** A request failed because of state that earlier clients left on the connection. It will be retried. */
  onLeftover(flight: Flight): void;
  /** The responses to these requests were discarded. The requests must be retried in this order. */
  onAgain(units: readonly ClientUnit[], from: ServerConnection): void;
  /** A connection was lost with the requests `inFlight` on it. `retrying` holds those that were already due for a retry. */
  onConnectionLost(from: ServerConnection, flights: readonly Flight[], again: readonly ClientUnit[], why: Error): void;
  /** The server ended the session, and its error was forwarded to the client. */
  onSessionEnded(): void;
  /** A backend connection accepts writes again. */
  onServerDrained(): void;
  /** Returns true if the session would lose any state with this connection. */
  holdsAnythingOn(connection: ServerConnection): boolean;
  /** Returns true if the session has set this extension or application setting. */
  hasCustomSetting(name: string): boolean;
  /** Returns the settings that the request resets to the client's startup values, which the backend does not know. */
  resetBy(flight: Flight): Resets;
  /** Flushes output to the client, and pauses the backends on backpressure. */
  flushClient(): void;
}

const nothing = (): void => undefined;
/** Placeholder until `setObserver` is called. No request is in flight before that. */
const NOBODY: FlightObserver = {
  onCommitSeen: nothing,
  onNotified: () => 'notify',
  onFinished: nothing,
  onSettled: nothing,
  onRefused: nothing,
  onLeftover: nothing,
  onAgain: nothing,
  onConnectionLost: nothing,
  onSessionEnded: nothing,
  onServerDrained: nothing,
  holdsAnythingOn: () => true,
  hasCustomSetting: () => false,
  resetBy: () => new Map(),
  flushClient: nothing,
};

/** Messages that the sender of a simple Query does not expect. */
const OF_PARTS: ReadonlySet<number> = new Set([Backend.parseComplete, Backend.bindComplete, Backend.noData]);

/** Returns true if part of the request may have started to execute. */
function isBound({ held }: Flight): boolean {
  return held?.some(part => part[0] === Backend.bindComplete) ?? true;
}

/** A session's in-flight requests, in the order sent. At any time they are all on the same connection. */
export class Flights implements ServerConnectionOwner {
  readonly isSession = true;
  #observer: FlightObserver = NOBODY;
  readonly #client: ClientStream;
  readonly #flights = new Deque<Flight>();
  /** Requests whose responses were discarded, collected until the last of them has completed. */
  #retrying: ClientUnit[] = [];
  /** Returns true if the open transaction wrote before the requests now in flight. */
  readonly #wrote: () => boolean;

  constructor(client: ClientStream, wrote: () => boolean) {
    this.#client = client;
    this.#wrote = wrote;
  }

  tell(observer: FlightObserver): void {
    this.#observer = observer;
  }

  get size(): number {
    return this.#flights.size;
  }

  get head(): Flight | undefined {
    return this.#flights.peek();
  }

  get last(): Flight | undefined {
    return this.#flights.last();
  }

  [Symbol.iterator](): Iterator<Flight> {
    return this.#flights[Symbol.iterator]();
  }

  push(flight: Flight): void {
    this.#flights.push(flight);
  }

  /** Removes the first request, after the router's own Sync for a split request has completed. */
  dropHead(): void {
    this.#flights.shift();
  }

  onAnswer(from: ServerConnection, answer: Answer, type: number, chunk: Buffer, start: number, end: number): void {
    const flight = this.#flights.peek();
    if (flight === undefined || flight.from !== from) {
      from.destroy(new ProtocolError('an answer that no statement waits for'));
      return;
    }
    if (flight.unit.isOutdated && answer !== 'ready') {
      // The backend would return a result whose columns differ from those described to the client.
      if (!flight.failed) this.#onError(flight, RESULT_CHANGED_FRAME, 0, RESULT_CHANGED_FRAME.length);
      return;
    }
    switch (answer) {
      case 'within':
      case 'completes':
        // A commit is complete when its CommandComplete arrives, except for the implicit commit at Sync. Later reads must account for the commit before the client can see it.
        if (type === Backend.commandComplete) {
          flight.completed = true;
          flight.tags += 1;
          if (mayHaveCommitted(flight, this.#wrote())) this.#observer.onCommitSeen();
        }
        if (type === Backend.bindComplete) flight.bound += 1;
        if (!isSentInParts(flight)) this.#forward(flight, type, chunk, start, end);
        else if (type === Backend.commandComplete) flight.tag = chunk.subarray(start, end);
        else if (!OF_PARTS.has(type)) this.#forward(flight, type, chunk, start, end);
        return;
      case 'fails':
        this.#onError(flight, chunk, start, end);
        // A command sent ahead of the request failed, so the backend skipped the simple Query behind it. Only a Sync ends the skipping.
        if (from.expectations.size === 0 && flight.unit.kind !== 'extended' && !from.lost) {
          from.expect(VISIBLE.sync);
          from.out.add(frontend.SYNC);
          from.out.flush();
        }
        return;
      case 'ready':
        this.#onReady(flight, chunk, start, end);
        return;
    }
  }

  #forward(flight: Flight, type: number, chunk: Buffer, start: number, end: number): void {
    if (flight.again || flight.replaced !== null) return;
    flight.bytes += end - start;
    if (flight.held !== null) {
      if (isPreliminary(type) || (flight.commit !== null && flight.bytes <= MAX_KEPT_BYTES)) {
        flight.held.push(chunk.subarray(start, end));
        return;
      }
      this.#release(flight);
    }
    flight.answered = true;
    this.#digest(flight, chunk, start, end);
    this.#client.range(chunk, start, end);
  }

  #digest(flight: Flight, chunk: Buffer, start: number, end: number): void {
    if (flight.digest === null) return;
    flight.digest.add(chunk, start, end);
    if (flight.digest.bytes > MAX_DIGEST_BYTES) flight.digest = null;
    if (flight.rows === null || chunk[start] !== Backend.dataRow) return;
    if (flight.digest === null || flight.digest.bytes > MAX_ROWS_BYTES) flight.rows = null;
    else flight.rows.push(Buffer.from(chunk.subarray(start, end)));
  }

  /** Sends the withheld messages to the client. After this the request cannot be retried. */
  #release(flight: Flight): void {
    if (flight.held === null) return;
    for (const part of flight.held) {
      if (part[0] === Backend.parameterStatus) {
        this.#tellSetting(flight, part, 0, part.length);
        continue;
      }
      if (part[0] !== Backend.noticeResponse) this.#digest(flight, part, 0, part.length);
      this.#client.add(part);
    }
    flight.answered ||= flight.held.length > 0;
    flight.held = null;
  }

  #onError(flight: Flight, chunk: Buffer, start: number, end: number): void {
    const fields = readErrorFields(chunk, start, end);
    // The server is crashing, possibly in the middle of a commit. The statement's outcome is unknown, so it does not count as failed.
    if (fields.severity === 'PANIC') return;
    flight.failed = true;
    if (flight.again || flight.replaced !== null) return;
    const mayRepeat = flight.held !== null && flight.unit.attempts < MAX_ATTEMPTS;
    const isAlone = flight.before === 'I' && (flight.from.role === 'replica' || this.#flights.size === 1);
    if (mayRepeat && isAlone && !isBound(flight) && parsesAnew(flight.unit)) {
      this.#runAgain();
      return;
    }
    if (flight.from.role === 'replica' && mayRepeat && isOfReplica(fields)) {
      flight.unit.parsesAnew = true;
      this.#observer.onRefused(flight, fields);
      this.#runAgain();
      return;
    }
    if (fields.code === RESERVED_NAME && !flight.from.isNew && this.#isUnseen(flight)) {
      this.#observer.onLeftover(flight);
      this.#runAgain();
      return;
    }
    if (fields.severity === 'FATAL') {
      // If a statement has completed, it may have been committed.
      flight.fatal = !flight.completed && !(flight.before === 'I' && mayCommitMidway(flight.unit));
      // The server is shutting down. `onLost` decides what that means for the client.
      if (fields.code.startsWith('57P0') && fields.code !== '57P05') return;
      this.#release(flight);
      this.#client.range(chunk, start, end);
      this.#observer.onSessionEnded();
      return;
    }
    if (isSentInParts(flight)) dropColumns(flight);
    this.#release(flight);
    flight.answered = true;
    if (flight.digest !== null) digestError(flight.digest, chunk, start, end);
    const renamed = renameInError(fields, flight.unit.messages, flight.bound);
    if (renamed === null) this.#client.range(chunk, start, end);
    else this.#client.add(renamed);
  }

  /** Returns true for a single autocommit statement on the primary of which the client has seen nothing. It can be retried on another connection. */
  #isUnseen({ from, before, answered, unit }: Flight): boolean {
    return (
      from.role === 'primary' && before === 'I' && !answered && unit.complete && unit.statements.length === 1 && this.#flights.size === 1
    );
  }

  /** Marks all in-flight requests for a retry, which starts once the backend has responded to all of them. */
  #runAgain(): void {
    for (const other of this.#flights) {
      other.again = true;
      other.held = null;
    }
  }

  #onReady(flight: Flight, chunk: Buffer, start: number, end: number): void {
    const { from } = flight;
    from.isUntried = false;
    if (flight.again) {
      this.#flights.shift();
      this.#retrying.push(flight.unit);
      if (this.#flights.size === 0) this.#observer.onAgain(this.#takeRetrying(), from);
      return;
    }
    this.#release(flight);
    if (flight.tag !== null && !flight.failed && flight.replaced === null) this.#client.add(flight.tag);
    this.#flights.shift();
    this.#observer.onFinished(flight, from.status);
    // The backend ignores a Sync sent among COPY data, so such a request ends with the next ReadyForQuery.
    for (let more = from.expectations.takeIgnoredSyncs(); more > 0; more--) {
      const next = this.#flights.shift();
      if (next !== undefined) this.#observer.onFinished(next, from.status);
    }
    if (flight.replaced !== null) this.#client.add(flight.replaced.frame());
    const reset = this.#observer.resetBy(flight);
    if (reset.size > 0) this.#client.tellReset(new Set(reset.keys()));
    if (flight.unit.endsInFlush) flight.unit.skipped = flight.failed || flight.replaced !== null;
    else {
      if (from.status === 'I') this.#client.transactionIsOver();
      this.#client.range(chunk, start, end);
    }
    // The read opened a transaction that its text did not show. It must not stay open without the session knowing.
    if (from.role === 'replica' && from.status !== 'I' && flight.before === 'I' && flight.after === 'I' && !flight.failed)
      from.destroy(new Error('a read opened a transaction on a replica'));
    this.#observer.onSettled(flight, from.status);
  }

  #takeRetrying(): readonly ClientUnit[] {
    const units = this.#retrying;
    this.#retrying = [];
    return units;
  }

  onAside(from: ServerConnection, type: number, chunk: Buffer, start: number, end: number): void {
    const flight = this.#flights.peek();
    const mine = flight?.from === from ? flight : undefined;
    // The client has received part of a row from another backend, so no message can be inserted now.
    if (flight?.from.isMidRow && mine === undefined) {
      if (type !== Backend.notificationResponse) return;
      this.#observer.onNotified();
      return this.#client.notifyLater(chunk, start, end, from.key?.processId);
    }
    switch (type) {
      case Backend.noticeResponse:
        // Match on the routine name, which does not depend on the server's language.
        if (mine !== undefined && chunk.subarray(start, end).includes('SyncRepWaitForLSN')) mine.replaced = notReplicated();
        else if (mine === undefined ? from.role === 'primary' : !mine.again) this.#notice(mine, chunk, start, end);
        return;
      case Backend.parameterStatus:
        // An idle replica may have reloaded its configuration at a different time than the primary.
        if (mine === undefined && from.role === 'replica') return;
        // PostgreSQL sends ParameterStatus after the commit and after CommandComplete, so release the withheld tag first.
        if (mine !== undefined && mine.tag !== null && !mine.failed && mine.replaced === null) {
          if (mine.held === null) this.#client.add(mine.tag);
          else mine.held.push(mine.tag);
          mine.tag = null;
        }
        if (mine !== undefined && mine.held !== null) mine.held.push(chunk.subarray(start, end));
        else if (mine?.again !== true) this.#tellSetting(mine, chunk, start, end);
        return;
      case Backend.notificationResponse:
        if (from.role !== 'primary') return;
        this.#client[this.#observer.onNotified()](chunk, start, end, from.key?.processId);
        return;
      default:
        // An unsolicited error only explains why the connection is about to close. It does not concern the client.
        return;
    }
  }

  #tellSetting(flight: Flight | undefined, chunk: Buffer, start: number, end: number): void {
    const { name, value } = backend.readParameterStatus(chunk, start, end);
    // The backend has reverted to its own default, not to the client's startup value.
    if (flight !== undefined && this.#observer.resetBy(flight).has(name.toLowerCase())) return;
    if (name !== 'in_hot_standby' && this.#client.isNews(name, value)) this.#client.range(chunk, start, end);
  }

  #notice(flight: Flight | undefined, chunk: Buffer, start: number, end: number): void {
    const removed = removedSetting(chunk, start, end);
    if (removed !== null && !this.#observer.hasCustomSetting(removed)) return;
    const renamed = flight === undefined ? null : renameInNotice(chunk, start, end, flight.unit.messages);
    // Inside a transaction, deliver the primary's notices immediately, because they may report the progress of a long statement.
    if (flight !== undefined && flight.before !== 'I' && flight.from.role === 'primary') this.#release(flight);
    if (flight !== undefined && flight.held !== null)
      flight.held.splice(flight.held.length - (hasEarlyColumns(flight) ? 1 : 0), 0, renamed ?? chunk.subarray(start, end));
    else if (renamed !== null) this.#client.add(renamed);
    else this.#client.range(chunk, start, end);
  }

  onChunkEnd(from: ServerConnection): void {
    const flight = this.#flights.peek();
    // A client that sent Flush before its Sync is waiting for these messages.
    if (flight !== undefined && !flight.unit.complete) this.#release(flight);
    // The next queued request may hold the Sync that this COPY needs.
    if (from.expectations.isMidCopy) this.#observer.onServerDrained();
    this.#observer.flushClient();
  }

  onDrain(): void {
    this.#observer.onServerDrained();
  }

  /** Returns true if a pg_terminate_backend() was probably not aimed at this session. An operator terminates a backend because of what was running there earlier, not because of a statement just started by a client that may only now have received the connection. */
  #isUnmeant(from: ServerConnection): boolean {
    const flight = this.#flights.peek();
    const holds = this.#observer.holdsAnythingOn(from);
    if (flight === undefined) return !holds;
    if (flight.answered || flight.completed || performance.now() - flight.sentAtMs >= LONG_READ_MS) return false;
    return from.isUntried || !holds || (from.role === 'replica' && flight.before === 'I');
  }

  onLost(from: ServerConnection, why: Error): void {
    if (why instanceof SessionEnded && !this.#isUnmeant(from)) {
      // No message may follow a partial row.
      if (!from.isMidRow) this.#client.add(why.farewell);
      this.#observer.onSessionEnded();
      return;
    }
    const lost: Flight[] = [];
    for (const flight of this.#flights.clear()) {
      if (flight.from === from) lost.push(flight);
      else this.#flights.push(flight);
    }
    this.#observer.onConnectionLost(from, lost, lost.length > 0 ? this.#takeRetrying() : [], why);
  }
}

/** Drops the RowDescription of a write that failed. For a simple Query, PostgreSQL describes the columns of a write only after it has run to completion (FillPortalStore in pquery.c). */
function dropColumns(flight: Flight): void {
  if (flight.completed || flight.held === null || flight.unit.statements[0]?.kind !== 'write') return;
  flight.held = flight.held.filter(part => part[0] !== Backend.rowDescription);
}

/** Returns true if the last withheld message is the RowDescription of an unfinished write. For a simple Query, notices from its triggers come before that message. */
function hasEarlyColumns(flight: Flight): boolean {
  return (
    isSentInParts(flight) &&
    !flight.completed &&
    flight.unit.statements[0]?.kind === 'write' &&
    flight.held?.at(-1)?.[0] === Backend.rowDescription
  );
}

/**
 * When a library is loaded, it removes unknown settings with its prefix and warns about each. Earlier clients of the connection may have set them. Returns the setting's name for such a warning, and null for any other notice.
 *
 * Source: MarkGUCPrefixReserved in src/backend/utils/misc/guc.c, EmitWarningsOnPlaceholders before PostgreSQL 15
 */
function removedSetting(chunk: Buffer, start: number, end: number): string | null {
  const notice = chunk.subarray(start, end);
  if (!notice.includes('MarkGUCPrefixReserved') && !notice.includes('EmitWarningsOnPlaceholders')) return null;
  return /"([^"]+)"/.exec(readErrorFields(notice).message)?.[1]?.toLowerCase() ?? null;
}
