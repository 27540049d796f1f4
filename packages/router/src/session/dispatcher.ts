// Takes the request at the head of a session's queue, gets its route from `decideRoute`, and hands the request to the
// part that serves that route. The dispatcher makes no routing decision of its own.
//
// A step that must wait returns `blocked`. The session later calls `dispatch` again, which starts over from the current
// state, so no decision is carried across a wait.

import { performance } from 'node:perf_hooks';
import { setTimeout as sleep } from 'node:timers/promises';
import { getStandbyClusterSource } from '@understudy/core/routing';
import type { BackendConnection } from '../backend/connection.ts';
import { diskFullError, queryCanceledError, RouterFailure } from '../errors.ts';
import type { RequestWaiter } from '../frontend/request-waiter.ts';
import type { SessionComponents, SessionLoop } from '../frontend/session-components.ts';
import { SessionPreamble } from '../frontend/session-preamble.ts';
import { SessionRecovery } from '../recovery/session-recovery.ts';
import {
  type ClientRequest,
  getUnresolvedCatalogNames,
  isOnlySetOrShow,
  isOnlyStatelessDdlOrControl,
  isSyntacticallyRead,
  reclassifyRequest,
} from '../requests/client-request.ts';
import { SearchPathTracker } from '../state/search-path.ts';
import type { SessionAuditor } from './auditor.ts';
import { SessionCheckout } from './checkout.ts';
import { BackendKeepalive } from './keepalive.ts';
import { runLocalCommands } from './local-commands.ts';
import type { MultiplexedReader } from './multiplexed-read.ts';
import { PipelineGate } from './pipelining.ts';
import { PrimaryDispatcher } from './primary-dispatcher.ts';
import { ReadDispatcher } from './read-dispatcher.ts';
import { ReplicaTransactionDispatcher } from './replica-transaction.ts';
import { type DispatchResult, RequestSender } from './request-sender.ts';
import { decideRoute, type RouteContext } from './route.ts';
import type { SharedReader } from './shared-read.ts';

type Components = SessionComponents<
  | 'context'
  | 'database'
  | 'classifier'
  | 'catalog'
  | 'sendContext'
  | 'client'
  | 'state'
  | 'queue'
  | 'inFlight'
  | 'backends'
  | 'responder'
  | 'readCounter'
  | 'snapshots'
  | 'recordRoute'
>;

/** How long a read waits for the catalog if going to the primary instead would probably fail its transaction. */
const SNAPSHOT_CATALOG_WAIT_MS = 2_000;

/** Dispatches the request at the head of a session's queue. */
export class RequestDispatcher {
  readonly #components: Components;
  readonly #waiter: RequestWaiter;
  readonly #recovery: SessionRecovery;
  readonly #checkout: SessionCheckout;
  readonly #sender: RequestSender;
  readonly #primary: PrimaryDispatcher;
  readonly #reads: ReadDispatcher;
  readonly #replicaTransaction: ReplicaTransactionDispatcher;
  readonly #keepalive: BackendKeepalive;
  readonly #searchPath = new SearchPathTracker();
  readonly #pipelineGate = new PipelineGate();

