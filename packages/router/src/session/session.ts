import { performance } from 'node:perf_hooks';
import type { SessionCausality } from '@understudy/core/routing';
import { backend, FrameScanner, Frontend, ProtocolError } from '@understudy/wire';
import { canceled, internalError, protocolViolation, RouterFailure } from '../errors.ts';
import type { PoolUser } from '../servers/pool-users.ts';
import type { ServerConnection } from '../servers/server-connection.ts';
import type { SettingsSet } from '../servers/settings-set.ts';
import { ClientReader, type UnitReceiver } from '../units/client-reader.ts';
import { type ClientMessage, type ClientUnit, keepCopied } from '../units/client-unit.ts';
import { UnitQueue } from '../units/unit-queue.ts';
import { type ClientSocket, ClientStream } from './client-stream.ts';
import { Dispatcher } from './dispatcher.ts';
import { Flights } from './flights.ts';
import { HeadWait } from './head-wait.ts';
import { LaneRide } from './lane-ride.ts';
import type { Activity, TimedClient } from './limits.ts';
import { keepListening } from './listening.ts';
import type { LongReader } from './long-reads.ts';
import { Outcomes } from './outcomes.ts';
import { OwnAnswers } from './own-answers.ts';
import { readNow } from './read-now.ts';
import { takeToken } from './router-answers.ts';
import type { RouterWishes } from './router-state.ts';
import type { SessionContext } from './session-context.ts';
import type { OnRoute, SessionLoop, SessionParts } from './session-parts.ts';
import { SessionServers } from './session-servers.ts';
import { greet } from './session-start.ts';
import { SessionState } from './session-state.ts';
import { SessionSettings } from './settings.ts';

const STREAMED: ReadonlySet<number> = new Set([Frontend.copyData]);
/** A client that does not close its side after the router has ended the session is cut off. */
const LINGER_MS = 5_000;
/** So long it is waited for the end of a deposed primary that owes the ID of a transaction. */
const UNTOLD_MS = 5_000;
/** What a server on the same machine has said is here after this time, however busy that is. */
const ON_ITS_WAY_MS = 200;

const isClogged = (connection: ServerConnection | null): boolean => connection !== null && connection.socket.writableNeedDrain;

export interface SessionRequest {
  readonly context: SessionContext;
  readonly socket: ClientSocket;
  readonly user: PoolUser;
  /** What the client set when it connected. */
  readonly settings: SettingsSet;
  readonly wishes: RouterWishes;
  /** The token that the client connected with. */
  readonly token: string | null;
  /** A unit is sent to a server. */
  readonly onRoute?: OnRoute;
  readonly onEnd: () => void;
}

/**
 * One client from its first ReadyForQuery on: takes its messages, and serves its units of work strictly in order. The next one is sent ahead only to
 * the connection that works already. Everything that may let the head of the queue go on ends in {@link pump}, which decides anew from the state as it
 * is then.
 */
export class Session implements UnitReceiver, SessionLoop, TimedClient, LongReader {
  readonly #socket: ClientSocket;
  readonly #parts: SessionParts;
  readonly #scanner: FrameScanner;
  readonly #reader: ClientReader;
  /** The last term whose primary was seen open, and since when. */
  #openSince = { term: 0, atMs: 0 };
  readonly #wait: HeadWait;
  readonly #ride: LaneRide;
  readonly #outcomes: Outcomes;
  readonly #dispatcher: Dispatcher;
  readonly #onEnd: () => void;
  readonly #token: string | null;
  #pumping = false;
  #ended = false;
  #unitsSent = 0;

