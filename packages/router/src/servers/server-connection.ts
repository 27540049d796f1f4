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

/** Whose work a connection carries. Called synchronously, in the order of the server's messages. */
export interface ServerConnectionOwner {
  /** It stands for one client, whose session ends when a server ends the one that it has for it; others only look for another connection. */
  readonly isSession?: true;
  /** A message that answers the client's own work, or a part of a row that spans chunks. */
  onAnswer(from: ServerConnection, answer: Answer, type: number, chunk: Buffer, start: number, end: number): void;
  /** A message that answers nothing: notice, notification, changed parameter. */
  onAside(from: ServerConnection, type: number, chunk: Buffer, start: number, end: number): void;
  /** All messages of one chunk are through: the moment to write. */
  onChunkEnd(from: ServerConnection): void;
  /** The server takes bytes again. */
  onDrain(from: ServerConnection): void;
  /** The connection is gone. Called once. */
  onLost(from: ServerConnection, why: Error): void;
}

/** Where a connection is while no session has it. */
export interface ConnectionHome extends ServerConnectionOwner {
  readonly waitingCount: number;
  /** Connections on loan. */
  readonly busyCount: number;
  /** Clients wait for connections that lanes keep from them. */
  readonly lanesMustYield: boolean;
  /** Lanes that have begun (1) or ended (-1) on connections from here. */
  noteLanes(change: 1 | -1): void;
  /** Clients wait for a connection of this server that could be theirs. */
  readonly isShort: boolean;
  release(connection: ServerConnection): void;
  /** A client has asked with currval() or lastval() what it drew from sequences: others here will, too. */
  sequencesAreAsked(): void;
  readonly keepsSequences: boolean;
}

/** Who may still ask what it drew from sequences. */
export interface SequenceUser {
  readonly hasEnded: boolean;
}

const STREAMED: ReadonlySet<number> = new Set([Backend.dataRow, Backend.copyData]);
/** A row that spans two chunks is copied once; larger ones are passed on as they come. */
const STREAMED_FROM_BYTES = 128 * 1024;
/** Messages of a server other than rows and copy data. PostgreSQL sends nothing near this. */
const MAX_ANSWER_BYTES = 64 * 1024 * 1024;
/** Rows of the proxy's own questions. */
const MAX_OWN_ROWS = 1000;

/** Ahead of other statements in one text it is about the transaction that these make. */
const AT_ONCE = 'SET TRANSACTION ISOLATION LEVEL READ COMMITTED';
const NOT_IN_TRANSACTION = /^(?:$|ROLLBACK|DISCARD ALL)/;

/** Messages of {@link ServerConnection.tellFirst}. */
const FIRST = new Map<string, Buffer>();
const HIDDEN_RUN: readonly Expectation[] = (['parse', 'bind', 'execute', 'close'] as const).map(kind => ({
  kind,
  hidden: true,
  settle: null,
  rows: null,
}));

/** One connection to a server: login, framing, what is due, and the proxy's own questions between the client's. */
export class ServerConnection implements FrameHandler {
  readonly member: string;
  readonly role: 'primary' | 'replica';
  readonly term: number;
  readonly address: ServerAddress;
  readonly expectations: Expectations = new Expectations();
  readonly prepared: PreparedOnServer = new PreparedOnServer();
  /** Settings that were changed on this connection since its login. */
  applied: SettingsSet = SettingsSet.EMPTY;
  /** Settings of applications' own that the server knows by name here, since somebody has set them. */
  readonly settingNames: Set<string> = new Set();
  /** Settings whose default here is that of the login, its role or its database. */
  readonly givenAtLogin: Set<string>;
  readonly out: ByteSink;
  readonly socket: Socket;
  /** Settings that the server reports, as they are now. */
  parameters: ReadonlyMap<string, string> = new Map();
  /** The pool that the connection belongs to, and when it came back there. */
  pool: ConnectionHome | null = null;
  idleSinceMs = 0;
  /** Nobody has given it back yet. */
  isNew = true;
  readonly openedAtMs: number = performance.now();
  /** The session that has it was not answered on it yet: whoever ends it now means somebody who had it before. */
  isUntried = true;
  /** It was asked something since the session has it, and has answered. */
  isSeenAlive = false;
  /** The session that it served last. */
  lastSession: object | null = null;
  /** The session that may have drawn from sequences last: currval() and lastval() tell its numbers. */
  sequencesOf: SequenceUser | null = null;
  /** Code of a user's ran on it, which may have set settings that no audit shows (names of extensions' own): only RESET ALL takes them back. */
  tainted = false;
  /** Code may have made plans on it under other settings than it has now. */
  hasOldPlans = false;
  /** The search path under which code of the database was first run on it, where that matters; null: none was; `several`, which is nobody's. */
  codePath: string | null = null;
  /** The one session that it has served so far; null: none, or several. */
  onlySession: object | null = null;
  /** Cancel requests for it that the server may not have seen yet; told when there are none any more. */
  cancelling = 0;
  onQuiet: (() => void) | null = null;
  /** The server, or what lies on the way to it, has ended the connection without a reason that concerns it alone. */
  wasCutOff = false;
  readonly ending: Ending;
  /** Of the server; null: nobody has asked yet. */
  life: ServerLife | null = null;
  /** Told once when the connection is closed, by whichever side. */
  onClosed: (() => void) | null = null;
  key: BackendKey | null = null;
  /** Of the stored secret of the role that is logged in; null where the server wanted no proof. */
  salt: ScramSalt | null = null;
  /** Transaction status of the last ReadyForQuery. */
  status: TransactionStatus = 'I';
  owner: ServerConnectionOwner | null = null;
  readonly #scanner: FrameScanner;
  #login: { exchange: ServerLogin; done: (error: Error | null) => void } | null = null;
  readonly #tls: ServerTls | null;
  readonly #timeoutMs: number;
  /** Who is logged in, and how: defaults of the settings differ, and the search path names the user. */
  readonly #identity: string;
  #readScope: { readonly applied: SettingsSet; readonly name: string } | null = null;
  /** The socket is closed, and it is being found out what that means. */
  #isEnding = false;
  #isMidRow = false;
  #answered: Expectation | undefined;
  /** Nothing that the server still says counts: it is left as soon as it does. */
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
      // A server that was started without one.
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

