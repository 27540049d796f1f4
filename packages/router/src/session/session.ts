// One client's session and its main loop. The session parses the client's messages into requests, queues them, and has the dispatcher send them in order. It also handles cancellation, topology changes and backpressure.

import { performance } from 'node:perf_hooks';
import type { SessionCausality } from '@understudy/core/routing';
import { backend, FrameScanner, Frontend, ProtocolError } from '@understudy/wire';
import type { BackendConnection } from '../backend/connection.ts';
import type { SettingsSet } from '../backend/settings-set.ts';
import { internalError, protocolViolationError, queryCanceledError, RouterFailure } from '../errors.ts';
import { type ClientSocket, ClientStream } from '../frontend/client-stream.ts';
import type { ClientActivity, TimedClient } from '../frontend/client-timeouts.ts';
import { enableDirectRead } from '../frontend/direct-read.ts';
import { InFlightQueue } from '../frontend/in-flight-queue.ts';
import { keepListening } from '../frontend/listen.ts';
import { LocalResponder } from '../frontend/local-responder.ts';
import { RequestWaiter } from '../frontend/request-waiter.ts';
import { applyToken } from '../frontend/router-commands.ts';
import { SessionBackends } from '../frontend/session-backends.ts';
import type { SessionContext } from '../frontend/session-context.ts';
import type { RouteListener, SessionLoop, SessionParts } from '../frontend/session-parts.ts';
import { getStartupParameters } from '../frontend/session-startup.ts';
import type { PoolUser } from '../pool/pool-users.ts';
import { type ClientMessage, type ClientRequest, recordCopyData } from '../requests/client-request.ts';
import { RequestQueue } from '../requests/request-queue.ts';
import { RequestReader, type RequestReceiver } from '../requests/request-reader.ts';
import type { RouterSettings } from '../state/router-settings.ts';
import { SessionSettings } from '../state/session-settings.ts';
import { SessionState } from '../state/session-state.ts';
import { Dispatcher } from './dispatcher.ts';
import type { MonitoredSession } from './long-reads.ts';
import { MultiplexedRead } from './multiplexed-read.ts';
import { OutcomeHandler } from './outcome-handler.ts';

const STREAMED: ReadonlySet<number> = new Set([Frontend.copyData]);
/** A client that has not closed its side this long after the session ended is disconnected. */
const LINGER_MS = 5_000;
/** When a primary is replaced while a commit's transaction ID is still outstanding, the connection to it stays open for at most this long. */
const TRANSACTION_ID_TIMEOUT_MS = 5_000;
/** Output from a server on the same machine arrives within this time, even under load. */
const LOCAL_DELIVERY_MS = 200;

const hasBackpressure = (connection: BackendConnection | null): boolean =>
  connection !== null && connection.socket.writableNeedDrain;

export interface SessionOptions {
  readonly context: SessionContext;
  readonly socket: ClientSocket;
  readonly user: PoolUser;
  /** The client's startup settings. */
  readonly settings: SettingsSet;
  readonly routerSettings: RouterSettings;
  /** The read-your-writes token that the client connected with. */
  readonly token: string | null;
  /** Called each time a request is sent to a server. */
  readonly onRoute?: RouteListener;
  readonly onEnd: () => void;
}

/** One client, from its first ReadyForQuery on. Requests are dispatched strictly in order, and are pipelined only to the connection that is already busy. Every event that may unblock the queue calls {@link processQueue}, which decides from the current state. */
export class Session implements RequestReceiver, SessionLoop, TimedClient, MonitoredSession {
  readonly #socket: ClientSocket;
  readonly #parts: SessionParts;
  readonly #scanner: FrameScanner;
  readonly #reader: RequestReader;
  /** The latest election term in which the primary was seen accepting writes, and when that was first seen. */
  #openSince = { term: 0, atMs: 0 };
  readonly #wait: RequestWaiter;
  readonly #multiplexed: MultiplexedRead;
  readonly #outcomes: OutcomeHandler;
  readonly #dispatcher: Dispatcher;
  readonly #onEnd: () => void;
  readonly #token: string | null;
  #pumping = false;
  #ended = false;
  #requestCount = 0;

