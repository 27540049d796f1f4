// Groups a client's protocol messages into requests, classifies their SQL, and resolves the names of prepared
// statements and portals. This is the first step for everything that a client sends.

import {
  getSoleTransactionControl,
  isEndOfTransaction,
  type ParsedQuery,
  type SqlClassifier,
  type StatementCacheEntry,
  splitTransactionQuery,
} from '@understudy/core/sql';
import { FRAME_HEADER_BYTES, type FrameHandler, FrontendMessageType, frontend, ProtocolError } from '@understudy/wire';
import type { ClientPreparedStatement } from '../backend/prepared-statements.ts';
import type { CachedQueryText, QueryTextCache } from '../backend/query-text-cache.ts';
import { listUserDefinedTypes } from '../backend/statement-description.ts';
import { messageTooLargeError, tooManyPreparedStatementsError } from '../errors.ts';
import {
  addSqlTextToRequest,
  appendMessage,
  type ClientMessage,
  type ClientRequest,
  containsDeallocateAll,
  createRequest,
  hasValidStatementName,
  isDeallocateAllEffect,
  onlyPreparesStatements,
  type RequestBuilder,
} from './client-request.ts';
import { withDeallocateSql } from './empty-statement.ts';
import { REFUSED_MESSAGE_TYPE } from './prepare.ts';
import { PreparedStatementNames, type StatementNameChange } from './statement-names.ts';

/** Maximum number of named prepared statements per client. */
const MAX_STATEMENTS = 10_000;
/** Maximum number of portals whose statement is remembered. */
const MAX_PORTALS = 1_000;
/** Maximum number of statement names with changes that the backend has not confirmed yet. */
const MAX_PENDING_NAMES = 1_000;
/** The most messages that one execution of a statement takes: Close, Parse, Describe, Bind, Describe, Execute. */
const MAX_MESSAGES_PER_EXECUTION = 6;

/** The consumer of a client's requests, implemented by the session. */
export interface RequestReceiver {
  /**
   * Called when a request is complete. Also called for each part of an incomplete request that must be dispatched
   * early, either after a Flush or because the request is large.
   */
  onRequest(request: ClientRequest): void;
  /** Called for a CopyData, CopyDone or CopyFail message that belongs to the running statement. */
  onCopy(message: ClientMessage): void;
  /**
   * Called for a Sync without preceding messages. Returns true if the Sync belongs to a running COPY and was forwarded
   * to its backend.
   */
  consumeLoneSync(message: ClientMessage): boolean;
  onTerminate(): void;
  /**
   * Returns true if all requests before `request` have completed. If `request` is null, checks all requests received so
   * far.
   */
  areEarlierRequestsDone(request: ClientRequest | null): boolean;
  /**
   * Returns true if all earlier requests have completed, and `request` belongs to a transaction that is running on a
   * replica or may start on a replica.
   */
  isInReplicaTransaction(request: ClientRequest): boolean;
  /**
   * Returns the session's transaction status if its reads may still use replicas: no transaction is open (`I`), or one
   * that has not needed the primary (`T`). Returns null otherwise, and while requests before `request` are unfinished.
   */
  getStatusIfOffPrimary(request: ClientRequest | null): 'I' | 'T' | null;
  /**
   * Returns true if the classifier tokenizes this SQL text as the server does, given the client's encoding and
   * settings.
   */
  canScanSql(chunk: Buffer, start: number, end: number): boolean;
  /** Returns false if a parameter of this user-defined type runs no code that the query's classification lacks. */
  mayParameterTypeAddEffects(typeOid: number, query: ParsedQuery): boolean;
  /** Called when deferred messages may have become processable for a reason other than a completed request. */
  resume(): void;
  nowMs(): number;
}

interface DeferredMessage {
  readonly type: number;
  readonly chunk: Buffer;
  readonly start: number;
  readonly end: number;
}