  /** Equal for connections that make the same of a text, constants and names. */
  get readScope(): string {
    const { applied } = this;
    if (this.#readScope?.applied !== applied) this.#readScope = { applied, name: `${this.#identity} ${applied.readScope}` };
    return this.#readScope.name;
  }

  /** A part of a row was passed on, and the rest has not come. */
  get isMidRow(): boolean {
    return this.#isMidRow;
  }

  get lost(): boolean {
    return this.ending.why !== null;
  }

  /** Nothing is due and no transaction is open: the connection could carry anything. */
  get idle(): boolean {
    return this.expectations.size === 0 && this.status === 'I' && this.ending.why === null && !this.#isEnding;
  }

  /**
   * Asks the server something for the proxy itself; rows as text. Rejects with the server's error or the connection's loss, once the server is ready again: only then
   * does {@link status} tell what became of the transaction.
   */
  ask(sql: string): Promise<(string | null)[][]> {
    if (this.ending.why !== null) return Promise.reject(this.ending.why);
    const rows: (string | null)[][] = [];
    const isWaiting = this.#waitsForOthers(sql);
    return new Promise((resolve, reject) => {
      let why: Error | null = null;
      const refused = (fields: ErrorFields): void => void (why = refusal(fields));
      const settle = (ok: boolean): void => (ok ? resolve(rows) : reject(this.ending.why ?? why ?? new Error(`refused: ${sql}`)));
      // A simple Query drops the unnamed statement, whoever sends it.
      this.prepared.dropUnnamed();
      this.prepared.groupEnds();
      this.expect({ kind: 'query', hidden: true, settle, refused, rows });
      this.out.add(frontend.query(isWaiting ? `${AT_ONCE}; ${sql}` : sql));
      this.out.flush();
    });
  }

  /** Whoever has made its transactions serializable, read only and deferrable waits with each until no other serializable one is open. The router's own questions need not. */
  #waitsForOthers(sql: string): boolean {
    if (this.status !== 'I' || this.expectations.size > 0 || NOT_IN_TRANSACTION.test(sql)) return false;
    return this.parameters.get('default_transaction_read_only') === 'on';
  }

  /**
   * Runs a statement of the router's own in one group with what is sent next: where it fails the server passes over the rest, and the owner is told its
   * error as the answer to that. `sql` is one of a few texts, whose messages are kept.
   */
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

  /** Answers that the proxy gives by itself, once all before them have come. In a failed transaction the server will say so instead. */
  #give(): void {
    while (this.expectations.takeGiven()) {
      if (this.status !== 'E') this.owner?.onAnswer(this, 'completes', Backend.parseComplete, backend.PARSE_COMPLETE, 0, HEADER_BYTES);
    }
  }

  /** Gives the connection up at once; the owner is told. */
  destroy(why: Error): void {
    this.ending.isGivenUp = true;
    this.socket.destroy();
    this.#lose(why);
  }

  /**
   * Gives the connection up as soon as the server ends it, or says anything more, or after so long. Where the server ends it in silence, {@link Ending.hasSaidAll} tells
   * what was not done. `isPast`: what the server does from now on counts nowhere, so that it has said all.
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

  /** Ends the connection in good order: nothing is due. The owner is not told. */
  end(): void {
    if (this.ending.why !== null) return;
    this.owner = null;
    this.ending.why = new Error('the connection was ended');
    this.onClosed?.();
    if (this.socket.writable) this.socket.end(frontend.TERMINATE);
    this.socket.resume();
    // A server that does not answer the end must not keep the socket.
    this.socket.setTimeout(5_000, () => this.socket.destroy());
  }

  /** Asks the server to cancel what this connection runs; resolves when the server has taken note (it closes that connection). */
  cancel(timeoutMs: number): Promise<void> {
    const key = this.key;
    if (key === null) return Promise.resolve();
    this.cancelling += 1;
    // A server that has not taken note in time may do so later: the connection must not meet another client then.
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
        // The proxy's own RESET and SET lead from one client's settings to another's: what lies between is nobody's.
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
        // An error out of turn: the server says why it is about to close the connection.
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
    // Only the first part is checked against what is due; the others belong to the same message.
    const head = this.expectations.head;
    if (head === undefined) throw new ProtocolError('a row that nothing was sent for');
    this.#isMidRow = !last && !head.hidden;
    if (last) this.expectations.take(type);
    if (!head.hidden) this.owner?.onAnswer(this, 'within', type, chunk, start, end);
  }

  /** Answers to the proxy's own messages among a client's. An error in them is the client's: its statement failed because of it. */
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
