// Sends a read to the server that `chooseServer` picks for it: on a lane if the read may share a connection, and on a
// dedicated connection otherwise.

import {
  type ConsistencyLevel,
  describeRouteReason,
  getStandbyClusterSource,
  type RoutableServer,
  type RouteDecision,
  type RouteReason,
  type RouteReasonCode,
  routeReason,
} from '@understudy/core/routing';
import type { BackendConnection } from '../backend/connection.ts';
import { LoginRefused } from '../backend/login.ts';
import {
  consistencyUnsupportedOnStandbyError,
  noServerAvailableError,
  RouterFailure,
  standbyClusterWriteError,
} from '../errors.ts';
import { MAX_REQUEST_ATTEMPTS } from '../frontend/in-flight-queue.ts';
import type { RequestWaiter } from '../frontend/request-waiter.ts';
import type { SessionComponents } from '../frontend/session-components.ts';
import { isQuickAndSmall } from '../lanes/lane-manager.ts';
import { CheckoutSuperseded, ReplicaLacksRoleChangesError, type ServerRole } from '../pool/open-connection.ts';
import { type ClientRequest, findSessionSetupServer } from '../requests/client-request.ts';
import type { SessionCheckout } from './checkout.ts';
import type { MultiplexedReader } from './multiplexed-read.ts';
import type { PrimaryDispatcher } from './primary-dispatcher.ts';
import type { DispatchResult, RequestSender } from './request-sender.ts';
import type { SharedReader } from './shared-read.ts';

const FRESH_REPLICA = routeReason('fresh-replica');

const isOnlyLiterals = ({ complete, texts }: ClientRequest): boolean =>
  complete && texts.every(({ parsed }) => parsed.onlySelectsLiterals);

/** Dispatches the reads that may run on any server that is fresh enough. */
export class ReadDispatcher {
  readonly #components: SessionComponents;
  readonly #waiter: RequestWaiter;
  readonly #checkout: SessionCheckout;
  readonly #sender: RequestSender;
  readonly #multiplexedReader: MultiplexedReader;
  readonly #sharedReader: SharedReader;
  readonly #primary: PrimaryDispatcher;

  constructor(
    components: SessionComponents,
    waiter: RequestWaiter,
    checkout: SessionCheckout,
    sender: RequestSender,
    multiplexedReader: MultiplexedReader,
    sharedReader: SharedReader,
    primary: PrimaryDispatcher,
  ) {
    this.#components = components;
    this.#waiter = waiter;
    this.#checkout = checkout;
    this.#sender = sender;
    this.#multiplexedReader = multiplexedReader;
    this.#sharedReader = sharedReader;
    this.#primary = primary;
  }

