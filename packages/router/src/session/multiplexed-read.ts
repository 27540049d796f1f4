// The session's side of multiplexed reads. A quick autocommit read is sent on a lane, a connection shared with other
// clients, and its response arrives fully buffered. A session has at most one such read in flight.
//
// A read may be speculative. A read at the `strong` consistency level must see every commit acknowledged before the
// read began. To learn that WAL position, the router sends a probe query to the primary. To avoid two round trips in
// sequence, the read goes to a replica while the probe is still in flight. The response is withheld until the probe
// shows that the replica was fresh enough. If the replica was behind, the response is discarded and the read is routed
// again.

import { performance } from 'node:perf_hooks';
import { decideCheckout, type RoutableServer, type RouteReason } from '@understudy/core/routing';
import type { ErrorFields } from '@understudy/wire';
import type { BackendConnection } from '../backend/connection.ts';
import type { SpeculativeReplicaRead } from '../freshness/speculative-reads.ts';
import type { RequestWaiter } from '../frontend/request-waiter.ts';
import type { SessionComponents, SessionLoop } from '../frontend/session-components.ts';
import type { MultiplexedLaneRead, MultiplexedReadListener, ReadEvictionReason } from '../lanes/lane.ts';
import { describeLaneForCheckout } from '../lanes/lane-checkout.ts';
import { isStatelessRead, type MultiplexedLaneOpenResult, recordStatementRunStats } from '../lanes/lane-manager.ts';
import type { ServerRole } from '../pool/open-connection.ts';
import type { ClientRequest } from '../requests/client-request.ts';
import { recordLostAttempt } from '../requests/request-state.ts';
import { mayCacheClientSpecificPlans } from '../requests/send-request.ts';
import { describeRequestForCheckout, describeSessionForCheckout } from '../state/checkout-facts.ts';
import { toStatementSample } from '../state/in-flight-request.ts';
import { rerouteAfterReplicaRefusal } from './replica-refusal.ts';

/** After a client has pipelined a request, it is treated as a pipelining client for this many further requests. */
const PIPELINING_WINDOW_REQUESTS = 64;
/** Size recorded for a response that was too large for a lane. The real size is unknown. */
const ASSUMED_OVERSIZED_RESPONSE_BYTES = 1024 * 1024;

/** Sends a session's quick reads on lanes, one at a time. */
export class MultiplexedReader implements MultiplexedReadListener {
  readonly #components: SessionComponents;
  readonly #waiter: RequestWaiter;
  readonly #loop: SessionLoop;
  #read: MultiplexedLaneRead | null = null;
  #speculativeRead: SpeculativeReplicaRead | null = null;
  /**
   * The number of further requests for which the client counts as pipelining. No lane is used while this is above zero,
   * because a dedicated connection serves a pipeline better.
   */
  #pipeliningCountdown = 0;

  constructor(components: SessionComponents, waiter: RequestWaiter, loop: SessionLoop) {
    this.#components = components;
    this.#waiter = waiter;
    this.#loop = loop;
  }

  /** True while a lane is running a read for this client. */
  get isInFlight(): boolean {
    return this.#read !== null;
  }

