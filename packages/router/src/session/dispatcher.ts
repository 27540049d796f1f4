// Sends the request at the head of a session's queue to a server. The dispatcher runs any pending recovery step, gets
// the route from `decideRoute`, and checks out a connection. It then makes the connection's state match the session,
// and `RequestSender` writes the request.
//
// The connection is either dedicated to the session or a lane, on which the reads of many clients are multiplexed. A
// session that has state such as temporary tables on its primary connection is pinned: it keeps that connection.
//
// A step that must wait returns `blocked`. The session later calls `dispatch` again, which starts over from the current
// state, so no decision is carried across a wait.

import { performance } from 'node:perf_hooks';
import {
  type ConsistencyLevel,
  describeRouteReason,
  getStandbyClusterSource,
  type RoutableServer,
  type RouteDecision,
  type RouteReason,
} from '@understudy/core/routing';
import { needsDiskSpace, type Statement } from '@understudy/core/sql';
import { applySettings, discardPlans, reapplySettings, resetSettings } from '../backend/apply-settings.ts';
import type { BackendConnection } from '../backend/connection.ts';
import { StatementRefused } from '../backend/errors.ts';
import { LoginRefused } from '../backend/login.ts';
import { SettingValueMap, searchPathKey } from '../backend/settings-set.ts';
import {
  consistencyUnsupportedOnStandbyError,
  diskFullError,
  noServerAvailableError,
  RouterFailure,
  standbyClusterWriteError,
} from '../errors.ts';
import { MAX_REQUEST_ATTEMPTS } from '../frontend/in-flight-queue.ts';
import { restoreListenChannels } from '../frontend/listen.ts';
import type { RequestWaiter } from '../frontend/request-waiter.ts';
import type { SessionComponents, SessionLoop } from '../frontend/session-components.ts';
import { isPermanentLoginError, RECONNECT_DELAY_MS } from '../frontend/session-startup.ts';
import { DatabaseReplacedError } from '../pool/login-defaults.ts';
import { CheckoutSuperseded, ReplicaLacksRoleChangesError, type ServerRole } from '../pool/open-connection.ts';
import { SessionRecovery } from '../recovery/session-recovery.ts';
import {
  type ClientRequest,
  getUnresolvedCatalogNames,
  isSyntacticallyRead,
  mayCommit,
  mayCommitInternally,
  reclassifyRequest,
} from '../requests/client-request.ts';
import {
  defineMissingSettingNames,
  hasCustomSettingsFromOtherClients,
  mayReadCustomSettings,
} from '../state/custom-setting-names.ts';
import { mayLackPrivilegeToRestoreSettings, mayResetStartupSettingsIndirectly } from '../state/resets.ts';
import type { MultiplexedReader } from './multiplexed-read.ts';
import type { RequestOutcomeHandler } from './outcome-handler.ts';
import { PipelineGate } from './pipelining.ts';
import { ReplicaTransactionDispatcher } from './replica-transaction.ts';
import { type DispatchResult, RequestSender } from './request-sender.ts';
import { decideRoute } from './route.ts';
import { getSetTransactionBeforeFirstQuery } from './transaction-modes.ts';

const isDdlMaintenanceOrLock = ({ reason }: Statement): boolean =>
  reason.code === 'ddl' || reason.code === 'maintenance' || reason.code === 'lock-table';

/**
 * Dispatches the request at the head of a session's queue: checks out a connection to the server that should run the
 * request, applies the session's state to that connection, and sends the request.
 */
export class RequestDispatcher {
  readonly #components: SessionComponents;
  readonly #waiter: RequestWaiter;
  readonly #multiplexedReader: MultiplexedReader;
  readonly #loop: SessionLoop;
  readonly #recovery: SessionRecovery;
  readonly #sender: RequestSender;
  readonly #replicaTransaction: ReplicaTransactionDispatcher;
  readonly #pipelineGate = new PipelineGate();

  constructor(
    components: SessionComponents,
    waiter: RequestWaiter,
    multiplexedReader: MultiplexedReader,
    outcomeHandler: RequestOutcomeHandler,
    loop: SessionLoop,
  ) {
    this.#components = components;
    this.#waiter = waiter;
    this.#multiplexedReader = multiplexedReader;
    this.#loop = loop;
    this.#recovery = new SessionRecovery(components, waiter);
    this.#sender = new RequestSender(components, waiter, loop, this.#recovery);
    this.#replicaTransaction = new ReplicaTransactionDispatcher(components, waiter, this.#sender, outcomeHandler);
  }