  constructor({ context, socket, user, settings, routerSettings, token, onRoute, onEnd }: SessionOptions) {
    const { options, databases } = context;
    const { database } = user;
    const { classifier, texts, catalog } = databases.get(database, user.identity);
    const client = new ClientStream(socket);
    const state = new SessionState(routerSettings, new SessionSettings(settings, user.identity.user));
    const inFlight = new InFlightQueue(client, () => state.wrote);
    this.#socket = socket;
    this.#token = token;
    this.#onEnd = onEnd;
    this.#parts = {
      context,
      database,
      classifier,
      catalog,
      sendContext: { texts, maxServerStatements: options.maxServerStatements, facts: catalog.facts },
      client,
      state,
      queue: new RequestQueue(),
      inFlight,
      backends: new SessionBackends(context, inFlight, user),
      responder: new LocalResponder(context, state, client),
      recordRoute: (request, route) => {
        state.lastRoute = route;
        onRoute?.(request, route);
      },
    };
    this.#wait = new RequestWaiter(this.#parts, () => this.#resume());
    this.#multiplexed = new MultiplexedRead(this.#parts, this.#wait, this);
    this.#outcomes = new OutcomeHandler(this.#parts, this.#wait, this);
    inFlight.setObserver(this.#outcomes);
    this.#dispatcher = new Dispatcher(this.#parts, this.#wait, this.#multiplexed, this.#outcomes, this);
    this.#reader = new RequestReader(
      this,
      this.#parts.classifier,
      this.#parts.sendContext.texts,
      options.maxRetryBytes,
    );
    this.#scanner = new FrameScanner(this.#reader, {
      streamed: STREAMED,
      streamedFromBytes: 0,
      maxAssembledBytes: options.maxMessageBytes,
    });
  }

  /** Sends the ParameterStatus values and the cancel key, and starts reading requests. Throws `RouterFailure`, or the error with which a server rejected the login or the settings. */
  async begin(key: Buffer, earlyData: Buffer): Promise<void> {
    const { context, client, backends, state } = this.#parts;
    this.#socket.on('close', () => this.end());
    this.#socket.on('error', () => this.end());
    if (this.#token !== null) {
      const result = applyToken(this.#token, state, context);
      if (result instanceof RouterFailure) throw new RouterFailure({ ...result.fields, severity: 'FATAL' });
    }
    client.syncParameters(await getStartupParameters(context, backends, state.settings.current, () => this.#ended));
    client.sendBackendKey(key);
    client.add(backend.READY_FOR_QUERY.I);
    client.flush();
    const onData = (chunk: Buffer): void => this.#onData(chunk);
    if (!enableDirectRead(this.#socket, onData)) this.#socket.on('data', onData);
    this.#socket.on('drain', () => this.#onClientDrained());
    if (earlyData.length > 0) this.#onData(earlyData);
    this.#socket.resume();
  }

  // ---- Client messages

  #onData(chunk: Buffer): void {
    if (!this.#ended) this.#processInput(() => this.#scanner.push(chunk));
  }

  /** Runs `consume` to process client messages, then flushes the output in both directions. */
  #processInput(consume: () => void): void {
    try {
      consume();
    } catch (error) {
      this.#failOnUnexpectedError(error);
      return;
    }
    this.#parts.backends.forEach(connection => connection.out.flush());
    this.flushClient();
    this.#updateBackpressure();
  }

  /** An error in the router must end only this session, never all of them. */
  #failOnUnexpectedError(error: unknown): void {
    if (error instanceof ProtocolError) return this.fail(protocolViolationError(error.message));
    this.#parts.context.onEvent({
      kind: 'warning',
      message: `a session was ended by an internal error: ${(error as Error).stack ?? String(error)}`,
    });
    this.fail(internalError());
  }

  onRequest(request: ClientRequest): void {
    this.#multiplexed.recordArrival(this.#multiplexed.isInFlight || this.#parts.inFlight.size > 0);
    this.#requestCount += 1;
    this.#parts.queue.enqueue(request);
    this.pump();
  }

  onCopy(message: ClientMessage): void {
    const { queue, inFlight } = this.#parts;
    const waiting = queue.last;
    const entry = inFlight.last;
    if (waiting !== undefined && waiting.sent === 0) {
      // The data arrived before the CopyInResponse, so it is sent right behind its statement.
      waiting.messages.push(message);
      waiting.bytes += message.end - message.start;
      queue.enqueue(waiting);
    } else if (entry !== undefined && !entry.connection.lost) {
      if (message.type !== Frontend.copyData) entry.connection.pendingResponses.copyEnded();
      entry.connection.out.addRange(message.chunk, message.start, message.end);
      if (entry.statusBefore !== 'I') recordCopyData(entry.request, message);
    }
    // Otherwise nothing is running. Like PostgreSQL, ignore the rest of a failed COPY.
  }

  consumeLoneSync(message: ClientMessage): boolean {
    const { queue, inFlight } = this.#parts;
    const entry = inFlight.last;
    if (entry === undefined || queue.size > 0 || entry.connection.lost) return false;
    const { pendingResponses } = entry.connection;
    if (!pendingResponses.copyingIn && pendingResponses.endsInReady) return false;
    entry.connection.out.addRange(message.chunk, message.start, message.end);
    pendingResponses.expectIgnoredSync();
    return true;
  }

  onTerminate(): void {
    this.end();
  }

  isDrainedBefore(request: ClientRequest | null): boolean {
    const { queue, inFlight } = this.#parts;
    if (this.#multiplexed.isInFlight || queue.size > (queue.last === request ? 1 : 0)) return false;
    const { last } = inFlight;
    // A backend in COPY FROM STDIN is waiting for the client's next message, so that message must not wait for the COPY to complete.
    return (
      last === undefined ||
      (last.request === request && inFlight.size === 1) ||
      last.connection.pendingResponses.copyingIn
    );
  }

  isInReplicaTransaction(request: ClientRequest): boolean {
    return this.#parts.state.isReplicaTransaction && this.isDrainedBefore(request);
  }

  canScan(chunk: Buffer, start: number, end: number): boolean {
    return this.#parts.client.canScan(chunk, start, end);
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
      this.#failOnUnexpectedError(error);
    }
    this.#pumping = false;
    this.#releaseIdleConnections();
    if (this.#parts.state.pins.channels.size > 0) keepListening(this.#parts, this.#wait, cause => this.fail(cause));
    this.#updateBackpressure();
  }

  /** Continues after a wait has ended. */
  #resume(): void {
    this.pump();
    this.flushClient();
  }

  /** Dispatches the first queued request. Returns true if the loop should continue. */
  #serveHead(): boolean {
    const { queue } = this.#parts;
    const request = queue.head;
    // Start no new request while the client is not reading its responses.
    if (request === undefined || this.#multiplexed.isInFlight || (request.sent === 0 && this.#socket.writableNeedDrain))
      return false;
    if (request.messages.length === 0 || (request.sent === 0 && this.#mustYield())) return false;
    const { lostConnectionCount } = this.#outcomes;
    if (this.#dispatcher.dispatch(request) === 'blocked')
      return lostConnectionCount !== this.#outcomes.lostConnectionCount;
    queue.markServed(request);
    return request.complete;
  }

  /** Returns true if the pipeline must pause, so that its connection can drain and go to a waiting client. */
  #mustYield(): boolean {
    const { inFlight, backends } = this.#parts;
    const last = inFlight.last;
    if (last !== undefined) return last.statusAfter === 'I' && backends.mustYield(last.connection);
    if (backends.primary === null && backends.replica === null) return false;
    backends.forEach(connection => {
      if (backends.mustYield(connection)) this.#releaseIdleConnections();
    });
    return false;
  }

  /** Releases the connections that have nothing in flight and hold no session state. */
  #releaseIdleConnections(): void {
    const { inFlight, backends, state } = this.#parts;
    if (inFlight.size > 0 || this.#wait.isWaiting || this.#ended) return;
    if (backends.primary === null && backends.replica === null) return;
    this.flushClient();
    const { primary, replica } = backends;
    const stray = [replica, primary].find(
      each => each !== null && each.status !== 'I' && state.transaction?.connection !== each,
    );
    if (stray) return this.#outcomes.rollBack(stray);
    if (replica !== null && replica.idle) backends.release(replica);
    if (primary !== null && primary.idle && !state.hasBackendTransaction && !this.#keepsPrimary(primary))
      backends.release(primary);
  }

  /** Returns false if the idle connection to the primary can go back to its pool. Returns true if the session keeps it, or if it was closed here because of session state that the pool mode does not preserve. */
  #keepsPrimary(primary: BackendConnection): boolean {
    const { context, backends, state } = this.#parts;
    if (backends.user.logins === 'own') return true;
    switch (context.options.poolMode) {
      case 'session':
        return true;
      case 'auto':
        return state.pins.isPinned;
      case 'transaction':
        if (!state.pins.isPinned) return false;
        // Transaction mode does not preserve session state. Close the connection, so that no other client sees that state.
        state.pins.clear();
        backends.detach(primary);
        primary.owner = null;
        primary.destroy(new Error('the session left state on its connection'));
        return true;
    }
  }

  // ---- External events

  /** Drops connections to a former primary (one from an earlier election term), and to members that are no longer replicas. */
  onTopology(): void {
    const { context, backends } = this.#parts;
    const { topology } = context.watch;
    const isOpen = topology.primary.kind === 'open';
    if (isOpen && topology.term !== this.#openSince.term)
      this.#openSince = { term: topology.term, atMs: performance.now() };
    backends.forEach(connection => {
      if (connection.role === 'primary') {
        if (connection.term < topology.term)
          this.#abandonOldPrimary(connection, new Error(`term ${topology.term} has begun`));
      } else if (!topology.replicas.some(r => r.id === connection.member)) {
        connection.destroy(new Error(`${connection.member} is no replica any more`));
      }
    });
    keepListening(this.#parts, this.#wait, cause => this.fail(cause));
  }

  /** Closes a connection to a former primary. If a commit's transaction ID is outstanding, waits for it first, because the ID decides whether the commit can be resolved. The wait is short: a hung primary is soon killed by its agent, or resumes after the new primary has started to accept writes. The backend sends the ID before it commits, so if no ID has arrived by then, the commit cannot be on the new primary. */
  #abandonOldPrimary(connection: BackendConnection, cause: Error): void {
    const { head } = this.#parts.inFlight;
    const awaitsTransactionId = head?.connection === connection && head.commit !== null && head.commit.id === undefined;
    if (!awaitsTransactionId) return connection.destroy(cause);
    const { isFormerLost, primary } = this.#parts.context.watch.topology;
    // If the former primary's machine is lost, nothing more will arrive from it. Let the event loop read what has already arrived, and then close.
    if (isFormerLost && primary.kind === 'open' && connection.closeReason.networkPath !== 'same-machine')
      setImmediate(() => setImmediate(() => connection.lost || connection.destroy(cause)));
    connection.expire(
      cause,
      TRANSACTION_ID_TIMEOUT_MS,
      () => performance.now() - this.#openSince.atMs > LOCAL_DELIVERY_MS && this.#openSince.term > connection.term,
    );
  }

  /** True while a transaction, a statement or an audit (the query for session state after a transaction) is in progress on the primary. Interrupting the audit would lose the session's state. */
  get busyOnPrimary(): boolean {
    const { state, inFlight } = this.#parts;
    const isOpen = state.hasBackendTransaction && !state.onReplica;
    return isOpen || this.#outcomes.isAuditingPrimary || inFlight.head?.connection.role === 'primary';
  }

  get parts(): SessionParts {
    return this.#parts;
  }

  /** True if the session is tied to its backend by state that it created there, such as temporary tables. */
  get pinned(): boolean {
    return this.#parts.state.pins.isPinned;
  }

  /** True if the session has an open transaction, state on its backend, or changed router settings, which a later user of this client connection would inherit. PostgreSQL settings are not considered. */
  get hasSessionState(): boolean {
    const { status, pins, scopes } = this.#parts.state;
    return status !== 'I' || pins.isPinned || !scopes.isUnchanged;
  }

  get activity(): ClientActivity {
    const { state, queue, inFlight } = this.#parts;
    if (inFlight.size > 0 || queue.size > 0 || this.#multiplexed.isInFlight) return 'active';
    return state.status === 'I' ? 'idle' : 'in-transaction';
  }

  /** Replaces the record of what the session has written and read, which determines what its next reads must see. Used when one connection serves several logical sessions. */
  setCausality(causality: SessionCausality): void {
    this.#parts.state.causality = causality;
  }

  /** The connection that is running a request for this client. Null if there is none, or if the request is on a lane (a connection multiplexed between clients). */
  get activeConnection(): BackendConnection | null {
    return this.#parts.inFlight.head?.connection ?? null;
  }

  get requestCount(): number {
    return this.#requestCount;
  }

  get lastRoute(): string {
    const { lastRoute } = this.#parts.state;
    return lastRoute === null ? '' : `${lastRoute.member}: ${lastRoute.reason}`;
  }

  /**
   * Handles a cancel request: aborts the running statement or the wait for a server. Resolves when the server has
   * received the cancel.
   */
  async cancel(): Promise<void> {
    const { context, responder, inFlight } = this.#parts;
    context.stats.cancels += 1;
    const multiplexedRequest = this.#multiplexed.abandon();
    if (multiplexedRequest !== null) {
      // Do not cancel on the server, because the lane may be running another client's read by now.
      responder.sendError(multiplexedRequest, queryCanceledError(), 'I');
      this.pump();
      this.flushClient();
    } else if (this.#wait.cancel()) this.flushClient();
    else await inFlight.head?.connection.cancel(context.options.connectTimeoutMs);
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
    this.#multiplexed.abandon();
    for (const { connection } of this.#parts.inFlight) {
      this.#parts.context.freshness.onReadAbandoned(connection.member);
      // Close the connection even if all responses have arrived. A request without its Sync is an open implicit transaction, which the next client's Sync would commit.
      connection.owner = null;
      connection.destroy(new Error('the client is gone'));
      this.#parts.backends.detach(connection);
    }
    this.#parts.client.flush();
    this.#socket.end();
    // Keep reading and discarding input, so that the client's close is noticed.
    this.#socket.resume();
    this.#socket.setTimeout(LINGER_MS, () => this.#socket.destroy());
    this.#parts.backends.end(this.#parts.state);
    this.#onEnd();
  }

  // ---- Backpressure

  flushClient(): void {
    if (!this.#ended && !this.#pumping && this.#reader.canResume) this.#processInput(() => this.#reader.resume());
    if (!this.#parts.client.flush()) this.#parts.backends.forEach(connection => connection.socket.pause());
  }

  #onClientDrained(): void {
    this.#parts.backends.forEach(connection => connection.socket.resume());
    this.#resume();
  }

  /** Pauses reading from the client while its queue is full, the request reader has deferred messages, or a backend has backpressure. Resumes reading otherwise. */
  #updateBackpressure(): void {
    const { context, queue, backends } = this.#parts;
    const full =
      queue.bytes > context.options.maxQueuedBytes ||
      this.#reader.isHolding ||
      hasBackpressure(backends.primary) ||
      hasBackpressure(backends.replica);
    if (full === this.#socket.isPaused()) return;
    if (full) this.#socket.pause();
    else this.#socket.resume();
  }
}
