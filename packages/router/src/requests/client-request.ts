// Defines `ClientRequest`, the unit in which the router queues, routes and retries a client's work. `describeRequest`
// says what a request may do.

import {
  continuesAfterFailedTransaction,
  getTransactionEndCommand,
  mayChangeSearchPath,
  mayDependOnSearchPath,
  NO_HINTS,
  type QueryDestination,
  type RoutingHints,
  type SessionEffect,
  type SqlClassifier,
  type Statement,
  type StatementCacheEntry,
} from '@understudy/sql';
import { FRAME_HEADER_BYTES, FrontendMessageType, type TransactionStatus } from '@understudy/wire';
import { type MessageRange } from '../backend/connection.ts';
import { append, createList, EMPTY_LIST } from '../backend/deque.ts';
import { type ClientPreparedStatement, refuseParse } from '../backend/prepared-statements.ts';
import type { CachedQueryText } from '../backend/query-text-cache.ts';
import { type RequestDescription } from './description/request-description.ts';
import { createRequestProgress, type RequestProgress } from './request-progress.ts';
import { type RequestState } from './request-state.ts';
import { SettingNames } from './setting-names.ts';
import type { StatementNameChange } from './statement-names.ts';

/** One client message, as a range of the chunk in which it arrived. */
export interface ClientMessage extends MessageRange {
  /**
   * The statement that a Parse, Bind, Describe, Close or Execute refers to. Null if the client prepared no such
   * statement.
   */
  readonly statement: ClientPreparedStatement | null;
  /** True for a Describe or Close that names a portal, not a prepared statement. */
  readonly targetsPortal: boolean;
  /** The change that the message makes to the client's prepared statement names. Null if it changes none. */
  readonly nameChange: StatementNameChange | null;
}

/**
 * The messages that PostgreSQL treats as one implicit transaction: a simple Query, a function call, or
 * extended-protocol messages up to a Sync. A request runs on one server.
 *
 * An extended-protocol request is incomplete until its Sync arrives, but a client may ask for responses earlier with
 * Flush. The router may end a request before that; see protocol-state.ts.
 */
export type ClientRequest = Readonly<RequestContent>;

/** The messages that the client has sent, and their classification. Only the functions of this file change them. */
interface RequestContent {
  readonly progress: RequestProgress;
  /** Null if the request has changed since it was described. Use `describeRequest` to read it. */
  description: RequestDescription | null;
  /** The request was routed while the catalog cache was stale, so it may have any effect. */
  usedStaleCatalog: boolean;
  /** Follows from the first message. */
  kind: 'query' | 'extended' | 'function';
  messages: readonly ClientMessage[];
  /** The size of the request's messages in bytes, including COPY data. */
  bytes: number;
  /** The Sync has arrived, or this kind of request needs none. */
  complete: boolean;
  /**
   * The request is a part of what the client sent as one. The backend gets it as a complete
   * request, but the client gets a ReadyForQuery only after the last part.
   */
  hasNextPart: boolean;
  /**
   * The classified SQL texts that the request refers to, in order, whether it executes them or only prepares them. One
   * text may contain several statements. Consecutive messages with the same text add it once.
   */
  texts: readonly StatementCacheEntry[];
  /** The texts that the request executes, once for each execution. */
  executedTexts: readonly StatementCacheEntry[];
  /**
   * The classifier's `generation` (a counter of catalog changes) when the first text was classified. If the generation
   * has changed since, the request must be classified again.
   */
  classifierGeneration: number;
  /** The search path for which the texts were classified, or null for any path. */
  searchPath: string | null;
  /** The individual SQL statements in `executedTexts`. */
  statements: readonly Statement[];
  /** The effects that the executed statements have on the session. */
  effects: readonly SessionEffect[];
  /** The kind of server that the request needs. */
  destination: QueryDestination;
  /** The request executes a portal whose SQL text the router does not know, or is a fast-path function call. */
  runsUnknownSql: boolean;
  /** The `TextTrait`s of the request's simple Query. */
  queryTraits: number;
  /** The names in the first `messageCount` messages, and in those that were freed. Use `getSettingNames`. */
  settingNames: { readonly names: SettingNames; messageCount: number } | null;
  /** Arrival time on the monotonic clock. */
  readonly arrivedAtMs: number;
  /** The request cannot be replayed, because COPY data or part of a long batch was discarded after it was sent. */
  isTruncated: boolean;
}