  /**
   * Records the arrival of a request. `isPipelined` is true if the request arrived before the previous one completed.
   */
  recordRequestArrival(isPipelined: boolean): void {
    if (isPipelined) this.#pipeliningCountdown = PIPELINING_WINDOW_REQUESTS;
    else if (this.#pipeliningCountdown > 0) this.#pipeliningCountdown -= 1;
  }

  /**
   * Returns true if the request has the same response on any connection with the session's settings, as lanes and
   * shared reads require. In a transaction, only a standalone read has.
   */
  isStateless(request: ClientRequest): boolean {
    const { state, catalog, backends } = this.#components;
    const settings = state.settings.current;
    if (this.#pipeliningCountdown !== 0 || !isStatelessRead(request, settings)) return false;
    if (state.status !== 'I' && !state.canRunStandalone(request)) return false;
    if (mayCacheClientSpecificPlans(request, catalog.lookup)) return false;
    const decision = decideCheckout(
      describeLaneForCheckout(settings),
      describeSessionForCheckout(state, backends),
      describeRequestForCheckout(request, state, true),
      catalog.lookup.snapshot,
    );
    return decision.kind === 'use';
  }

  /**
   * Sends the read on a lane, or returns `no-capacity` if no lane can take it. Returns a promise if a lane is still
   * being opened; the caller must dispatch the request again when the promise resolves. With `speculativeRead`, the
   * response is withheld until the replica is known to have been fresh enough.
   */
  send(
    request: ClientRequest,
    server: RoutableServer,
    role: ServerRole,
    reason: RouteReason,
    speculativeRead: SpeculativeReplicaRead | null = null,
  ): 'sent' | 'no-capacity' | Promise<void> {
    const { context, state, backends, sendContext, recordRoute } = this.#components;
    const { term } = context.topologyTracker.topology;
    const settings = state.settings.current;
    const result = context.lanes.send({
      request,
      listener: this,
      server,
      role,
      term,
      user: backends.user,
      settings,
      sendContext,
    });
    if (result === null) return 'no-capacity';
    if (result instanceof Promise) return this.#awaitLane(request, server, result);
    this.#read = result;
    this.#speculativeRead = speculativeRead;
    if (speculativeRead !== null) context.speculativeReads.requestValidationProbe(speculativeRead);
    context.freshness.onReadStarted(server.id);
    request.progress.attempts += 1;
    recordRoute(request, { member: server.id, reason });
    return 'sent';
  }

  /** Waits for a lane that is being opened. If the lane does not open, the read uses a dedicated connection. */
  async #awaitLane(
    request: ClientRequest,
    server: RoutableServer,
    opening: Promise<MultiplexedLaneOpenResult>,
  ): Promise<void> {
    let cancel = (): void => undefined;
    const cancelled = new Promise<MultiplexedLaneOpenResult>(resolve => {
      cancel = () => resolve('cancelled');
    });
    const outcome = await this.#waiter.awaitOrFailOnCancel(request, Promise.race([opening, cancelled]), cancel);
    if (outcome === 'open') return;
    request.progress.needsDedicatedConnection = true;
    if (outcome !== 'failed') return;
    this.#components.context.freshness.onReadFailed(server.id, 'not-started');
    request.progress.connectFailures += 1;
  }

  /**
   * Abandons the read in flight, so that its response is discarded. Returns the read's request, or null if no read is
   * in flight.
   */
  abandon(): ClientRequest | null {
    const read = this.#read;
    if (read === null) return null;
    this.#read = null;
    read.listener = null;
    this.#components.context.freshness.onReadAbandoned(this.#components.state.lastRoute?.member ?? '');
    return read.request;
  }

  onLaneResponse(read: MultiplexedLaneRead, from: BackendConnection, serviceMs: number): void {
    const speculativeRead = this.#speculativeRead;
    const { freshness, speculativeReads } = this.#components.context;
    const outcome = speculativeRead === null ? 'fresh' : speculativeReads.validate(speculativeRead);
    if (outcome === 'fresh') return this.#deliver(read, from, serviceMs);
    if (outcome === 'stale' || speculativeRead === null) return this.#retryStaleRead(read, from);
    void freshness.waitForBarrier(speculativeRead.barrier).then(() => {
      // The client may have cancelled or disconnected meanwhile.
      if (this.#read !== read) return;
      if (speculativeReads.validate(speculativeRead) === 'fresh') this.#deliver(read, from, serviceMs);
      else this.#retryStaleRead(read, from);
    });
  }

  /**
   * Requeues a speculative read whose replica was not fresh enough. The probe has completed by now, so the next routing
   * decision knows the LSN that the read must see.
   */
  #retryStaleRead(read: MultiplexedLaneRead, from: BackendConnection): void {
    this.#components.context.stats.countRetry('stale');
    this.#components.context.freshness.onReadAbandoned(from.member);
    read.request.progress.attempts -= 1;
    this.#requeue(read);
  }

  #deliver(read: MultiplexedLaneRead, connection: BackendConnection, serviceMs: number): void {
    const { context, client, state } = this.#components;
    const { stats, statementSampler, freshness } = context;
    this.#read = null;
    const now = performance.now();
    if (statementSampler.active) {
      const { request, sentAtMs } = read;
      statementSampler.record(
        toStatementSample({ request, connection, reason: state.lastRoute!.reason, sentAtMs }, now),
      );
    }
    this.#components.readCounter.count(read.request, connection, state.lastRoute!.reason);
    stats.laneReads += 1;
    const tookMs = now - read.sentAtMs;
    freshness.onReadFinished(connection.member, tookMs);
    stats.recordResponseTime(connection.member, tookMs);
    if (connection.role === 'replica') freshness.recordReplicaRead(connection.member, state.consistencyState);
    else freshness.recordPrimaryRead(state.consistencyState);
    const [text] = read.request.texts;
    if (text !== undefined) recordStatementRunStats(text, serviceMs, read.bytes);
    if (state.status !== 'I') {
      state.applyStandaloneRead(read.request, read.failed);
      // The response ends with the transaction status of its ReadyForQuery.
      const last = read.responseBuffers.at(-1) as Buffer;
      last[last.length - 1] = state.status.charCodeAt(0);
    }
    for (const buffer of read.responseBuffers) client.add(buffer);
    this.#loop.processQueue();
    this.#loop.flushClient();
  }

  onLaneRefusal(read: MultiplexedLaneRead, from: BackendConnection, cause: ErrorFields): void {
    this.#components.context.freshness.onReadAbandoned(from.member);
    rerouteAfterReplicaRefusal(this.#components, read.request, from, cause);
    this.#retryOnDedicatedConnection(read);
  }

  onLaneEviction(read: MultiplexedLaneRead, from: BackendConnection, reason: ReadEvictionReason): void {
    const { stats, freshness } = this.#components.context;
    stats.countRetry(`lane-${reason}`);
    if (reason === 'lost') {
      freshness.onReadFailed(from.member, 'started');
      recordLostAttempt(read.request, from.member, performance.now());
    } else {
      freshness.onReadAbandoned(from.member);
      read.request.progress.attempts -= 1;
    }
    const [text] = read.request.texts;
    if (reason === 'too-large' && text !== undefined)
      recordStatementRunStats(text, 0, ASSUMED_OVERSIZED_RESPONSE_BYTES);
    this.#retryOnDedicatedConnection(read);
  }

  #retryOnDedicatedConnection(read: MultiplexedLaneRead): void {
    read.request.progress.needsDedicatedConnection = true;
    this.#requeue(read);
  }

  #requeue(read: MultiplexedLaneRead): void {
    this.#read = null;
    this.#components.queue.requeue([read.request]);
    this.#loop.processQueue();
    this.#loop.flushClient();
  }
}
