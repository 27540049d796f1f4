// Groups a client's protocol messages into requests, classifies their SQL, and resolves the names of prepared statements and portals. This is the first step for everything that a client sends.

import { type CachedStatement, isEndOfTransaction, type SqlClassifier } from '@understudy/core/sql';
import { type FrameHandler, Frontend, frontend, HEADER_BYTES, ProtocolError } from '@understudy/wire';
import { addText, type ClientMessage, type ClientUnit, forgets, forgetsAll, newUnit, onlyPrepares } from './client-unit.ts';
import { type NameChange, StatementNames } from './statement-names.ts';
import type { PreparedStatement } from '../servers/prepared.ts';
import type { KnownText, Texts } from '../servers/statements.ts';

/** Maximum number of prepared statements per client. */
const MAX_STATEMENTS = 10_000;
/** Maximum number of portals whose statement is remembered. */
const MAX_PORTALS = 1_000;
/** Maximum number of statement names with changes that the backend has not confirmed yet. */
const MAX_OPEN_NAMES = 1_000;
/** The longest sequence for one execution: Close, Parse, Describe, Bind, Describe, Execute. */
const MESSAGES_OF_A_RUN = 6;

/** The consumer of a client's requests, implemented by the session. */
export interface UnitReceiver {
  /** A request is complete, or must be served as far as it has arrived (see `complete`). Called again for each further part. */
  onUnit(unit: ClientUnit): void;
  /** CopyData, CopyDone or CopyFail for the running statement. */
  onCopy(message: ClientMessage): void;
  /** A Sync without preceding messages. Returns true if it belongs to the running COPY. */
  takesLoneSync(message: ClientMessage): boolean;
  onTerminate(): void;
  /** Returns true if all requests before this one have completed. With null, all requests received so far. */
  isAnswered(unit: ClientUnit | null): boolean;
  /** Returns true if all earlier requests have completed, and this one belongs to a transaction that is on a replica or may start on one. */
  isForReplica(unit: ClientUnit): boolean;
  /** Returns true if the classifier reads the text as the server does. */
  reads(chunk: Buffer, start: number, end: number): boolean;
  nowMs(): number;
}

interface HeldMessage {
  readonly type: number;
  readonly chunk: Buffer;
  readonly start: number;
  readonly end: number;
}

/** Builds requests from a client's messages, and tracks its statement and portal names. Names are resolved in order of arrival, so a pipeline keeps its meaning even if its parts run on different servers. A message whose meaning depends on an outstanding response is held until that arrives, together with all later messages. */
export class ClientReader implements FrameHandler {
  readonly #receiver: UnitReceiver;
  readonly #classifier: SqlClassifier;
  readonly #texts: Texts;
  /** An extended-protocol request is served in parts of this size before its Sync arrives, so that no client can exhaust memory. */
  readonly #maxOpenBytes: number;
  readonly #names = new StatementNames();
  readonly #portals = new Map<string, PreparedStatement | null>();
  #building: ClientUnit | null = null;
  /** The request that continues a replica transaction after a Flush. */
  #ofReplica: ClientUnit | null = null;
  /** Number of messages received since a part of the request became due. */
  #overdue = 0;
  #held: HeldMessage[] = [];

  constructor(receiver: UnitReceiver, classifier: SqlClassifier, texts: Texts, maxOpenBytes: number) {
    this.#receiver = receiver;
    this.#classifier = classifier;
    this.#texts = texts;
    this.#maxOpenBytes = maxOpenBytes;
  }

  /** True while messages are held. The caller must not read from the client until {@link resume} has processed them. */
  get isHolding(): boolean {
    return this.#held.length > 0;
  }

  /** True if the held messages can be processed now. */
  get mayGoOn(): boolean {
    return this.#held.length > 0 && this.#receiver.isAnswered(this.#building);
  }