export function createRequest(kind: ClientRequest['kind'], arrivedAtMs: number, state?: RequestState): ClientRequest {
  return {
    kind,
    messages: EMPTY_LIST,
    bytes: 0,
    complete: kind !== 'extended',
    hasNextPart: false,
    texts: EMPTY_LIST,
    executedTexts: EMPTY_LIST,
    classifierGeneration: -1,
    searchPath: null,
    statements: EMPTY_LIST,
    effects: EMPTY_LIST,
    destination: 'session',
    runsUnknownSql: false,
    queryTraits: 0,
    settingNames: null,
    arrivedAtMs,
    isTruncated: false,
    usedStaleCatalog: false,
    description: null,
    progress: createRequestProgress(state),
  };
}

/** Returns true if the request has only Parse and statement Describe messages, which bind it to no backend. */
export function onlyPreparesStatements({ messages }: ClientRequest): boolean {
  return messages.every(
    ({ type, targetsPortal }) =>
      type === FrontendMessageType.parse || (type === FrontendMessageType.describe && !targetsPortal),
  );
}

/** Marks the unsent messages of a failed request as skipped, and reverts their changes to statement names. */
export function skipUnsentMessages({ messages, progress: { sentMessageCount } }: ClientRequest): void {
  for (const { type, statement, nameChange } of messages.slice(sentMessageCount)) {
    if (type === FrontendMessageType.parse && statement?.state === 'pending') refuseParse(statement);
    nameChange?.reportOutcome(false, 0);
  }
}

const DESTINATION_RANK: Readonly<Record<QueryDestination, number>> = { session: 0, replica: 1, router: 2, primary: 3 };

/** Returns the more restrictive of two destinations (the kinds of server that statements need). */
export function stricterDestination(a: QueryDestination, b: QueryDestination): QueryDestination {
  return DESTINATION_RANK[a] >= DESTINATION_RANK[b] ? a : b;
}

/**
 * Adds a classified SQL text to the request, and updates the request's destination. `isExecuted` is false if the text
 * is only prepared. In a large batch, a text that was executed recently is not added again.
 */
export function addSqlTextToRequest(request: RequestContent, text: StatementCacheEntry, isExecuted: boolean): void {
  const parsed = text.parsed;
  request.description = null;
  if (request.executedTexts.length >= BATCH_THRESHOLD && wasRecentlyExecuted(request, text)) return;
  if (!request.runsUnknownSql && request.destination !== parsed.destination)
    request.destination =
      request.texts.length === 0 ? parsed.destination : mergeDestinations(request.destination, parsed.destination);
  if (request.texts.length === 0) request.classifierGeneration = text.catalogGeneration;
  if (request.texts.length === 0 || request.texts[request.texts.length - 1] !== text)
    request.texts = append(request.texts, text);
  if (isExecuted) addExecution(request, text);
}

/** A request with one execution shares the lists of the classification. The second execution copies them. */
function addExecution(request: RequestContent, text: StatementCacheEntry): void {
  const count = request.executedTexts.length;
  request.executedTexts =
    count === 0 && request.texts.length === 1 ? request.texts : append(request.executedTexts, text);
  request.statements = count === 0 ? text.parsed.statements : extend(request.statements, text.parsed.statements, count);
  request.effects = count === 0 ? text.parsed.effects : extend(request.effects, text.parsed.effects, count);
}

const extend = <T>(list: readonly T[], items: readonly T[], executionCount: number): readonly T[] =>
  items.reduce(append<T>, executionCount === 1 ? [...list] : list);

export function addTextTraits(request: RequestContent, traits: number): void {
  request.queryTraits |= traits;
}

/** Returns the names of settings that the request's messages so far pass to functions. Each message is read once. */
export function getSettingNames(request: RequestContent): SettingNames {
  const found = (request.settingNames ??= { names: new SettingNames(), messageCount: 0 });
  while (found.messageCount < request.messages.length)
    found.names.addMessage(request.messages[found.messageCount++]!, request.executedTexts.at(-1)?.parsed);
  return found.names;
}

/** Records the description of the request as it is now, and returns it. */
export const keepDescription = (request: RequestContent, description: RequestDescription): RequestDescription =>
  (request.description = description);

export function recordCatalogState(request: RequestContent, isStale: boolean): void {
  if (isStale !== request.usedStaleCatalog) request.description = null;
  request.usedStaleCatalog = isStale;
}

/**
 * A request with this many executions counts as a batch. A batch may insert millions of rows, so its repeated SQL texts
 * are not all recorded.
 */
