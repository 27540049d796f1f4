// One client's session and its main loop. The session parses the client's messages into requests, queues them, and has the dispatcher serve them in order. It also handles cancellation, topology changes and backpressure.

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
/** A client that has not closed its side this long after the session ended is disconnected. */
const LINGER_MS = 5_000;
/** How long to wait for the connection to a deposed primary to close while its transaction ID is outstanding. */
const UNTOLD_MS = 5_000;
/** Output from a server on the same machine arrives within this time, even under load. */
const ON_ITS_WAY_MS = 200;

const isClogged = (connection: ServerConnection | null): boolean => connection !== null && connection.socket.writableNeedDrain;

export interface SessionRequest {
  readonly context: SessionContext;
  readonly socket: ClientSocket;
  readonly user: PoolUser;
  /** The client's startup settings. */
  readonly settings: SettingsSet;
  readonly wishes: RouterWishes;
  /** The read-your-writes token that the client connected with. */
  readonly token: string | null;
  /** Called each time a request is sent to a server. */
  readonly onRoute?: OnRoute;
  readonly onEnd: () => void;
}

/** One client, from its first ReadyForQuery on. Requests are served strictly in order, and are pipelined only to the connection that is already busy. Every event that may unblock the queue ends in {@link pump}, which decides from the current state. */
export class Session implements UnitReceiver, SessionLoop, TimedClient, LongReader {
  readonly #socket: ClientSocket;
  readonly #parts: SessionParts;
  readonly #scanner: FrameScanner;
  readonly #reader: ClientReader;
  /** The latest term whose primary was seen accepting work, and when that was first seen. */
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

  /** Sends the startup parameters and the cancel key, and starts serving. Throws `RouterFailure`, or the error with which a server rejected the login or the settings. */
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

  // ---- Client messages

  #onData(chunk: Buffer): void {
    if (!this.#ended) this.#read(() => this.#scanner.push(chunk));
  }

  /** Runs `consume` to process client messages, then flushes the output in both directions. */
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

