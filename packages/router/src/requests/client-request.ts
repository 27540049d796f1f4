// Defines `ClientRequest`, the unit in which the router queues, routes and retries a client's work, and the predicates
// that describe what a request may do.

import type { ReadBarrier } from '@understudy/core/routing';
import {
  type CachedStatement,
  getTransactionEndCommand,
  type QueryDestination,
  isQueryReplayable as repeats,
  type SessionEffect,
  type SideEffectLevel,
  type SqlClassifier,
  type Statement,
  statementsMayCommitWrite,
  statementsMayWrite,
  transactionStateAfter,
} from '@understudy/core/sql';
import { FrontendMessageType, frontend, type TransactionStatus } from '@understudy/wire';
import type { ClientPreparedStatement } from '../backend/prepared-statements.ts';
import type { ServerAddress } from '../backend/socket.ts';
import type { LostCommit } from './pending-commit.ts';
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
  /** The Describe or Close names a portal, not a statement. */
  readonly targetsPortal: boolean;
  /** The change that the message makes to the client's prepared statement names. Null if it changes none. */
  readonly nameChange: StatementNameChange | null;
}

/**
 * The messages that PostgreSQL treats as one implicit transaction: a simple Query, a function call, or
 * extended-protocol messages up to a Sync. A request runs on one server.
 *
 * A request is incomplete until its Sync arrives, but a client may ask for responses earlier with Flush. If it has only
 * prepared statements by then, or is in a replica transaction, the part up to the Flush becomes a request of its own.
 */
export interface ClientRequest {
  readonly kind: 'query' | 'extended' | 'function';
  readonly messages: ClientMessage[];
  bytes: number;
  /** The Sync has arrived, or this kind of request needs none. */
  complete: boolean;
  /**
   * The request was split off at a Flush. The router ends it with a Sync on the backend, but sends the client no
   * ReadyForQuery, because the client's own Sync is still to come.
   */
  endsInFlush: boolean;
  /** The preceding part, split off at a Flush, while its outcome is still pending. */
  previousPart: ClientRequest | null;
  /** Number of messages already sent to a backend. */
  sentMessageCount: number;
  /**
   * The classified SQL texts that the request parses or executes, in order. One text may contain several statements.
   */
  readonly texts: CachedStatement[];
  /** The texts that the request executes. */
  readonly executedTexts: CachedStatement[];
  /**
   * The classifier's generation when the first text was classified. If the generation has changed since, the request
   * must be classified again.
   */
  classifierGeneration: number;
  /** The statements that the request executes. */
  readonly statements: Statement[];
  /** The effects that the executed statements have on the session. */
  readonly effects: SessionEffect[];
  /** The kind of server that the request needs. */
  destination: QueryDestination;
  /** The request executes a portal or function call whose text the router does not know. */
  runsUnknownSql: boolean;
  /** Why the request must go to the primary from now on. Null if a replica is still allowed. */
  primaryReason: string | null;
  /** Arrival time on the monotonic clock. The limit on waiting for a primary (`holdTimeoutMs`) counts from here. */
  readonly arrivedAtMs: number;
  /** The request has failed, and its remaining messages are skipped up to the Sync. */
  skipped: boolean;
  /**
   * The read barrier, which defines the commits that a read must see. Null until the request is first routed as a read.
   */
  barrier: ReadBarrier | null;
  /** For a request sent in parts: the number of messages that it had when `barrier` was last taken. */
  barrierMessageCount: number;
  /** When the request began to wait for a fresh replica, on the monotonic clock. 0 before that. */
  replicaWaitStartMs: number;
  /** When the request began to wait for a primary. 0 if it is not waiting. */
  primaryWaitStartMs: number;
  /** Bytes of this request that count toward the size of the session's queue. */
  queuedBytes: number;
  /** How often the request was sent to a server. Repeated losses from the same server failure count once. */
  attempts: number;
  /** Number of failed attempts to get a connection for the request. */
  connectFailures: number;
  /** The server with which the request was last lost, and when that failure began (monotonic clock). */
  lastConnectionLoss: { readonly member: string; readonly atMs: number } | null;
  /** The request must not be multiplexed again. */
  needsDedicatedConnection: boolean;
  /**
   * Set if the connection closed without an error while the request was running, so that the request may have crashed
   * the server. `primaryTerm` is null for a replica.
   */
  crashSuspicion: { readonly server: ServerAddress; readonly atMs: number; readonly primaryTerm: number | null } | null;
  /** The request's commit was lost with its server. Its status must be resolved before anything else. */
  lostCommit: LostCommit | null;
  /**
   * The request looks like a read, and was lost with a primary before the catalog confirmed that it writes nothing.
   * That must be checked before a retry.
   */
  isUnverifiedRead: boolean;
  /** The request begins a transaction and was lost with a primary. It must be checked for replayability first. */
  isLostBegin: boolean;
  /** Returns the internal commands to run right after one of the request's statements. Null if there are none. */
  injectedCommands: ((statement: Statement) => readonly string[]) | null;
  /** The request was sent inside a transaction, where a failed statement cannot be retried. */
  inTransaction: boolean;
  /**
   * The meaning of the texts may have just changed. The backend must parse them even if it already has them prepared.
   */
  mustReparse: boolean;
  /**
   * On the backend that received the request, one of its statements has other result columns than were described to the
   * client.
   */
  resultTypeChanged: boolean;
  /**
   * The first prepared statement that can no longer run as described to the client, with its error. Determined just
   * before the request is sent.
   */
  invalidStatement: {
    readonly statement: ClientPreparedStatement;
    readonly error: Buffer;
    readonly connection: object;
  } | null;
  /**
   * The request ran while the catalog cache was stale, so its classification is unreliable and it may have had any
   * effect.
   */
  usedStaleCatalog: boolean;
  /** The request has already waited once for the catalog, and does not wait again. */
  hasWaitedForCatalog: boolean;
  /** COPY data or part of a long batch was sent and not retained, so the request cannot be replayed. */
  isTruncated: boolean;
  /**
   * The request is DDL, and has already waited until the router took locks on the primary on behalf of the reads
   * running on replicas.
   */
  hasWaitedForReplicaReads: boolean;
}

