// One connection to a PostgreSQL backend. The connection logs in, splits the backend's output into messages, and
// matches each message to the request that it answers.
//
// Responses to internal queries (the router's own) are handled here. All other messages go to the connection's current
// owner, which is a client session or a lane. A lane multiplexes the reads of many clients on one connection.

import type { Socket } from 'node:net';
import { performance } from 'node:perf_hooks';
import { setTimeout as sleep } from 'node:timers/promises';
import {
  applyLeftoverEvent,
  type ConnectionLeftovers,
  type LeftoverEvent,
  NO_LEFTOVERS,
  type ServerRunId,
} from '@understudy/core/routing';
import {
  type BackendCancelKey,
  BackendMessageType,
  backend,
  type ErrorFields,
  encodeStartupMessage,
  FRAME_HEADER_BYTES,
  type FrameHandler,
  FrameScanner,
  frontend,
  ProtocolError,
  readErrorFields,
  type ScramSaltAndIterations,
  type TransactionStatus,
} from '@understudy/wire';
import { sendCancelRequest } from './cancel.ts';
import { type BackendNetworkPath, CloseReason, classifyFatalError, isReadBufferDrained } from './close-reason.ts';
import type { BackendConnectOptions } from './connect-options.ts';
import { recordBackendCrashNotice, recordSilentClose, reportServerCrash } from './crash-detection.ts';
import { SessionEnded, toQueryError } from './errors.ts';
import { BackendLogin } from './login.ts';
import { isCrashNotice, shouldForwardNotice } from './notices.ts';
import {
  FOR_CLIENT,
  INTERNAL,
  PendingResponses,
  RESPONSE_KINDS,
  type ResponseHandler,
  type ResponseProgress,
  type Rows,
} from './pending-responses.ts';
import { isServerStillRunning, START_TIME_SQL } from './ping.ts';
import { BackendStatementCache } from './prepared-statements.ts';
import { NO_REPORTED_PARAMETERS, updateReportedParameters } from './reported-parameters.ts';
import { SettingValueMap } from './settings-set.ts';
import { dialServer, type ServerAddress } from './socket.ts';
import { startBackendTls } from './tls.ts';
import { WriteBuffer } from './write-buffer.ts';

/**
 * The session or lane that currently holds a connection. The owner's methods are called synchronously, in the
 * order of the backend's messages.
 */
export interface BackendConnectionOwner {
  /**
   * True if the owner is a single client's session. If the server terminates the backend (for example by
   * pg_terminate_backend), that session must end too. Other owners just take another connection.
   */
  readonly isSession?: true;
  /**
   * Called for each backend message that responds to a client's message. A large row is delivered in several calls, one
   * for each part.
   */
  onResponse(
    from: BackendConnection,
    progress: ResponseProgress,
    type: number,
    chunk: Buffer,
    start: number,
    end: number,
  ): void;
  /** Called for asynchronous messages: notices, notifications and parameter changes. */
  onAsyncMessage?(from: BackendConnection, type: number, chunk: Buffer, start: number, end: number): void;
  /**
   * Called after all messages in a chunk of socket data have been delivered, so that the owner can flush its output.
   */
  onChunkEnd?(from: BackendConnection): void;
  /** Called when the socket can take more bytes. */
  onDrain?(from: BackendConnection): void;
  /** Called once, when the connection is lost. */
  onLost?(from: BackendConnection, reason: Error): void;
}

const NO_OWNER: BackendConnectionOwner = { onResponse: () => undefined };

/** A client's message, or a part of its CopyData, in the chunk in which it arrived. */
interface MessageRange {
  readonly type: number;
  readonly chunk: Buffer;
  readonly start: number;
  readonly end: number;
}

/** A session that holds a connection because an extension may have state there. */
export interface ReclaimableSession {
  /** Ends the session if it is idle and has no other state. Returns true if it did. */
  reclaim(): boolean;
}

/** The pool that a connection belongs to. */
export interface BackendConnectionPool {
  /** Number of checked-out connections. */
  readonly busyCount: number;
  /**
   * True if sessions are waiting for a connection and lanes hold too large a share of the pool. Lanes must then give a
   * connection back.
   */
  readonly lanesMustReleaseConnection: boolean;
  /** Records that a lane has started (1) or ended (-1) on a connection of this pool. */
  adjustLaneCount(change: 1 | -1): void;
  /** True if clients are waiting for a connection of this pool, or for the room that one takes. */
  readonly isExhausted: boolean;
  /**
   * Records that an idle session keeps its connection. With a `session`, the connection is set aside until it closes:
   * it does not count against `poolSize`, but may be reclaimed.
   */
  keep(connection: BackendConnection, session: ReclaimableSession | null): void;
  release(connection: BackendConnection): void;
  /** `isUnexpected` is true if the server or the network closed it for a reason that is not specific to its session. */
  onConnectionClosed(connection: BackendConnection, isUnexpected: boolean): void;
  /**
   * Called when a client uses currval() or lastval(), since other clients of the pool will probably do so too. From
   * then on, the pool tries harder to give each session the same connection as last time.
   */
  recordCurrvalUse(): void;
  /** Called when a client uses pg_backend_pid(). A few writers then keep their backends even on a crowded server. */
  recordBackendPidUse(): void;
  /** See `CheckoutConnection.pool`. */
  readonly keepsSequenceCaches: boolean;
}