  constructor(
    components: Components,
    waiter: RequestWaiter,
    multiplexedReader: MultiplexedReader,
    sharedReader: SharedReader,
    auditor: SessionAuditor,
    loop: SessionLoop,
  ) {
    this.#components = components;
    this.#waiter = waiter;
    this.#recovery = new SessionRecovery(components, waiter);
    this.#keepalive = new BackendKeepalive(components, loop, () => multiplexedReader.isInFlight);
    const preamble = new SessionPreamble(components);
    this.#checkout = new SessionCheckout(components, preamble);
    this.#sender = new RequestSender(components, waiter, this.#recovery, preamble);
    this.#primary = new PrimaryDispatcher(components, waiter, loop, this.#checkout, this.#sender, preamble);
    this.#reads = new ReadDispatcher(
      components,
      waiter,
      this.#checkout,
      this.#sender,
      multiplexedReader,
      sharedReader,
      this.#primary,
    );
    this.#replicaTransaction = new ReplicaTransactionDispatcher(
      components,
      waiter,
      this.#sender,
      auditor,
      this.#primary,
    );
  }

  /** The path of a request. Each step either passes the request on, finishes it, or makes it wait. */
  dispatch(request: ClientRequest): DispatchResult {
    const { context, classifier, state, inFlight, backends, responder } = this.#components;
    const { progress } = request;
    const previous = inFlight.last;

    // 1. A later part of a client's request runs only if the earlier part has succeeded.
    if (progress.state.kind === 'after-part' && previous !== undefined) return 'blocked';
    if (progress.leavePreviousPart() === 'canceled' || progress.hasUnansweredCancel)
      return this.#waiter.blockOn(this.#waiter.abortStatement(request, queryCanceledError()));

    // 2. The catalog and the session's defaults may have changed since the request arrived.
    if (progress.sentMessageCount === 0) {
      state.settings.preserveLoginDefaults(backends.user.defaults.overrides);
      reclassifyRequest(request, classifier, this.#searchPath.getPath(request, state, previous !== undefined));
    }

    // 3. Whatever was lost with a server is recovered first.
    const recoveryResult = this.#recovery.intercept(request);
    if (recoveryResult !== null) return recoveryResult;

    // 4. A new request waits for the earlier responses and the definitions that its route depends on.
    if (progress.sentMessageCount === 0) {
      if (this.#pipelineGate.mustWait(request, previous, state.settings)) return 'blocked';
      const catalogWait = progress.isSkipped ? null : this.#loadCatalogNamesAndWaitIfRead(request);
      if (catalogWait !== null) return this.#waiter.blockOnCancellable(request, catalogWait);
      if (previous === undefined) this.#checkout.switchLoginSettingsIfRequestMayReset(request);
      else if (!this.#checkout.canPipeline(request, previous.connection, previous.statusAfter)) return 'blocked';
    }

    // 5. The router answers the request, or sends it. A server's response ends in `completeRequest`.
    const route = decideRoute(request, state, this.#getRouteContext(request));
    if (route.kind !== 'primary' && route.kind !== 'continue') this.#keepalive.onRequestElsewhere();
    switch (route.kind) {
      case 'await':
        return 'blocked';
      case 'delay':
        // The read must see only the commits from before it arrived, so its barrier precedes the delay.
        progress.beginRead(request.bytes, () => context.freshness.createBarrier());
        return this.#waiter.blockOnCancellable(request, sleep(route.ms));
      case 'continue':
        return this.#replicaTransaction.dispatchContinuation(request);
      case 'router':
        return this.#respondLocally(request);
      case 'local':
        runLocalCommands(this.#components, request, route.commands);
        return 'dispatched';
      case 'disk-full':
        responder.fail(request, diskFullError(route.member));
        return 'dispatched';
      case 'transaction-replica': {
        const connection = this.#transactionConnection!;
        const preparation = previous === undefined ? this.#checkout.prepare(request, connection) : null;
        return preparation === null
          ? this.#replicaTransaction.dispatchInTransaction(request, connection)
          : this.#waiter.blockOn(preparation);
      }
      case 'move':
        return this.#replicaTransaction.moveToPrimary(request, this.#transactionConnection!, route.reason);
      case 'primary':
        return this.#primary.dispatch(request, route.reason);
      case 'read':
        return this.#reads.dispatch(request, route.level);
      default:
        return route satisfies never;
    }
  }

  /** The connection on which a transaction will be open after the in-flight requests, or null. */
  get #transactionConnection(): BackendConnection | null {
    const { state, inFlight } = this.#components;
    if (this.#sender.predictedStatus === 'I') return null;
    return inFlight.last?.connection ?? state.transaction?.connection ?? null;
  }

  #getRouteContext(request: ClientRequest): RouteContext {
    const { context, catalog, inFlight, backends } = this.#components;
    const unresolvedNames = getUnresolvedCatalogNames(request);
    const { topology } = context.topologyTracker;
    const dependsOnTime = request.texts.some(text => text.parsed.dependsOnTime);
    return {
      hasInFlight: inFlight.size > 0,
      status: this.#sender.predictedStatus,
      transactionServerRole: this.#transactionConnection?.role ?? null,
      hasDedicatedBackend: backends.user.connectionSharing === 'dedicated' || context.options.poolMode === 'session',
      namesMissingObjects: unresolvedNames.length > 0 && !catalog.isStale && catalog.areKnownMissing(unresolvedNames),
      clusterMode: getStandbyClusterSource(topology) === null ? 'read-write' : 'standby',
      fullPrimary: topology.isFull && topology.primary.kind === 'open' ? topology.primary.server.id : null,
      clockWaitMs: dependsOnTime ? request.arrivedAtMs + context.positions.maxReplicaClockLagMs - performance.now() : 0,
      maxWaitMs: context.options.freshWaitMs,
      readsInTransactions: context.options.readsInTransactions,
    };
  }

  /**
   * Starts a catalog lookup for the function and relation names in the request that are not cached. A read or a
   * DECLARE waits up to `freshWaitMs` for that lookup, or for a catalog refresh after DDL. If the catalog is still not
   * ready by then, the request goes to the primary. Returns null if there is nothing to wait for.
   */
  #loadCatalogNamesAndWaitIfRead(request: ClientRequest): Promise<void> | null {
    const { context, catalog, state, inFlight } = this.#components;
    if (isOnlySetOrShow(request) || isOnlyStatelessDdlOrControl(request)) {
      catalog.keepPolling();
      request.progress.recordCatalogState({ isStale: catalog.mayLackStatefulCode && !isOnlySetOrShow(request) });
      return null;
    }
    const names = getUnresolvedCatalogNames(request);
    const isLoading = catalog.recordUse(names);
    request.progress.recordCatalogState({ isStale: catalog.isStale });
    const mayLoseSnapshot = names.length > 0 && state.hasSnapshotOnReplica;
    if (
      !isLoading ||
      inFlight.size > 0 ||
      (this.#transactionConnection !== null && !mayLoseSnapshot) ||
      !(isSyntacticallyRead(request) || request.effects.some(({ kind }) => kind === 'declare-cursor')) ||
      !request.progress.claimCatalogWait()
    )
      return null;
    const waitMs = mayLoseSnapshot ? SNAPSHOT_CATALOG_WAIT_MS : catalog.getReadWaitMs(context.options.freshWaitMs);
    return waitMs > 0 ? catalog.waitForLoad(waitMs) : null;
  }

  #respondLocally(request: ClientRequest): DispatchResult {
    const { responder, queue } = this.#components;
    const pendingResults = responder.respond(request);
    if (pendingResults === null) return 'dispatched';
    return this.#waiter.blockOn(
      pendingResults.then(results => {
        if (results === null || queue.head !== request) return;
        if (results instanceof RouterFailure) responder.failStatement(request, results);
        else responder.sendResults(request, results);
        queue.markDispatched(request);
      }),
    );
  }
}
