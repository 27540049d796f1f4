// Builds requests from a client's messages: classifies their SQL, resolves the names of prepared statements and
// portals, and performs the steps that `decideProtocolStep` returns. Everything that a client sends passes here first.

import { routeReason } from '@understudy/core/routing';
import {
  type AnalyzedText,
  getSoleTransactionControl,
  isEndOfTransaction,
  type ParsedQuery,
  type SessionEffect,
  type SqlClassifier,
  type StatementCacheEntry,
  splitTransactionQuery,
} from '@understudy/sql';
import {
  FRAME_HEADER_BYTES,
  type FrameHandler,
  FrontendMessageType,
  frontend,
  MessageWriter,
  ProtocolError,
} from '@understudy/wire';
import { EMPTY_LIST } from '../backend/deque.ts';
import type { ClientPreparedStatement } from '../backend/prepared-statements.ts';
import type { QueryTextCache } from '../backend/query-text-cache.ts';
import type { CancelCause } from '../errors.ts';
import { messageTooLargeError, tooManyPreparedStatementsError } from '../errors.ts';
import { type RouterOptions } from '../options.ts';
import {
  addSqlTextToRequest,
  addTextTraits,
  appendMessage,
  type ClientMessage,
  type ClientRequest,
  createRequest,
  endRequest,
  MAX_IDLE_REQUEST_BYTES,
  markRunsUnknownSql,
  onlyPreparesStatements,
} from './client-request.ts';
import {
  applyDeallocations,
  getDeallocatedName,
  getNameDeallocatedByQuery,
  retargetDeallocate,
} from './deallocation.ts';
import { customSettingNamesDefinedBy } from './description/statements.ts';
import { LongTextScan, SCAN_STEP_BYTES } from './long-text-scan.ts';
import { REFUSED_MESSAGE_TYPE } from './prepare.ts';
import {
  decideProtocolStep,
  type MessageClass,
  type ProtocolFacts,
  type ProtocolState,
  type RequestOutcome,
  type SessionStanding,
} from './protocol-state.ts';
import { PortalNames, PreparedStatementNames } from './statement-names.ts';

const { readName, readDescribeOrCloseTarget } = frontend;

/** The size of the last field of an Execute. */
const ROW_LIMIT_BYTES = 4;
/** Maximum number of named prepared statements per client, and their total size. */
const MAX_STATEMENTS = 10_000;
const MAX_STATEMENT_BYTES = 256 * 1024 * 1024;
/** Maximum number of statement names with changes that the backend has not confirmed yet. */
const MAX_PENDING_NAMES = 1_000;
/** The most messages that one execution of a statement takes: Close, Parse, Describe, Bind, Describe, Execute. */
const MAX_MESSAGES_PER_EXECUTION = 6;

type ReaderLimits = Pick<RouterOptions, 'maxBatchBytes' | 'maxAnalyzedBytes'>;

/** The consumer of a client's requests, implemented by the session. */
export interface RequestReceiver {
  /** Called when a request is complete, and each time that a flushed one has grown. */
  onRequest(request: ClientRequest): void;
  /** Called with a message for the backend that awaits COPY data. */
  onCopy(message: ClientMessage): void;
  onTerminate(): void;
  /**
   * Returns true if all requests before `request` have completed. If `request` is null, checks all requests received so
   * far.
   */
  areEarlierRequestsDone(request: ClientRequest | null): boolean;
  /** `request` is the latest one that was passed to `onRequest`. */
  getOutcome(request: ClientRequest): RequestOutcome;
  /** Answers `ProtocolFacts.leavesReplica` for a statement. Null stands for a Query, or for an unknown text. */
  leavesReplica(sql: StatementCacheEntry | null): boolean;
  /** Called only when all earlier requests have completed. */
  getStanding(): SessionStanding;
  /**
   * Returns true if the classifier tokenizes this SQL text as the server does, given the client's encoding and
   * settings.
   */
  canScanSql(chunk: Buffer, start: number, end: number): boolean;
  usesUtf8(): boolean;
  /** Returns how many of the client's startup settings the effect resets. */
  countStartupResets(effect: SessionEffect): number;
  /** Returns false if a parameter of this user-defined type runs no code that the query's classification lacks. */
  mayParameterTypeAddEffects(typeOid: number, query: ParsedQuery): boolean;
  /** Called when deferred messages may have become processable for a reason other than a completed request. */
  resume(): void;
  nowMs(): number;
}