  /** Processes the held messages. Throws as {@link onFrame} does. */
  goOn(): void {
    for (const { type, chunk, start, end } of this.#held.splice(0)) this.onFrame(type, chunk, start, end);
  }

  onFrame(type: number, chunk: Buffer, start: number, end: number): void {
    if (this.#held.length > 0 || !this.#take(type, chunk, start, end)) this.#held.push({ type, chunk, start, end });
  }

  /** Returns false if the message cannot be interpreted yet. */
  #take(type: number, chunk: Buffer, start: number, end: number): boolean {
    switch (type) {
      case Frontend.query:
        return this.#query(chunk, start, end);
      case Frontend.parse:
        return this.#parse(chunk, start, end);
      case Frontend.bind:
        return this.#bind(chunk, start, end);
      case Frontend.describe:
      case Frontend.close:
        return this.#named(type, chunk, start, end);
      case Frontend.execute:
        this.#execute(chunk, start, end);
        return true;
      case Frontend.sync:
        this.#sync(chunk, start, end);
        return true;
      case Frontend.flush:
        this.#flush(chunk, start, end);
        return true;
      case Frontend.functionCall:
        this.#alone(this.#unit('function'), message(type, chunk, start, end, null), null);
        return true;
      case Frontend.copyData:
      case Frontend.copyDone:
      case Frontend.copyFail:
        this.#copy(message(type, chunk, start, end, null));
        return true;
      case Frontend.terminate:
        this.#receiver.onTerminate();
        return true;
      default:
        throw new ProtocolError(`invalid frontend message type ${type}`);
    }
  }

  /** Only COPY data arrives in parts. */
  onPart(type: number, chunk: Buffer, start: number, end: number, _last: boolean): void {
    this.onFrame(type, chunk, start, end);
  }

  /** COPY data that arrives before its statement was sent is queued behind that statement. */
  #copy(sent: ClientMessage): void {
    const unit = this.#building;
    if (unit !== null && unit.sent < unit.messages.length) this.#add(unit, sent);
    else this.#receiver.onCopy(sent);
  }

  /** Returns true if the name's meaning depends on the outcome of an earlier request. */
  #mustWait(name: string): boolean {
    if (!this.#names.isOpen(name, this.#building)) return false;
    if (!this.#receiver.isAnswered(this.#building)) return true;
    this.#names.settle(this.#building);
    return false;
  }

  #query(chunk: Buffer, start: number, end: number): boolean {
    if (chunk[end - 1] !== 0 || end - start <= HEADER_BYTES) throw new ProtocolError('a Query message has no end');
    const isRead = this.#receiver.reads(chunk, start + HEADER_BYTES, end - 1);
    const sql = isRead
      ? this.#classifier.classifyBytes(chunk, start + HEADER_BYTES, end - 1)
      : this.#classifier.unreadable(chunk, start + HEADER_BYTES, end - 1);
    const name = deallocatedName(sql);
    if (name !== null && this.#mustWait(name)) return false;
    const unit = this.#unit('query');
    const target = name === null ? null : this.#names.get(name);
    const change = this.#forget(sql, target, unit);
    if (this.#names.get('') !== null) this.#names.take([''], unit);
    this.#alone(unit, message(Frontend.query, chunk, start, end, target, change), sql);
    return true;
  }

  /** Completes a request with a message that needs no Sync. Earlier extended-protocol messages without a Sync belong to the same transaction. */
  #alone(unit: ClientUnit, sent: ClientMessage, sql: CachedStatement | null): void {
    this.#building = null;
    unit.complete = true;
    if (sql === null) runUnknown(unit);
    else addText(unit, sql, true);
    this.#receiver.onUnit(withMessage(unit, sent));
  }

  /** Removes the statement names that executing this text deallocates. */
  #forget(sql: CachedStatement, target: PreparedStatement | null, unit: ClientUnit): NameChange | null {
    if (target !== null) return this.#names.take([target.clientName], unit);
    if (!forgetsAll(sql)) return null;
    const change = this.#names.takeAll(unit);
    const at = sql.unit.statements.findIndex(statement => statement.kind === 'session' && forgets(statement.effect));
    return { settle: (ok, done) => change.settle(ok || done > at, done) };
  }

