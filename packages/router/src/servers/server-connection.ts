// One connection to a PostgreSQL backend. It logs in, splits the input into messages, matches them to pending responses and passes the client's on to its current owner: a session, a lane or the pool.

import type { Socket } from 'node:net';
import { performance } from 'node:perf_hooks';
import type { ServerLife } from '@understudy/core/routing';
import {
  Backend,
  backend,
  type BackendKey,
  type ErrorFields,
  type FrameHandler,
  FrameScanner,
  frontend,
  HEADER_BYTES,
  ProtocolError,
  readErrorFields,
  type ScramSalt,
  startupMessage,
  type TransactionStatus,
} from '@understudy/wire';
import { ByteSink } from './byte-sink.ts';
import { askToCancel } from './cancel.ts';
import { dial, type ServerAddress } from './dial.ts';
import { Ending, hasReadAll } from './ending.ts';
import { noteCrash, noteSilence } from './crashes.ts';
import { endedBy } from './farewell.ts';
import { type Answer, type Expectation, Expectations } from './expectations.ts';
import type { OpenRequest } from './open-request.ts';
import { PreparedOnServer } from './prepared.ts';
import { refusal, SessionEnded } from './refusals.ts';
import { isForClient } from './remarks.ts';
import { takesSessions } from './server-alive.ts';
import { ServerLogin } from './server-login.ts';
import { secureServer, type ServerTls } from './server-tls.ts';
import { SettingsSet } from './settings-set.ts';
import { NOTHING_REPORTED, reportedParameters } from './reported.ts';

/** The current user of a connection. Its methods are called synchronously, in the order of the backend's messages. */
export interface ServerConnectionOwner {
  /** True if the owner represents one client, whose session must end when the server terminates its backend. Other owners just take another connection. */
  readonly isSession?: true;
  /** Called for each response message to a client message, or for a part of a row that spans chunks. */
  onAnswer(from: ServerConnection, answer: Answer, type: number, chunk: Buffer, start: number, end: number): void;
  /** Called for asynchronous messages: notices, notifications and parameter changes. */
  onAside(from: ServerConnection, type: number, chunk: Buffer, start: number, end: number): void;
  /** Called after all messages of a chunk, so that the owner can flush its output. */
  onChunkEnd(from: ServerConnection): void;
  /** Called when the socket can take more bytes. */
  onDrain(from: ServerConnection): void;
  /** Called once, when the connection is lost. */
  onLost(from: ServerConnection, why: Error): void;
}

/** The pool that a connection belongs to. It is the owner while the connection is idle. */
export interface ConnectionHome extends ServerConnectionOwner {
  readonly waitingCount: number;
  /** Number of checked-out connections. */
  readonly busyCount: number;
  /** True if lanes should return a connection because clients are waiting. */
  readonly lanesMustYield: boolean;
  /** Records that a lane has started (1) or ended (-1) on a connection of this pool. */
  noteLanes(change: 1 | -1): void;
  /** True if clients are waiting for a connection to this server. */
  readonly isShort: boolean;
  release(connection: ServerConnection): void;
  /** Called when a client uses currval() or lastval(), since other clients of the pool will probably do so too. */
  sequencesAreAsked(): void;
  readonly keepsSequences: boolean;
}

/** A session that may still call currval() or lastval(). */
export interface SequenceUser {
  readonly hasEnded: boolean;
}

const STREAMED: ReadonlySet<number> = new Set([Backend.dataRow, Backend.copyData]);
/** Smaller rows that span chunks are reassembled with one copy. Larger ones are forwarded in parts as they arrive. */
const STREAMED_FROM_BYTES = 128 * 1024;
/** Size limit for messages other than rows and COPY data. PostgreSQL never comes close to it. */
const MAX_ANSWER_BYTES = 64 * 1024 * 1024;
/** Maximum number of rows kept from an internal query. */
const MAX_OWN_ROWS = 1000;

/** As the first statement of a multi-statement query, this applies to the query's implicit transaction. */
const AT_ONCE = 'SET TRANSACTION ISOLATION LEVEL READ COMMITTED';
const NOT_IN_TRANSACTION = /^(?:$|ROLLBACK|DISCARD ALL)/;