  constructor({ context, socket, user, settings, wishes, token, onRoute, onEnd }: SessionRequest) {
    const { options, databases } = context;
    const { database } = user;
    const { classifier, texts, evidence } = databases.of(database, user.identity);
    const client = new ClientStream(socket);
    const state = new SessionState(wishes, new SessionSettings(settings, user.identity.user));
    const flights = new Flights(client, () => state.wrote);
    this.#socket = socket;
    this.#token = token;
    this.#onEnd = onEnd;
    this.#parts = {
      context,
      database,
      classifier,
      evidence,
      sending: { texts, maxServerStatements: options.maxServerStatements, facts: evidence.facts },
      client,
      state,
      queue: new UnitQueue(),
      flights,
      servers: new SessionServers(context, flights, user),
      own: new OwnAnswers(context, state, client),
      noteRoute: (unit, route) => {
        state.last = route;
        onRoute?.(unit, route);
      },
    };
    this.#wait = new HeadWait(this.#parts, () => this.#goOn());
    this.#ride = new LaneRide(this.#parts, this.#wait, this);
    this.#outcomes = new Outcomes(this.#parts, this.#wait, this);
    flights.tell(this.#outcomes);
    this.#dispatcher = new Dispatcher(this.#parts, this.#wait, this.#ride, this.#outcomes, this);
    this.#reader = new ClientReader(this, this.#parts.classifier, this.#parts.sending.texts, options.maxRetryBytes);
    this.#scanner = new FrameScanner(this.#reader, {
      streamed: STREAMED,
      streamedFromBytes: 0,
      maxAssembledBytes: options.maxMessageBytes,
    });
  }

  /** Tells the client its settings and the key for cancels, and begins to serve. Throws RouterFailure, or what a server refused. */
  async begin(key: Buffer, early: Buffer): Promise<void> {
    const { context, client, servers, state } = this.#parts;
    this.#socket.on('close', () => this.end());
    this.#socket.on('error', () => this.end());
    if (this.#token !== null) {
      const taken = takeToken(this.#token, state, context);
      if (taken instanceof RouterFailure) throw new RouterFailure({ ...taken.fields, severity: 'FATAL' });
    }
    client.tellSettings(await greet(context, servers, state.settings.current, () => this.#ended));
    client.tellKey(key);
    client.add(backend.READY.I);
    client.flush();
    const onData = (chunk: Buffer): void => this.#onData(chunk);
    if (!readNow(this.#socket, onData)) this.#socket.on('data', onData);
    this.#socket.on('drain', () => this.#onClientDrained());
    if (early.length > 0) this.#onData(early);
    this.#socket.resume();
  }

  // ---- the client's messages

  #onData(chunk: Buffer): void {
    if (!this.#ended) this.#read(() => this.#scanner.push(chunk));
  }

  /** Takes messages of the client. */
  #read(take: () => void): void {
    try {
      take();
    } catch (error) {
      this.#giveUp(error);
      return;
    }
    this.#parts.servers.each(connection => connection.out.flush());
    this.flushClient();
    this.#updateReading();
  }

  /** An error of the router itself must cost one client its session, never all of them. */
  #giveUp(error: unknown): void {
    if (error instanceof ProtocolError) return this.fail(protocolViolation(error.message));
    this.#parts.context.onEvent({
      kind: 'warning',
      message: `a session was ended by an internal error: ${(error as Error).stack ?? String(error)}`,
    });
    this.fail(internalError());
  }

  onUnit(unit: ClientUnit): void {
    this.#ride.noteArrival(this.#ride.isUnderWay || this.#parts.flights.size > 0);
    this.#unitsSent += 1;
    this.#parts.queue.put(unit);
    this.pump();
  }

  onCopy(message: ClientMessage): void {
    const { queue, flights } = this.#parts;
    const waiting = queue.last;
    const flight = flights.last;
    if (waiting !== undefined && waiting.sent === 0) {
      // Sent ahead of the answer that invites it: it goes right behind its statement.
      waiting.messages.push(message);
      waiting.bytes += message.end - message.start;
      queue.put(waiting);
    } else if (flight !== undefined && !flight.from.lost) {
      if (message.type !== Frontend.copyData) flight.from.expectations.copyEnded();
      flight.from.out.range(message.chunk, message.start, message.end);
      if (flight.before !== 'I') keepCopied(flight.unit, message);
    }
    // Otherwise nothing runs: like PostgreSQL, ignore what is left of a copy that has failed.
  }

  takesLoneSync(message: ClientMessage): boolean {
    const { queue, flights } = this.#parts;
    const flight = flights.last;
    if (flight === undefined || queue.size > 0 || flight.from.lost) return false;
    const { expectations } = flight.from;
    if (!expectations.copyingIn && expectations.endsInReady) return false;
    flight.from.out.range(message.chunk, message.start, message.end);
    expectations.expectIgnoredSync();
    return true;
  }

  onTerminate(): void {
    this.end();
  }

  isAnswered(unit: ClientUnit | null): boolean {
    const { queue, flights } = this.#parts;
    if (this.#ride.isUnderWay || queue.size > (queue.last === unit ? 1 : 0)) return false;
    const { last } = flights;
    // A COPY takes what comes next, whatever that is.
    return last === undefined || (last.unit === unit && flights.size === 1) || last.from.expectations.copyingIn;
  }

  isForReplica(unit: ClientUnit): boolean {
    return this.#parts.state.isForReplica && this.isAnswered(unit);
  }

  reads(chunk: Buffer, start: number, end: number): boolean {
    return this.#parts.client.reads(chunk, start, end);
  }

  nowMs(): number {
    return performance.now();
  }

  // ---- the loop

  pump(): void {
    // A connection that breaks while a unit is sent on it calls back in here: the loop that runs goes on with what is left.
    if (this.#pumping) return;
    this.#pumping = true;
    try {
      while (!this.#wait.isWaiting && !this.#ended && this.#serveHead());
    } catch (error) {
      this.#giveUp(error);
    }
    this.#pumping = false;
    this.#releaseFree();
    if (this.#parts.state.pins.channels.size > 0) keepListening(this.#parts, this.#wait, why => this.fail(why));
    this.#updateReading();
  }

  /** What the head waited for is over. */
  #goOn(): void {
    this.pump();
    this.flushClient();
  }

  /** True: look at the queue again. */
  #serveHead(): boolean {
    const { queue } = this.#parts;
    const unit = queue.head;
    // A client that does not read its answers gets no new ones.
    if (unit === undefined || this.#ride.isUnderWay || (unit.sent === 0 && this.#socket.writableNeedDrain)) return false;
    if (unit.messages.length === 0 || (unit.sent === 0 && this.#mustYield())) return false;
    const { losses } = this.#outcomes;
    if (this.#dispatcher.dispatch(unit) === 'blocked') return losses !== this.#outcomes.losses;
    queue.served(unit);
    return unit.complete;
  }

  /** Others wait for the connection that the session keeps busy: it is given back as soon as all is answered. */
  #mustYield(): boolean {
    const { flights, servers } = this.#parts;
    const last = flights.last;
    if (last !== undefined) return last.after === 'I' && servers.mustYield(last.from);
    if (servers.primary === null && servers.replica === null) return false;
    servers.each(connection => {
      if (servers.mustYield(connection)) this.#releaseFree();
    });
    return false;
  }

  /** Gives back the connections that nothing is under way on and that hold nothing of the session. */
  #releaseFree(): void {
    const { flights, servers, state } = this.#parts;
    if (flights.size > 0 || this.#wait.isWaiting || this.#ended) return;
    if (servers.primary === null && servers.replica === null) return;
    this.flushClient();
    const { primary, replica } = servers;
    const stray = [replica, primary].find(each => each !== null && each.status !== 'I' && state.transaction?.on !== each);
    if (stray) return this.#outcomes.rollBack(stray);
    if (replica !== null && replica.idle) servers.release(replica);
    if (primary !== null && primary.idle && !state.isPlaced && !this.#keepsPrimary(primary)) servers.release(primary);
  }

  #keepsPrimary(primary: ServerConnection): boolean {
    const { context, servers, state } = this.#parts;
    if (servers.user.logins === 'own') return true;
    switch (context.options.poolMode) {
      case 'session':
        return true;
      case 'auto':
        return state.pins.holds;
      case 'transaction':
        if (!state.pins.holds) return false;
        // What it holds is not kept for it, but not left to others either.
        state.pins.drop();
        servers.forget(primary);
        primary.owner = null;
        primary.destroy(new Error('the session left state on its connection'));
        return true;
    }
  }

  // ---- from outside

  /** Connections of an older term carry nothing more, nor do those to a member that is no replica any more. */
  onTopology(): void {
    const { context, servers } = this.#parts;
    const { topology } = context.watch;
    const isOpen = topology.primary.kind === 'open';
    if (isOpen && topology.term !== this.#openSince.term) this.#openSince = { term: topology.term, atMs: performance.now() };
    servers.each(connection => {
      if (connection.role === 'primary') {
        if (connection.term < topology.term) this.#leave(connection, new Error(`term ${topology.term} has begun`));
      } else if (!topology.replicas.some(r => r.id === connection.member)) {
        connection.destroy(new Error(`${connection.member} is no replica any more`));
      }
    });
    keepListening(this.#parts, this.#wait, why => this.fail(why));
  }

  /**
   * A primary that hangs is killed soon by its agent, or goes on when another one is open. If it had not told by then which transaction it was to commit, it has not committed it where
   * that counts.
   */
  #leave(connection: ServerConnection, why: Error): void {
    const { head } = this.#parts.flights;
    const isUntold = head?.from === connection && head.commit !== null && head.commit.id === undefined;
    if (!isUntold) return connection.destroy(why);
    const { isFormerLost, primary } = this.#parts.context.watch.topology;
    // Nothing more comes from a machine that is lost. What has come already is read first.
    if (isFormerLost && primary.kind === 'open' && connection.ending.way !== 'same-machine')
      setImmediate(() => setImmediate(() => connection.lost || connection.destroy(why)));
    connection.expire(
      why,
      UNTOLD_MS,
      () => performance.now() - this.#openSince.atMs > ON_ITS_WAY_MS && this.#openSince.term > connection.term,
    );
  }

  /** A transaction is open on the primary, or a statement is under way there, or what it has made of the session is still asked for: without the answer it would be lost. */
  get busyOnPrimary(): boolean {
    const { state, flights } = this.#parts;
    const isOpen = state.isPlaced && !state.onReplica;
    return isOpen || this.#outcomes.isAskingPrimary || flights.head?.from.role === 'primary';
  }

  get parts(): SessionParts {
    return this.#parts;
  }

  /** It keeps a connection of its own for what it has made there. */
  get pinned(): boolean {
    return this.#parts.state.pins.holds;
  }

  /** Somebody else who used the same connection would find something of this client's there, beyond settings of the servers. */
  get leavesTraces(): boolean {
    const { status, pins, scopes } = this.#parts.state;
    return status !== 'I' || pins.holds || !scopes.isUntouched;
  }

  get activity(): Activity {
    const { state, queue, flights } = this.#parts;
    if (flights.size > 0 || queue.size > 0 || this.#ride.isUnderWay) return 'active';
    return state.status === 'I' ? 'idle' : 'in-transaction';
  }

  /** Whose reads and writes the next units count among: others than the client's own, where it speaks for several. */
  belongTo(causality: SessionCausality): void {
    this.#parts.state.causality = causality;
  }

  /** The connection that a server works on for the client; null: none, or one that it shares with others. */
  get working(): ServerConnection | null {
    return this.#parts.flights.head?.from ?? null;
  }

  get unitsSent(): number {
    return this.#unitsSent;
  }

  get lastRoute(): string {
    const { last } = this.#parts.state;
    return last === null ? '' : `${last.member}: ${last.because}`;
  }

  /** A cancel request: ends what runs, or the wait for a server. Resolves when the server has taken note. */
  async cancel(): Promise<void> {
    const { context, own, flights } = this.#parts;
    context.stats.cancels += 1;
    const riding = this.#ride.leave();
    if (riding !== null) {
      // The server is not asked: it may be at another client's read by now.
      own.tell(riding, canceled(), 'I');
      this.pump();
      this.flushClient();
    } else if (this.#wait.cancel()) this.flushClient();
    else await flights.head?.from.cancel(context.options.connectTimeoutMs);
  }

  /** Tells the client why, and ends the session. */
  fail(failure: RouterFailure): void {
    if (this.#ended) return;
    this.#parts.client.add(failure.frame());
    this.end();
  }

  get ended(): boolean {
    return this.#ended;
  }

  end(): void {
    if (this.#ended) return;
    this.#ended = true;
    this.#wait.cancel();
    this.#ride.leave();
    for (const { from } of this.#parts.flights) {
      this.#parts.context.freshness.abandoned(from.member);
      // Also where all is answered: before its Sync a group is an open transaction, which the next client would commit.
      from.owner = null;
      from.destroy(new Error('the client is gone'));
      this.#parts.servers.forget(from);
    }
    this.#parts.client.flush();
    this.#socket.end();
    // What the client still says is read and dropped, so that its end is noticed.
    this.#socket.resume();
    this.#socket.setTimeout(LINGER_MS, () => this.#socket.destroy());
    this.#parts.servers.end(this.#parts.state);
    this.#onEnd();
  }

  // ---- back-pressure

  flushClient(): void {
    if (!this.#ended && !this.#pumping && this.#reader.mayGoOn) this.#read(() => this.#reader.goOn());
    if (!this.#parts.client.flush()) this.#parts.servers.each(connection => connection.socket.pause());
  }

  #onClientDrained(): void {
    this.#parts.servers.each(connection => connection.socket.resume());
    this.#goOn();
  }

  /** The client is read from only while there is room for what it says. */
  #updateReading(): void {
    const { context, queue, servers } = this.#parts;
    const full =
      queue.bytes > context.options.maxQueuedBytes || this.#reader.isHolding || isClogged(servers.primary) || isClogged(servers.replica);
    if (full === this.#socket.isPaused()) return;
    if (full) this.#socket.pause();
    else this.#socket.resume();
  }
}