/** Like `REFUSED_MESSAGE_TYPE`, for a message that ends its request. */
const REFUSED_QUERY_TYPE = -2;

/** A message whose names are being resolved. */
type MessageDraft = { -readonly [K in keyof ClientMessage]: ClientMessage[K] };

/**
 * Builds requests from a client's messages, and tracks the client's statement and portal names. Names are resolved in
 * order of arrival, so a pipeline keeps its meaning even if its parts run on different servers. If a message uses a
 * name that an unfinished request defines or removes, that message and all later ones are deferred until the request
 * has completed.
 */
export class RequestReader implements FrameHandler, ProtocolFacts {
  readonly #receiver: RequestReceiver;
  readonly #classifier: SqlClassifier;
  readonly #textCache: QueryTextCache;
  readonly #limits: ReaderLimits;
  /** The scan of the text in the first deferred message. */
  #longText: Readonly<LongTextScan> | null = null;
  readonly #statementNames = new PreparedStatementNames();
  readonly #portals = new PortalNames();
  #state: ProtocolState = 'idle';
  /** The latest request, for as long as later messages depend on it. */
  #request: ClientRequest | null = null;
  /** The same request, until it is complete. */
  #openRequest: ClientRequest | null = null;
  /** The SQL of the message that is being decided. */
  #sql: StatementCacheEntry | null = null;
  readonly #deferredMessages: ClientMessage[] = [];
  /** Tells whether the first deferred message can be handled now. */
  #isUnblocked = (): boolean => true;
  #isInsideCopyData = false;
  /** While this is true, the caller must not read from the client; see {@link resume}. */
  hasDeferredMessages = false;

  constructor(receiver: RequestReceiver, classifier: SqlClassifier, textCache: QueryTextCache, limits: ReaderLimits) {
    this.#receiver = receiver;
    this.#classifier = classifier;
    this.#textCache = textCache;
    this.#limits = limits;
  }

  hasStatementWithPrefix(prefix: string): boolean {
    return this.#statementNames.hasNameWithPrefix(prefix);
  }

  /** The size of the client's prepared statements. */
  get statementBytes(): number {
    return this.#statementNames.totalBytes;
  }

  get isScanning(): boolean {
    return this.#longText !== null;
  }

  /** True if a scan delays the request that a server would be running now. */
  get isScanCancelable(): boolean {
    return this.isScanning && this.#receiver.areEarlierRequestsDone(this.#openRequest);
  }