  dispatch(request: ClientRequest, level: ConsistencyLevel): DispatchResult {
    const { context, state, backends, inFlight } = this.#components;
    const { freshness } = context;
    const { routerSettings, consistencyState, settings } = state;
    const last = inFlight.last;
    // No commit can change the answer to a pool's ping, so a ping causes no probe. In a transaction it may take the
    // snapshot for later reads.
    const isPing = state.status === 'I' && last === undefined && isOnlyLiterals(request);
    request.progress.barrier ??= isPing ? freshness.createBarrier('this-router') : freshness.createBarrier();
    if (last !== undefined) {
      const canPipeline =
        last.connection.role === 'replica' &&
        !last.isSplit &&
        last.connection.appliedSettings.equals(settings.current) &&
        freshness.canPipelineOn(last.connection.member, level, request.progress.barrier, consistencyState);
      if (canPipeline) return this.#sender.send(request, last.connection, FRESH_REPLICA);
      const isBarrierPending =
        level.kind === 'strong' &&
        last.connection.role === 'replica' &&
        freshness.isBarrierPending(request.progress.barrier);
      return isBarrierPending ? this.#waiter.blockOn(freshness.waitForBarrier(request.progress.barrier)) : 'blocked';
    }
    const isStateless = this.#multiplexedReader.isStateless(request);
    if (isStateless && this.#sharedReader.enter(request, level) === 'wait') return 'blocked';
    const { replica } = backends;
    if (
      replica !== null &&
      freshness.canPipelineOn(replica.member, level, request.progress.barrier, consistencyState)
    ) {
      return this.#sendOnReplicaConnection(request, replica, FRESH_REPLICA);
    }
    if (replica !== null) backends.release(replica);
    const canUseLane = isStateless && isQuickAndSmall(request);
    const batchReplicaId =
      this.#sharedReader.followersReplicaId ??
      (canUseLane ? context.lanes.getBatchServer(backends.user, settings.current) : null);
    const routeQuery = {
      preference: routerSettings.route,
      level,
      waitedMs: freshness.countWaitMs(request.progress),
      batchReplicaId,
    };
    // A read whose probe went unanswered does not speculate again. While probes fail, it would do so forever.
    const speculation =
      canUseLane && request.progress.awaitedProbeId === null
        ? context.speculativeReads.plan(routeQuery, request.progress.barrier, consistencyState)
        : null;
    if (speculation !== null) {
      const sendResult = this.#multiplexedReader.send(
        request,
        speculation.server,
        'replica',
        FRESH_REPLICA,
        speculation,
      );
      if (sendResult === 'sent') {
        request.progress.awaitedProbeId = speculation.barrier.probeId;
        return 'dispatched';
      }
      if (sendResult !== 'no-capacity') return this.#waiter.blockOn(sendResult);
    }
    return this.#applyRouteDecision(
      request,
      freshness.routeRead(routeQuery, request.progress.barrier, consistencyState),
    );
  }

  #applyRouteDecision(request: ClientRequest, decision: RouteDecision): DispatchResult {
    switch (decision.kind) {
      case 'primary':
        return this.#readOnPrimary(request, decision.server, routeReason(decision.reason));
      case 'replica':
        return this.#sendToReplica(request, decision.replica.server, routeReason(decision.reason));
      case 'wait-probe':
      case 'wait-replay':
        if (decision.kind === 'wait-probe') request.progress.awaitedProbeId = decision.probeId;
        return this.#waiter.blockOnCancellable(request, this.#components.context.freshness.waitToRetry(decision));
      case 'hold':
      case 'error':
        return this.#dispatchWithoutReplica(request, decision);
      default:
        return decision satisfies never;
    }
  }

  /** The options that keep reads off the primary apply neither to SET nor to a transaction that may write. */
  #dispatchWithoutReplica(request: ClientRequest, { kind, reason }: RouteDecision): DispatchResult {
    const { context, state, responder } = this.#components;
    const mayUsePrimary = state.isTransactionWritable || findSessionSetupServer(request) !== null;
    const { topology } = context.topologyTracker;
    // A read that is held anyway may still find a replica afterwards.
    const hasPrimary = kind === 'hold' ? topology.primary.kind === 'open' : getStandbyClusterSource(topology) === null;
    if (mayUsePrimary && hasPrimary) return this.#primary.dispatch(request, routeReason(reason));
    if (kind === 'hold') return this.#waiter.blockOn(this.#waiter.waitForTopology(request));
    responder.fail(request, this.#createRouteError(reason));
    return 'dispatched';
  }

  #createRouteError(reason: RouteReasonCode): RouterFailure {
    const sourceCluster = getStandbyClusterSource(this.#components.context.topologyTracker.topology);
    if (sourceCluster === null) return noServerAvailableError(describeRouteReason(routeReason(reason)));
    if (reason === 'standby-level') return consistencyUnsupportedOnStandbyError(sourceCluster);
    return reason === 'standby-cluster'
      ? standbyClusterWriteError(sourceCluster)
      : noServerAvailableError(describeRouteReason(routeReason(reason)));
  }

  /**
   * Sends a read to the primary although it was eligible for a replica. An autocommit read may use a lane. A read in a
   * transaction opens that transaction, because the primary would commit any write that the classification has missed.
   */
  #readOnPrimary(request: ClientRequest, server: RoutableServer, reason: RouteReason): DispatchResult {
    const { state, backends } = this.#components;
    const laneResult =
      backends.primary === null && state.status === 'I'
        ? this.#trySendToLane(request, server, 'primary', reason)
        : null;
    return laneResult ?? this.#primary.dispatch(request, reason);
  }

  /** Sends the read on a lane. Returns null if the read needs a dedicated connection. */
  #trySendToLane(
    request: ClientRequest,
    server: RoutableServer,
    role: ServerRole,
    reason: RouteReason,
  ): DispatchResult | null {
    const sendResult =
      isQuickAndSmall(request) && this.#multiplexedReader.isStateless(request)
        ? this.#multiplexedReader.send(request, server, role, reason)
        : 'no-capacity';
    if (sendResult === 'no-capacity') return null;
    if (sendResult !== 'sent') return this.#waiter.blockOn(sendResult);
    this.#sender.recordPrimaryWaitTime(request);
    return 'dispatched';
  }

  #sendToReplica(request: ClientRequest, server: RoutableServer, reason: RouteReason): DispatchResult {
    const { context, state, backends } = this.#components;
    const { term } = context.topologyTracker.topology;
    const laneResult = this.#trySendToLane(request, server, 'replica', reason);
    if (laneResult !== null) return laneResult;
    const connection = backends.tryAcquire(server, 'replica', term, state.settings.current, this.#checkout.isSuitable);
    return connection === null
      ? this.#waiter.blockOn(this.#acquireReplica(request, server, term))
      : this.#sendOnReplicaConnection(request, connection, reason);
  }

  #sendOnReplicaConnection(request: ClientRequest, connection: BackendConnection, reason: RouteReason): DispatchResult {
    const preparation = this.#checkout.prepare(request, connection);
    return preparation === null ? this.#sender.send(request, connection, reason) : this.#waiter.blockOn(preparation);
  }

  async #acquireReplica(request: ClientRequest, server: RoutableServer, term: number): Promise<void> {
    try {
      await this.#waiter.waitForConnection(request, server, 'replica', term);
    } catch (error) {
      if (error instanceof ReplicaLacksRoleChangesError)
        request.progress.primaryReason = routeReason('replica-lacks-role', server.id);
      if (error instanceof CheckoutSuperseded) return;
      if (error instanceof RouterFailure) return this.#waiter.fail(request, error);
      this.#components.context.freshness.onReadFailed(server.id, 'not-started');
      request.progress.connectFailures += 1;
      const shouldGiveUp = request.progress.connectFailures >= MAX_REQUEST_ATTEMPTS || error instanceof LoginRefused;
      if (shouldGiveUp)
        request.progress.primaryReason = routeReason(
          'replica-unreachable',
          `${server.id}: ${(error as Error).message}`,
        );
    }
  }
}