/** Cache of the encoded messages of {@link BackendConnection.prependStatement}, by SQL text. */
const FIRST = new Map<string, Buffer>();
const HIDDEN_RUN: readonly Expectation[] = (['parse', 'bind', 'execute', 'close'] as const).map(kind => ({
  kind,
  hidden: true,
  settle: null,
  rows: null,
}));

/** A connection to a PostgreSQL backend, on which the router can interleave internal queries with a client's messages. */
export class ServerConnection implements FrameHandler {
  readonly member: string;
  readonly role: 'primary' | 'replica';
  readonly term: number;
  readonly address: ServerAddress;
  readonly expectations: Expectations = new Expectations();
  readonly prepared: PreparedOnServer = new PreparedOnServer();
  /** Settings that have been changed on this connection since its login. */
  applied: SettingsSet = SettingsSet.EMPTY;
  /** Names of the custom settings that have been set, and are therefore defined, on this backend. */
  readonly settingNames: Set<string> = new Set();
  /** Names of the settings whose default comes from the startup message, the role or the database. */
  readonly givenAtLogin: Set<string>;
  readonly out: ByteSink;
  readonly socket: Socket;
  /** Current values of the parameters that the server reports. */
  parameters: ReadonlyMap<string, string> = new Map();
  /** The pool that the connection belongs to, and the time at which it was last returned there. */
  pool: ConnectionHome | null = null;
  idleSinceMs = 0;
  /** True until the connection is first returned to its pool. */
  isNew = true;
  readonly openedAtMs: number = performance.now();
  /** True until the current session gets its first response here. A termination before that was aimed at a previous user of the connection. */
  isUntried = true;
  /** True if the connection has responded to a query since the current session checked it out. */
  isSeenAlive = false;
  /** The session that used this connection last. */
  lastSession: object | null = null;
  /** The session that may have used sequences here last. currval() and lastval() return its values. */
  sequencesOf: SequenceUser | null = null;
  /** True if user code has run here. It may have changed settings that an audit cannot see (custom settings of extensions), which only RESET ALL reverts. */
  tainted = false;
  /** True if functions may have cached plans here under other settings than the current ones. */
  hasOldPlans = false;
  /** The search path under which database code first ran here, where that matters. Null if none has run. `several` if it ran under more than one, which matches no session. */
  codePath: string | null = null;
  /** The only session that has used this connection, or null if there were none or several. */
  onlySession: object | null = null;
  /** Number of cancel requests that the server may not have processed yet. `onCancelsDone` is called when it drops to zero. */
  cancelling = 0;
  onQuiet: (() => void) | null = null;
  /** True if the server or the network closed the connection for a reason that is not specific to this session. */
  wasCutOff = false;
  readonly ending: Ending;
  /** Identifies the server's run since its last start or crash. Null if it has not been queried yet. */
  life: ServerLife | null = null;
  /** Called once when either side closes the connection. */
  onClosed: (() => void) | null = null;
  key: BackendKey | null = null;
  /** The salt of the role's stored SCRAM verifier, or null if the server required no password. */
  salt: ScramSalt | null = null;
  /** Transaction status of the last ReadyForQuery. */
  status: TransactionStatus = 'I';
  owner: ServerConnectionOwner | null = null;
  readonly #scanner: FrameScanner;
  #login: { exchange: ServerLogin; done: (error: Error | null) => void } | null = null;
  readonly #tls: ServerTls | null;
  readonly #timeoutMs: number;
  /** The serialized startup parameters. Default settings depend on them, and the search path can refer to the user name. */
  readonly #identity: string;
  #readScope: { readonly applied: SettingsSet; readonly name: string } | null = null;
  /** True while the socket is closed and a ping is determining whether the whole server is down. */
  #isEnding = false;
  #isMidRow = false;
  #answered: Expectation | undefined;
  /** Set by {@link expire}. Any further data from the server is discarded and closes the connection. */
  #expired: (() => void) | null = null;