  #parse(chunk: Buffer, start: number, end: number): boolean {
    const nameEnd = chunk[start + HEADER_BYTES] === 0 ? start + HEADER_BYTES : chunk.indexOf(0, start + HEADER_BYTES);
    const textEnd = nameEnd < 0 ? -1 : chunk.indexOf(0, nameEnd + 1);
    if (textEnd < 0 || textEnd >= end) throw new ProtocolError('a Parse message has no end');
    const name = chunk.toString('latin1', start + HEADER_BYTES, nameEnd);
    if (name !== '' && (this.#mustWait(name) || this.#hasTooManyOpen())) return false;
    const how = this.#receiver.reads(chunk, nameEnd + 1, textEnd) ? 'find' : 'unreadable';
    const text = this.#texts[how](chunk, nameEnd + 1, textEnd, end);
    const deallocated = deallocatedName(text.sql);
    if (deallocated !== null && this.#mustWait(deallocated)) return false;
    const unit = this.#unit();
    const { statement, change } = this.#remember(name, text, deallocated, unit);
    addText(unit, text.sql, false);
    this.#add(unit, message(Frontend.parse, chunk, start, end, statement, change));
    return true;
  }

  /** Limits a client that keeps preparing new statements without waiting for responses. */
  #hasTooManyOpen(): boolean {
    if (this.#names.openCount < MAX_OPEN_NAMES || !this.#receiver.isAnswered(this.#building))
      return this.#names.openCount >= MAX_OPEN_NAMES;
    this.#names.settle(this.#building);
    return false;
  }

  #remember(
    name: string,
    text: KnownText,
    deallocated: string | null,
    unit: ClientUnit,
  ): { readonly statement: PreparedStatement; readonly change: NameChange | null } {
    const before = name === '' ? null : this.#names.get(name);
    if (before === null && this.#names.size >= MAX_STATEMENTS) throw new ProtocolError('too many prepared statements');
    const statement: PreparedStatement = {
      clientName: name,
      text,
      onServers: null,
      sql: text.sql,
      conflictsWith: before !== null && before.state !== 'refused' ? before : null,
      deallocates: deallocated === null ? null : this.#names.get(deallocated),
      state: 'pending',
      taken: false,
    };
    return { statement, change: statement.conflictsWith === null ? this.#names.give(name, statement, unit) : null };
  }

  #bind(chunk: Buffer, start: number, end: number): boolean {
    const target = frontend.readBindTarget(chunk, start, end);
    if (this.#mustWait(target.statement)) return false;
    const statement = this.#names.get(target.statement);
    this.#portals.set(target.portal, statement);
    // Portals end with their transaction, which is not visible here, so evict the oldest. Executing an unknown portal goes to the primary.
    if (this.#portals.size > MAX_PORTALS) this.#portals.delete(this.#portals.keys().next().value as string);
    const unit = this.#unit();
    if (statement !== null) this.#addPrepared(unit, statement, false);
    this.#add(unit, message(Frontend.bind, chunk, start, end, statement));
    return true;
  }

  #named(type: number, chunk: Buffer, start: number, end: number): boolean {
    const target = frontend.readNamedTarget(chunk, start, end);
    const ofPortal = target.kind === 'portal';
    if (!ofPortal && this.#mustWait(target.name)) return false;
    const statement = (ofPortal ? this.#portals.get(target.name) : this.#names.get(target.name)) ?? null;
    const unit = this.#unit();
    let change: NameChange | null = null;
    if (type === Frontend.close) {
      if (ofPortal) this.#portals.delete(target.name);
      else if (statement !== null) change = this.#names.take([target.name], unit);
    } else if (statement !== null) this.#addPrepared(unit, statement, false);
    this.#add(unit, { type, chunk, start, end, statement, ofPortal, change });
    return true;
  }

  #execute(chunk: Buffer, start: number, end: number): void {
    const { portal } = frontend.readExecute(chunk, start, end);
    const statement = this.#portals.get(portal) ?? null;
    const unit = this.#unit();
    const sent = message(Frontend.execute, chunk, start, end, statement);
    if (statement === null) {
      runUnknown(unit);
      return this.#add(unit, sent);
    }
    this.#addPrepared(unit, statement, true);
    const change = this.#forget(statement.sql, statement.deallocates, unit);
    this.#add(unit, change === null ? sent : { ...sent, change });
  }

  #sync(chunk: Buffer, start: number, end: number): void {
    const sync = message(Frontend.sync, chunk, start, end, null);
    if (this.#building === null && this.#receiver.takesLoneSync(sync)) return;
    const unit = withMessage(this.#unit(), sync);
    unit.complete = true;
    this.#building = null;
    this.#receiver.onUnit(unit);
  }

  #flush(chunk: Buffer, start: number, end: number): void {
    const unit = this.#building;
    // Right after a split, there is nothing to flush.
    if (unit === null || unit.messages.length === 0) return;
    // Splitting here lets each part be checked separately: whether the replica is fresh enough, and whether it may run the part.
    const isPart = unit.sent === 0 && (unit === this.#ofReplica || this.#receiver.isForReplica(unit)) && isSameWithSync(unit);
    // If more follows in the same packet, the client is not waiting for the responses.
    if (isPart || (onlyPrepares(unit) && end === chunk.length)) {
      unit.endsInFlush = true;
      unit.complete = true;
      this.#building = { ...newUnit('extended', this.#receiver.nowMs()), behind: unit };
      this.#ofReplica = isPart && !unit.statements.some(isEndOfTransaction) ? this.#building : null;
    }
    this.#receiver.onUnit(withMessage(unit, message(Frontend.flush, chunk, start, end, null)));
  }

  /** Reclassifies the statement first, because the catalog may have changed since it was prepared. */
  #addPrepared(unit: ClientUnit, { sql }: PreparedStatement, runs: boolean): void {
    this.#classifier.bringUpToDate(sql);
    addText(unit, sql, runs);
  }

  #unit(kind: ClientUnit['kind'] = 'extended'): ClientUnit {
    if (this.#building === null) {
      if (this.#names.openCount > 0 && this.#receiver.isAnswered(null)) this.#names.settle(null);
      this.#overdue = 0;
      this.#building = newUnit(kind, this.#receiver.nowMs());
    }
    return this.#building;
  }

  #add(unit: ClientUnit, added: ClientMessage): void {
    const pieces = Math.floor(unit.bytes / this.#maxOpenBytes);
    withMessage(unit, added);
    if (this.#overdue === 0 && unit.bytes < (pieces + 1) * this.#maxOpenBytes) return;
    // The next part may go to another server, so keep a Bind together with its Execute.
    this.#overdue += 1;
    if (added.type !== Frontend.execute && this.#overdue < MESSAGES_OF_A_RUN) return;
    this.#overdue = 0;
    this.#receiver.onUnit(unit);
  }
}

/** For a request in an open transaction, returns true if a Sync at this point would end nothing. During a COPY, the backend would not even respond to it. */
function isSameWithSync({ statements, messages }: ClientUnit): boolean {
  if (statements.some(({ reason }) => reason.code === 'copy-in')) return false;
  const end = statements.findIndex(isEndOfTransaction);
  return end < 0 || (end === statements.length - 1 && messages.at(-1)?.type === Frontend.execute);
}

/** Returns the name in a lone DEALLOCATE, or null. The backend may know the statement by another name. */
function deallocatedName({ unit }: CachedStatement): string | null {
  const effect = unit.statements.length === 1 ? unit.effects[0] : undefined;
  return effect?.kind === 'deallocate' ? effect.name : null;
}

/** Marks a request as running something whose text the router has not seen. */
function runUnknown(unit: ClientUnit): void {
  unit.runsUnknown = true;
  unit.demand = 'primary';
}

function message(
  type: number,
  chunk: Buffer,
  start: number,
  end: number,
  statement: PreparedStatement | null,
  change: NameChange | null = null,
): ClientMessage {
  return { type, chunk, start, end, statement, ofPortal: false, change };
}

function withMessage(unit: ClientUnit, added: ClientMessage): ClientUnit {
  unit.messages.push(added);
  unit.bytes += added.end - added.start;
  return unit;
}