/** An aborted backend is cancelled at growing intervals, for about a minute. */
const MAX_CANCELS = 50;
const CANCEL_BACKOFF_MS = 50;

const STREAMED_MESSAGE_TYPES: ReadonlySet<number> = new Set([BackendMessageType.dataRow, BackendMessageType.copyData]);
/**
 * A row of at least this size is forwarded in parts as they arrive. A smaller row that spans chunks is reassembled
 * first, with one copy.
 */
const MIN_STREAMED_ROW_BYTES = 128 * 1024;
/** Size limit for messages other than rows and COPY data. Real messages from PostgreSQL are far smaller. */
const MAX_MESSAGE_BYTES = 64 * 1024 * 1024;
/** See {@link BackendConnection.holdInput}. */
const MAX_HELD_BYTES = 256 * 1024;
/** Limits for the result of an internal query. A larger result closes the connection, and the query fails. */
const MAX_INTERNAL_ROWS = 100_000;
const MAX_INTERNAL_ROW_BYTES = 256 * 1024 * 1024;

/**
 * Switches an internal query to READ COMMITTED. As the first statement of a multi-statement query, it applies to the
 * query's implicit transaction.
 */
const READ_COMMITTED_SQL = 'SET TRANSACTION ISOLATION LEVEL READ COMMITTED';
/** Matches the internal queries that take no snapshot, and therefore never wait for one. */
const SNAPSHOT_FREE_SQL_PATTERN = /^(?:$|ROLLBACK|DISCARD ALL)/;

/** Cache of the encoded messages of {@link BackendConnection.prependStatement}, by SQL text. */
const prependedMessageCache = new Map<string, Buffer>();

/**
 * A connection to a PostgreSQL backend, on which the router can interleave internal queries with a client's messages.
 */
export class BackendConnection implements FrameHandler {
  /** The ID of the server in the topology. */
  readonly member: string;
  readonly role: 'primary' | 'replica';
  /** The term in which the connection was opened. The term is a number that increases with each change of primary. */
  readonly term: number;
  readonly address: ServerAddress;
  readonly statementCache: BackendStatementCache = new BackendStatementCache();
  readonly socket: Socket;
  readonly openedAtMs: number = performance.now();
  readonly closeReason: CloseReason;
  readonly #pendingResponses = new PendingResponses();
  readonly #writeBuffer: WriteBuffer;
  readonly #loginSettingNames: Set<string>;
  readonly #pendingCancels = new Set<Promise<void>>();
  #appliedSettings = SettingValueMap.EMPTY;
  #leftovers = NO_LEFTOVERS;
  #parameters = NO_REPORTED_PARAMETERS;
  #pool: BackendConnectionPool | null = null;
  #owner = NO_OWNER;
  #idleSinceMs = 0;
  #isAwaitingFirstResponse = true;
  #hasSentLivenessCheck = false;
  #serverRunId: ServerRunId | null = null;
  #cancelKey: BackendCancelKey | null = null;
  #salt: ScramSaltAndIterations | null = null;
  #status: TransactionStatus = 'I';
  /** The reported parameters when the backend was last outside a transaction. */
  #parametersWhenIdle = NO_REPORTED_PARAMETERS;
  #writeCount = 0;
  #beforeFlush: (() => void) | null = null;
  readonly #scanner: FrameScanner;
  #login: { exchange: BackendLogin; done: (error: Error | null) => void } | null = null;
  readonly #options: BackendConnectOptions;
  /**
   * The serialized startup parameters. They are part of {@link nameResolutionKey}, because they determine the default
   * settings and the user name (`$user` in a search path).
   */
  readonly #startupParametersKey: string;
  #cachedNameResolutionKey: { readonly applied: SettingValueMap; readonly name: string } | null = null;
  /**
   * True while the router pings the server after the socket has closed, to find out whether the whole server is down.
   */
  #isPingingAfterClose = false;
  #isMidRow = false;
  /** The parts of an internal query's large row that have arrived so far. */
  readonly #internalRowParts: Buffer[] = [];
  #internalRowBytes = 0;
  #lastResponse: ResponseHandler | undefined;
  /**
   * Once this is set, data from the server is discarded, and this function is called instead.
   */
  #abandonNow: (() => void) | null = null;
  #heldInput: { readonly chunks: Buffer[]; bytes: number; lastAtMs: number; readonly release: () => void } | null =
    null;