export function createRequest(kind: ClientRequest['kind'], arrivedAtMs: number): ClientRequest {
  return {
    kind,
    messages: [],
    bytes: 0,
    complete: kind !== 'extended',
    endsInFlush: false,
    previousPart: null,
    sentMessageCount: 0,
    texts: [],
    executedTexts: [],
    classifierGeneration: -1,
    statements: [],
    effects: [],
    destination: 'session',
    runsUnknownSql: false,
    primaryReason: null,
    arrivedAtMs,
    skipped: false,
    barrier: null,
    barrierMessageCount: 0,
    replicaWaitStartMs: 0,
    primaryWaitStartMs: 0,
    queuedBytes: 0,
    attempts: 0,
    connectFailures: 0,
    lastConnectionLoss: null,
    needsDedicatedConnection: false,
    crashSuspicion: null,
    lostCommit: null,
    isUnverifiedRead: false,
    isLostBegin: false,
    injectedCommands: null,
    inTransaction: false,
    mustReparse: false,
    resultTypeChanged: false,
    invalidStatement: null,
    usedStaleCatalog: false,
    hasWaitedForCatalog: false,
    isTruncated: false,
    hasWaitedForReplicaReads: false,
  };
}

/**
 * Returns true if the request has only prepared and described statements so far. Statements can be prepared again on
 * any backend, so the messages that execute them may go to another server.
 */
export function onlyPreparesStatements({ messages, sentMessageCount }: ClientRequest): boolean {
  return (
    sentMessageCount === 0 &&
    messages.every(
      ({ type, targetsPortal }) =>
        type === FrontendMessageType.parse || (type === FrontendMessageType.describe && !targetsPortal),
    )
  );
}

/**
 * When a server fails, each of its connections is lost separately, so a retry may hit another dead connection. Losses
 * on the same server within this time count as one failure.
 */
const SAME_FAILURE_WINDOW_MS = 1000;

/**
 * Records that the request's connection was lost. The number of attempts is limited, because a request during which one
 * server after another fails may be causing the failures. A repeated loss from the same server failure does not count
 * as an attempt.
 */
export function recordConnectionLoss(request: ClientRequest, member: string, nowMs: number): void {
  const { lastConnectionLoss } = request;
  if (lastConnectionLoss?.member === member && nowMs - lastConnectionLoss.atMs < SAME_FAILURE_WINDOW_MS)
    request.attempts -= 1;
  else request.lastConnectionLoss = { member, atMs: nowMs };
}

/** Marks the unsent messages of a failed request as skipped, and reverts their changes to statement names. */
export function skipUnsentMessages({ messages, sentMessageCount }: ClientRequest): void {
  for (const { type, statement, nameChange } of messages.slice(sentMessageCount)) {
    if (type === FrontendMessageType.parse && statement?.state === 'pending') statement.state = 'refused';
    nameChange?.reportOutcome(false, 0);
  }
}

const DESTINATION_RANK: Readonly<Record<QueryDestination, number>> = { session: 0, replica: 1, router: 2, primary: 3 };