/**
 * Builds requests from a client's messages, and tracks the client's statement and portal names. Names are resolved in
 * order of arrival, so a pipeline keeps its meaning even if its parts run on different servers. If a message uses a
 * name that an unfinished request defines or removes, that message and all later ones are deferred until the request
 * has completed.
 */
export class RequestReader implements FrameHandler {
  readonly #receiver: RequestReceiver;
  readonly #classifier: SqlClassifier;
  readonly #textCache: QueryTextCache;
  /**
   * An extended-protocol request is dispatched in parts of this size before its Sync arrives, so that no client can
   * exhaust memory.
   */
  readonly #maxPartBytes: number;
  readonly #statementNames = new PreparedStatementNames();
  readonly #portals = new Map<string, ClientPreparedStatement | null>();
  #openRequest: RequestBuilder | null = null;
  /**
   * The request that continues a replica transaction after the latest split at a Flush. Null if that split did not
   * leave a replica transaction open.
   */
  #replicaContinuation: RequestBuilder | null = null;
  /** Number of messages received since the current part reached `#maxPartBytes`. Zero while it is below that size. */
  #messagesPastPartLimit = 0;
  #deferredMessages: DeferredMessage[] = [];
  #isWaitingForParser = false;

  constructor(receiver: RequestReceiver, classifier: SqlClassifier, textCache: QueryTextCache, maxPartBytes: number) {
    this.#receiver = receiver;
    this.#classifier = classifier;
    this.#textCache = textCache;
    this.#maxPartBytes = maxPartBytes;
  }

  /**
   * True while messages are deferred. The caller must not read from the client until {@link resume} has processed them.
   */
  get hasDeferredMessages(): boolean {
    return this.#deferredMessages.length > 0;
  }

  /** True if the deferred messages can be processed now. */
  get canResume(): boolean {
    return (
      this.#deferredMessages.length > 0 &&
      !this.#isWaitingForParser &&
      this.#receiver.areEarlierRequestsDone(this.#openRequest)
    );
  }

  /** Processes the deferred messages. Throws as {@link onFrame} does. */
  resume(): void {
    for (const { type, chunk, start, end } of this.#deferredMessages.splice(0)) this.onFrame(type, chunk, start, end);
  }

  onFrame(type: number, chunk: Buffer, start: number, end: number): void {
    if (this.#deferredMessages.length > 0 || !this.#tryHandle(type, chunk, start, end))
      this.#deferredMessages.push({ type, chunk, start, end });
  }

  /** Handles one message. Returns false if the message must be deferred until earlier requests have completed. */
  #tryHandle(type: number, chunk: Buffer, start: number, end: number): boolean {
    if (type === FrontendMessageType.parse || type === FrontendMessageType.bind) this.#splitOffBegin();
    switch (type) {
      case FrontendMessageType.query:
        return this.#handleQuery(chunk, start, end);
      case FrontendMessageType.parse:
        return this.#handleParse(chunk, start, end);
      case FrontendMessageType.bind:
        return this.#handleBind(chunk, start, end);
      case FrontendMessageType.describe:
      case FrontendMessageType.close:
        return this.#handleDescribeOrClose(type, chunk, start, end);
      case FrontendMessageType.execute:
        this.#handleExecute(chunk, start, end);
        return true;
      case FrontendMessageType.sync:
        this.#handleSync(chunk, start, end);
        return true;
      case FrontendMessageType.flush:
        this.#handleFlush(chunk, start, end);
        return true;
      case FrontendMessageType.functionCall:
        this.#completeWithoutSync(
          this.#getOrCreateOpenRequest('function'),
          createMessage(type, chunk, start, end, null),
          null,
        );
        return true;
      case FrontendMessageType.copyData:
      case FrontendMessageType.copyDone:
      case FrontendMessageType.copyFail:
        this.#handleCopy(createMessage(type, chunk, start, end, null));
        return true;
      case FrontendMessageType.terminate:
        this.#receiver.onTerminate();
        return true;
      case REFUSED_MESSAGE_TYPE:
        // A later Bind must not run the unnamed statement that the refused message may have been meant to replace.
        if (this.#statementNames.get('') !== null) this.#statementNames.remove([''], this.#getOrCreateOpenRequest());
        this.#refuse(chunk);
        return true;
      default:
        throw new ProtocolError(`invalid frontend message type ${type}`);
    }
  }

  /** Refuses a message that is too large to be buffered. Returns false for a type that is never large. */
  skipOversizedFrame(type: number, bytes: number, limitBytes: number): boolean {
    const endsRequest = type === FrontendMessageType.query || type === FrontendMessageType.functionCall;
    if (!endsRequest && type !== FrontendMessageType.parse && type !== FrontendMessageType.bind) return false;
    const error = messageTooLargeError(bytes, limitBytes).toErrorResponse();
    this.onFrame(REFUSED_MESSAGE_TYPE, error, 0, error.length);
    if (endsRequest) this.onFrame(FrontendMessageType.sync, frontend.SYNC, 0, frontend.SYNC.length);
    return true;
  }

  /** Receives part of a message. The frame scanner delivers only CopyData in parts. */
  onFramePart(type: number, chunk: Buffer, start: number, end: number, _last: boolean): void {
    this.onFrame(type, chunk, start, end);
  }

  /**
   * Handles a COPY message. If the COPY statement has not been sent yet, the message is queued behind the statement.
   */
  #handleCopy(clientMessage: ClientMessage): void {
    const request = this.#openRequest;
    if (request !== null && request.progress.sentMessageCount < request.messages.length)
      this.#addMessage(request, clientMessage);
    else this.#receiver.onCopy(clientMessage);
  }