  readonly #isSuitableConnection = (connection: BackendConnection): boolean =>
    !hasCustomSettingsFromOtherClients(connection, this.#components.state, null) &&
    !this.#hasRowTypesFromOtherSearchPath(connection);

  dispatch(request: ClientRequest): DispatchResult {
    const { context, classifier, state, inFlight, backends } = this.#components;
    if (request.previousPart !== null) {
      if (inFlight.size > 0) return 'blocked';
      request.skipped = request.previousPart.skipped;
      request.previousPart = null;
    }
    if (request.sentMessageCount === 0) {
      state.settings.preserveLoginDefaults(backends.user.defaults.overrides);
      reclassifyRequest(request, classifier);
      request.mustReparse ||= state.mustReparse(performance.now());
    }
    if (state.unauditedRequests.length > 0 && inFlight.size === 0)
      return this.#waiter.blockOn(this.#recovery.checkForLostSettings());
    if (request.crashSuspicion !== null)
      return inFlight.size > 0
        ? 'blocked'
        : this.#waiter.blockOn(this.#recovery.failIfCausedCrash(request, request.crashSuspicion));
    if (request.lostCommit !== null)
      return inFlight.size > 0
        ? 'blocked'
        : this.#waiter.blockOn(this.#recovery.resolveLostCommit(request, request.lostCommit));
    if (request.isUnverifiedRead)
      return inFlight.size > 0 ? 'blocked' : this.#waiter.blockOn(this.#recovery.failIfLostReadMayHaveWritten(request));
    if (request.isUnverifiedBegin)
      return inFlight.size > 0
        ? 'blocked'
        : this.#waiter.blockOn(this.#recovery.failIfLostTransactionNotRetryable(request));
    const previous = inFlight.last;
    if (request.sentMessageCount === 0 && previous?.connection.pendingResponses.needsInputToFinishCopy === true)
      return this.#sender.send(request, previous.connection, 'behind a COPY');
    if (request.sentMessageCount === 0 && this.#pipelineGate.mustWait(request, previous, state.settings))
      return 'blocked';
    if (request.sentMessageCount === 0 && previous === undefined) this.#switchLoginSettingsIfRequestMayReset(request);
    if (
      request.sentMessageCount === 0 &&
      previous !== undefined &&
      this.#maySeeOtherClientsState(request, previous.connection)
    )
      return 'blocked';
    const isStandbyCluster = getStandbyClusterSource(context.topologyTracker.topology) !== null;
    const status = this.#sender.predictedStatus;
    const connection = status === 'I' ? null : (inFlight.last?.connection ?? state.transaction?.connection ?? null);
    const clusterMode = isStandbyCluster ? 'standby' : 'read-write';
    const route = decideRoute(request, state, {
      hasInFlight: inFlight.size > 0,
      status,
      transactionServerRole: connection?.role ?? null,
      clusterMode,
    });
    switch (route.kind) {
      case 'await':
        return 'blocked';
      case 'continue':
        return this.#replicaTransaction.dispatchContinuation(request);
      case 'router':
        return this.#respondLocally(request);
      default:
    }
    const catalogWait = this.#loadCatalogNamesAndWaitIfRead(request, connection);
    if (catalogWait !== null) return this.#waiter.blockOnCancellable(request, catalogWait);
    switch (route.kind) {
      case 'transaction-replica':
        return this.#replicaTransaction.dispatchInTransaction(request, connection as BackendConnection);
      case 'move':
        return inFlight.size > 0
          ? 'blocked'
          : this.#replicaTransaction.moveToPrimary(request, connection as BackendConnection, route.reason);
      case 'primary': {
        const protectionWait = this.#protectReplicaReadsFromDdl(request);
        return protectionWait === null
          ? this.#sendToPrimary(request, route.reason)
          : this.#waiter.blockOnCancellable(request, protectionWait);
      }
      case 'read':
        if (request.usedStaleCatalog && !isStandbyCluster)
          return this.#sendToPrimary(request, 'the definitions of the database have just changed');
        return this.#dispatchRead(request, route.level);
      default:
        return route satisfies never;
    }
  }

  /**
   * Returns true if the request could observe state that other clients left on this connection: currval() and lastval()
   * values, or a different set of custom setting names. That state can be cleaned up only while nothing is in flight.
   */
  #maySeeOtherClientsState(request: ClientRequest, connection: BackendConnection): boolean {
    const { backends, state } = this.#components;
    if (
      connection.role === 'primary' &&
      connection.sequenceOwner !== backends &&
      (this.#mayReadSequenceState(request) || mayRunDynamicSql(request))
    )
      return true;
    if (
      connection.customSettingNames.size + state.customSettingNames.size === 0 ||
      this.#sender.predictedStatus !== 'I'
    )
      return false;
    return (
      (connection.customSettingNames.size < state.customSettingNames.size ||
        hasCustomSettingsFromOtherClients(connection, state, request)) &&
      this.#mayReadCustomSettings(request)
    );
  }

  /**
   * Switches the session to connections that log in with the client's startup settings, so that RESET returns to those
   * settings. On a shared connection, RESET returns to the server's defaults, and the router must restore the startup
   * settings (see resets.ts). The switch happens only if the request may run a RESET after which the router could not
   * restore them.
   */
  #switchLoginSettingsIfRequestMayReset(request: ClientRequest): void {
    const { catalog, backends, state } = this.#components;
    const { startupSettings } = state.settings;
    if (
      backends.usesLoginSettings(startupSettings) ||
      state.hasBackendTransaction ||
      state.pins.isPinned ||
      backends.user.connectionSharing !== 'shared'
    )
      return;
    if (
      mayLackPrivilegeToRestoreSettings(request, state.settings) ||
      mayResetStartupSettingsIndirectly(
        request,
        state.status,
        catalog.lookup.snapshot?.resetSettingNames,
        startupSettings,
      )
    )
      backends.switchLoginSettings(startupSettings);
  }

  /**
   * Starts a catalog lookup for the function and relation names in the request that are not cached. A read waits up to
   * `freshWaitMs` for that lookup, or for a catalog refresh after DDL. If the catalog is still not ready by then, the
   * read goes to the primary. Returns null if there is nothing to wait for.
   */
  #loadCatalogNamesAndWaitIfRead(request: ClientRequest, connection: BackendConnection | null): Promise<void> | null {
    const { context, catalog, inFlight } = this.#components;
    const names = getUnresolvedCatalogNames(request);
    const isLoading = catalog.recordUse(names);
    request.usedStaleCatalog = catalog.isStale;
    if (
      !isLoading ||
      request.hasWaitedForCatalog ||
      inFlight.size > 0 ||
      connection !== null ||
      !isSyntacticallyRead(request)
    )
      return null;
    request.hasWaitedForCatalog = true;
    const { freshWaitMs } = context.options;
    return catalog.mayFinishLoadingWithin(freshWaitMs) ? catalog.waitForLoad(freshWaitMs) : null;
  }