/** Returns the more restrictive of two destinations (the kinds of server that statements need). */
export function stricterDestination(a: QueryDestination, b: QueryDestination): QueryDestination {
  return DESTINATION_RANK[a] >= DESTINATION_RANK[b] ? a : b;
}

/** Adds a text to the request. `isExecuted` is false if the text is only prepared. */
export function addStatementText(request: ClientRequest, text: CachedStatement, isExecuted: boolean): void {
  const parsed = text.parsed;
  if (request.executedTexts.length >= BATCH_THRESHOLD && isRepetition(request, text)) return;
  if (!request.runsUnknownSql)
    request.destination =
      request.texts.length === 0 ? parsed.destination : mergeDestinations(request.destination, parsed.destination);
  if (request.texts.length === 0) request.classifierGeneration = text.factsGeneration;
  request.texts.push(text);
  if (!isExecuted) return;
  request.executedTexts.push(text);
  for (const statement of parsed.statements) request.statements.push(statement);
  for (const effect of parsed.effects) request.effects.push(effect);
}

/** A request with this many executions counts as a batch, which may have millions of rows. */
const BATCH_THRESHOLD = 64;

/**
 * Returns true if the text was executed recently, and nothing since then affected the session or the transaction.
 * Recording it again would add no information.
 */
function isRepetition({ executedTexts }: ClientRequest, text: CachedStatement): boolean {
  for (let i = executedTexts.length - 1; i >= executedTexts.length - BATCH_THRESHOLD; i--) {
    const { effects, statements } = (executedTexts[i] as CachedStatement).parsed;
    if (effects.length > 0 || statements.some(({ kind }) => kind !== 'read' && kind !== 'write')) return false;
    if (executedTexts[i] === text) return true;
  }
  return false;
}

/**
 * Frees the sent messages, except the first, of a batch that is too long to replay. Call this only after the client has
 * seen part of the response, when a retry is impossible anyway.
 */
export function dropSentMessages(request: ClientRequest): void {
  if (request.bytes <= MAX_RETAINED_BYTES) return;
  request.messages.splice(1, request.sentMessageCount - 1);
  request.sentMessageCount = 1;
  request.isTruncated = true;
}

/** Classifies the request again if the catalog has changed since it arrived or since its statements were prepared. */
export function reclassifyRequest(request: ClientRequest, classifier: SqlClassifier): void {
  if (request.classifierGeneration === classifier.generation || request.texts.length === 0) return;
  const [texts, executedTexts] = [request.texts.splice(0), request.executedTexts.splice(0)];
  request.statements.length = 0;
  request.effects.length = 0;
  for (const text of texts) {
    classifier.reclassifyIfStale(text);
    const isExecuted = executedTexts[0] === text;
    if (isExecuted) executedTexts.shift();
    addStatementText(request, text, isExecuted);
  }
}

function mergeDestinations(a: QueryDestination, b: QueryDestination): QueryDestination {
  if (a === b) return a;
  // A read together with a session change: only the primary can serve both.
  if (a === 'session' || b === 'session')
    return a === 'replica' || b === 'replica' ? 'primary' : stricterDestination(a, b);
  return stricterDestination(a, b);
}

/** Returns true if the text drops all prepared statements of the session (DEALLOCATE ALL, DISCARD ALL). */
export function containsDeallocateAll(text: CachedStatement): boolean {
  return text.parsed.effects.some(isDeallocateAllEffect);
}

export const isDeallocateAllEffect = (effect: SessionEffect): boolean =>
  (effect.kind === 'deallocate' && effect.name === null) || (effect.kind === 'discard' && effect.target === 'all');

/**
 * Returns true if the request may write although it is not classified as a write: it ran with a stale catalog, uses
 * cursors, or counts as a read only because of a hint. Later reads must wait for such a request.
 */
export function mayWriteUndetected(request: ClientRequest): boolean {
  if (request.usedStaleCatalog) return true;
  return request.texts.some(
    text =>
      text.parsed.reason.code === 'hint-replica' ||
      text.parsed.effects.some(e => e.kind === 'fetch-cursor' || e.kind === 'declare-cursor'),
  );
}

/**
 * Returns true if the request's SQL contains only read statements. It may still write through the functions and views
 * that it uses.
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

/** Returns the functions and relations that the request names and the catalog cache has not resolved yet. */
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
 * function or relation (the reason codes ending in `-leads`). Apart from triggers, only such statements can have
 * arbitrary effects.
 */
export function runsUserCode({ reason }: Statement): boolean {
  return reason.code === 'do-block' || reason.code === 'call' || reason.code.endsWith('-leads');
}

/**
 * Returns the effects that the request may have on session state through functions and other code that is not visible
 * in its SQL.
 */