  /**
   * Returns true if an unfinished earlier request defines or removes the prepared statement with this name. If all
   * earlier requests have completed, confirms their pending name changes and returns false.
   */
  #mustWaitForName(name: string): boolean {
    if (!this.#statementNames.isPending(name, this.#openRequest)) return false;
    if (!this.#receiver.areEarlierRequestsDone(this.#openRequest)) return true;
    this.#statementNames.confirmPending(this.#openRequest);
    return false;
  }

  /**
   * Returns true if the text is unclassified only because the parser was being replaced. The text then waits for the
   * new parser, so that a failure on one client's statement does not change how other clients' statements are handled.
   */
  #mustWaitForParser({ parsed }: StatementCacheEntry, replacement: Promise<void> | null): boolean {
    if (replacement === null || parsed.reason.code !== 'parser-failed') return false;
    this.#isWaitingForParser = true;
    void replacement.then(() => {
      this.#isWaitingForParser = false;
      this.#receiver.resume();
    });
    return true;
  }

  /** Adds a message that fails with the ErrorResponse `error`, in place of one that exceeds a limit of the router. */
  #refuse(error: Buffer): void {
    const request = this.#getOrCreateOpenRequest();
    markRunsUnknownSql(request);
    this.#addMessage(request, createMessage(REFUSED_MESSAGE_TYPE, error, 0, error.length, null));
  }

  #handleQuery(chunk: Buffer, start: number, end: number): boolean {
    if (chunk[end - 1] !== 0 || end - start <= FRAME_HEADER_BYTES)
      throw new ProtocolError('a Query message has no end');
    const { parserReplacement } = this.#classifier;
    const isScannable = this.#receiver.canScanSql(chunk, start + FRAME_HEADER_BYTES, end - 1);
    const sql = isScannable
      ? this.#classifier.classifyBytes(chunk, start + FRAME_HEADER_BYTES, end - 1)
      : this.#classifier.classifyUnscannable(chunk, start + FRAME_HEADER_BYTES, end - 1);
    if (this.#mustWaitForParser(sql, parserReplacement)) return false;
    const name = getNameDeallocatedByQuery(sql);
    if (name !== null && this.#mustWaitForName(name)) return false;
    this.#splitOffBeginBeforeQuery();
    const parts = this.#splitQuery(sql, chunk, start, end);
    if (parts === null) this.#addQuery(this.#getOrCreateOpenRequest('query'), sql, chunk, start, end);
    else this.#addQueryParts(parts);
    return true;
  }

  #splitQuery({ parsed }: StatementCacheEntry, chunk: Buffer, start: number, end: number): readonly string[] | null {
    if (parsed.statements.length < 2 || this.#openRequest !== null) return null;
    const status = this.#receiver.getStatusIfOffPrimary(null);
    if (status === null) return null;
    const text = chunk.toString('latin1', start + FRAME_HEADER_BYTES, end - 1);
    return splitTransactionQuery(
      text,
      parsed,
      status === 'T',
      statement => this.#classifier.classifyText(statement).parsed,
    );
  }

  #addQueryParts(parts: readonly string[]): void {
    let previousPart: RequestBuilder | null = null;
    for (const [i, text] of parts.entries()) {
      const request: RequestBuilder =
        previousPart === null ? this.#getOrCreateOpenRequest('query') : this.#createNextPart(previousPart);
      request.hasNextPart = i < parts.length - 1;
      const query = frontend.encodeQuery(text);
      this.#addQuery(request, this.#classifier.classifyText(text), query, 0, query.length);
      previousPart = request;
    }
  }

  #addQuery(request: RequestBuilder, sql: StatementCacheEntry, chunk: Buffer, start: number, end: number): void {
    const target = this.#findStatementToDeallocate(getNameDeallocatedByQuery(sql));
    const change = this.#applyDeallocations(sql, target, request);
    if (this.#statementNames.get('') !== null) this.#statementNames.remove([''], request);
    this.#completeWithoutSync(
      request,
      createMessage(FrontendMessageType.query, chunk, start, end, target, change),
      sql,
    );
  }

  /**
   * Appends a Query or FunctionCall message, which ends a request without a Sync, and dispatches the request. Any
   * extended-protocol messages since the last Sync belong to the same transaction.
   */
  #completeWithoutSync(request: RequestBuilder, clientMessage: ClientMessage, sql: StatementCacheEntry | null): void {
    this.#openRequest = null;
    request.complete = true;
    if (sql === null) markRunsUnknownSql(request);
    else addSqlTextToRequest(request, sql, true);
    this.#receiver.onRequest(appendMessage(request, clientMessage));
  }

  /** A statement whose Parse has failed does not exist, so its DEALLOCATE must fail too. */
  #findStatementToDeallocate(name: string | null): ClientPreparedStatement | null {
    const statement = name === null ? null : this.#statementNames.get(name);
    return statement?.state === 'refused' ? null : statement;
  }

  /** Removes the names of the prepared statements that `sql` deallocates when it is executed. */
  #applyDeallocations(
    sql: StatementCacheEntry,
    target: ClientPreparedStatement | null,
    request: RequestBuilder,
  ): StatementNameChange | null {
    if (target === null && !containsDeallocateAll(sql)) return null;
    const change =
      target === null
        ? this.#statementNames.removeAll(request)
        : this.#statementNames.remove([target.clientName], request);
    const deallocateIndex = sql.parsed.statements.findIndex(
      statement => statement.kind === 'session' && (target !== null || isDeallocateAllEffect(statement.effect)),
    );
    return {
      reportOutcome: (ok, completedCount) =>
        change.reportOutcome(ok || completedCount > deallocateIndex, completedCount),
    };
  }

  #handleParse(chunk: Buffer, start: number, end: number): boolean {
    const nameEnd =
      chunk[start + FRAME_HEADER_BYTES] === 0
        ? start + FRAME_HEADER_BYTES
        : chunk.indexOf(0, start + FRAME_HEADER_BYTES);
    const textEnd = nameEnd < 0 ? -1 : chunk.indexOf(0, nameEnd + 1);
    if (textEnd < 0 || textEnd >= end) throw new ProtocolError('a Parse message has no end');
    const name = chunk.toString('latin1', start + FRAME_HEADER_BYTES, nameEnd);
    if (name !== '' && (this.#mustWaitForName(name) || this.#hasTooManyPendingNames())) return false;
    if (this.#exceedsStatementLimit(name)) {
      // Earlier requests may close statements.
      if (!this.#receiver.areEarlierRequestsDone(this.#openRequest)) return false;
      this.#statementNames.confirmPending(this.#openRequest);
      if (this.#exceedsStatementLimit(name)) {
        this.#refuse(tooManyPreparedStatementsError(MAX_STATEMENTS).toErrorResponse());
        return true;
      }
    }
    const { parserReplacement } = this.#classifier;
    const cacheMethod = this.#receiver.canScanSql(chunk, nameEnd + 1, textEnd)
      ? 'getOrCreate'
      : 'createUndecodableEntry';
    const text = this.#textCache[cacheMethod](chunk, nameEnd + 1, textEnd, end);
    if (this.#mustWaitForParser(text.classification, parserReplacement)) return false;
    const deallocatedStatementName = getDeallocatedName(text.classification);
    if (deallocatedStatementName !== null && this.#mustWaitForName(deallocatedStatementName)) return false;
    const request = this.#getOrCreateOpenRequest();
    const { statement, change } = this.#registerStatement(name, text, deallocatedStatementName, request);
    addSqlTextToRequest(request, text.classification, false);
    this.#addMessage(request, createMessage(FrontendMessageType.parse, chunk, start, end, statement, change));
    return true;
  }

  #exceedsStatementLimit(name: string): boolean {
    return name !== '' && this.#statementNames.namedCount >= MAX_STATEMENTS && this.#statementNames.get(name) === null;
  }

  /**
   * Returns true if too many statement names are unconfirmed. This slows down a client that keeps preparing new
   * statements without waiting for responses. If the limit is reached but all earlier requests have completed, confirms
   * their pending name changes and returns false.
   */
  #hasTooManyPendingNames(): boolean {
    if (
      this.#statementNames.pendingCount < MAX_PENDING_NAMES ||
      !this.#receiver.areEarlierRequestsDone(this.#openRequest)
    )
      return this.#statementNames.pendingCount >= MAX_PENDING_NAMES;
    this.#statementNames.confirmPending(this.#openRequest);
    return false;
  }

  #registerStatement(
    name: string,
    text: CachedQueryText,
    deallocatedStatementName: string | null,
    request: RequestBuilder,
  ): { readonly statement: ClientPreparedStatement; readonly change: StatementNameChange | null } {
    const existing = name === '' ? null : this.#statementNames.get(name);
    const statement: ClientPreparedStatement = {
      clientName: name,
      text,
      backendStatement: null,
      classification: text.classification,
      conflictsWith: existing !== null && existing.state !== 'refused' ? existing : null,
      deallocates: this.#findStatementToDeallocate(deallocatedStatementName),
      state: 'pending',
      parsedFromCache: false,
    };
    return {
      statement,
      change: statement.conflictsWith === null ? this.#statementNames.define(name, statement, request) : null,
    };
  }

  #handleBind(chunk: Buffer, start: number, end: number): boolean {
    const target = frontend.readBindNames(chunk, start, end);
    if (this.#mustWaitForName(target.statement)) return false;
    let statement = this.#statementNames.get(target.statement);
    const deallocatedName = statement && getDeallocatedName(statement.classification);
    if (statement !== null && deallocatedName !== null) {
      if (this.#mustWaitForName(deallocatedName)) return false;
      statement = retargetDeallocate(statement, this.#findStatementToDeallocate(deallocatedName));
    }
    this.#portals.set(target.portal, statement);
    // A portal ends with its transaction, but this class does not see transactions end. To bound the map, evict the
    // oldest portal. Eviction is safe, because an Execute of an unknown portal goes to the primary.
    if (this.#portals.size > MAX_PORTALS) this.#portals.delete(this.#portals.keys().next().value as string);
    const request = this.#getOrCreateOpenRequest();
    if (statement !== null) this.#addPreparedText(request, statement, false);
    // Bind runs the checks of a parameter's domain, which the text does not show if the client gave only its OID.
    if (statement !== null && mayParameterTypesAddEffects(statement, this.#receiver)) markRunsUnknownSql(request);
    this.#addMessage(request, createMessage(FrontendMessageType.bind, chunk, start, end, statement));
    return true;
  }

  #handleDescribeOrClose(type: number, chunk: Buffer, start: number, end: number): boolean {
    const target = frontend.readDescribeOrCloseTarget(chunk, start, end);
    const targetsPortal = target.kind === 'portal';
    if (!targetsPortal && this.#mustWaitForName(target.name)) return false;
    const statement = (targetsPortal ? this.#portals.get(target.name) : this.#statementNames.get(target.name)) ?? null;
    const request = this.#getOrCreateOpenRequest();
    let nameChange: StatementNameChange | null = null;
    if (type === FrontendMessageType.close) {
      if (targetsPortal) this.#portals.delete(target.name);
      else if (statement !== null) nameChange = this.#statementNames.remove([target.name], request);
    } else if (statement !== null) this.#addPreparedText(request, statement, false);
    this.#addMessage(request, { type, chunk, start, end, statement, targetsPortal, nameChange });
    return true;
  }

  #handleExecute(chunk: Buffer, start: number, end: number): void {
    const { portal } = frontend.readExecute(chunk, start, end);
    const statement = this.#portals.get(portal) ?? null;
    const request = this.#getOrCreateOpenRequest();
    const clientMessage = createMessage(FrontendMessageType.execute, chunk, start, end, statement);
    if (statement === null) {
      markRunsUnknownSql(request);
      return this.#addMessage(request, clientMessage);
    }
    this.#addPreparedText(request, statement, true);
    const deallocated = this.#findStatementToDeallocate(statement.deallocates?.clientName ?? null);
    const nameChange = this.#applyDeallocations(statement.classification, deallocated, request);
    this.#addMessage(request, nameChange === null ? clientMessage : { ...clientMessage, nameChange });
  }

  #handleSync(chunk: Buffer, start: number, end: number): void {
    const sync = createMessage(FrontendMessageType.sync, chunk, start, end, null);
    if (this.#openRequest === null && this.#receiver.consumeLoneSync(sync)) return;
    const request = appendMessage(this.#getOrCreateOpenRequest(), sync);
    request.complete = true;
    this.#openRequest = null;
    this.#receiver.onRequest(request);
  }

  #handleFlush(chunk: Buffer, start: number, end: number): void {
    const request = this.#openRequest;
    // The request is empty right after it was split at a previous Flush, so there is nothing to flush.
    if (request === null || request.messages.length === 0) return;
    if (isFlushRedundant(request, chunk, end)) return;
    // In a replica transaction, split the request at each Flush. The router can then check for each part whether the
    // replica is fresh enough and is able to run the part.
    const canSplitOnReplica =
      request.progress.sentMessageCount === 0 &&
      (request === this.#replicaContinuation || this.#receiver.isInReplicaTransaction(request)) &&
      canInsertSync(request);
    // Also split a request that only prepares statements, but only if the Flush is the last message in the received
    // chunk. If more messages follow, the client is not waiting for the responses.
    if (canSplitOnReplica || (onlyPreparesStatements(request) && end === chunk.length)) {
      this.#endPart(request);
      this.#replicaContinuation =
        canSplitOnReplica && !request.statements.some(isEndOfTransaction) ? this.#openRequest : null;
    }
    this.#receiver.onRequest(appendMessage(request, createMessage(FrontendMessageType.flush, chunk, start, end, null)));
  }

  /**
   * Makes a request of its own of a BEGIN that other statements follow before the Sync, as pgJDBC sends it. The router
   * can then defer that BEGIN like any other. The added Sync changes nothing, because the transaction is open by then.
   */
  #splitOffBegin(): void {
    const request = this.#openRequest;
    if (request === null || request.statements.length !== 1 || !isLoneBegin(request)) return;
    this.#endPart(request);
    const flush = createMessage(FrontendMessageType.flush, frontend.FLUSH, 0, frontend.FLUSH.length, null);
    this.#receiver.onRequest(appendMessage(request, flush));
  }

  /**
   * Does the same before a simple Query, such as the SAVEPOINT of pgJDBC's `autosave`. The BEGIN must be certain to
   * succeed, because after an error a server would skip everything up to a later Sync.
   */
  #splitOffBeginBeforeQuery(): void {
    const request = this.#openRequest;
    if (request?.progress.state.kind !== 'ready' || !request.messages.every(hasValidStatementName)) return;
    if (this.#receiver.getStatusIfOffPrimary(request) !== 'I') return;
    this.#splitOffBegin();
    if (request.hasNextPart) this.#openRequest = null;
  }

  /** Completes a request before its Sync. The later messages form a new request, which is skipped if this one fails. */
  #endPart(request: RequestBuilder): void {
    request.hasNextPart = true;
    request.complete = true;
    this.#openRequest = this.#createNextPart(request);
  }

  #createNextPart({ kind, progress }: RequestBuilder): RequestBuilder {
    return createRequest(kind, this.#receiver.nowMs(), { kind: 'after-part', previousPart: progress });
  }

  /**
   * Adds a prepared statement's text to the request. The text is reclassified first, because the catalog may have
   * changed since it was prepared.
   */
  #addPreparedText(request: RequestBuilder, { classification }: ClientPreparedStatement, isExecuted: boolean): void {
    this.#classifier.reclassifyIfStale(classification);
    addSqlTextToRequest(request, classification, isExecuted);
  }

  #getOrCreateOpenRequest(kind: RequestBuilder['kind'] = 'extended'): RequestBuilder {
    if (this.#openRequest === null) {
      if (this.#statementNames.pendingCount > 0 && this.#receiver.areEarlierRequestsDone(null))
        this.#statementNames.confirmPending(null);
      this.#messagesPastPartLimit = 0;
      this.#openRequest = createRequest(kind, this.#receiver.nowMs());
    }
    return this.#openRequest;
  }

  #addMessage(request: RequestBuilder, message: ClientMessage): void {
    const fullParts = Math.floor(request.bytes / this.#maxPartBytes);
    appendMessage(request, message);
    if (this.#messagesPastPartLimit === 0 && request.bytes < (fullParts + 1) * this.#maxPartBytes) return;
    // The next part may go to another server, so keep a Bind together with its Execute.
    this.#messagesPastPartLimit += 1;
    if (message.type !== FrontendMessageType.execute && this.#messagesPastPartLimit < MAX_MESSAGES_PER_EXECUTION)
      return;
    this.#messagesPastPartLimit = 0;
    this.#receiver.onRequest(request);
  }
}

/**
 * For a request in an open transaction, returns true if the router can insert a Sync at this point without changing the
 * outcome. Returns false during a COPY, because the backend would ignore the Sync. Also returns false if further
 * messages follow the statement that ends the transaction.
 */
function canInsertSync({ statements, messages }: RequestBuilder): boolean {
  if (statements.some(({ reason }) => reason.code === 'copy-in')) return false;
  const endIndex = statements.findIndex(isEndOfTransaction);
  return endIndex < 0 || (endIndex === statements.length - 1 && messages.at(-1)?.type === FrontendMessageType.execute);
}

/**
 * Returns true if the client cannot be waiting at the Flush that ends at `end`, because the rest of its statement and
 * the Sync have arrived too. pg8000 sends a Flush after every message. Without them, the request is routed as a whole.
 */
function isFlushRedundant({ messages }: RequestBuilder, chunk: Buffer, end: number): boolean {
  let at = end;
  const skip = (type: number): boolean => {
    if (chunk[at] !== type || at + FRAME_HEADER_BYTES > chunk.length) return false;
    at += 1 + chunk.readUInt32BE(at + 1);
    return true;
  };
  if (messages.length === 1 && messages[0]?.type === FrontendMessageType.bind && skip(FrontendMessageType.execute))
    skip(FrontendMessageType.flush);
  return skip(FrontendMessageType.sync);
}

/** Returns true if the request consists of one execution of BEGIN, and none of it has been dispatched. */
function isLoneBegin({ texts, messages, progress, runsUnknownSql }: RequestBuilder): boolean {
  return (
    texts.every(text => getSoleTransactionControl(text.parsed)?.kind === 'begin') &&
    !runsUnknownSql &&
    !progress.isQueued &&
    progress.sentMessageCount === 0 &&
    messages.at(-1)?.type === FrontendMessageType.execute
  );
}

/**
 * Returns the statement name if the text is a single `DEALLOCATE name`, and null otherwise. The name must be
 * translated, because the statement may have a different name on the backend.
 */
function getDeallocatedName({ parsed }: StatementCacheEntry): string | null {
  const effect = parsed.statements.length === 1 ? parsed.effects[0] : undefined;
  return effect?.kind === 'deallocate' ? effect.name : null;
}

/**
 * Returns the statement name if the text has one `DEALLOCATE name`, and otherwise only SAVEPOINT and RELEASE. psqlODBC
 * sends this in a transaction, so that an error would not abort it.
 */
function getNameDeallocatedAmongSavepoints({ parsed: { statements, effects } }: StatementCacheEntry): string | null {
  const [effect] = effects;
  if (effect?.kind !== 'deallocate') return null;
  const savepointCommands = statements.filter(
    statement => statement.kind === 'transaction' && ['savepoint', 'release'].includes(statement.control.kind),
  );
  return savepointCommands.length === statements.length - 1 ? effect.name : null;
}

const getNameDeallocatedByQuery = (sql: StatementCacheEntry): string | null =>
  getDeallocatedName(sql) ?? getNameDeallocatedAmongSavepoints(sql);

/**
 * Returns the prepared DEALLOCATE as it must run now. The text that a backend needs depends on whether the name belongs
 * to a protocol-level statement (`target`), and that may have changed since the Parse.
 */
function retargetDeallocate(
  statement: ClientPreparedStatement,
  target: ClientPreparedStatement | null,
): ClientPreparedStatement {
  if ((target === null) === (statement.deallocates === null)) return statement;
  const text = target === null ? statement.text : withDeallocateSql(statement.text);
  return { ...statement, text, backendStatement: null, deallocates: target };
}

function mayParameterTypesAddEffects(
  { text, classification }: ClientPreparedStatement,
  receiver: RequestReceiver,
): boolean {
  return listUserDefinedTypes(text.textAndParameterTypes, text.textBytes).some(oid =>
    receiver.mayParameterTypeAddEffects(oid, classification.parsed),
  );
}

/** Marks a request as running something whose text the router has not seen, and routes the request to the primary. */
function markRunsUnknownSql(request: RequestBuilder): void {
  request.runsUnknownSql = true;
  request.destination = 'primary';
}

function createMessage(
  type: number,
  chunk: Buffer,
  start: number,
  end: number,
  statement: ClientPreparedStatement | null,
  nameChange: StatementNameChange | null = null,
): ClientMessage {
  return { type, chunk, start, end, statement, targetsPortal: false, nameChange };
}
