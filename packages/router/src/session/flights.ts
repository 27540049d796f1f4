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

/** A read that takes longer is one that people look for. */
export const LONG_READ_MS = 1_000;

/** "invalid configuration parameter name": a library that is loaded has taken its prefix (assignable_custom_variable_name in guc.c). */
const RESERVED_NAME = '42602';

/** A unit that so many servers have failed is not run again. */
export const MAX_ATTEMPTS = 3;

/** Of the answer to a unit that ends in a commit, so much is kept back until the commit is known. */
const MAX_KEPT_BYTES = 64 * 1024;

/** Whom the answers concern. */
export interface FlightObserver {
  /** The primary is about to tell the client that a transaction has committed. */
  onCommitSeen(): void;
  /** The client is about to hear of something that has been committed. */
  onNotified(): 'notify' | 'notifyLater';
  /** A unit is answered whole; its ReadyForQuery goes to the client after this. */
  onFinished(flight: Flight, status: TransactionStatus): void;
  /** The ReadyForQuery is on its way: more may be sent. */
  onSettled(flight: Flight, status: TransactionStatus): void;
  /** A replica has refused a unit that the primary may take. */
  onRefused(flight: Flight, cause: ErrorFields): void;
  /** What earlier clients have left on the connection is in the way of a unit, which will be run again. */
  onLeftover(flight: Flight): void;
  /** These units, which this connection has answered in vain, must be run once more, in this order. */
  onAgain(units: readonly ClientUnit[], from: ServerConnection): void;
  /** A connection is gone, with these units under way on it, and those that were to be run again anyway. */
  onConnectionLost(from: ServerConnection, flights: readonly Flight[], again: readonly ClientUnit[], why: Error): void;
  /** The server has ended the session, and the client was told why. */
  onSessionEnded(): void;
  /** A server takes bytes again. */
  onServerDrained(): void;
  /** Something of the session would be lost with this connection. */
  holdsAnythingOn(connection: ServerConnection): boolean;
  /** The session has set this setting of an extension's or an application's own. */
  hasCustomSetting(name: string): boolean;
  /** Settings that the unit sets back to what the client came with, which its server does not know. */
  resetBy(flight: Flight): Resets;
  /** Writes to the client; pauses the servers when it takes no more. */
  flushClient(): void;
}

const nothing = (): void => undefined;
/** Before anybody listens nothing is under way. */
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

/** What a client of a simple Query does not expect. */
const OF_PARTS: ReadonlySet<number> = new Set([Backend.parseComplete, Backend.bindComplete, Backend.noData]);

/** Something of it has begun to run. */
function isBound({ held }: Flight): boolean {
  return held?.some(part => part[0] === Backend.bindComplete) ?? true;
}

/** Units under way, in order, and their answers on the way to the client. All of one moment are on one connection. */
export class Flights implements ServerConnectionOwner {
  readonly isSession = true;
  #observer: FlightObserver = NOBODY;
  readonly #client: ClientStream;
  readonly #flights = new Deque<Flight>();
  /** Units whose answers were thrown away, until the last of them has been answered. */
  #retrying: ClientUnit[] = [];
  /** The open transaction has written before the units under way. */
  readonly #wrote: () => boolean;

  constructor(client: ClientStream, wrote: () => boolean) {
    this.#client = client;
    this.#wrote = wrote;
  }

  /** From here on this observer is told. */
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

