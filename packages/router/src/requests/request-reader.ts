// Groups a client's protocol messages into requests, classifies their SQL, and resolves the names of prepared
// statements and portals. This is the first step for everything that a client sends.

import { type CachedStatement, isEndOfTransaction, type SqlClassifier } from '@understudy/core/sql';
import { type FrameHandler, Frontend, frontend, HEADER_BYTES, ProtocolError } from '@understudy/wire';
import type { PreparedStatement } from '../backend/prepared-statements.ts';
import type { CachedQueryText, QueryTextCache } from '../backend/query-text-cache.ts';
import {
  addStatementText,
  type ClientMessage,
  type ClientRequest,
  createRequest,
  effectDeallocatesAll,
  onlyPrepares,
  textDeallocatesAll,
} from './client-request.ts';
import { type NameChange, StatementNames } from './statement-names.ts';

/** Maximum number of prepared statements per client. */
const MAX_STATEMENTS = 10_000;
/** Maximum number of portals whose statement is remembered. */
const MAX_PORTALS = 1_000;
/** Maximum number of statement names with changes that the backend has not confirmed yet. */
const MAX_PENDING_NAMES = 1_000;
/** The longest sequence for one execution: Close, Parse, Describe, Bind, Describe, Execute. */
const MESSAGES_PER_EXECUTION = 6;

/** The consumer of a client's requests, implemented by the session. */
export interface RequestReceiver {
  /** Called when a request is complete, and also when an incomplete request must be dispatched as far as it has arrived (after a Flush, or because of its size). It is then called again for each further part. */
  onRequest(request: ClientRequest): void;
  /** CopyData, CopyDone or CopyFail for the running statement. */
  onCopy(createMessage: ClientMessage): void;
  /** Called for a Sync without preceding messages. Returns true if the Sync belongs to a running COPY and was forwarded to its backend. */
  consumeLoneSync(createMessage: ClientMessage): boolean;
  onTerminate(): void;
  /** Returns true if all requests before this one have completed. With null, all requests received so far. */
  isDrainedBefore(request: ClientRequest | null): boolean;
  /**
   * Returns true if all earlier requests have completed, and this one belongs to a transaction that is on a replica or
   * may start on one.
   */
  isInReplicaTransaction(request: ClientRequest): boolean;
  /** Returns true if the classifier tokenizes this SQL text as the server does, given the client's encoding and settings. */
  canScan(chunk: Buffer, start: number, end: number): boolean;
  nowMs(): number;
}

interface HeldMessage {
  readonly type: number;
  readonly chunk: Buffer;
  readonly start: number;
  readonly end: number;
}

/** Builds requests from a client's messages, and tracks the client's statement and portal names. Names are resolved in order of arrival, so a pipeline keeps its meaning even if its parts run on different servers. If a message uses a name that an unfinished request defines or removes, that message and all later ones are deferred until the request has completed. */
export class RequestReader implements FrameHandler {
  readonly #receiver: RequestReceiver;
  readonly #classifier: SqlClassifier;
  readonly #texts: QueryTextCache;
  /** An extended-protocol request is dispatched in parts of this size before its Sync arrives, so that no client can exhaust memory. */
  readonly #maxOpenBytes: number;
  readonly #names = new StatementNames();
  readonly #portals = new Map<string, PreparedStatement | null>();
  #building: ClientRequest | null = null;
  /** The request that continues a replica transaction after a Flush. */
  #replicaContinuation: ClientRequest | null = null;
  /** Number of messages received since the current part reached `#maxPartBytes`. Zero while it is below that size. */
  #overdueMessages = 0;
  #held: HeldMessage[] = [];

  constructor(receiver: RequestReceiver, classifier: SqlClassifier, texts: QueryTextCache, maxOpenBytes: number) {
    this.#receiver = receiver;
    this.#classifier = classifier;
    this.#texts = texts;
    this.#maxOpenBytes = maxOpenBytes;
  }

  /** True while messages are deferred. The caller must not read from the client until {@link resume} has processed them. */
  get isHolding(): boolean {
    return this.#held.length > 0;
  }

  /** True if the deferred messages can be processed now. */
  get canResume(): boolean {
    return this.#held.length > 0 && this.#receiver.isDrainedBefore(this.#building);
  }