export const BATCH_THRESHOLD = 64;

/**
 * Returns true if the request executed the same text recently, and nothing since then affected the session or the
 * transaction. Recording the text again would add no information.
 */
function wasRecentlyExecuted({ executedTexts }: RequestContent, text: StatementCacheEntry): boolean {
  for (let i = executedTexts.length - 1; i >= executedTexts.length - BATCH_THRESHOLD; i--) {
    const { effects, statements } = (executedTexts[i] as StatementCacheEntry).parsed;
    if (effects.length > 0 || statements.some(({ kind }) => kind !== 'read' && kind !== 'write')) return false;
    if (executedTexts[i] === text) return true;
  }
  return false;
}

/**
 * Frees the sent messages, except the first, of a batch that is too large to keep for replay. Call this only after the
 * client has seen part of the response, when a retry is impossible anyway. Returns the freed messages.
 */
export function freeSentMessagesOfOversizedBatch(request: RequestContent, maxBytes: number): readonly ClientMessage[] {
  if (request.bytes <= maxBytes) return [];
  const freed = request.messages.slice(1, request.progress.sentMessageCount);
  getSettingNames(request);
  request.settingNames!.messageCount -= freed.length;
  request.messages = request.messages.toSpliced(1, freed.length);
  request.isTruncated = true;
  request.progress.markSent(1);
  return freed;
}

/** A session need not free the bytes of finished requests up to this size. */
export const MAX_IDLE_REQUEST_BYTES: number = 16 * 1024;

/**
 * Returns a finished request in a form that is cheap to keep. It can be classified again, but not sent. A function call
 * stays whole, because only its message names the function.
 */
export function withoutLargeMessages(request: ClientRequest): ClientRequest {
  if (request.bytes <= MAX_IDLE_REQUEST_BYTES || request.kind === 'function') return request;
  const settingNames = { names: getSettingNames(request), messageCount: 0 };
  return { ...request, messages: EMPTY_LIST, isTruncated: true, settingNames };
}

/** Completes the request, as the `last` or only part of what the client sent, or as an earlier `part`. */
export function endRequest(request: RequestContent, as: 'part' | 'last'): ClientRequest {
  request.description = null;
  request.complete = true;
  request.hasNextPart = as === 'part';
  return request;
}

/** Marks a request as running something whose text the router has not seen, and routes the request to the primary. */
export function markRunsUnknownSql(request: RequestContent): void {
  request.description = null;
  request.runsUnknownSql = true;
  request.destination = 'primary';
}

/** Empties a request whose messages the router has answered, so that its remaining messages are routed afresh. */
export function clearRequest(request: ClientRequest): void {
  const queuedBytes = -request.progress.countQueuedBytes(0);
  Object.assign(request, createRequest(request.kind, request.arrivedAtMs));
  request.progress.countQueuedBytes(queuedBytes);
}

const KINDS_BY_FIRST_MESSAGE: Readonly<Record<number, ClientRequest['kind']>> = {
  [FrontendMessageType.query]: 'query',
  [FrontendMessageType.functionCall]: 'function',
};

/** Appends a message that the client has sent, and returns the request. */
export function appendMessage(request: RequestContent, message: ClientMessage): ClientRequest {
  request.description = null;
  if (request.messages.length > 0) (request.messages as ClientMessage[]).push(message);
  else {
    request.kind = KINDS_BY_FIRST_MESSAGE[message.type] ?? 'extended';
    request.messages = createList(message);
  }
  request.bytes += message.end - message.start;
  return request;
}

/** Makes the next {@link reclassifyRequest} classify the request again, because more is known about its texts. */
export function invalidateClassification(request: RequestContent): void {
  request.description = null;
  request.classifierGeneration = -1;
}

/** Records that a replica refused the request as a write. */
export function classifyAsWrite(request: RequestContent): void {
  request.destination = 'primary';
  invalidateClassification(request);
}

/** Classifies the request again if the catalog or the search path has changed since its SQL texts were classified. */
export function reclassifyRequest(
  request: RequestContent,
  classifier: SqlClassifier,
  searchPath: string | null = request.searchPath,
): void {
  const hasNewPath = searchPath !== request.searchPath && request.texts.some(mayDependOnSearchPath);
  request.searchPath = searchPath;
  const isOutdated = request.classifierGeneration !== classifier.generation || hasNewPath;
  if (isOutdated && request.texts.length > 0) classifyTextsAgain(request, classifier);
}