  /** The proxy's own end of a split unit was answered. */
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
      // The server would answer, but not as the client was told that it does.
      if (!flight.failed) this.#onError(flight, RESULT_CHANGED_FRAME, 0, RESULT_CHANGED_FRAME.length);
      return;
    }
    switch (answer) {
      case 'within':
      case 'completes':
        // A commit is done when its tag comes, but for the one that a Sync makes; before the client can see that, later reads must know of it.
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
        // What was to run first has failed, and a simple Query behind it was passed over: only a Sync brings the server back.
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

  /** From here on the client sees the answer, so the unit cannot be run elsewhere. */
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
    // The server dies of it, in the middle of a commit perhaps: the statement has not failed, its outcome is unknown.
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
      // Behind a statement that is done the commit may have been made.
      flight.fatal = !flight.completed && !(flight.before === 'I' && mayCommitMidway(flight.unit));
      // The server goes down: what that means for the client is decided when the connection is gone.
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

  /** One statement on the primary that has failed before anybody knows: it can be run again on another connection. */
  #isUnseen({ from, before, answered, unit }: Flight): boolean {
    return (
      from.role === 'primary' && before === 'I' && !answered && unit.complete && unit.statements.length === 1 && this.#flights.size === 1
    );
  }

  /** Runs the unit, and those sent after it, once more when the server has answered them all. */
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
    // A unit whose Sync was sent among the data of a COPY ends with the next one.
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
    // A transaction that the grammar did not show must not stay open behind the session's back.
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
    // The client has a part of a row from another server: nothing can be put into it.
    if (flight?.from.isMidRow && mine === undefined) {
      if (type !== Backend.notificationResponse) return;
      this.#observer.onNotified();
      return this.#client.notifyLater(chunk, start, end, from.key?.processId);
    }
    switch (type) {
      case Backend.noticeResponse:
        // The field that names the server's routine is the same in every language.
        if (mine !== undefined && chunk.subarray(start, end).includes('SyncRepWaitForLSN')) mine.replaced = notReplicated();
        else if (mine === undefined ? from.role === 'primary' : !mine.again) this.#notice(mine, chunk, start, end);
        return;
      case Backend.parameterStatus:
        // A replica at rest may have read its configuration at another time.
        if (mine === undefined && from.role === 'replica') return;
        // The server tells of settings when all is committed, behind the tag.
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
        // An error out of turn says why the connection will end, which is not the client's concern.
        return;
    }
  }

  #tellSetting(flight: Flight | undefined, chunk: Buffer, start: number, end: number): void {
    const { name, value } = backend.readParameterStatus(chunk, start, end);
    // The server has gone back to its own default, which is not the client's.
    if (flight !== undefined && this.#observer.resetBy(flight).has(name.toLowerCase())) return;
    if (name !== 'in_hot_standby' && this.#client.isNews(name, value)) this.#client.range(chunk, start, end);
  }

  #notice(flight: Flight | undefined, chunk: Buffer, start: number, end: number): void {
    const removed = removedSetting(chunk, start, end);
    if (removed !== null && !this.#observer.hasCustomSetting(removed)) return;
    const renamed = flight === undefined ? null : renameInNotice(chunk, start, end, flight.unit.messages);
    // In a transaction, what the primary remarks on a long statement is for now.
    if (flight !== undefined && flight.before !== 'I' && flight.from.role === 'primary') this.#release(flight);
    if (flight !== undefined && flight.held !== null)
      flight.held.splice(flight.held.length - (hasEarlyColumns(flight) ? 1 : 0), 0, renamed ?? chunk.subarray(start, end));
    else if (renamed !== null) this.#client.add(renamed);
    else this.#client.range(chunk, start, end);
  }

  onChunkEnd(from: ServerConnection): void {
    const flight = this.#flights.peek();
    // A client that asked for answers before its Sync waits for them.
    if (flight !== undefined && !flight.unit.complete) this.#release(flight);
    // What has waited for this unit's answer may be the Sync that its COPY needs.
    if (from.expectations.isMidCopy) this.#observer.onServerDrained();
    this.#observer.flushClient();
  }

  onDrain(): void {
    this.#observer.onServerDrained();
  }

  /** Whoever ends a process means what he has seen there, not a statement that has only begun, of a client that may have been given the connection just now. */
  #isUnmeant(from: ServerConnection): boolean {
    const flight = this.#flights.peek();
    const holds = this.#observer.holdsAnythingOn(from);
    if (flight === undefined) return !holds;
    if (flight.answered || flight.completed || performance.now() - flight.sentAtMs >= LONG_READ_MS) return false;
    return from.isUntried || !holds || (from.role === 'replica' && flight.before === 'I');
  }

  onLost(from: ServerConnection, why: Error): void {
    if (why instanceof SessionEnded && !this.#isUnmeant(from)) {
      // What the client has of a row is not to be followed by anything else.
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

/** A change sent as plain text has its columns described only when all of it is done (FillPortalStore in pquery.c). */
function dropColumns(flight: Flight): void {
  if (flight.completed || flight.held === null || flight.unit.statements[0]?.kind !== 'write') return;
  flight.held = flight.held.filter(part => part[0] !== Backend.rowDescription);
}

/** For the same reason, what its triggers remark comes before that description. */
function hasEarlyColumns(flight: Flight): boolean {
  return (
    isSentInParts(flight) &&
    !flight.completed &&
    flight.unit.statements[0]?.kind === 'write' &&
    flight.held?.at(-1)?.[0] === Backend.rowDescription
  );
}

/**
 * A library that is loaded takes away settings of its prefix that it does not know, with a warning for each. The connection has had other clients, who may have
 * set them. Source: MarkGUCPrefixReserved in src/backend/utils/misc/guc.c, EmitWarningsOnPlaceholders before PostgreSQL 15
 */
function removedSetting(chunk: Buffer, start: number, end: number): string | null {
  const notice = chunk.subarray(start, end);
  if (!notice.includes('MarkGUCPrefixReserved') && !notice.includes('EmitWarningsOnPlaceholders')) return null;
  return /"([^"]+)"/.exec(readErrorFields(notice).message)?.[1]?.toLowerCase() ?? null;
}