  /** Processes the deferred messages. Throws as {@link onFrame} does. */
  resume(): void {
    for (const { type, chunk, start, end } of this.#held.splice(0)) this.onFrame(type, chunk, start, end);
  }

  onFrame(type: number, chunk: Buffer, start: number, end: number): void {
    if (this.#held.length > 0 || !this.#tryHandle(type, chunk, start, end))
      this.#held.push({ type, chunk, start, end });
  }

  /** Returns false if the message cannot be interpreted yet. */
  #tryHandle(type: number, chunk: Buffer, start: number, end: number): boolean {
    switch (type) {
      case Frontend.query:
        return this.#handleQuery(chunk, start, end);
      case Frontend.parse:
        return this.#handleParse(chunk, start, end);
      case Frontend.bind:
        return this.#handleBind(chunk, start, end);
      case Frontend.describe:
      case Frontend.close:
        return this.#handleDescribeOrClose(type, chunk, start, end);
      case Frontend.execute:
        this.#handleExecute(chunk, start, end);
        return true;
      case Frontend.sync:
        this.#handleSync(chunk, start, end);
        return true;
      case Frontend.flush:
        this.#handleFlush(chunk, start, end);
        return true;
      case Frontend.functionCall:
        this.#completeWithoutSync(this.#currentRequest('function'), createMessage(type, chunk, start, end, null), null);
        return true;
      case Frontend.copyData:
      case Frontend.copyDone:
      case Frontend.copyFail:
        this.#handleCopy(createMessage(type, chunk, start, end, null));
        return true;
      case Frontend.terminate:
        this.#receiver.onTerminate();
        return true;
      default:
        throw new ProtocolError(`invalid frontend message type ${type}`);
    }
  }

  /** Receives part of a message. The frame scanner delivers only CopyData in parts. */
  onPart(type: number, chunk: Buffer, start: number, end: number, _last: boolean): void {
    this.onFrame(type, chunk, start, end);
  }

  /** COPY data that arrives before its statement was sent is queued behind that statement. */
  #handleCopy(clientMessage: ClientMessage): void {
    const request = this.#building;
    if (request !== null && request.sent < request.messages.length) this.#add(request, clientMessage);
    else this.#receiver.onCopy(clientMessage);
  }

  /** Returns true if the name's meaning depends on the outcome of an earlier request. */
  #mustWait(name: string): boolean {
    if (!this.#names.isPending(name, this.#building)) return false;
    if (!this.#receiver.isDrainedBefore(this.#building)) return true;
    this.#names.confirmPending(this.#building);
    return false;
  }

  #handleQuery(chunk: Buffer, start: number, end: number): boolean {
    if (chunk[end - 1] !== 0 || end - start <= HEADER_BYTES) throw new ProtocolError('a Query message has no end');
    const isScannable = this.#receiver.canScan(chunk, start + HEADER_BYTES, end - 1);
    const sql = isScannable
      ? this.#classifier.classifyBytes(chunk, start + HEADER_BYTES, end - 1)
      : this.#classifier.classifyUnscannable(chunk, start + HEADER_BYTES, end - 1);
    const name = deallocatedName(sql);
    if (name !== null && this.#mustWait(name)) return false;
    const request = this.#currentRequest('query');
    const target = name === null ? null : this.#names.get(name);
    const change = this.#applyDeallocations(sql, target, request);
    if (this.#names.get('') !== null) this.#names.remove([''], request);
    this.#completeWithoutSync(request, createMessage(Frontend.query, chunk, start, end, target, change), sql);
    return true;
  }

  /**
   * Completes a request with a message that needs no Sync. Earlier extended-protocol messages without a Sync belong to
   * the same transaction.
   */
  #completeWithoutSync(request: ClientRequest, clientMessage: ClientMessage, sql: CachedStatement | null): void {
    this.#building = null;
    request.complete = true;
    if (sql === null) markRunsUnknown(request);
    else addStatementText(request, sql, true);
    this.#receiver.onRequest(appendMessage(request, clientMessage));
  }

  /** Removes the statement names that executing this text deallocates. */
  #applyDeallocations(
    sql: CachedStatement,
    target: PreparedStatement | null,
    request: ClientRequest,
  ): NameChange | null {
    if (target !== null) return this.#names.remove([target.clientName], request);
    if (!textDeallocatesAll(sql)) return null;
    const change = this.#names.removeAll(request);
    const at = sql.parsed.statements.findIndex(
      statement => statement.kind === 'session' && effectDeallocatesAll(statement.effect),
    );
    return { settle: (ok, done) => change.settle(ok || done > at, done) };
  }