export function getIndirectSessionEffects(request: ClientRequest): SideEffectLevel {
  if (request.texts.some(text => text.parsed.sideEffects === 'unknown')) return 'unknown';
  const runsUnseenCode = request.kind === 'function' || request.runsUnknownSql || request.usedStaleCatalog;
  return runsUnseenCode || request.texts.some(text => text.parsed.sideEffects === 'state') ? 'state' : 'nothing';
}

/**
 * Returns true if the request may change data. Only statements known to be reads, session commands and transaction
 * control cannot.
 */
export function mayWrite(request: ClientRequest): boolean {
  return request.kind === 'function' || request.runsUnknownSql || statementsMayWrite(request);
}

const SET_OR_RESET_EFFECTS: ReadonlySet<SessionEffect['kind']> = new Set(['set', 'reset', 'reset-all']);

/** Returns true if the request consists only of SET, RESET, SHOW and empty texts. */
export function isOnlySetOrShow({ complete, texts }: ClientRequest): boolean {
  const isSetOrShow = (each: Statement): boolean =>
    each.kind === 'session'
      ? SET_OR_RESET_EFFECTS.has(each.effect.kind)
      : each.kind === 'utility' && each.reason.code === 'show';
  return complete && texts.length > 0 && texts.every(text => text.parsed.statements.every(isSetOrShow));
}

/**
 * Returns true if the request may commit something once a backend has it, so that losing it leaves the outcome in
 * doubt.
 */
export function mayCommit(request: ClientRequest, statusBefore: TransactionStatus, wroteBefore: boolean): boolean {
  // A hint makes a statement count as a read for routing, but if it runs on the primary it can still write.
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
  return transactionStateAfter(request.statements, statusBefore);
}

/** Returns true if the request only continues existing portals, which took their snapshot when they were bound. */
export function onlyFetchesFromPortals({ kind, messages }: ClientRequest): boolean {
  return (
    kind === 'extended' &&
    messages.every(({ type, targetsPortal }) => targetsPortal || MESSAGES_WITHOUT_STATEMENT.has(type))
  );
}

const MESSAGES_WITHOUT_STATEMENT: ReadonlySet<number> = new Set([
  FrontendMessageType.execute,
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

/**
 * Returns true if the client may fetch from one of the request's portals later, because it is named or was not read to
 * the end.
 */
export function leavesPortalInUse({ messages }: ClientRequest): boolean {
  let hasUnexecutedBind = false;
  return messages.some(({ type, chunk, start, end, targetsPortal }) => {
    if (type === FrontendMessageType.flush) return hasUnexecutedBind;
    if (type === FrontendMessageType.close) return targetsPortal;
    if (type === FrontendMessageType.bind || type === FrontendMessageType.execute)
      hasUnexecutedBind = type === FrontendMessageType.bind;
    if (type === FrontendMessageType.bind) return frontend.readBindNames(chunk, start, end).portal !== '';
    if (type !== FrontendMessageType.execute) return false;
    const { portal, maxRows } = frontend.readExecute(chunk, start, end);
    return portal !== '' || maxRows > 0;
  });
}

/** Returns true if the request can be run again after its effects were rolled back. */
export function isReplayable(request: ClientRequest): boolean {
  return (
    request.kind !== 'function' &&
    !request.runsUnknownSql &&
    !request.isTruncated &&
    request.texts.every(text => repeats(text.parsed))
  );
}

/** Returns true if the request may have effects that a rollback does not undo. */
export function mayHaveExternalEffects(request: ClientRequest): boolean {
  return mayWrite(request) && !isReplayable(request);
}

/**
 * Returns true if the request sets transaction modes or imports a snapshot, which PostgreSQL rejects once the
 * transaction has taken a snapshot. Even a DISCARD or a Parse takes one.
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

/** Retains the data of a running COPY for replay, up to the size limit of a recorded transaction. */
export function recordCopyData(request: ClientRequest, message: ClientMessage): void {
  request.bytes += message.end - message.start;
  request.isTruncated ||=
    request.kind !== 'query' || request.statements.length !== 1 || request.bytes > MAX_RETAINED_BYTES;
  if (!request.isTruncated) request.messages.push(message);
  else if (request.kind === 'query') request.messages.length = 1;
  request.sentMessageCount = request.messages.length;
}

const MAX_RETAINED_BYTES = 1024 * 1024;

/**
 * Returns `commit` or `rollback` if the request consists of just that command, and null otherwise. Only such a request
 * can end a transaction that was lost.
 */
export function transactionEndKind(request: ClientRequest): 'commit' | 'rollback' | null {
  return getTransactionEndCommand(request.statements);
}