function classifyTextsAgain(request: RequestContent, classifier: SqlClassifier): void {
  const { texts, executedTexts, searchPath } = request;
  request.texts = request.executedTexts = request.statements = request.effects = EMPTY_LIST;
  const isPathUnknown =
    request.runsUnknownSql || texts.some(text => mayChangeSearchPath(classifier.forSearchPath(text, searchPath)));
  const path = isPathUnknown ? null : searchPath;
  for (const text of texts) addSqlTextToRequest(request, classifier.forSearchPath(text, path), false);
  for (const text of executedTexts) addExecution(request, classifier.forSearchPath(text, path));
}

function mergeDestinations(a: QueryDestination, b: QueryDestination): QueryDestination {
  // A request that combines a read with a session statement, such as SET, must run on the primary.
  if (a === 'session' || b === 'session')
    return a === 'replica' || b === 'replica' ? 'primary' : stricterDestination(a, b);
  return stricterDestination(a, b);
}

/** Returns true if the text drops all prepared statements of the session (DEALLOCATE ALL, DISCARD ALL). */
export function containsDeallocateAll(text: StatementCacheEntry): boolean {
  return text.parsed.effects.some(isDeallocateAllEffect);
}

export const isDeallocateAllEffect = (effect: SessionEffect): boolean =>
  (effect.kind === 'deallocate' && effect.name === null) || (effect.kind === 'discard' && effect.target === 'all');

/**
 * Returns the statements that the request parses, describes or executes, in order. A statement may appear several
 * times.
 */
export function referencedStatements({ texts }: ClientRequest): readonly Statement[] {
  return texts.flatMap(text => text.parsed.statements);
}

/** Returns true if the request can at most end a failed transaction, because the server rejects everything else. */
export const isConfinedToFailedTransaction = (request: ClientRequest, statusBefore: TransactionStatus): boolean =>
  statusBefore === 'E' && !continuesAfterFailedTransaction(referencedStatements(request));

/** Retains a message of a running COPY for replay, or marks the request as truncated if it is too large for that. */
export function retainCopyDataForReplay(request: RequestContent, message: ClientMessage, maxBytes: number): void {
  request.bytes += message.end - message.start;
  request.isTruncated ||= request.bytes > maxBytes;
  if (!request.isTruncated) request.messages = append(request.messages, message);
  request.progress.markSent(request.messages.length);
}

/**
 * Returns `commit` or `rollback` if the request consists of just that command, and null otherwise. Only such a request
 * can end a transaction whose backend connection was lost.
 */
export function getCommitOrRollback(request: ClientRequest): 'commit' | 'rollback' | null {
  return getTransactionEndCommand(request.statements);
}

/** Returns the routing hints in the request's first text. */
export const getHints = (request: ClientRequest): RoutingHints => request.texts[0]?.parsed.hints ?? NO_HINTS;

/**
 * Returns false if a message may fail because of a missing or duplicate statement name, or is a DEALLOCATE. Such a
 * message must go to a backend, which produces the right response.
 */
export function hasValidStatementNames({ messages }: ClientRequest): boolean {
  for (const { type, statement, targetsPortal } of messages) {
    const isInvalid = statement
      ? statement.state === 'refused' || statement.conflictsWith !== null || statement.deallocates !== null
      : type === FrontendMessageType.bind || (type === FrontendMessageType.describe && !targetsPortal);
    if (isInvalid) return false;
  }
  return true;
}

/** Returns the type bytes of the request's messages. `d` stands for the Describe of a portal. */
export const listMessageTypes = ({ messages }: Pick<ClientRequest, 'messages'>): string =>
  messages.map(({ type, targetsPortal }) => String.fromCharCode(type + (targetsPortal ? 32 : 0))).join('');

const NO_PARAMETER_TYPES: Buffer = Buffer.alloc(2);

/** Returns the last statement's text and parameter types, encoded as in a Parse message. */
export function getParseBody({
  kind,
  messages,
}: ClientRequest): Pick<CachedQueryText, 'textAndParameterTypes' | 'textBytes'> | null {
  if (kind === 'extended')
    return messages.findLast(({ type }) => type === FrontendMessageType.execute)?.statement?.text ?? null;
  const [message] = messages;
  if (message?.type !== FrontendMessageType.query) return null;
  const text = message.chunk.subarray(message.start + FRAME_HEADER_BYTES, message.end);
  return { textAndParameterTypes: Buffer.concat([text, NO_PARAMETER_TYPES]), textBytes: text.length };
}