  #handleParse(chunk: Buffer, start: number, end: number): boolean {
    const nameEnd = chunk[start + HEADER_BYTES] === 0 ? start + HEADER_BYTES : chunk.indexOf(0, start + HEADER_BYTES);
    const textEnd = nameEnd < 0 ? -1 : chunk.indexOf(0, nameEnd + 1);
    if (textEnd < 0 || textEnd >= end) throw new ProtocolError('a Parse message has no end');
    const name = chunk.toString('latin1', start + HEADER_BYTES, nameEnd);
    if (name !== '' && (this.#mustWait(name) || this.#hasTooManyPendingNames())) return false;
    const lookup = this.#receiver.canScan(chunk, nameEnd + 1, textEnd) ? 'find' : 'createOpaque';
    const text = this.#texts[lookup](chunk, nameEnd + 1, textEnd, end);
    const deallocated = deallocatedName(text.sql);
    if (deallocated !== null && this.#mustWait(deallocated)) return false;
    const request = this.#currentRequest();
    const { statement, change } = this.#registerStatement(name, text, deallocated, request);
    addStatementText(request, text.sql, false);
    this.#add(request, createMessage(Frontend.parse, chunk, start, end, statement, change));
    return true;
  }

  /** Returns true if too many statement names are unconfirmed. This slows down a client that keeps preparing new statements without waiting for responses. */
  #hasTooManyPendingNames(): boolean {
    if (this.#names.pendingCount < MAX_PENDING_NAMES || !this.#receiver.isDrainedBefore(this.#building))
      return this.#names.pendingCount >= MAX_PENDING_NAMES;
    this.#names.confirmPending(this.#building);
    return false;
  }

  #registerStatement(
    name: string,
    text: CachedQueryText,
    deallocated: string | null,
    request: ClientRequest,
  ): { readonly statement: PreparedStatement; readonly change: NameChange | null } {
    const before = name === '' ? null : this.#names.get(name);
    if (before === null && this.#names.size >= MAX_STATEMENTS) throw new ProtocolError('too many prepared statements');
    const statement: PreparedStatement = {
      clientName: name,
      text,
      backendStatement: null,
      sql: text.sql,
      conflictsWith: before !== null && before.state !== 'refused' ? before : null,
      deallocates: deallocated === null ? null : this.#names.get(deallocated),
      state: 'pending',
      parsedFromCache: false,
    };
    return {
      statement,
      change: statement.conflictsWith === null ? this.#names.define(name, statement, request) : null,
    };
  }

  #handleBind(chunk: Buffer, start: number, end: number): boolean {
    const target = frontend.readBindTarget(chunk, start, end);
    if (this.#mustWait(target.statement)) return false;
    const statement = this.#names.get(target.statement);
    this.#portals.set(target.portal, statement);
    // A portal ends with its transaction, but this class does not see transactions end, so it bounds the map by evicting the oldest portal. That is safe, because an Execute of an unknown portal goes to the primary.
    if (this.#portals.size > MAX_PORTALS) this.#portals.delete(this.#portals.keys().next().value as string);
    const request = this.#currentRequest();
    if (statement !== null) this.#addPrepared(request, statement, false);
    this.#add(request, createMessage(Frontend.bind, chunk, start, end, statement));
    return true;
  }

  #handleDescribeOrClose(type: number, chunk: Buffer, start: number, end: number): boolean {
    const target = frontend.readNamedTarget(chunk, start, end);
    const targetsPortal = target.kind === 'portal';
    if (!targetsPortal && this.#mustWait(target.name)) return false;
    const statement = (targetsPortal ? this.#portals.get(target.name) : this.#names.get(target.name)) ?? null;
    const request = this.#currentRequest();
    let change: NameChange | null = null;
    if (type === Frontend.close) {
      if (targetsPortal) this.#portals.delete(target.name);
      else if (statement !== null) change = this.#names.remove([target.name], request);
    } else if (statement !== null) this.#addPrepared(request, statement, false);
    this.#add(request, { type, chunk, start, end, statement, targetsPortal, change });
    return true;
  }

  #handleExecute(chunk: Buffer, start: number, end: number): void {
    const { portal } = frontend.readExecute(chunk, start, end);
    const statement = this.#portals.get(portal) ?? null;
    const request = this.#currentRequest();
    const clientMessage = createMessage(Frontend.execute, chunk, start, end, statement);
    if (statement === null) {
      markRunsUnknown(request);
      return this.#add(request, clientMessage);
    }
    this.#addPrepared(request, statement, true);
    const change = this.#applyDeallocations(statement.sql, statement.deallocates, request);
    this.#add(request, change === null ? clientMessage : { ...clientMessage, change });
  }

  #handleSync(chunk: Buffer, start: number, end: number): void {
    const sync = createMessage(Frontend.sync, chunk, start, end, null);
    if (this.#building === null && this.#receiver.consumeLoneSync(sync)) return;
    const request = appendMessage(this.#currentRequest(), sync);
    request.complete = true;
    this.#building = null;
    this.#receiver.onRequest(request);
  }

  #handleFlush(chunk: Buffer, start: number, end: number): void {
    const request = this.#building;
    // The request is empty right after it was split at a previous Flush, so there is nothing to flush.
    if (request === null || request.messages.length === 0) return;
    // In a replica transaction, split the request at each Flush. The router can then check for each part whether the replica is fresh enough and whether it can run that part.
    const isPart =
      request.sent === 0 &&
      (request === this.#replicaContinuation || this.#receiver.isInReplicaTransaction(request)) &&
      canEndWithSync(request);
    // Also split a request that has only prepared statements, unless more messages follow in the same chunk, which means that the client is not waiting for the responses.
    if (isPart || (onlyPrepares(request) && end === chunk.length)) {
      request.endsInFlush = true;
      request.complete = true;
      this.#building = { ...createRequest('extended', this.#receiver.nowMs()), previousPart: request };
      this.#replicaContinuation = isPart && !request.statements.some(isEndOfTransaction) ? this.#building : null;
    }
    this.#receiver.onRequest(appendMessage(request, createMessage(Frontend.flush, chunk, start, end, null)));
  }

  /** Adds a prepared statement's text to the request. The text is reclassified first, because the catalog may have changed since it was prepared. */
  #addPrepared(request: ClientRequest, { sql }: PreparedStatement, isExecuted: boolean): void {
    this.#classifier.reclassifyIfStale(sql);
    addStatementText(request, sql, isExecuted);
  }

  #currentRequest(kind: ClientRequest['kind'] = 'extended'): ClientRequest {
    if (this.#building === null) {
      if (this.#names.pendingCount > 0 && this.#receiver.isDrainedBefore(null)) this.#names.confirmPending(null);
      this.#overdueMessages = 0;
      this.#building = createRequest(kind, this.#receiver.nowMs());
    }
    return this.#building;
  }

  #add(request: ClientRequest, added: ClientMessage): void {
    const pieces = Math.floor(request.bytes / this.#maxOpenBytes);
    appendMessage(request, added);
    if (this.#overdueMessages === 0 && request.bytes < (pieces + 1) * this.#maxOpenBytes) return;
    // The next part may go to another server, so keep a Bind together with its Execute.
    this.#overdueMessages += 1;
    if (added.type !== Frontend.execute && this.#overdueMessages < MESSAGES_PER_EXECUTION) return;
    this.#overdueMessages = 0;
    this.#receiver.onRequest(request);
  }
}

/** For a request in an open transaction, returns true if the router can insert a Sync at this point without changing the outcome. It cannot during a COPY, where the backend ignores a Sync, or if further messages have followed the end of the transaction. */
function canEndWithSync({ statements, messages }: ClientRequest): boolean {
  if (statements.some(({ reason }) => reason.code === 'copy-in')) return false;
  const end = statements.findIndex(isEndOfTransaction);
  return end < 0 || (end === statements.length - 1 && messages.at(-1)?.type === Frontend.execute);
}

/** Returns the statement name if the text is a single `DEALLOCATE name`, and null otherwise. The name must be translated, because the backend may know the statement by another one. */
function deallocatedName({ parsed }: CachedStatement): string | null {
  const effect = parsed.statements.length === 1 ? parsed.effects[0] : undefined;
  return effect?.kind === 'deallocate' ? effect.name : null;
}

/** Marks a request as running something whose text the router has not seen. */
function markRunsUnknown(request: ClientRequest): void {
  request.runsUnknown = true;
  request.demand = 'primary';
}

function createMessage(
  type: number,
  chunk: Buffer,
  start: number,
  end: number,
  statement: PreparedStatement | null,
  change: NameChange | null = null,
): ClientMessage {
  return { type, chunk, start, end, statement, targetsPortal: false, change };
}

function appendMessage(request: ClientRequest, added: ClientMessage): ClientRequest {
  request.messages.push(added);
  request.bytes += added.end - added.start;
  return request;
}