  /** An error in the router must end only this session, never all of them. */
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
      // The data arrived before the CopyInResponse, so it is sent right behind its statement.
      waiting.messages.push(message);
      waiting.bytes += message.end - message.start;
      queue.put(waiting);
    } else if (flight !== undefined && !flight.from.lost) {
      if (message.type !== Frontend.copyData) flight.from.expectations.copyEnded();
      flight.from.out.range(message.chunk, message.start, message.end);
      if (flight.before !== 'I') keepCopied(flight.unit, message);
    }
    // Otherwise nothing is running. Like PostgreSQL, ignore the rest of a failed COPY.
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
    // A COPY consumes the next message, whatever it is.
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

  // ---- Main loop

  pump(): void {
    // A connection that breaks during a send re-enters this method. The running loop handles what remains.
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

  /** Continues after a wait has ended. */
  #goOn(): void {
    this.pump();
    this.flushClient();
  }

  /** Serves the first queued request. Returns true if the loop should continue. */
  #serveHead(): boolean {
    const { queue } = this.#parts;
    const unit = queue.head;
    // A client that does not read its responses gets no new ones.
    if (unit === undefined || this.#ride.isUnderWay || (unit.sent === 0 && this.#socket.writableNeedDrain)) return false;
    if (unit.messages.length === 0 || (unit.sent === 0 && this.#mustYield())) return false;
    const { losses } = this.#outcomes;
    if (this.#dispatcher.dispatch(unit) === 'blocked') return losses !== this.#outcomes.losses;
    queue.served(unit);
    return unit.complete;
  }

  /** Returns true if the pipeline must pause, so that its connection can drain and go to a waiting client. */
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

  /** Releases the connections that have nothing in flight and hold no session state. */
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
        // Transaction mode does not preserve session state, but other clients must not see it either.
        state.pins.drop();
        servers.forget(primary);
        primary.owner = null;
        primary.destroy(new Error('the session left state on its connection'));
        return true;
    }
  }

  // ---- External events

  /** Drops connections to the primary of an older term, and to members that are no longer replicas. */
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

  /** Closes a connection to a deposed primary, but waits first if a commit's transaction ID is outstanding. A hung primary is soon killed by its agent, or resumes after the new one has opened. If it has not sent the ID by then, its commit cannot be on the new primary. */
  #leave(connection: ServerConnection, why: Error): void {
    const { head } = this.#parts.flights;
    const isUntold = head?.from === connection && head.commit !== null && head.commit.id === undefined;
    if (!isUntold) return connection.destroy(why);
    const { isFormerLost, primary } = this.#parts.context.watch.topology;
    // Nothing more will arrive from a lost machine. Read what has already arrived before closing.
    if (isFormerLost && primary.kind === 'open' && connection.ending.way !== 'same-machine')
      setImmediate(() => setImmediate(() => connection.lost || connection.destroy(why)));
    connection.expire(
      why,
      UNTOLD_MS,
      () => performance.now() - this.#openSince.atMs > ON_ITS_WAY_MS && this.#openSince.term > connection.term,
    );
  }

  /** True while a transaction, a statement or an audit is in progress on the primary. Interrupting the audit would lose the session's state. */
  get busyOnPrimary(): boolean {
    const { state, flights } = this.#parts;
    const isOpen = state.isPlaced && !state.onReplica;
    return isOpen || this.#outcomes.isAskingPrimary || flights.head?.from.role === 'primary';
  }

  get parts(): SessionParts {
    return this.#parts;
  }

  /** True if the session keeps its connection because of state that it created there. */
  get pinned(): boolean {
    return this.#parts.state.pins.holds;
  }

  /** True if another user of this client connection would find state from this session, apart from server settings. */
  get leavesTraces(): boolean {
    const { status, pins, scopes } = this.#parts.state;
    return status !== 'I' || pins.holds || !scopes.isUntouched;
  }

  get activity(): Activity {
    const { state, queue, flights } = this.#parts;
    if (flights.size > 0 || queue.size > 0 || this.#ride.isUnderWay) return 'active';
    return state.status === 'I' ? 'idle' : 'in-transaction';
  }

  /** Sets the causality state to which the next requests belong. Used when one connection serves several logical sessions. */
  belongTo(causality: SessionCausality): void {
    this.#parts.state.causality = causality;
  }

  /** The connection running a request for this client. Null if there is none, or if it is a lane. */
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

  /** Handles a cancel request: aborts the running statement or the wait for a server. Resolves when the server has received the cancel. */
  async cancel(): Promise<void> {
    const { context, own, flights } = this.#parts;
    context.stats.cancels += 1;
    const riding = this.#ride.leave();
    if (riding !== null) {
      // Do not cancel on the server, because the lane may be running another client's read by now.
      own.tell(riding, canceled(), 'I');
      this.pump();
      this.flushClient();
    } else if (this.#wait.cancel()) this.flushClient();
    else await flights.head?.from.cancel(context.options.connectTimeoutMs);
  }

  /** Sends the error to the client and ends the session. */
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
      // Close the connection even if all responses have arrived. Before its Sync, a request is an open transaction that the next client would commit.
      from.owner = null;
      from.destroy(new Error('the client is gone'));
      this.#parts.servers.forget(from);
    }
    this.#parts.client.flush();
    this.#socket.end();
    // Keep reading and discarding input, so that the client's close is noticed.
    this.#socket.resume();
    this.#socket.setTimeout(LINGER_MS, () => this.#socket.destroy());
    this.#parts.servers.end(this.#parts.state);
    this.#onEnd();
  }

  // ---- Backpressure

  flushClient(): void {
    if (!this.#ended && !this.#pumping && this.#reader.mayGoOn) this.#read(() => this.#reader.goOn());
    if (!this.#parts.client.flush()) this.#parts.servers.each(connection => connection.socket.pause());
  }

  #onClientDrained(): void {
    this.#parts.servers.each(connection => connection.socket.resume());
    this.#goOn();
  }

  /** Pauses reading from the client while its queue is full, its messages are on hold or a backend has backpressure. */
  #updateReading(): void {
    const { context, queue, servers } = this.#parts;
    const full =
      queue.bytes > context.options.maxQueuedBytes || this.#reader.isHolding || isClogged(servers.primary) || isClogged(servers.replica);
    if (full === this.#socket.isPaused()) return;
    if (full) this.#socket.pause();
    else this.#socket.resume();
  }
}
