// Defines `ClientRequest`, the unit in which the router queues, routes and retries a client's work, and the predicates
// that describe what a request may do.

import {
  continuesAfterFailedTransaction,
  findSetupServer,
  getSoleTransactionControl,
  getTransactionEndCommand,
  isQueryReplayable,
  isStatelessDdl,
  mayChangeSearchPath,
  mayDependOnSearchPath,
  NO_HINTS,
  predictStatusAfterStatements,
  type QueryDestination,
  type RoutingHints,
  type SessionEffect,
  type SetupServer,
  type SideEffectLevel,
  type SqlClassifier,
  type Statement,
  type StatementCacheEntry,
  statementsMayCommitWrite,
  statementsMayWrite,
} from '@understudy/core/sql';
import { FrontendMessageType, type TransactionStatus } from '@understudy/wire';
import { type ClientPreparedStatement, refuseParse } from '../backend/prepared-statements.ts';
import { isLargeObjectCall } from './large-objects.ts';
import { createRequestProgress, type RequestProgress } from './request-progress.ts';
import { type RequestState } from './request-state.ts';
import type { StatementNameChange } from './statement-names.ts';

/** One client message, as a range of the chunk in which it arrived. */
export interface ClientMessage {
  readonly type: number;
  readonly chunk: Buffer;
  readonly start: number;
  readonly end: number;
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
export interface ClientRequest extends Immutable<RequestContent> {
  readonly progress: RequestProgress;
}

/** Only the functions of this file can change a request's content. */
const edit = (request: ClientRequest): RequestContent => request as Immutable<RequestContent> as RequestContent;

type Immutable<T> = { readonly [K in keyof T]: T[K] extends (infer E)[] ? readonly E[] : T[K] };

/** The messages that the client has sent, and their classification. */
interface RequestContent {
  /** Follows from the first message. */
  kind: 'query' | 'extended' | 'function';
  readonly messages: ClientMessage[];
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
  readonly texts: StatementCacheEntry[];
  /** The texts that the request executes, once for each execution. */
  readonly executedTexts: StatementCacheEntry[];
  /**
   * The classifier's `generation` (a counter of catalog changes) when the first text was classified. If the generation
   * has changed since, the request must be classified again.
   */
  classifierGeneration: number;
  /** The search path for which the texts were classified, or null for any path. */
  searchPath: string | null;
  /** The individual SQL statements in `executedTexts`. */
  readonly statements: Statement[];
  /** The effects that the executed statements have on the session. */
  readonly effects: SessionEffect[];
  /** The kind of server that the request needs. */
  destination: QueryDestination;
  /** The request executes a portal whose SQL text the router does not know, or is a fast-path function call. */
  runsUnknownSql: boolean;
  /** Arrival time on the monotonic clock. */
  readonly arrivedAtMs: number;
  /** The request cannot be replayed, because COPY data or part of a long batch was discarded after it was sent. */
  isTruncated: boolean;
}

export function createRequest(kind: ClientRequest['kind'], arrivedAtMs: number, state?: RequestState): ClientRequest {
  return {
    kind,
    messages: [],
    bytes: 0,
    complete: kind !== 'extended',
    hasNextPart: false,
    texts: [],
    executedTexts: [],
    classifierGeneration: -1,
    searchPath: null,
    statements: [],
    effects: [],
    destination: 'session',
    runsUnknownSql: false,
    arrivedAtMs,
    isTruncated: false,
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
export function addSqlTextToRequest(
  clientRequest: ClientRequest,
  text: StatementCacheEntry,
  isExecuted: boolean,
): void {
  const request = edit(clientRequest);
  const parsed = text.parsed;
  if (request.executedTexts.length >= BATCH_THRESHOLD && wasRecentlyExecuted(request, text)) return;
  if (!request.runsUnknownSql)
    request.destination =
      request.texts.length === 0 ? parsed.destination : mergeDestinations(request.destination, parsed.destination);
  if (request.texts.length === 0) request.classifierGeneration = text.catalogGeneration;
  if (request.texts.length === 0 || request.texts[request.texts.length - 1] !== text) request.texts.push(text);
  if (isExecuted) addExecution(request, text);
}

function addExecution(request: RequestContent, text: StatementCacheEntry): void {
  request.executedTexts.push(text);
  for (const statement of text.parsed.statements) request.statements.push(statement);
  for (const effect of text.parsed.effects) request.effects.push(effect);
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
export function freeSentMessagesOfOversizedBatch(request: ClientRequest): readonly ClientMessage[] {
  if (request.bytes <= MAX_RETAINED_BYTES) return [];
  const freed = edit(request).messages.splice(1, request.progress.sentMessageCount - 1);
  edit(request).isTruncated = true;
  request.progress.markSent(1);
  return freed;
}

/** Completes the request, as the `last` or only part of what the client sent, or as an earlier `part`. */
export function endRequest(request: ClientRequest, as: 'part' | 'last'): ClientRequest {
  edit(request).complete = true;
  edit(request).hasNextPart = as === 'part';
  return request;
}

/** Marks a request as running something whose text the router has not seen, and routes the request to the primary. */
export function markRunsUnknownSql(request: ClientRequest): void {
  edit(request).runsUnknownSql = true;
  edit(request).destination = 'primary';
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
export function appendMessage(request: ClientRequest, message: ClientMessage): ClientRequest {
  if (request.messages.length === 0) edit(request).kind = KINDS_BY_FIRST_MESSAGE[message.type] ?? 'extended';
  edit(request).messages.push(message);
  edit(request).bytes += message.end - message.start;
  return request;
}

/** Makes the next {@link reclassifyRequest} classify the request again, because more is known about its texts. */
export function invalidateClassification(request: ClientRequest): void {
  edit(request).classifierGeneration = -1;
}

/** Records that a replica refused the request as a write. */
export function classifyAsWrite(request: ClientRequest): void {
  edit(request).destination = 'primary';
  invalidateClassification(request);
}

/** Classifies the request again if the catalog or the search path has changed since its SQL texts were classified. */
export function reclassifyRequest(
  clientRequest: ClientRequest,
  classifier: SqlClassifier,
  searchPath: string | null = clientRequest.searchPath,
): void {
  const request = edit(clientRequest);
  const hasNewPath = searchPath !== request.searchPath && request.texts.some(mayDependOnSearchPath);
  request.searchPath = searchPath;
  if ((request.classifierGeneration === classifier.generation && !hasNewPath) || request.texts.length === 0) return;
  const [texts, executedTexts] = [request.texts.splice(0), request.executedTexts.splice(0)];
  request.statements.length = 0;
  request.effects.length = 0;
  const isInDoubt =
    request.runsUnknownSql || texts.some(text => mayChangeSearchPath(classifier.forSearchPath(text, searchPath)));
  const path = isInDoubt ? null : searchPath;
  for (const text of texts) addSqlTextToRequest(clientRequest, classifier.forSearchPath(text, path), false);
  for (const text of executedTexts) addExecution(request, classifier.forSearchPath(text, path));
}

function mergeDestinations(a: QueryDestination, b: QueryDestination): QueryDestination {
  if (a === b) return a;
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
 * Returns true if the request may write although it is not classified as a write: it ran with a stale catalog, uses
 * cursors, or counts as a read only because of a routing hint. Later reads must treat such a request as a write and
 * wait for it.
 */
export function mayWriteDespiteClassification(request: ClientRequest): boolean {
  if (request.progress.usedStaleCatalog) return true;
  return request.texts.some(
    text =>
      text.parsed.reason.code === 'hint-replica' ||
      text.parsed.effects.some(effect => effect.kind === 'fetch-cursor' || effect.kind === 'declare-cursor'),
  );
}

/**
 * Returns true if the request's SQL contains only read statements. The request may still write through the functions
 * and views that it uses.
 */
export function isSyntacticallyRead({ complete, texts }: ClientRequest): boolean {
  const isRead = ({ kind, reason }: Statement): boolean =>
    kind === 'read' || (kind === 'copy' && reason.code !== 'copy-in');
  return (
    complete &&
    texts.length > 0 &&
    texts.every(text => text.parsed.statements.length > 0 && text.parsed.statements.every(isRead))
  );
}

/**
 * Returns the names of the functions and relations that the request uses and that the catalog cache has not resolved
 * yet.
 */
export function getUnresolvedCatalogNames(request: ClientRequest): readonly string[] {
  if (request.texts.every(({ parsed }) => parsed.unknownRelations.length === 0 && parsed.unknownFunctions.length === 0))
    return NO_NAMES;
  return request.texts.flatMap(({ parsed }) => [
    ...parsed.unknownRelations,
    ...parsed.unknownFunctions.map(({ schema, name }) => `${schema ?? ''}.${name}()`),
  ]);
}

const NO_NAMES: readonly string[] = [];

/**
 * Returns true if the statement is a DO block or a CALL, or if the catalog shows that it reaches user code through a
 * function or relation (its classification `reason.code` then ends in `-leads`). Apart from triggers, only such
 * statements can have arbitrary effects.
 */
export function runsUserCode({ reason }: Statement): boolean {
  return reason.code === 'do-block' || reason.code === 'call' || reason.code.endsWith('-leads');
}

/**
 * Returns the effects that the request may have on session state through functions and other code that is not visible
 * in its SQL. The result is `unknown` for permanent state too.
 */
export function getSideEffectsOfCalledCode(request: ClientRequest): SideEffectLevel {
  if (isLargeObjectCall(request.messages)) return 'nothing';
  if (request.texts.some(({ parsed }) => parsed.sideEffects === 'unknown' || parsed.sideEffects === 'permanent'))
    return 'unknown';
  const runsUnseenCode = request.kind === 'function' || request.runsUnknownSql || request.progress.usedStaleCatalog;
  return runsUnseenCode || request.texts.some(text => text.parsed.sideEffects === 'state') ? 'state' : 'nothing';
}

/**
 * Returns true if the request may change data. Returns false only if all its statements are known to be reads, session
 * commands or transaction control.
 */
export function mayWrite(request: ClientRequest): boolean {
  return request.kind === 'function' || request.runsUnknownSql || statementsMayWrite(request);
}

const SET_OR_RESET_EFFECTS: ReadonlySet<SessionEffect['kind']> = new Set(['set', 'reset', 'reset-all']);

/** Returns true if the request consists only of SET, RESET, SHOW and empty texts. */
export function isOnlySetOrShow({ complete, texts }: ClientRequest): boolean {
  const isSetOrShow = (statement: Statement): boolean =>
    statement.kind === 'session'
      ? SET_OR_RESET_EFFECTS.has(statement.effect.kind)
      : statement.kind === 'utility' && statement.reason.code === 'show';
  return complete && texts.length > 0 && texts.every(text => text.parsed.statements.every(isSetOrShow));
}

/** Returns true if the request consists only of transaction control and of DDL that involves no stateful code. */
export function isOnlyStatelessDdlOrControl({ complete, runsUnknownSql, texts }: ClientRequest): boolean {
  const matches = (statement: Statement): boolean => statement.kind === 'transaction' || isStatelessDdl(statement);
  return complete && !runsUnknownSql && texts.length > 0 && texts.every(text => text.parsed.statements.every(matches));
}

/** Returns the replicas that can run the request, or null unless it only sets up or cleans a session. */
export function findSessionSetupServer({ complete, runsUnknownSql, texts }: ClientRequest): SetupServer | null {
  return complete && !runsUnknownSql ? findSetupServer(texts.map(({ parsed }) => parsed)) : null;
}

/**
 * Returns true if the request may commit a write. If the connection is lost after such a request was sent, the outcome
 * is in doubt. `wroteBefore` is true if the open transaction may already have written.
 */
export function mayCommit(request: ClientRequest, statusBefore: TransactionStatus, wroteBefore: boolean): boolean {
  // A routing hint makes a statement count as a read, but the statement can still write if it runs on the primary.
  const hasReplicaHint = request.texts.some(text => text.parsed.reason.code === 'hint-replica');
  if (
    statementsMayCommitWrite(
      hasReplicaHint ? { statements: request.statements, destination: 'primary' } : request,
      statusBefore,
      wroteBefore,
    )
  )
    return true;
  return (
    (request.kind === 'function' || request.runsUnknownSql) && predictTransactionStatus(request, statusBefore) === 'I'
  );
}

/**
 * Returns true if the request may commit part of its work and fail later. Outside a transaction, DO blocks, procedures
 * and CONCURRENTLY commands can do that.
 */
export function mayCommitInternally({ statements }: ClientRequest): boolean {
  return statements.some(
    ({ kind, reason: { code, detail } }) =>
      code === 'do-block' || code === 'call' || kind === 'unknown' || (code === 'ddl' && detail === 'concurrently'),
  );
}

/** Returns the transaction status after the request, if nothing in it fails. */
export function predictTransactionStatus(request: ClientRequest, statusBefore: TransactionStatus): TransactionStatus {
  return predictStatusAfterStatements(request.statements, statusBefore);
}

/**
 * Returns true if the request only fetches from existing portals. Such a request takes no new snapshot, because each
 * portal took its own when it was bound.
 */
export function onlyFetchesFromPortals({ kind, messages }: ClientRequest): boolean {
  return (
    kind === 'extended' &&
    messages.every(({ type, targetsPortal }) => targetsPortal || MESSAGES_WITHOUT_STATEMENT.has(type))
  );
}

const MESSAGES_WITHOUT_STATEMENT: ReadonlySet<number> = new Set([
  FrontendMessageType.execute,
  FrontendMessageType.close,
  FrontendMessageType.sync,
  FrontendMessageType.flush,
]);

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

/** Returns true if the request can be run again after its effects were rolled back. */
export function isReplayable(request: ClientRequest): boolean {
  if (isLargeObjectCall(request.messages)) return true;
  return (
    request.kind !== 'function' &&
    !request.runsUnknownSql &&
    !request.isTruncated &&
    request.texts.every(text => isQueryReplayable(text.parsed))
  );
}

/** Returns true if the request may have effects that a rollback does not undo. */
export function mayHaveExternalEffects(request: ClientRequest): boolean {
  return mayWrite(request) && !isReplayable(request);
}

/**
 * Returns true if the request starts with BEGIN, sets transaction modes or imports a snapshot. PostgreSQL rejects new
 * modes and snapshot imports once the transaction has taken a snapshot, and even a DISCARD or a Parse takes one.
 */
export const mustRunBeforeFirstSnapshot = ({ effects, statements: [first] }: ClientRequest): boolean =>
  (first?.kind === 'transaction' && first.control.kind === 'begin') ||
  effects.some(({ kind }) => kind === 'import-snapshot' || kind === 'set-transaction');

/** Returns true if the request starts with BEGIN and leaves a transaction open. */
export function opensTransaction(request: ClientRequest): boolean {
  const [first] = request.statements;
  return (
    first?.kind === 'transaction' && first.control.kind === 'begin' && predictTransactionStatus(request, 'I') !== 'I'
  );
}

/** Returns true for COMMIT, with or without AND CHAIN. */
export function isCommit(statement: Statement): boolean {
  return statement.kind === 'transaction' && statement.control.kind === 'commit';
}

/** Returns true if the request is complete and consists of just a COMMIT without AND CHAIN. */
export function isPlainCommit(request: ClientRequest): boolean {
  const control = getSoleTransactionControl(request);
  return request.complete && !request.runsUnknownSql && control?.kind === 'commit' && !control.chain;
}

/** Retains a message of a running COPY for replay, or marks the request as truncated if it is too large for that. */
export function retainCopyDataForReplay(request: ClientRequest, message: ClientMessage): void {
  appendMessage(request, message);
  edit(request).isTruncated ||= request.bytes > MAX_RETAINED_BYTES;
  if (request.isTruncated) edit(request).messages.pop();
  request.progress.markSent(request.messages.length);
}

const MAX_RETAINED_BYTES = 1024 * 1024;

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
 * Returns false if the message may fail because of a missing or duplicate statement name, or if it is a DEALLOCATE.
 * Such a message must go to a backend, which produces the right response.
 */
export function hasValidStatementName({ type, statement, targetsPortal }: ClientMessage): boolean {
  if (statement === null)
    return type !== FrontendMessageType.bind && (type !== FrontendMessageType.describe || targetsPortal);
  return statement.state !== 'refused' && statement.conflictsWith === null && statement.deallocates === null;
}

/** Returns the type bytes of the request's messages. `d` stands for the Describe of a portal. */
export const listMessageTypes = ({ messages }: Pick<ClientRequest, 'messages'>): string =>
  messages.map(({ type, targetsPortal }) => String.fromCharCode(type + (targetsPortal ? 32 : 0))).join('');