  private constructor(request: OpenRequest, socket: Socket) {
    this.member = request.member;
    this.role = request.role;
    this.term = request.term;
    this.address = request.address;
    this.#tls = request.tls;
    this.#timeoutMs = request.timeoutMs;
    this.#identity = JSON.stringify([...request.parameters]);
    this.givenAtLogin = new Set(request.parameters.keys());
    this.socket = socket;
    this.out = new ByteSink(socket);
    this.ending = new Ending(request.address.socket === undefined || request.connect ? null : 'same-machine');
    this.#scanner = new FrameScanner(this, {
      streamed: STREAMED,
      streamedFromBytes: STREAMED_FROM_BYTES,
      maxAssembledBytes: MAX_ANSWER_BYTES,
    });
  }

  /** Connects and logs in. Rejects with LoginRefused, ProtocolError or the socket's error. */
  static async open(request: OpenRequest): Promise<ServerConnection> {
    const { host, port, socket } = request.address;
    if (socket === undefined) return ServerConnection.#open(request);
    try {
      return await ServerConnection.#open(request);
    } catch (error) {
      // The server was started without a Unix socket, so fall back to TCP.
      if ((error as NodeJS.ErrnoException).code !== 'ENOENT') throw error;
      return ServerConnection.#open({ ...request, address: { host, port } });
    }
  }

  static async #open(request: OpenRequest): Promise<ServerConnection> {
    if (!request.connect) return ServerConnection.#logIn(request);
    const { socket, parameters, key } = await request.connect(request);
    const connection = new ServerConnection(request, socket);
    connection.#listen();
    connection.parameters = reportedParameters(NOTHING_REPORTED, parameters);
    connection.key = key;
    return connection;
  }

  #listen(): void {
    this.socket.on('data', chunk => this.#onData(chunk as Buffer));
    this.socket.on('end', () => this.ending.noteEnd());
    this.socket.on('error', (error: NodeJS.ErrnoException) => {
      this.ending.noteError(error, this.socket);
      this.#onClosed(error);
    });
    this.socket.on('close', () => this.#onClosed());
    this.socket.on('drain', () => this.owner?.onDrain(this));
  }

  static async #logIn(request: OpenRequest): Promise<ServerConnection> {
    const raw = dial(request.address);
    const timer = setTimeout(() => raw.destroy(new Error('the server did not answer the login in time')), request.timeoutMs);
    const abandon = (): void => void raw.destroy(new Error('the topology has changed'));
    request.signal?.addEventListener('abort', abandon);
    try {
      const socket = request.tls === null ? raw : await secureServer(raw, request.tls);
      const connection = new ServerConnection(request, socket);
      const exchange = new ServerLogin(request.credential);
      await new Promise<void>((resolve, reject) => {
        connection.#login = { exchange, done: error => (error === null ? resolve() : reject(error)) };
        connection.#listen();
        socket.write(startupMessage(request.parameters));
      });
      connection.parameters = reportedParameters(NOTHING_REPORTED, exchange.parameters);
      connection.key = exchange.key;
      connection.salt = exchange.salt;
      return connection;
    } catch (error) {
      raw.destroy();
      throw error;
    } finally {
      clearTimeout(timer);
      request.signal?.removeEventListener('abort', abandon);
    }
  }

  /** A key that is equal for connections that interpret the constants and names in a text in the same way. */
  get readScope(): string {
    const { applied } = this;
    if (this.#readScope?.applied !== applied) this.#readScope = { applied, name: `${this.#identity} ${applied.readScope}` };
    return this.#readScope.name;
  }

  /** True if part of a row has been forwarded and the rest has not arrived. */
  get isMidRow(): boolean {
    return this.#isMidRow;
  }

  get lost(): boolean {
    return this.ending.why !== null;
  }

  /** True if no response is pending and no transaction is open, so that the connection can take any request. */
  get idle(): boolean {
    return this.expectations.size === 0 && this.status === 'I' && this.ending.why === null && !this.#isEnding;
  }

  /** Runs an internal query and returns its rows as text. Rejects with the server's error, or the error that closed the connection. The promise settles only at ReadyForQuery, so that {@link status} is up to date. */
  ask(sql: string): Promise<(string | null)[][]> {
    if (this.ending.why !== null) return Promise.reject(this.ending.why);
    const rows: (string | null)[][] = [];
    const isWaiting = this.#waitsForOthers(sql);
    return new Promise((resolve, reject) => {
      let why: Error | null = null;
      const refused = (fields: ErrorFields): void => void (why = refusal(fields));
      const settle = (ok: boolean): void => (ok ? resolve(rows) : reject(this.ending.why ?? why ?? new Error(`refused: ${sql}`)));
      // Any simple Query destroys the unnamed statement.
      this.prepared.dropUnnamed();
      this.prepared.groupEnds();
      this.expect({ kind: 'query', hidden: true, settle, refused, rows });
      this.out.add(frontend.query(isWaiting ? `${AT_ONCE}; ${sql}` : sql));
      this.out.flush();
    });
  }

  /** A SERIALIZABLE READ ONLY DEFERRABLE transaction waits for other serializable transactions to end. Returns true if the session's defaults might make an internal query wait like that. */
  #waitsForOthers(sql: string): boolean {
    if (this.status !== 'I' || this.expectations.size > 0 || NOT_IN_TRANSACTION.test(sql)) return false;
    return this.parameters.get('default_transaction_read_only') === 'on';
  }

  /** Queues an internal statement in the same message group as the next messages. If it fails, the server skips the rest of the group, and the owner receives its error as their response. `sql` must be one of a few fixed texts, because its messages are cached. */
  tellFirst(sql: string): void {
    let messages = FIRST.get(sql);
    if (messages === undefined) {
      const portal = frontend.close({ kind: 'portal', name: '' });
      messages = Buffer.concat([frontend.parse('', sql), frontend.bind('', ''), frontend.execute(), portal]);
      FIRST.set(sql, messages);
    }
    this.prepared.dropUnnamed();
    this.out.add(messages);
    for (const expectation of HIDDEN_RUN) this.expect(expectation);
  }

  expect(item: Expectation): void {
    this.expectations.expect(item);
    if (item.kind === 'given') this.#give();
  }

  /** Delivers synthetic responses once all earlier responses have arrived. In a failed transaction they are dropped, because the server will report an error instead. */
  #give(): void {
    while (this.expectations.takeGiven()) {
      if (this.status !== 'E') this.owner?.onAnswer(this, 'completes', Backend.parseComplete, backend.PARSE_COMPLETE, 0, HEADER_BYTES);
    }
  }

  /** Destroys the connection immediately and notifies the owner. */
  destroy(why: Error): void {
    this.ending.isGivenUp = true;
    this.socket.destroy();
    this.#lose(why);
  }

  /**
   * Abandons the connection as soon as the server closes it or sends more data, or after `withinMs`. If the server closes it silently, {@link CloseReason.receivedAllOutput} shows what was not executed.
   *
   * @param isObsolete Returns true if nothing that the server does from now on can take effect. Its output then counts as complete.
   */
  expire(why: Error, withinMs: number, isPast: () => boolean): void {
    if (this.ending.why !== null || this.#expired !== null) return;
    const hasRead = hasReadAll(this.socket);
    const leave = (): void => {
      if (this.ending.why !== null || !hasRead || !isPast()) return this.destroy(why);
      this.ending.notePast();
      this.socket.destroy();
      this.#lose(why);
    };
    this.#expired = leave;
    const timer = setTimeout(leave, withinMs);
    this.socket.once('close', () => clearTimeout(timer));
  }

  /** Closes an idle connection with a Terminate message. The owner is not notified. */
  end(): void {
    if (this.ending.why !== null) return;
    this.owner = null;
    this.ending.why = new Error('the connection was ended');
    this.onClosed?.();
    if (this.socket.writable) this.socket.end(frontend.TERMINATE);
    this.socket.resume();
    // Do not keep the socket open if the server never closes its side.
    this.socket.setTimeout(5_000, () => this.socket.destroy());
  }

  /** Asks the server to cancel the running statement. Resolves when the server has processed the request. */
  cancel(timeoutMs: number): Promise<void> {
    const key = this.key;
    if (key === null) return Promise.resolve();
    this.cancelling += 1;
    // After a timeout the server may still act on the request, so the connection must not be given to another client.
    const late = (): void => this.destroy(new Error('the server did not take a cancel request in time'));
    return askToCancel({ address: this.address, tls: this.#tls, key }, timeoutMs, late).then(() => {
      this.cancelling -= 1;
      if (this.cancelling > 0) return;
      this.onQuiet?.();
      this.onQuiet = null;
    });
  }

  onFrame(type: number, chunk: Buffer, start: number, end: number): void {
    if (this.#login !== null) return this.#onLoginFrame(type, chunk.subarray(start, end));
    switch (type) {
      case Backend.parameterStatus: {
        const { name, value } = backend.readParameterStatus(chunk, start, end);
        this.parameters = reportedParameters(this.parameters, [[name, value]]);
        // Internal RESET and SET statements switch from one client's settings to another's. No client must see the intermediate values.
        if (this.expectations.head?.hidden !== true) this.owner?.onAside(this, type, chunk, start, end);
        return;
      }
      case Backend.noticeResponse:
        if (chunk.subarray(start, end).includes('C57P02\0')) {
          this.ending.isTold = true;
          noteCrash(this.address);
        }
        if (isForClient(chunk.subarray(start, end), this.expectations.head, this.#answered))
          this.owner?.onAside(this, type, chunk, start, end);
        return;
      case Backend.notificationResponse:
        this.owner?.onAside(this, type, chunk, start, end);
        return;
      case Backend.errorResponse:
        if (chunk.subarray(start, end).includes('VFATAL\0')) this.ending.farewell = Buffer.from(chunk.subarray(start, end));
        // An error with no pending response explains why the server is about to close the connection.
        if (this.expectations.size === 0) {
          this.owner?.onAside(this, type, chunk, start, end);
          return;
        }
        break;
      case Backend.readyForQuery:
        this.status = backend.readReadyForQuery(chunk, start);
        break;
    }
    const head = this.expectations.head;
    this.#answered = head;
    const answer = this.expectations.take(type);
    if (head?.hidden) this.#ownAnswer(head, answer, type, chunk, start, end);
    else if (head?.revise === undefined) this.owner?.onAnswer(this, answer, type, chunk, start, end);
    else {
      const frame = head.revise(chunk.subarray(start, end));
      if (frame !== null) this.owner?.onAnswer(this, answer, type, frame, 0, frame.length);
    }
    this.#give();
  }

  onPart(type: number, chunk: Buffer, start: number, end: number, last: boolean): void {
    // The parts all belong to one message, which is counted only once against the pending responses.
    const head = this.expectations.head;
    if (head === undefined) throw new ProtocolError('a row that nothing was sent for');
    this.#isMidRow = !last && !head.hidden;
    if (last) this.expectations.take(type);
    if (!head.hidden) this.owner?.onAnswer(this, 'within', type, chunk, start, end);
  }

  /** Handles the response to an internal message. Unless the message has its own error handler, an error goes to the client, whose statement is skipped because of it. */
  #ownAnswer(head: Expectation, answer: Answer, type: number, chunk: Buffer, start: number, end: number): void {
    if (type === Backend.dataRow && head.rows !== null && head.rows.length < MAX_OWN_ROWS) {
      head.rows.push(backend.readDataRow(chunk, start, end));
    } else if (answer === 'fails') {
      if (head.refused !== undefined) head.refused(readErrorFields(chunk, start, end));
      else if (head.failsWith && this.ending.farewell === null)
        this.owner?.onAnswer(this, answer, type, head.failsWith, 0, head.failsWith.length);
      else this.owner?.onAnswer(this, answer, type, chunk, start, end);
    } else head.read?.(type, chunk, start, end);
  }

  #onLoginFrame(type: number, frame: Buffer): void {
    const login = this.#login;
    if (login === null) return;
    const step = login.exchange.take(type, frame);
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
    if (this.#expired !== null) return this.#expired();
    try {
      this.#scanner.push(chunk);
    } catch (error) {
      this.destroy(error as Error);
      return;
    }
    this.owner?.onChunkEnd(this);
  }

  #onClosed(error = new Error('the server closed the connection')): void {
    const farewell = this.ending.farewell;
    if (this.#isEnding) return;
    if (this.ending.why !== null || farewell === null || this.owner?.isSession !== true) return this.#cutOff(error);
    const ended = endedBy(farewell);
    if (ended === 'session') return this.#lose(new SessionEnded(farewell));
    if (ended === 'server') return this.#cutOff(error);
    this.#isEnding = true;
    void takesSessions(this.address, this.#tls, this.#timeoutMs).then(isUp =>
      isUp ? this.#lose(new SessionEnded(farewell)) : this.#cutOff(error),
    );
  }

  #cutOff(error: Error): void {
    this.wasCutOff = true;
    this.#lose(error);
  }

  #lose(why: Error): void {
    if (this.ending.why !== null) return;
    this.ending.why = why;
    if (this.ending.isSilent) noteSilence(this.address);
    const login = this.#login;
    this.#login = null;
    login?.done(why);
    this.expectations.abandon();
    this.owner?.onLost(this, why);
    this.onClosed?.();
  }
}