  private constructor(options: BackendConnectOptions, socket: Socket) {
    this.member = options.member;
    this.role = options.role;
    this.term = options.term;
    this.address = options.address;
    this.#options = options;
    this.#startupParametersKey = JSON.stringify([...options.parameters]);
    this.#loginSettingNames = new Set(options.parameters.keys());
    this.socket = socket;
    this.#writeBuffer = new WriteBuffer(socket);
    this.closeReason = new CloseReason(options.address.socket === undefined || options.connect ? null : 'same-machine');
    this.#scanner = new FrameScanner(this, {
      streamedTypes: STREAMED_MESSAGE_TYPES,
      minStreamedBytes: MIN_STREAMED_ROW_BYTES,
      maxAssembledBytes: MAX_MESSAGE_BYTES,
    });
  }

  /** Connects and logs in. Rejects with LoginRefused, ProtocolError or the socket's error. */
  static async open(options: BackendConnectOptions): Promise<BackendConnection> {
    const { host, port, socket } = options.address;
    if (socket === undefined) return BackendConnection.#open(options);
    try {
      return await BackendConnection.#open(options);
    } catch (error) {
      // The server was started without a Unix socket, so fall back to TCP.
      if ((error as NodeJS.ErrnoException).code !== 'ENOENT') throw error;
      return BackendConnection.#open({ ...options, address: { host, port } });
    }
  }

  static async #open(options: BackendConnectOptions): Promise<BackendConnection> {
    if (!options.connect) return BackendConnection.#logIn(options);
    const { socket, parameters, key } = await options.connect(options);
    const connection = new BackendConnection(options, socket);
    connection.#listen();
    connection.#parameters = connection.#parametersWhenIdle = updateReportedParameters(
      NO_REPORTED_PARAMETERS,
      parameters,
    );
    connection.#cancelKey = key;
    return connection;
  }

  #listen(): void {
    this.socket.on('data', chunk => this.#onData(chunk as Buffer));
    this.socket.on('end', () => this.closeReason.recordEof());
    this.socket.on('error', (error: NodeJS.ErrnoException) => {
      this.closeReason.recordSocketError(error, this.socket);
      this.#onClosed(error);
    });
    this.socket.on('close', () => this.#onClosed());
    this.socket.on('drain', () => this.#owner.onDrain?.(this));
  }

  static async #logIn(options: BackendConnectOptions): Promise<BackendConnection> {
    const plainSocket = dialServer(options.address);
    const timer = setTimeout(
      () => plainSocket.destroy(new Error('the server did not answer the login in time')),
      options.timeoutMs,
    );
    const onAbort = (): void => void plainSocket.destroy(new Error('the topology has changed'));
    options.signal?.addEventListener('abort', onAbort);
    try {
      const socket = options.tls === null ? plainSocket : await startBackendTls(plainSocket, options.tls);
      const connection = new BackendConnection(options, socket);
      const exchange = new BackendLogin(options.credential);
      await new Promise<void>((resolve, reject) => {
        connection.#login = { exchange, done: error => (error === null ? resolve() : reject(error)) };
        connection.#listen();
        socket.write(encodeStartupMessage(options.parameters));
      });
      connection.#parameters = connection.#parametersWhenIdle = updateReportedParameters(
        NO_REPORTED_PARAMETERS,
        exchange.parameters,
      );
      connection.#cancelKey = exchange.cancelKey;
      connection.#salt = exchange.salt;
      return connection;
    } catch (error) {
      plainSocket.destroy();
      throw error;
    } finally {
      clearTimeout(timer);
      options.signal?.removeEventListener('abort', onAbort);
    }
  }

  /** Transaction status of the last ReadyForQuery. */
  get status(): TransactionStatus {
    return this.#status;
  }

  /** Current values of the parameters that the server reports. */
  get parameters(): ReadonlyMap<string, string> {
    return this.#parameters;
  }

  /** Settings that have been changed on this connection since its login. */
  get appliedSettings(): SettingValueMap {
    return this.#appliedSettings;
  }

  /** The other state that clients have left on the backend. `decideCheckout` decides who may see it. */
  get leftovers(): ConnectionLeftovers {
    return this.#leftovers;
  }

  /** The settings that got a default at login: from the startup message, the role or the database. */
  get loginSettingNames(): ReadonlySet<string> {
    return this.#loginSettingNames;
  }

  get pool(): BackendConnectionPool | null {
    return this.#pool;
  }

  /** Time at which the connection was last returned to its pool. */
  get idleSinceMs(): number {
    return this.#idleSinceMs;
  }

  /** True from checkout until the session's first ReadyForQuery on this connection. */
  get isAwaitingFirstResponse(): boolean {
    return this.#isAwaitingFirstResponse;
  }

  /** Changes with every restart or crash recovery of the server. Null if it has not been queried yet. */
  get serverRunId(): ServerRunId | null {
    return this.#serverRunId;
  }

  get cancelKey(): BackendCancelKey | null {
    return this.#cancelKey;
  }

  /** The salt of the role's stored SCRAM verifier, or null if the server required no password. */
  get salt(): ScramSaltAndIterations | null {
    return this.#salt;
  }

  /** The cancel requests that the server may not have processed yet. */
  get pendingCancels(): ReadonlySet<Promise<void>> {
    return this.#pendingCancels;
  }

  /** The state of the exchange. Only the connection adds and removes responses. */
  get pendingResponses(): Omit<PendingResponses, 'expect' | 'consume' | 'takeSynthetic' | 'failAll'> {
    return this.#pendingResponses;
  }

  /** True until the connection is first returned to its pool. */
  get isNew(): boolean {
    return this.#idleSinceMs === 0;
  }

  joinPool(pool: BackendConnectionPool): void {
    this.#pool = pool;
  }

  checkOut(owner: BackendConnectionOwner): void {
    this.#owner = owner;
    this.#isAwaitingFirstResponse = true;
    this.#hasSentLivenessCheck = false;
  }

  /** Gives the connection to `borrower` until the returned function is called. The owner then learns of a loss. */
  lendTo(borrower: BackendConnectionOwner): () => void {
    const owner = this.#owner;
    this.#owner = borrower;
    return () => {
      this.#owner = owner;
      if (this.closeReason.error !== null) owner.onLost?.(this, this.closeReason.error);
    };
  }

  /** Ends the checkout. The former owner gets no more events, except the end of the current chunk. */
  checkIn(): void {
    this.#owner = NO_OWNER;
    this.#idleSinceMs = performance.now();
    this.statementCache.onRelease();
  }

  /** Updates {@link leftovers}. */
  record(event: LeftoverEvent): void {
    this.#leftovers = applyLeftoverEvent(this.#leftovers, event);
  }

  /** Records the settings that the backend has accepted or reported. */
  confirmSettings(settings: SettingValueMap): void {
    this.#appliedSettings = settings;
  }

  recordLoginDefault(name: string): void {
    this.#loginSettingNames.add(name);
  }

  identifyServer(runId: ServerRunId, path: BackendNetworkPath): void {
    this.#serverRunId = runId;
    this.closeReason.recordNetworkPath(path);
  }

  /**
   * A key that is equal for two connections if they interpret the names and constants in an SQL text in the same way.
   */
  get nameResolutionKey(): string {
    const { appliedSettings } = this;
    if (this.#cachedNameResolutionKey?.applied !== appliedSettings)
      this.#cachedNameResolutionKey = {
        applied: appliedSettings,
        name: `${this.#startupParametersKey} ${appliedSettings.nameResolutionKey}`,
      };
    return this.#cachedNameResolutionKey.name;
  }

  /** True if part of a row has been forwarded and the rest has not arrived. */
  get isMidRow(): boolean {
    return this.#isMidRow;
  }

  get isLost(): boolean {
    return this.closeReason.error !== null;
  }

  /** True if no response is pending and no transaction is open, so that the connection can take any request. */
  get isIdle(): boolean {
    return (
      this.#pendingResponses.size === 0 &&
      this.#status === 'I' &&
      this.closeReason.error === null &&
      !this.#isPingingAfterClose
    );
  }

  /**
   * Queues messages for the backend, without copying them, and expects the response that each one's type calls for.
   * Nothing is written until {@link flush}.
   *
   * @param messages A client's message, or any number of encoded messages.
   * @param rest The remaining bytes of the last message, if `messages` has only its header and names.
   */
  exchange(messages: Buffer | MessageRange, handler: ResponseHandler = FOR_CLIENT, ...rest: readonly Buffer[]): void {
    if (!Buffer.isBuffer(messages)) {
      const { type, chunk, start, end } = messages;
      this.#writeBuffer.addRange(chunk, start, end);
      return this.#expect(type, chunk, start, end, handler, true);
    }
    this.#writeBuffer.add(messages);
    for (const part of rest) this.#writeBuffer.add(part);
    for (let start = 0, end = 0; start < messages.length; start = end) {
      end += 1 + messages.readInt32BE(start + 1);
      this.#expect(messages[start]!, messages, start, end, handler, end >= messages.length);
    }
  }

  #expect(type: number, chunk: Buffer, start: number, end: number, handler: ResponseHandler, isLast: boolean): void {
    const kind = RESPONSE_KINDS[type];
    if (kind === undefined) return;
    this.statementCache.onMessageSent(chunk, start, end, handler.isInternal);
    this.#pendingResponses.expect(kind, handler, isLast);
  }

  flush(): void {
    const append = this.#beforeFlush;
    this.#beforeFlush = null;
    append?.();
    this.#writeCount += 1;
    this.#writeBuffer.flush();
  }

  /** Messages that are queued while this number stays the same are written together. */
  get writeCount(): number {
    return this.#writeCount;
  }

  /** Has `append` queue the last messages of the next write. A write can have only one such function. */
  beforeNextFlush(append: () => void): void {
    this.#beforeFlush = append;
  }

  /**
   * Ends a transaction on a replica, and makes the connection idle at once. No response may be pending. The
   * command is written with the next request, or at the end of this turn of the event loop.
   */
  endTransactionInBackground(command: 'COMMIT' | 'ROLLBACK'): void {
    const onError = ({ message }: ErrorFields): void => this.destroy(new Error(`${command} has failed: ${message}`));
    this.exchange(frontend.encodeQuery(command), { isInternal: true, isBackground: true, onError });
    this.statementCache.onTransactionEnd();
    this.#status = 'I';
    // Of the parameters that the command reverts, the next request needs only this one before its response.
    const encoding = this.#parametersWhenIdle.get('client_encoding')!;
    if (encoding !== this.#parameters.get('client_encoding'))
      this.#parameters = updateReportedParameters(this.#parameters, [['client_encoding', encoding]]);
    setImmediate(() => this.flush());
  }

  /**
   * Sends internal messages that end with a Sync, a Query or a function call. Returns their rows, unless `onMessage`
   * takes the responses. Rejects with the server's first error, or the error that closed the connection. The promise
   * settles only at ReadyForQuery, so that {@link status} is up to date.
   */
  run(messages: Buffer, onMessage?: ResponseHandler['onMessage']): Promise<Rows> {
    return new Promise((resolve, reject) => {
      if (this.isLost) return reject(this.closeReason.error);
      const rows: Rows = [];
      let error: Error | undefined;
      const onError = (fields: ErrorFields): void => void (error ??= toQueryError(fields));
      const onDone = (ok: boolean): void =>
        ok && !error
          ? resolve(rows)
          : reject(this.closeReason.error ?? error ?? new Error('the server skipped a query'));
      this.exchange(messages, { isInternal: true, onDone, onError, ...(onMessage ? { onMessage } : { rows }) });
      this.flush();
    });
  }

  /** Runs an internal query, as {@link run} does. */
  query(sql: string): Promise<Rows> {
    return this.run(this.#encodeQuery(sql));
  }

  /**
   * Queues a query behind a request that leaves no transaction open, and does not flush. Resolves to null if the query
   * fails or is skipped.
   */
  queryInBackground(sql: string): Promise<Rows | null> {
    const rows: Rows = [];
    return new Promise(resolve =>
      this.exchange(frontend.encodeQuery(`${READ_COMMITTED_SQL}; ${sql}`), {
        isInternal: true,
        isBackground: true,
        rows,
        onError: () => undefined,
        onDone: ok => resolve(ok ? rows : null),
      }),
    );
  }

  /**
   * Queues an internal query that runs in a transaction of its own, and is written together with the next messages.
   * Those rely on it, so the connection is destroyed if it fails.
   */
  prependQuery(sql: string): void {
    const onError = ({ severity, message }: ErrorFields): void => {
      if (severity === 'ERROR') this.destroy(new Error(`${sql} has failed: ${message}`));
    };
    this.exchange(this.#encodeQuery(sql), { isInternal: true, onError });
    queueMicrotask(() => this.flush());
  }

  #encodeQuery(sql: string): Buffer {
    return frontend.encodeQuery(this.#mayWaitForSafeSnapshot(sql) ? `${READ_COMMITTED_SQL}; ${sql}` : sql);
  }

  /** Waits for an answer or the loss of the connection. Returns null if that was already done in this checkout. */
  checkLiveness(): Promise<void> | null {
    if (this.#hasSentLivenessCheck) return null;
    this.#hasSentLivenessCheck = true;
    return this.query('').then(
      () => undefined,
      (error: Error) => (this.isLost ? undefined : Promise.reject(error)),
    );
  }

  /**
   * Returns true if the session's default settings might make an internal query SERIALIZABLE READ ONLY DEFERRABLE. Such
   * a query would block until other serializable transactions have ended.
   */
  #mayWaitForSafeSnapshot(sql: string): boolean {
    if (this.#status !== 'I' || this.#pendingResponses.size > 0 || SNAPSHOT_FREE_SQL_PATTERN.test(sql)) return false;
    return this.#parameters.get('default_transaction_read_only') === 'on';
  }

  /**
   * Queues an internal statement ahead of the next messages, with no Sync in between. If the statement fails, the
   * server skips those messages, and the owner receives the statement's error as their response. `sql` must be one of a
   * few fixed texts, because its encoded messages are cached forever.
   */
  prependStatement(sql: string, handler: ResponseHandler = INTERNAL): void {
    let messages = prependedMessageCache.get(sql);
    if (messages === undefined) {
      const portal = frontend.encodeClose({ kind: 'portal', name: '' });
      messages = Buffer.concat([
        frontend.encodeParse('', sql),
        frontend.encodeBind('', ''),
        frontend.encodeExecute(),
        portal,
      ]);
      prependedMessageCache.set(sql, messages);
    }
    this.exchange(messages, handler);
  }

  /** Answers a Parse that is not sent, in its place among the backend's responses. */
  answerParse(handler: ResponseHandler): void {
    this.#pendingResponses.expect('synthetic', handler);
    this.#sendSyntheticResponses();
  }

  /**
   * Delivers synthetic responses (a ParseComplete that the router generates itself) once all earlier responses have
   * arrived. In a failed transaction they are dropped, because the server will report an error instead.
   */
  #sendSyntheticResponses(): void {
    while (this.#pendingResponses.takeSynthetic()) {
      if (this.#status !== 'E')
        this.#owner.onResponse(
          this,
          'completed',
          BackendMessageType.parseComplete,
          backend.PARSE_COMPLETE,
          0,
          FRAME_HEADER_BYTES,
        );
    }
  }

  /**
   * Leaves the server's output unprocessed until the returned function is called, or the server closes the connection.
   * Beyond `MAX_HELD_BYTES`, the socket is not read. `onRelease` is called first, with the age of the latest output.
   */
  holdInput(onRelease: (heldMs: number) => void): () => void {
    const release = (): void => {
      if (this.#heldInput !== held) return;
      this.#heldInput = null;
      onRelease(held.bytes === 0 ? 0 : performance.now() - held.lastAtMs);
      if (held.bytes > MAX_HELD_BYTES) this.socket.resume();
      for (const chunk of held.chunks) if (!this.isLost) this.#onData(chunk);
    };
    const held = { chunks: [] as Buffer[], bytes: 0, lastAtMs: 0, release };
    this.#heldInput = held;
    return release;
  }

  /** Destroys the connection without notifying the owner. */
  discard(reason: Error): void {
    this.#owner = NO_OWNER;
    this.destroy(reason);
  }

  /** Destroys the connection immediately and notifies the owner. */
  destroy(reason: Error): void {
    this.closeReason.recordDestroy();
    this.socket.destroy();
    this.#markLost(reason);
  }

  /**
   * Destroys the connection when the server sends more data, or at the latest after `withinMs`. The delay gives the
   * server a chance to close the connection first. In that case, {@link CloseReason.receivedAllOutput} can prove that
   * unanswered statements did not commit.
   *
   * @param isServerObsolete Returns true if the server can no longer commit anything that the cluster would keep. The
   *   output received so far then counts as complete.
   */
  destroyAfterGracePeriod(reason: Error, withinMs: number, isServerObsolete: () => boolean): void {
    if (this.isLost || this.#abandonNow !== null) return;
    const wasDrained = isReadBufferDrained(this.socket);
    const abandonConnection = (): void => {
      if (this.isLost || !wasDrained || !isServerObsolete()) return this.destroy(reason);
      this.closeReason.treatAsConnectionReset();
      this.socket.destroy();
      this.#markLost(reason);
    };
    this.#abandonNow = abandonConnection;
    const timer = setTimeout(abandonConnection, withinMs);
    this.socket.once('close', () => clearTimeout(timer));
  }

  /** Closes the connection with a Terminate message. Pending queries reject, but the owner is not notified. */
  end(): void {
    if (this.isLost) return;
    this.#owner = NO_OWNER;
    this.closeReason.recordClose(new Error('the connection was ended'));
    this.#pendingResponses.failAll();
    this.#pool?.onConnectionClosed(this, false);
    if (this.socket.writable) this.socket.end(frontend.TERMINATE);
    this.socket.resume();
    // Do not keep the socket open if the server never closes its side.
    this.socket.setTimeout(5_000, () => this.socket.destroy());
  }

  /**
   * Like {@link end}, but also cancels the statements that were sent, because a backend notices a closed connection
   * only when it next writes. One cancel request stops one statement, and none if it comes too early, so it is repeated
   * until the backend has exited.
   */
  abort(): void {
    const isRunning = !this.isLost && this.#pendingResponses.size > 0;
    this.#abandonNow = () => undefined;
    this.end();
    if (!isRunning) return;
    this.socket.unref().setTimeout(0);
    const cancelUntilClosed = async (): Promise<void> => {
      for (let i = 0; i < MAX_CANCELS && !this.socket.destroyed; i++) {
        await this.cancel(this.#options.timeoutMs);
        await sleep(CANCEL_BACKOFF_MS * (i + 1), undefined, { ref: false });
      }
      this.socket.destroy();
    };
    void cancelUntilClosed();
  }

  /** Asks the server to cancel the running statement. Resolves when the server has processed the request. */
  cancel(timeoutMs: number): Promise<void> {
    const key = this.#cancelKey;
    if (key === null) return Promise.resolve();
    // After a timeout the server may still act on the request, so the connection must not be given to another client.
    const onCancelTimeout = (): void => this.destroy(new Error('the server did not take a cancel request in time'));
    const request: Promise<void> = sendCancelRequest(
      { address: this.address, tls: this.#options.tls, key },
      timeoutMs,
      onCancelTimeout,
    ).then(() => void this.#pendingCancels.delete(request));
    this.#pendingCancels.add(request);
    return request;
  }

  onFrame(type: number, chunk: Buffer, start: number, end: number): void {
    if (this.#login !== null) return this.#onLoginFrame(type, chunk.subarray(start, end));
    switch (type) {
      case BackendMessageType.parameterStatus: {
        const { name, value } = backend.readParameterStatus(chunk, start, end);
        this.#parameters = updateReportedParameters(this.#parameters, [[name, value]]);
        // Do not forward a change caused by an internal RESET or SET. Those statements switch the connection from one
        // client's settings to another's, and no client must see the intermediate values.
        if (this.#pendingResponses.head?.isInternal !== true)
          this.#owner.onAsyncMessage?.(this, type, chunk, start, end);
        return;
      }
      case BackendMessageType.noticeResponse:
        if (isCrashNotice(chunk.subarray(start, end))) {
          this.closeReason.recordCrashNotice();
          recordBackendCrashNotice(this.address);
        }
        if (shouldForwardNotice(chunk.subarray(start, end), this.#pendingResponses.head, this.#lastResponse))
          this.#owner.onAsyncMessage?.(this, type, chunk, start, end);
        else this.#pendingResponses.head?.onMessage?.(type, chunk, start, end);
        return;
      case BackendMessageType.notificationResponse:
        this.#owner.onAsyncMessage?.(this, type, chunk, start, end);
        return;
      case BackendMessageType.errorResponse:
        this.closeReason.recordErrorResponse(chunk.subarray(start, end));
        // If no response is pending, the error is the server's explanation of why it is about to close the connection.
        if (this.#pendingResponses.head === undefined) {
          this.#owner.onAsyncMessage?.(this, type, chunk, start, end);
          return;
        }
        break;
      case BackendMessageType.readyForQuery:
        if (this.#pendingResponses.head?.isBackground) break;
        this.#status = backend.readReadyForQuery(chunk, start);
        if (this.#status === 'I') this.#parametersWhenIdle = this.#parameters;
        break;
    }
    const head = this.#pendingResponses.head;
    this.#lastResponse = head;
    const progress = this.#pendingResponses.consume(type);
    if (progress === 'ready' && !head?.isInternal && this.#owner.isSession) this.#isAwaitingFirstResponse = false;
    if (head?.isInternal) this.#onInternalResponse(head, progress, type, chunk, start, end);
    else if (head?.rewrite === undefined) this.#owner.onResponse(this, progress, type, chunk, start, end);
    else {
      const frame = head.rewrite(chunk.subarray(start, end));
      if (frame !== null) this.#owner.onResponse(this, progress, frame[0]!, frame, 0, frame.length);
    }
    this.#sendSyntheticResponses();
  }

  onFramePart(type: number, chunk: Buffer, start: number, end: number, last: boolean): void {
    // A large row arrives in several parts. It is one message, so the pending responses advance only on the last part.
    const head = this.#pendingResponses.head;
    if (head === undefined) throw new ProtocolError('a row that nothing was sent for');
    if (head.isInternal && head.rows) return this.#assembleInternalRow(type, chunk.subarray(start, end), last);
    this.#isMidRow = !last && !head.isInternal;
    if (last) this.#pendingResponses.consume(type);
    if (head.isInternal) head.onMessage?.(type, chunk, start, end);
    else this.#owner.onResponse(this, 'partial', type, chunk, start, end);
  }

  #assembleInternalRow(type: number, part: Buffer, last: boolean): void {
    this.#internalRowParts.push(part);
    this.#internalRowBytes += part.length;
    if (this.#internalRowBytes > MAX_INTERNAL_ROW_BYTES)
      throw new RangeError(`an internal query returned a row of more than ${MAX_INTERNAL_ROW_BYTES} bytes`);
    if (!last) return;
    const frame = Buffer.concat(this.#internalRowParts.splice(0));
    this.#internalRowBytes = 0;
    this.onFrame(type, frame, 0, frame.length);
  }

  /**
   * Handles the response to an internal message. An error goes to the message's `onError` handler if there is one.
   * Otherwise the error goes to the client, because the server will skip the client's statement as a result.
   */
  #onInternalResponse(
    head: ResponseHandler,
    progress: ResponseProgress,
    type: number,
    chunk: Buffer,
    start: number,
    end: number,
  ): void {
    if (type === BackendMessageType.dataRow && head.rows) {
      if (head.rows.length === MAX_INTERNAL_ROWS)
        throw new RangeError(`an internal query returned more than ${MAX_INTERNAL_ROWS} rows`);
      head.rows.push(backend.readDataRow(chunk, start, end));
    } else if (progress === 'failed') {
      if (head.onError !== undefined) head.onError(readErrorFields(chunk, start, end));
      else if (head.onRefused && this.closeReason.fatalError === null)
        head.onRefused(readErrorFields(chunk, start, end));
      else if (head.translateError && this.closeReason.fatalError === null)
        for (const frame of head.translateError(chunk.subarray(start, end)))
          this.#owner.onResponse(this, frame[0] === type ? progress : 'partial', frame[0]!, frame, 0, frame.length);
      else this.#owner.onResponse(this, progress, type, chunk, start, end);
    } else head.onMessage?.(type, chunk, start, end);
  }

  #onLoginFrame(type: number, frame: Buffer): void {
    const login = this.#login;
    if (login === null) return;
    const step = login.exchange.handleMessage(type, frame);
    switch (step.kind) {
      case 'send':
        this.socket.write(step.bytes);
        return;
      case 'ready':
        this.#login = null;
        login.done(null);
        return;
      case 'wait':
        return;
    }
  }

  #onData(chunk: Buffer): void {
    if (this.#abandonNow !== null) return this.#abandonNow();
    const held = this.#heldInput;
    if (held !== null) {
      held.chunks.push(chunk);
      held.lastAtMs = performance.now();
      if ((held.bytes += chunk.length) > MAX_HELD_BYTES) this.socket.pause();
      return;
    }
    const owner = this.#owner;
    try {
      this.#scanner.push(chunk);
    } catch (error) {
      this.destroy(error as Error);
      return;
    }
    // An owner that has released the connection in the middle of the chunk must still flush what it has received.
    if (owner !== this.#owner) owner.onChunkEnd?.(this);
    this.#owner.onChunkEnd?.(this);
  }

  #onClosed(error = new Error('the server closed the connection')): void {
    // The owner may react to the held output with another request, and hold the rest again.
    while (this.#heldInput !== null) this.#heldInput.release();
    const fatalError = this.closeReason.fatalError;
    if (this.#isPingingAfterClose) return;
    if (this.isLost || fatalError === null || this.#owner.isSession !== true) return this.#markLost(error, true);
    const terminationScope = classifyFatalError(fatalError);
    const ended = new SessionEnded(fatalError, performance.now());
    if (terminationScope === 'session') return this.#markLost(ended);
    if (terminationScope === 'server') return this.#markLost(error, true);
    this.#isPingingAfterClose = true;
    void isServerStillRunning(this.#options, this.#serverRunId?.startedAtMs ?? null, () => this.#readStartTime()).then(
      isRunning => (isRunning ? this.#markLost(ended) : this.#markLost(error, true)),
    );
  }

  /** Reads the postmaster's start time on a new connection to this connection's address. */
  async #readStartTime(): Promise<number> {
    // The pool's signal is left out, because a switchover aborts it.
    const { signal: _, ...options } = this.#options;
    const probe = await BackendConnection.open(options);
    probe.socket.setTimeout(options.timeoutMs, () => probe.destroy(new Error('the server did not answer in time')));
    const rows = await probe.query(`SELECT ${START_TIME_SQL}`).finally(() => probe.end());
    return Number(rows[0]?.[0]);
  }

  #markLost(reason: Error, isUnexpected = false): void {
    if (this.isLost) return;
    this.closeReason.recordClose(reason);
    const isOneOfSeveral = this.closeReason.closedWithoutMessage && recordSilentClose(this.address);
    // A failed login proves no crash, because connections are also refused after a clean shutdown.
    if ((isOneOfSeveral && this.#login === null) || this.closeReason.reportedPostmasterDeath)
      reportServerCrash(this.address);
    const login = this.#login;
    this.#login = null;
    login?.done(reason);
    this.#pendingResponses.failAll();
    this.#owner.onLost?.(this, reason);
    this.#pool?.onConnectionClosed(this, isUnexpected);
  }
}