  /** Stops the scan of a long text, if there is one, and fails its request. */
  cancelScan(cause: CancelCause): void {
    if (!this.#longText?.cancel(cause)) return;
    this.#openRequest?.progress.recordCancel(cause);
    this.#openRequest?.progress.recordPossiblyMissedCancel();
  }

  /** True if the deferred messages can be processed now. */
  get canResume(): boolean {
    return this.hasDeferredMessages && this.#isUnblocked();
  }

  /**
   * Drops the references to the requests that the receiver got, which must all have ended. Returns false, and does
   * nothing, if the client is in the middle of another.
   */
  forgetRequests(isInTransaction: boolean): boolean {
    if (this.hasDeferredMessages || (this.#state !== 'idle' && this.#state !== 'query-copy')) return false;
    if (this.#request?.hasNextPart) return false;
    this.#state = 'idle';
    this.#request = null;
    this.#statementNames.confirmPending(null);
    if (!isInTransaction) this.#portals.removeLarge(MAX_IDLE_REQUEST_BYTES);
    return true;
  }

  /**
   * Ends the open request as a part, all of whose messages have been sent. The client's further messages then form a
   * request of their own. Returns false, and does nothing, if the request is not flushed.
   */
  endFlushedPart(): boolean {
    if (this.#openRequest === null || (this.#state !== 'flushed' && this.#state !== 'skipping')) return false;
    if (this.#state === 'flushed') this.#state = 'after-part';
    const request = endRequest(appendMessage(this.#openRequest, END_OF_PART), 'part');
    request.progress.markSent(request.messages.length);
    this.#openRequest = null;
    return true;
  }

  /** Processes the deferred messages. Throws as {@link onFrame} does. */
  resume(): void {
    this.hasDeferredMessages = false;
    for (const { type, chunk, start, end } of this.#deferredMessages.splice(0)) this.onFrame(type, chunk, start, end);
  }

  onFrame(type: number, chunk: Buffer, start: number, end: number): void {
    const isSync = type === FrontendMessageType.sync && end - start === FRAME_HEADER_BYTES;
    const message = isSync
      ? SYNC
      : { type, chunk, start, end, statement: null, targetsPortal: false, nameChange: null };
    if (!this.hasDeferredMessages) this.#handle(message);
    if (this.hasDeferredMessages) this.#deferredMessages.push(message);
    else this.#longText = null;
  }

  #handle(message: MessageDraft): void {
    switch (message.type) {
      case FrontendMessageType.query:
        return this.#handleQuery(message);
      case FrontendMessageType.parse:
        return this.#handleParse(message);
      case FrontendMessageType.bind:
        return this.#handleBind(message);
      case FrontendMessageType.describe:
      case FrontendMessageType.close:
        return this.#handleDescribeOrClose(message);
      case FrontendMessageType.execute:
        return this.#handleExecute(message);
      case FrontendMessageType.sync:
        return this.#add(this.#advance(message, 'sync'), message);
      case FrontendMessageType.flush:
        return void this.#advance(message, 'flush');
      case FrontendMessageType.functionCall:
        return this.#addUnknownSql(this.#advance(message, 'query'), message);
      case FrontendMessageType.copyData:
        return void this.#advance(message, 'copy-data');
      case FrontendMessageType.copyDone:
      case FrontendMessageType.copyFail:
        return void this.#advance(message, 'copy-end');
      case FrontendMessageType.terminate:
        return this.#receiver.onTerminate();
      case REFUSED_QUERY_TYPE:
        return this.#refuse(message.chunk, 'query');
      case REFUSED_MESSAGE_TYPE:
        return this.#refuse(message.chunk, 'statement');
      default:
        throw new ProtocolError(`invalid frontend message type ${message.type}`);
    }
  }

  /** Handles a message by failing it with this ErrorResponse. `name` is the statement that it may have replaced. */
  #refuse(error: Buffer, messageClass: 'query' | 'statement', name = ''): void {
    const refusal = createMessage(REFUSED_MESSAGE_TYPE, error);
    const request = this.#advance(refusal, messageClass);
    if (request === null) return;
    if (name === '') this.#removeUnnamedStatement(request);
    if (messageClass === 'query') this.#addUnknownSql(appendMessage(request, refusal), SYNC);
    else this.#addUnknownSql(request, refusal);
  }

  /** Defers the message that is being handled, and all later ones, until `isUnblocked` returns true. */
  #defer(isUnblocked: () => boolean): void {
    this.hasDeferredMessages = true;
    this.#isUnblocked = isUnblocked;
  }

  #deferStep(messageClass: MessageClass): void {
    this.#defer(() => decideProtocolStep(this.#state, messageClass, this)[0] !== 'wait');
  }

  /** Adds a message to the request that {@link #advance} has returned, if any. */
  #add(request: ClientRequest | null, message: ClientMessage): void {
    if (request === null) return;
    appendMessage(request, message);
    if (this.#state === 'idle') this.#request = null;
    if (this.#state === 'idle' || this.#state === 'query-copy') this.#complete(request, 'last');
    else if (this.#state !== 'open') this.#receiver.onRequest(request);
  }

  #addUnknownSql(request: ClientRequest | null, message: ClientMessage): void {
    if (request !== null) markRunsUnknownSql(request);
    this.#add(request, message);
  }

  #complete(request: ClientRequest, as: 'part' | 'last'): void {
    this.#openRequest = null;
    this.#receiver.onRequest(endRequest(request, as));
  }

  /**
   * Performs the state machine's steps for a message. Returns the request that the message joins, or null. The caller
   * then records the message's effects on the request and the names, and adds it.
   */
  #advance(
    message: ClientMessage,
    messageClass: MessageClass,
    sql: StatementCacheEntry | null = null,
    parts: readonly string[] | null = null,
  ): ClientRequest | null {
    this.#sql = sql;
    for (;;) {
      const { 0: action, 1: next } = decideProtocolStep(this.#state, messageClass, this);
      this.#state = next;
      switch (action) {
        case 'add':
          return this.#openRequest ?? this.#beginRequest();
        case 'add-parts':
          this.#addQueryParts(parts!);
          return null;
        case 'forward':
          this.#receiver.onCopy(message);
          return null;
        case 'drop':
          return null;
        case 'wait':
          this.#deferStep(messageClass);
          return null;
        case 'end-part':
          this.#complete(appendMessage(this.#request!, END_OF_PART), 'part');
          break;
        case 'queue':
        case 'queue-for-primary': {
          const request = this.#request!;
          if (action !== 'queue')
            request.progress.recordAttempt({ kind: 'needs-primary', reason: routeReason('incomplete-request') });
          this.#receiver.onRequest(request);
          break;
        }
        default:
          action satisfies 'none';
      }
    }
  }

  // ---- The facts for the state machine

  isLoneBegin(): boolean {
    const { statements, texts, runsUnknownSql } = this.#request!;
    return (
      statements.length === 1 &&
      !runsUnknownSql &&
      texts.every(text => getSoleTransactionControl(text.parsed)?.kind === 'begin')
    );
  }

  onlyPrepares(): boolean {
    return onlyPreparesStatements(this.#request!);
  }

  executesNothing(): boolean {
    return this.#request!.statements.length === 0;
  }

  isFull(): boolean {
    const { bytes, messages } = this.#request!;
    return bytes >= this.#limits.maxBatchBytes && messages.length >= MAX_MESSAGES_PER_EXECUTION;
  }

  /** Nothing may follow the transaction's end. A Bind stays with its Execute, because a portal cannot move. */
  allowsSync(): boolean {
    const { statements, messages } = this.#request!;
    const lastType = messages.at(-1)?.type;
    const endIndex = statements.findIndex(isEndOfTransaction);
    if (endIndex < 0) return lastType !== FrontendMessageType.bind;
    return endIndex === statements.length - 1 && lastType === FrontendMessageType.execute;
  }

  leavesReplica(): boolean {
    return this.#receiver.leavesReplica(this.#sql);
  }

  outcome(): RequestOutcome {
    return this.#receiver.getOutcome(this.#request!);
  }

  standing(): SessionStanding {
    return this.#receiver.areEarlierRequestsDone(this.#openRequest) ? this.#receiver.getStanding() : 'pending';
  }

  // ---- The messages

  /** Refuses a message that is too large to be buffered. Returns false for a type that is never large. */
  skipOversizedFrame(type: number, bytes: number, limitBytes: number): boolean {
    const endsRequest = type === FrontendMessageType.query || type === FrontendMessageType.functionCall;
    if (!endsRequest && type !== FrontendMessageType.parse && type !== FrontendMessageType.bind) return false;
    const error = messageTooLargeError(bytes, limitBytes).toErrorResponse();
    this.onFrame(endsRequest ? REFUSED_QUERY_TYPE : REFUSED_MESSAGE_TYPE, error, 0, error.length);
    return true;
  }

  /**
   * Receives part of a CopyData message, and makes a whole message of it. The COPY may fail before the next part, and
   * its backend must not be left with half a message.
   */
  onFramePart(type: number, chunk: Buffer, start: number, end: number, last: boolean): void {
    const data = chunk.subarray(this.#isInsideCopyData ? start : start + FRAME_HEADER_BYTES, end);
    this.#isInsideCopyData = !last;
    const frame = new MessageWriter().raw(data).frame(type);
    this.onFrame(type, frame, 0, frame.length);
  }

  /** Defers the message while earlier requests are unfinished. Otherwise confirms their changes to statement names. */
  #mustWaitForEarlierRequests(): boolean {
    const areDone = (): boolean => this.#receiver.areEarlierRequestsDone(this.#openRequest);
    if (areDone()) this.#statementNames.confirmPending(this.#openRequest);
    else this.#defer(areDone);
    return this.hasDeferredMessages;
  }

  /** Returns true if an unfinished earlier request defines or removes the prepared statement with this name. */
  #mustWaitForName(name: string | null): boolean {
    return (
      name !== null && this.#statementNames.isPending(name, this.#openRequest) && this.#mustWaitForEarlierRequests()
    );
  }

  #deferUntil(event: Promise<void>): void {
    this.#defer(() => false);
    void event.then(() => {
      this.#isUnblocked = () => true;
      this.#receiver.resume();
    });
  }

  /** Analyzes a text that is long or cannot be scanned. Returns null for others, and if the message was deferred. */
  #analyzeIfUnusual(chunk: Buffer, start: number, end: number): AnalyzedText | null {
    if (!this.#receiver.canScanSql(chunk, start, end)) return this.#classifier.createUnknown('read-otherwise');
    if (end - start <= Math.min(SCAN_STEP_BYTES, this.#limits.maxAnalyzedBytes)) return null;
    if (this.#longText?.state.kind === 'scanned') return this.#longText.state.analyze();
    this.#scanLongText(chunk.subarray(start, end));
    return null;
  }

  #scanLongText(sql: Buffer): void {
    this.#longText = new LongTextScan(sql, {
      classifier: this.#classifier,
      maxAnalyzedBytes: this.#limits.maxAnalyzedBytes,
      countStartupResets: effect => this.#receiver.countStartupResets(effect),
    });
    this.#deferUntil(this.#longText.ended);
  }

  /** The classifier decodes names as UTF-8, and the router must know the name of a setting to read it back. */
  #misreadsSettingName({ effects }: ParsedQuery): boolean {
    return (
      !this.#receiver.usesUtf8() &&
      customSettingNamesDefinedBy(effects).some(name => Buffer.byteLength(name) > name.length)
    );
  }

  #handleQuery(message: MessageDraft): void {
    const { chunk, start, end } = message;
    if (chunk[end - 1] !== 0 || end - start <= FRAME_HEADER_BYTES)
      throw new ProtocolError('a Query message has no end');
    if (this.#longText?.state.kind === 'failed')
      return this.#refuse(this.#longText.state.error.toErrorResponse(), 'query');
    let analyzed = this.#analyzeIfUnusual(chunk, start + FRAME_HEADER_BYTES, end - 1);
    if (this.hasDeferredMessages) return;
    analyzed ??= this.#classifier.analyze(chunk, start + FRAME_HEADER_BYTES, end - 1);
    const { parsed } = analyzed.classification;
    if (parsed.effects.length > 0 && this.#misreadsSettingName(parsed))
      analyzed = this.#classifier.createUnknown('read-otherwise');
    const sql = analyzed.classification;
    if (this.#mustWaitForName(getNameDeallocatedByQuery(sql))) return;
    const request = mayCopyIn(sql)
      ? this.#advance(message, 'query-copy')
      : sql.parsed.statements.length < 2
        ? this.#advance(message, 'query')
        : this.#advanceByParts(message, sql.parsed);
    if (request !== null) this.#applyQuery(request, message, analyzed);
    this.#add(request, message);
  }

  #advanceByParts(message: ClientMessage, query: ParsedQuery): ClientRequest | null {
    const [first] = query.statements;
    const begins = first?.kind === 'transaction' && first.control.kind === 'begin';
    const text = message.chunk.toString('latin1', message.start + FRAME_HEADER_BYTES, message.end - 1);
    const parts = splitTransactionQuery(text, query, !begins, each => this.#classifier.classifyText(each).parsed);
    if (parts?.length === 2 && isEndOfTransaction(first!)) return this.#advance(message, 'end-and-begin', null, parts);
    const messageClass = parts === null ? 'query' : begins ? 'begin-and-query-parts' : 'query-parts';
    return this.#advance(message, messageClass, null, parts);
  }

  #addQueryParts(parts: readonly string[]): void {
    for (const [i, text] of parts.entries()) {
      const request = this.#beginRequest();
      const message = createMessage(FrontendMessageType.query, frontend.encodeQuery(text));
      this.#applyQuery(request, message, this.#classifier.analyze(Buffer.from(text)));
      this.#complete(appendMessage(request, message), i < parts.length - 1 ? 'part' : 'last');
    }
  }

  #applyQuery(request: ClientRequest, message: MessageDraft, { classification: sql, traits }: AnalyzedText): void {
    if (traits !== 0) addTextTraits(request, traits);
    message.statement = this.#findExistingStatement(getNameDeallocatedByQuery(sql));
    if (sql.parsed.effects.length > 0)
      message.nameChange = applyDeallocations(this.#statementNames, sql, message.statement, request);
    this.#removeUnnamedStatement(request);
    addSqlTextToRequest(request, sql, true);
  }

  #removeUnnamedStatement(request: ClientRequest): void {
    const names = this.#statementNames;
    // A pending Close may yet be skipped because of an error.
    if (names.get('') !== null || names.isPending('', request)) names.remove([''], request);
  }

  /** A statement whose Parse has failed does not exist. */
  #findExistingStatement(name: string | null): ClientPreparedStatement | null {
    const statement = name === null ? null : this.#statementNames.get(name);
    return statement?.state === 'refused' ? null : statement;
  }

  #handleParse(message: MessageDraft): void {
    const { chunk, start, end } = message;
    const name = readName(chunk, start + FRAME_HEADER_BYTES, end);
    const nameEnd = start + FRAME_HEADER_BYTES + name.length;
    const textEnd = Uint8Array.prototype.indexOf.call(chunk, 0, nameEnd + 1);
    if (textEnd < 0 || textEnd >= end) throw new ProtocolError('a Parse message has no end');
    if (this.#longText?.state.kind === 'failed')
      return this.#refuse(this.#longText.state.error.toErrorResponse(), 'statement', name);
    if (name !== '') {
      // Earlier requests may close statements. Waiting also slows down a client that reads no responses.
      const isAtLimit =
        this.#statementNames.pendingCount >= MAX_PENDING_NAMES || this.#exceedsStatementLimit(name, end - start);
      if (this.#mustWaitForName(name) || (isAtLimit && this.#mustWaitForEarlierRequests())) return;
      if (this.#exceedsStatementLimit(name, end - start)) {
        const error = tooManyPreparedStatementsError(MAX_STATEMENTS, MAX_STATEMENT_BYTES).toErrorResponse();
        return this.#refuse(error, 'statement', name);
      }
    }
    const analyzed = this.#analyzeIfUnusual(chunk, nameEnd + 1, textEnd);
    if (this.hasDeferredMessages) return;
    let text =
      analyzed === null
        ? this.#textCache.getOrCreate(chunk, nameEnd + 1, textEnd, end)
        : this.#textCache.createUncached(chunk, nameEnd + 1, textEnd, end, analyzed);
    const { parsed } = text.classification;
    if (parsed.effects.length > 0 && this.#misreadsSettingName(parsed))
      text = this.#textCache.createUncached(
        chunk,
        nameEnd + 1,
        textEnd,
        end,
        this.#classifier.createUnknown('read-otherwise'),
      );
    const deallocatedStatementName = getDeallocatedName(text.classification);
    if (deallocatedStatementName !== null && this.#mustWaitForName(deallocatedStatementName)) return;
    const request = this.#advance(message, 'statement', text.classification);
    if (request === null) return;
    const conflictsWith = name === '' ? null : this.#findExistingStatement(name);
    message.statement = {
      clientName: name,
      text,
      backendStatement: null,
      classification: text.classification,
      conflictsWith,
      deallocates: this.#findExistingStatement(deallocatedStatementName),
      state: 'pending',
      parsedFromCache: false,
      encoding: undefined,
      conversion: undefined,
      copies: undefined,
      description: undefined,
      runCount: 0,
    };
    if (conflictsWith === null) message.nameChange = this.#statementNames.define(name, message.statement, request);
    addSqlTextToRequest(request, text.classification, false);
    this.#add(request, message);
  }

  #exceedsStatementLimit(name: string, bytes: number): boolean {
    const { namedCount, namedBytes } = this.#statementNames;
    const isFull = namedCount >= MAX_STATEMENTS || namedBytes + bytes > MAX_STATEMENT_BYTES;
    return isFull && this.#statementNames.get(name) === null;
  }

  #handleBind(message: MessageDraft): void {
    const { chunk, start, end } = message;
    const portal = readName(chunk, start + FRAME_HEADER_BYTES, end);
    const name = readName(chunk, start + FRAME_HEADER_BYTES + portal.length + 1, end);
    if (this.#mustWaitForName(name)) return;
    let statement = this.#statementNames.get(name);
    const deallocatedName = statement && getDeallocatedName(statement.classification);
    if (statement !== null && deallocatedName !== null) {
      if (this.#mustWaitForName(deallocatedName)) return;
      statement = retargetDeallocate(statement, this.#findExistingStatement(deallocatedName));
    }
    const sql = this.#resolve(message, statement);
    // Bind runs the checks of a parameter's domain, which the text does not show if the client gave only its OID.
    let runsUnknownSql = false;
    for (const oid of statement?.text.userDefinedTypes ?? EMPTY_LIST)
      runsUnknownSql ||= this.#receiver.mayParameterTypeAddEffects(oid, sql!.parsed);
    const request = this.#advance(message, 'statement', runsUnknownSql ? null : sql);
    if (request === null) return;
    this.#portals.set(portal, statement);
    if (sql !== null) addSqlTextToRequest(request, sql, false);
    if (runsUnknownSql) markRunsUnknownSql(request);
    this.#add(request, message);
  }

  #handleDescribeOrClose(message: MessageDraft): void {
    const { kind, name } = readDescribeOrCloseTarget(message.chunk, message.start, message.end);
    const targetsPortal = (message.targetsPortal = kind === 'portal');
    if (!targetsPortal && this.#mustWaitForName(name)) return;
    const sql = this.#resolve(message, (targetsPortal ? this.#portals : this.#statementNames).get(name));
    const isClose = message.type === FrontendMessageType.close;
    const request = this.#advance(message, isClose || (targetsPortal && sql !== null) ? 'portal' : 'statement', sql);
    if (request === null) return;
    if (isClose && targetsPortal) this.#portals.set(name, null);
    else if (isClose && sql !== null) message.nameChange = this.#statementNames.remove([name], request);
    else if (sql !== null) addSqlTextToRequest(request, sql, false);
    this.#add(request, message);
  }

  #handleExecute(message: MessageDraft): void {
    const statement = this.#portals.get(
      readName(message.chunk, message.start + FRAME_HEADER_BYTES, message.end - ROW_LIMIT_BYTES),
    );
    const sql = this.#resolve(message, statement);
    if (!statement || sql === null) return this.#addUnknownSql(this.#advance(message, 'statement'), message);
    const messageClass = mayCopyIn(sql) ? 'execute-copy' : 'portal';
    const request = this.#advance(message, messageClass, sql);
    if (request === null) return;
    addSqlTextToRequest(request, sql, true);
    const deallocated = statement.deallocates && this.#findExistingStatement(statement.deallocates.clientName);
    if (sql.parsed.effects.length > 0)
      message.nameChange = applyDeallocations(this.#statementNames, sql, deallocated, request);
    this.#add(request, message);
  }

  /** Sets the statement that the message refers to. Returns its text, classified with the current catalog. */
  #resolve(message: MessageDraft, statement: ClientPreparedStatement | null = null): StatementCacheEntry | null {
    message.statement = statement;
    if (statement === null) return null;
    this.#classifier.reclassifyIfStale(statement.classification);
    return statement.classification;
  }

  #beginRequest(): ClientRequest {
    const latest = this.#request;
    if (this.#statementNames.pendingCount > 0 && this.#receiver.areEarlierRequestsDone(null))
      this.#statementNames.confirmPending(null);
    const state = latest?.hasNextPart ? ({ kind: 'after-part', previousPart: latest.progress } as const) : undefined;
    return (this.#request = this.#openRequest = createRequest('extended', this.#receiver.nowMs(), state));
  }
}

/** Returns false if the SQL cannot start COPY FROM STDIN. */
function mayCopyIn({ parsed, fingerprint }: StatementCacheEntry): boolean {
  for (const statement of parsed.statements) {
    // The fingerprint has every keyword, and no grammar starts a COPY without that one.
    if (statement.type === 'unparsable') return Buffer.from(fingerprint).includes('copy');
    if (statement.kind === 'unknown' || (statement.kind === 'copy' && statement.direction === 'in')) return true;
  }
  return false;
}

function createMessage(type: number, chunk: Buffer): MessageDraft {
  return { type, chunk, start: 0, end: chunk.length, statement: null, targetsPortal: false, nameChange: null };
}

/** All Sync messages are alike. */
const SYNC: ClientMessage = createMessage(FrontendMessageType.sync, frontend.SYNC);

/** The last message of a part. The backend gets a Sync in its place, and the client gets no response to it. */
const END_OF_PART: ClientMessage = createMessage(FrontendMessageType.flush, frontend.FLUSH);