  /**
   * Makes DDL wait for reads running on replicas, as it would on a single server. Otherwise the replicas would cancel
   * those reads while replaying the DDL. Returns null if there is nothing to wait for.
   */
  #protectReplicaReadsFromDdl(request: ClientRequest): Promise<void> | null {
    const { context, inFlight } = this.#components;
    if (request.hasWaitedForReplicaReads || inFlight.size > 0 || !request.statements.some(isDdlMaintenanceOrLock))
      return null;
    request.hasWaitedForReplicaReads = true;
    return context.longReads.protectReadsFromDdl();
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

  #reject(request: ClientRequest, failure: RouterFailure): DispatchResult {
    this.#components.responder.fail(request, failure);
    return 'dispatched';
  }

  // ---- Requests for the primary

  #sendToPrimary(request: ClientRequest, reason: string): DispatchResult {
    const { context, client, state, backends, inFlight } = this.#components;
    const last = inFlight.last;
    if (last !== undefined && last.connection.role !== 'primary') return 'blocked';
    const { term, primary, isFull } = context.topologyTracker.topology;
    if (
      isFull &&
      primary.kind === 'open' &&
      !state.hasBackendTransaction &&
      request.texts.some(text => needsDiskSpace(text.parsed))
    )
      return last === undefined ? this.#reject(request, diskFullError(primary.server.id)) : 'blocked';
    let connection = backends.primary;
    if (connection === null && last === undefined && primary.kind === 'open' && state.pins.channels.size === 0) {
      connection = backends.tryAcquirePrimary(primary.server, term, state.settings.current, this.#isSuitableConnection);
    }
    const isUsable = connection !== null && !connection.isLost && connection.term === term;
    const hasOpenTransaction = last === undefined ? state.hasBackendTransaction : last.statusAfter !== 'I';
    if (isUsable && (primary.kind === 'open' || (primary.kind === 'draining' && hasOpenTransaction))) {
      const usableConnection = connection as BackendConnection;
      if (last === undefined) {
        const preparation = this.#preparePrimaryConnection(request, usableConnection);
        if (preparation !== null)
          return this.#waiter.blockOn(preparation.catch(error => rethrowUnlessLost(usableConnection, error as Error)));
        if (!this.#sender.needsReplay(request)) client.syncParameters(usableConnection.parameters);
      }
      return this.#sender.send(request, usableConnection, reason);
    }
    if (last !== undefined) return 'blocked';
    if (primary.kind === 'open' && connection === null)
      return this.#waiter.blockOn(this.#acquirePrimary(request, primary.server, term));
    if (connection !== null && connection.isIdle && !state.pins.isPinned) backends.release(connection);
    const sourceCluster = getStandbyClusterSource(context.topologyTracker.topology);
    if (sourceCluster !== null) return this.#reject(request, standbyClusterWriteError(sourceCluster));
    return this.#waiter.blockOn(this.#waiter.waitForTopology(request));
  }

  /**
   * Starts the next preparation step that an idle connection needs before it can run the request. Returns null if the
   * connection is ready.
   */
  #preparePrimaryConnection(request: ClientRequest, connection: BackendConnection): Promise<void> | null {
    const { state, backends } = this.#components;
    const { settings } = state;
    // Run DISCARD SEQUENCES if needed, so that currval() and lastval() cannot return values that another client
    // generated.
    const setTransactionSql =
      state.status !== 'E' && connection.sequenceOwner !== backends
        ? getSetTransactionBeforeFirstQuery(request, state)
        : null;
    if (setTransactionSql !== null) {
      const readsSequences = this.#mayReadSequenceState(request);
      if (readsSequences) connection.pool?.recordCurrvalUse();
      const sequenceOwner = connection.sequenceOwner;
      if (
        readsSequences ||
        (sequenceOwner !== null &&
          (sequenceOwner.hasEnded || connection.pool?.clientsUseCurrval === true || mayRunDynamicSql(request)))
      ) {
        const discard = setTransactionSql === '' ? 'DISCARD SEQUENCES' : `${setTransactionSql}; DISCARD SEQUENCES`;
        return connection.query(discard).then(() => void (connection.sequenceOwner = backends));
      }
    }
    if (state.hasBackendTransaction) return null;
    const isFirstUseBySession = connection.lastSession !== backends;
    if (connection.mayHaveUntrackedSettings && isFirstUseBySession) return resetSettings(connection);
    if (!connection.appliedSettings.equals(settings.current)) return this.#applySessionSettings(connection);
    if (this.#hasRowTypesFromOtherSearchPath(connection) && !connection.isNew) {
      backends.releaseAndRequireNewConnection(connection);
      return Promise.resolve();
    }
    if (this.#hasOtherClientsPlans(connection)) return this.#discardPlans(connection);
    // The request may commit without the router learning its transaction ID. If the connection were then lost, the
    // outcome would be unknown. To reduce that risk, first check that the connection did not die while idle in the
    // pool.
    if (!connection.hasSentLivenessCheck && mayCommitWithUnknownXid(request)) {
      connection.hasSentLivenessCheck = true;
      return connection.query('').then(() => undefined);
    }
    if (
      connection.customSettingNames.size + state.customSettingNames.size === 0 ||
      !this.#mayReadCustomSettings(request)
    )
      return null;
    if (!connection.isNew && !state.pins.isPinned && hasCustomSettingsFromOtherClients(connection, state, request)) {
      backends.releaseAndRequireNewConnection(connection);
      return Promise.resolve();
    }
    return defineMissingSettingNames(connection, state);
  }

  /**
   * Returns true if server-side functions may have cached plans on this connection while running for another client.
   * Such plans may embed values that were valid only for that client.
   */
  #hasOtherClientsPlans(connection: BackendConnection): boolean {
    const { catalog, backends } = this.#components;
    if (connection.lastSession === null || connection.lastSession === backends) return false;
    return connection.hasStalePlans || catalog.lookup.snapshot?.hasSessionDependentPlans === true;
  }

  async #discardPlans(connection: BackendConnection): Promise<void> {
    await discardPlans(connection);
    connection.lastSession = this.#components.backends;
  }

  /**
   * Returns true if functions on this connection first ran under a search path that differs from the session's.
   * PL/pgSQL resolves the table types of variables once per connection, so those types could refer to tables in the
   * wrong schema.
   */
  #hasRowTypesFromOtherSearchPath({ firstUsedSearchPath, lastSession, onlySession }: BackendConnection): boolean {
    const { catalog, backends, state } = this.#components;
    const isExclusiveToSession = onlySession === backends || (lastSession === backends && state.pins.isPinned);
    if (
      firstUsedSearchPath === null ||
      isExclusiveToSession ||
      catalog.lookup.snapshot?.hasAmbiguousDeclarations !== true
    )
      return false;
    return firstUsedSearchPath !== searchPathKey(state.settings.current);
  }

  #mayReadSequenceState({ effects, statements }: ClientRequest): boolean {
    if (effects.some(({ kind }) => kind === 'read-sequence-state')) return true;
    const codeReadsSequences = this.#components.catalog.lookup.snapshot?.readsSequenceState ?? false;
    // If functions in the database read sequence state, assume that any statement other than a session or transaction
    // command calls them. Assume the same of any request that starts a transaction on the backend, because once the
    // transaction is open it may be too late to run DISCARD SEQUENCES.
    const { status, hasBackendTransaction } = this.#components.state;
    return (
      codeReadsSequences &&
      ((status === 'T' && !hasBackendTransaction) ||
        statements.some(({ kind }) => kind !== 'session' && kind !== 'transaction'))
    );
  }

  #mayReadCustomSettings(request: ClientRequest): boolean {
    const { catalog, state } = this.#components;
    return mayReadCustomSettings(request, state.status !== 'I', catalog.lookup.snapshot?.readsSettings ?? false);
  }

  /**
   * Applies the session's settings to the connection. On a connection that still has another client's settings, this
   * can fail, for example because the session's role may not reset those settings. The connection is then discarded and
   * another one is used. The connection is also replaced if a library loaded on it has reserved the prefix of one of
   * the session's custom settings (SQLSTATE 42602).
   */
  async #applySessionSettings(connection: BackendConnection): Promise<void> {
    const { backends, state } = this.#components;
    const isPinnedToConnection = connection.lastSession === backends && state.pins.requiresReadsOnPrimary;
    try {
      await (isPinnedToConnection ? reapplySettings : applySettings)(connection, state.settings.current);
    } catch (error) {
      if (connection.isLost) throw error;
      if (error instanceof StatementRefused && error.fields.code === '42602' && !connection.isNew) {
        state.pins.add('loaded libraries');
        backends.releaseAndRequireNewConnection(connection);
        return;
      }
      if (connection.appliedSettings === SettingValueMap.EMPTY) throw error;
      backends.detach(connection);
      connection.owner = null;
      connection.destroy(error as Error);
    }
  }

  async #acquirePrimary(request: ClientRequest, server: RoutableServer, term: number): Promise<void> {
    try {
      const connection = await this.#waiter.waitForConnection(request, server, 'primary', term);
      await restoreListenChannels(connection, this.#components.state.pins.channels);
    } catch (error) {
      if (error instanceof CheckoutSuperseded) return;
      // The database name now refers to a different database. This session can never get a connection again, so end the
      // session and let the application reconnect.
      if (error instanceof DatabaseReplacedError) return this.#loop.fail(new RouterFailure(error.fields));
      if (isPermanentLoginError(error))
        this.#waiter.fail(request, new RouterFailure({ ...error.fields, severity: 'ERROR' }));
      else await this.#waiter.waitForTopology(request, RECONNECT_DELAY_MS);
    }
  }

  // ---- Reads that may run on any server that is fresh enough

  #dispatchRead(request: ClientRequest, requestedLevel: ConsistencyLevel | null): DispatchResult {
    const { context, state, backends, inFlight } = this.#components;
    const { freshness } = context;
    const { routerSettings, consistencyState, settings } = state;
    request.barrier ??= freshness.createBarrier();
    const level = requestedLevel ?? state.consistencyLevelFor(request);
    const last = inFlight.last;
    const clockSkewWaitMs =
      last === undefined && level.kind !== 'eventual' && request.texts.some(text => text.parsed.dependsOnTime)
        ? request.arrivedAtMs + freshness.maxReplicaClockLagMs - performance.now()
        : 0;
    if (clockSkewWaitMs > context.options.freshWaitMs)
      return this.#sendToPrimary(request, 'asks for the time, and the clocks of replicas are behind');
    if (clockSkewWaitMs > 0)
      return this.#waiter.blockOnCancellable(
        request,
        new Promise(resolve => void setTimeout(resolve, clockSkewWaitMs)),
      );
    if (last !== undefined) {
      const canPipeline =
        last.connection.role === 'replica' &&
        !last.isSplit &&
        last.connection.appliedSettings.equals(settings.current) &&
        freshness.canPipelineOn(last.connection.member, level, request.barrier, consistencyState);
      if (canPipeline) return this.#sender.send(request, last.connection, describeRouteReason('fresh-replica'));
      const isBarrierPending =
        level.kind === 'strong' && last.connection.role === 'replica' && freshness.isBarrierPending(request.barrier);
      return isBarrierPending ? this.#waiter.blockOn(freshness.waitForBarrier(request.barrier)) : 'blocked';
    }
    const { replica } = backends;
    if (replica !== null && freshness.canPipelineOn(replica.member, level, request.barrier, consistencyState)) {
      return this.#sendOnReplicaConnection(request, replica, describeRouteReason('fresh-replica'));
    }
    if (replica !== null) backends.release(replica);
    const now = performance.now();
    if (request.replicaWaitStartMs === 0) request.replicaWaitStartMs = now;
    const canUseLane = this.#multiplexedReader.canSend(request);
    const batchReplicaId = canUseLane ? context.lanes.getBatchServer(backends.user, settings.current) : null;
    const routeQuery = {
      preference: routerSettings.route,
      level,
      waitedMs: now - request.replicaWaitStartMs,
      batchReplicaId,
    };
    const speculation = canUseLane
      ? freshness.planSpeculativeRead(routeQuery, request.barrier, consistencyState)
      : null;
    if (speculation !== null) {
      const sendResult = this.#multiplexedReader.send(
        request,
        speculation.server,
        'replica',
        describeRouteReason('fresh-replica'),
        speculation,
      );
      if (sendResult === 'sent') return 'dispatched';
      if (sendResult !== 'no-capacity') return this.#waiter.blockOn(sendResult);
    }
    return this.#applyRouteDecision(request, freshness.routeRead(routeQuery, request.barrier, consistencyState));
  }

  #applyRouteDecision(request: ClientRequest, decision: RouteDecision): DispatchResult {
    switch (decision.kind) {
      case 'primary':
        return this.#readOnPrimary(request, decision.server, describeRouteReason(decision.reason));
      case 'replica':
        return this.#sendToReplica(request, decision.replica.server, describeRouteReason(decision.reason));
      case 'wait-probe':
      case 'wait-replay':
        return this.#waiter.blockOnCancellable(request, this.#components.context.freshness.waitToRetry(decision));
      case 'hold':
        return this.#waiter.blockOn(this.#waiter.waitForTopology(request));
      case 'error':
        return this.#reject(request, this.#createRouteError(decision.reason));
      default:
        return decision satisfies never;
    }
  }

  #createRouteError(reason: RouteReason): RouterFailure {
    const sourceCluster = getStandbyClusterSource(this.#components.context.topologyTracker.topology);
    if (sourceCluster === null) return noServerAvailableError(describeRouteReason(reason));
    if (reason === 'standby-level') return consistencyUnsupportedOnStandbyError(sourceCluster);
    return reason === 'standby-cluster'
      ? standbyClusterWriteError(sourceCluster)
      : noServerAvailableError(describeRouteReason(reason));
  }

  /** Sends a read to the primary although it was eligible for a replica. Uses a lane if possible. */
  #readOnPrimary(request: ClientRequest, server: RoutableServer, reason: string): DispatchResult {
    const laneResult =
      this.#components.backends.primary === null ? this.#trySendToLane(request, server, 'primary', reason) : null;
    return laneResult ?? this.#sendToPrimary(request, reason);
  }

  /** Sends the read on a lane. Returns null if the read needs a dedicated connection. */
  #trySendToLane(
    request: ClientRequest,
    server: RoutableServer,
    role: ServerRole,
    reason: string,
  ): DispatchResult | null {
    const sendResult = this.#multiplexedReader.canSend(request)
      ? this.#multiplexedReader.send(request, server, role, reason)
      : 'no-capacity';
    if (sendResult === 'no-capacity') return null;
    if (sendResult !== 'sent') return this.#waiter.blockOn(sendResult);
    this.#sender.recordPrimaryWaitTime(request);
    return 'dispatched';
  }

  #sendToReplica(request: ClientRequest, server: RoutableServer, reason: string): DispatchResult {
    const { context, state, backends } = this.#components;
    const { term } = context.topologyTracker.topology;
    const laneResult = this.#trySendToLane(request, server, 'replica', reason);
    if (laneResult !== null) return laneResult;
    const connection = backends.tryAcquire(server, 'replica', term, state.settings.current, this.#isSuitableConnection);
    return connection === null
      ? this.#waiter.blockOn(this.#acquireReplica(request, server, term))
      : this.#sendOnReplicaConnection(request, connection, reason);
  }

  #sendOnReplicaConnection(request: ClientRequest, connection: BackendConnection, reason: string): DispatchResult {
    const { state, backends } = this.#components;
    if (!connection.appliedSettings.equals(state.settings.current))
      return this.#waiter.blockOn(this.#applyReplicaSettings(request, connection));
    if (this.#hasRowTypesFromOtherSearchPath(connection) && !connection.isNew) {
      backends.releaseAndRequireNewConnection(connection);
      return this.#waiter.blockOn(Promise.resolve());
    }
    if (this.#hasOtherClientsPlans(connection)) {
      return this.#waiter.blockOn(
        this.#discardPlans(connection).catch(error => rethrowUnlessLost(connection, error as Error)),
      );
    }
    if (
      connection.customSettingNames.size + state.customSettingNames.size > 0 &&
      this.#mayReadCustomSettings(request)
    ) {
      if (!connection.isNew && hasCustomSettingsFromOtherClients(connection, state, request)) {
        backends.releaseAndRequireNewConnection(connection);
        return this.#waiter.blockOn(Promise.resolve());
      }
      const namesDefined = defineMissingSettingNames(connection, state);
      if (namesDefined !== null) return this.#waiter.blockOn(namesDefined);
    }
    return this.#sender.send(request, connection, reason);
  }

  async #acquireReplica(request: ClientRequest, server: RoutableServer, term: number): Promise<void> {
    try {
      await this.#waiter.waitForConnection(request, server, 'replica', term);
    } catch (error) {
      if (error instanceof ReplicaLacksRoleChangesError) request.primaryReason = error.message;
      if (error instanceof CheckoutSuperseded) return;
      if (error instanceof RouterFailure) return this.#waiter.fail(request, error);
      this.#components.context.freshness.onReadFailed(server.id, 'not-started');
      request.connectFailures += 1;
      const shouldGiveUp = request.connectFailures >= MAX_REQUEST_ATTEMPTS || error instanceof LoginRefused;
      if (shouldGiveUp) request.primaryReason = `${server.id} could not be connected to: ${(error as Error).message}`;
    }
  }

  async #applyReplicaSettings(request: ClientRequest, connection: BackendConnection): Promise<void> {
    const { state } = this.#components;
    try {
      await applySettings(connection, state.settings.current);
    } catch (error) {
      request.primaryReason = `${connection.member} does not take the session's settings: ${(error as Error).message}`;
      // If the connection had no settings applied, the replica itself rejects the session's settings, so keep later
      // reads on the primary too. Otherwise another client's settings may be the cause, so discard the connection.
      if (connection.isLost) return;
      if (connection.appliedSettings === SettingValueMap.EMPTY)
        state.settingsRejectedByReplicas = state.settings.current;
      else connection.destroy(error as Error);
    }
  }
}

const mayCommitWithUnknownXid = (request: ClientRequest): boolean =>
  mayCommitInternally(request) ||
  (request.kind === 'query' && request.statements.length > 1 && mayCommit(request, 'I', false));

/**
 * Ignores the error if the connection was lost. The statement has not been sent yet, so another connection or the next
 * primary can run it.
 */
function rethrowUnlessLost(connection: BackendConnection, error: Error): void {
  if (!connection.isLost) throw error;
}

/**
 * Returns true if the request calls code with session side effects. Such code may run SQL that the router has not seen,
 * including currval() and lastval().
 */
const mayRunDynamicSql = ({ texts }: ClientRequest): boolean =>
  texts.some(({ parsed }) => parsed.sideEffects === 'state' || parsed.sideEffects === 'unknown');
