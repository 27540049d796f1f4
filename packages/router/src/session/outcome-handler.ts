// Handles the outcome of a session's in-flight requests. When a request completes, the handler updates the session
// state, the statistics and the minimum LSN that later reads must see. After a transaction that may have changed
// session state, the handler audits the backend. An audit queries the session's settings and its pins (state such as
// temporary tables that ties the session to the backend).
//
// When a connection is lost, there are three cases:
// 1. Nothing can have committed and the transaction can be replayed: the requests are requeued.
// 2. The status of every in-doubt commit can be looked up: the requests are requeued with a marker for
//    `SessionRecovery`.
// 3. Otherwise, `classifyLostRequests` decides which requests are retried and which fail.

import { performance } from 'node:perf_hooks';
import { withSettingNames } from '@understudy/core/routing';
import type { SideEffectLevel } from '@understudy/core/sql';
import type { ErrorFields, TransactionStatus } from '@understudy/wire';
import type { BackendConnection } from '../backend/connection.ts';
import { SessionEnded, StatementRefused } from '../backend/errors.ts';
import { SettingValueMap } from '../backend/settings-set.ts';
import { noServerAvailableError } from '../errors.ts';
import { type InFlightObserver, MAX_REQUEST_ATTEMPTS } from '../frontend/in-flight-queue.ts';
import type { RequestWaiter } from '../frontend/request-waiter.ts';
import { auditSessionSettings, auditSessionState, readBackSessionSettings } from '../frontend/session-backends.ts';
import type { SessionComponents, SessionLoop } from '../frontend/session-components.ts';
import { estimateDurationOnIdleServerMs, recordStatementRunStats } from '../lanes/lane-manager.ts';
import { areAllInOneNewTransaction, classifyLostRequests } from '../recovery/lost-requests.ts';
import {
  type ClientRequest,
  getSideEffectsOfCalledCode,
  getUnresolvedCatalogNames,
  isCommit,
  isOnlySetOrShow,
  isReplayable,
  isSyntacticallyRead,
  mayCommit,
  mayCommitInternally,
  mayHaveExternalEffects,
  mayWrite,
  recordRequestConnectionLoss,
  runsUserCode,
} from '../requests/client-request.ts';
import type { LostCommit } from '../requests/pending-commit.ts';
import { getAttemptedSessionEffects, getCommittedDiscardEffects } from '../state/applied-effects.ts';
import { customSettingNamesDefinedBy } from '../state/checkout-facts.ts';
import { type InFlightRequest, toStatementSample } from '../state/in-flight-request.ts';
import {
  findSettingResetsStillInEffect,
  findSettingsPossiblyAtServerDefault,
  findStartupSettingResets,
  type StartupSettingResets,
} from '../state/resets.ts';
import { MAX_UNAUDITED_REQUESTS } from '../state/session-loss.ts';
import { rerouteAfterReplicaRefusal } from './replica-refusal.ts';
import { SchemaChangeTracker } from './schema-changes.ts';

/**
 * Applies the results of in-flight requests to the session and to the state that all sessions share, such as the
 * statistics and the tracker of replica freshness.
 */
export class RequestOutcomeHandler implements InFlightObserver {
  readonly #components: SessionComponents;
  readonly #waiter: RequestWaiter;
  readonly #loop: SessionLoop;
  /** True while the primary is being queried for the session state that a finished transaction left. */
  isAuditingPrimary = false;
  /** True if code that ran on a replica may have changed session settings on the replica's connection. */
  #replicaNeedsAudit = false;
  /** Requests that may have changed session state since the last audit. */
  #unauditedRequests: ClientRequest[] = [];
  /**
   * Number of leading entries in `#unauditedRequests` that belong to finished transactions whose connection has not
   * been audited yet.
   */
  #finishedUnauditedCount = 0;
  /**
   * True if a finished transaction may have changed settings and the new values have not been read back yet. Reading
   * back is postponed while further requests are in flight on the backend.
   */
  #needsSettingsReadBack = false;
  /** True if the requests being retried need a connection that no client has used. */
  #needsNewConnection = false;
  /**
   * Number of connections lost so far. The session loop compares the count before and after a dispatch to detect a
   * loss.
   */
  lostConnectionCount = 0;
  readonly #schemaChanges: SchemaChangeTracker;

  constructor(components: SessionComponents, waiter: RequestWaiter, loop: SessionLoop) {
    this.#components = components;
    this.#waiter = waiter;
    this.#loop = loop;
    this.#schemaChanges = new SchemaChangeTracker(components);
  }

  onCommitSeen(): void {
    this.#components.context.freshness.recordCommit(this.#components.state.consistencyState);
  }

  onNotification(): 'forwardNotification' | 'deferNotification' {
    const { context, state } = this.#components;
    context.freshness.recordPrimaryRead(state.consistencyState);
    return state.status === 'I' ? 'forwardNotification' : 'deferNotification';
  }

  onResponseComplete(entry: InFlightRequest, status: TransactionStatus): void {
    const { context, state } = this.#components;
    const { stats, statementSampler, freshness } = context;
    const { request, connection } = entry;
    const now = performance.now();
    if (statementSampler.active) statementSampler.record(toStatementSample(entry, now));
    if (request.destination === 'replica' && (entry.statusBefore === 'I' || connection.role === 'replica'))
      stats.countRead(connection.member);
    const durationMs = now - entry.sentAtMs;
    freshness.onReadFinished(connection.member, durationMs);
    stats.recordResponseTime(connection.member, durationMs);
    for (const name of customSettingNamesDefinedBy(getAttemptedSessionEffects(entry))) {
      connection.leftovers = withSettingNames(connection.leftovers, [name]);
      state.customSettingNames.add(name);
    }
    const sideEffects = getSideEffectsOfCalledCode(request);
    if (sideEffects !== 'nothing') connection.updateLeftovers({ mayHaveUntrackedSettings: true });
    if (sideEffects !== 'nothing' || request.effects.length > 0)
      state.settings.markPossiblyAtServerDefault(
        findSettingsPossiblyAtServerDefault(
          entry,
          this.#components.catalog.lookup.snapshot?.resetSettingNames,
          state.settings.startupSettings,
        ),
      );
    if (connection.role === 'replica') this.#onCompletedOnReplica(entry, status, durationMs, sideEffects);
    else this.#onCompletedOnPrimary(entry, status, durationMs, sideEffects);
  }

  #onCompletedOnReplica(
    entry: InFlightRequest,
    status: TransactionStatus,
    durationMs: number,
    sideEffects: SideEffectLevel,
  ): void {
    const { context, state } = this.#components;
    const { request, connection } = entry;
    recordDurationAndResponseSize(entry, durationMs);
    context.freshness.recordReplicaRead(connection.member, state.consistencyState);
    const inTransaction =
      entry.statusBefore !== 'I' || status !== 'I' || (request.effects.length > 0 && isOnlySetOrShow(request));
    if (inTransaction && state.applyReplicaCompletion(entry, status) === 'dirty')
      connection.updateLeftovers({ mayHaveUntrackedSettings: true });
    this.#replicaNeedsAudit ||= sideEffects !== 'nothing';
    if (sideEffects !== 'nothing') this.#addUnaudited(request);
  }

  #onCompletedOnPrimary(
    entry: InFlightRequest,
    status: TransactionStatus,
    durationMs: number,
    sideEffects: SideEffectLevel,
  ): void {
    const { context, state, sendContext } = this.#components;
    const { stats, freshness } = context;
    const { request } = entry;
    if (mayWrite(request)) stats.writes += 1;
    else recordDurationAndResponseSize(entry, durationMs);
    this.#schemaChanges.onCompleted(entry, status);
    if (sideEffects !== 'nothing') this.#addUnaudited(request);
    if (sideEffects !== 'nothing' || request.statements.some(runsUserCode)) {
      state.recordPossibleDdl(performance.now());
      sendContext.textCache.invalidateParseResults();
    }
    if (state.applyPrimaryCompletion(entry, status, sideEffects)) freshness.recordCommit(state.consistencyState);
    else if (status === 'I' && !isOnlySetOrShow(request)) freshness.recordPrimaryRead(state.consistencyState);
  }

  #addUnaudited(request: ClientRequest): void {
    if (this.#unauditedRequests.length < MAX_UNAUDITED_REQUESTS) this.#unauditedRequests.push(request);
  }

  onReadyForQueryForwarded({ connection, request }: InFlightRequest, status: TransactionStatus): void {
    const { inFlight, state } = this.#components;
    if (status === 'I' && inFlight.size === 0) this.#afterTransaction(connection);
    else if (status === 'I' || request.statements.some(isCommit)) {
      this.#needsSettingsReadBack ||=
        state.settings.needsReadBack || this.#unauditedRequests.some(hasReliableClassification);
      this.#finishedUnauditedCount = this.#unauditedRequests.length;
    }
    this.#loop.processQueue();
  }

  #afterTransaction(connection: BackendConnection): void {
    this.#needsSettingsReadBack = false;
    if (connection.role === 'primary') this.#afterPrimaryTransaction(connection);
    else this.#afterReplicaTransaction(connection);
    this.#unauditedRequests.length = 0;
    this.#finishedUnauditedCount = 0;
  }

  /**
   * Audits the primary if the finished transaction may have changed session state. The session's request queue is
   * blocked until the audit has ended.
   */
  #afterPrimaryTransaction(primary: BackendConnection): void {
    const { state } = this.#components;
    primary.statementCache.onTransactionEnd();
    if (state.pins.needsAudit || state.settings.needsReadBack) this.#waiter.blockOn(this.#auditPrimary(primary));
  }

  async #auditPrimary(primary: BackendConnection): Promise<void> {
    const { state, backends, catalog } = this.#components;
    this.isAuditingPrimary = true;
    try {
      await this.#runAudit(() =>
        state.pins.needsAudit
          ? auditSessionState(primary, state, backends.user, catalog.customSettingNames)
          : readBackSessionSettings(primary, state),
      );
    } finally {
      this.isAuditingPrimary = false;
    }
  }

  /**
   * Runs a query for the session state that a transaction left. If the server refuses the query, the session is pinned,
   * because its settings are unknown. If the connection is lost, records what the query was meant to find out.
   */
  async #runAudit(query: () => Promise<unknown>): Promise<void> {
    const { state } = this.#components;
    const unaudited = this.#unauditedRequests;
    this.#unauditedRequests = [];
    this.#finishedUnauditedCount = 0;
    this.#needsSettingsReadBack = false;
    const { needsReadBack } = state.settings;
    try {
      await query();
    } catch (error) {
      if (error instanceof StatementRefused) return state.pins.add('settings that cannot be known');
      state.recordUnauditedRequests(unaudited);
      if (needsReadBack) state.recordReadBackLost();
    }
  }

  /**
   * Rolls back the transaction that is open on this connection. On the primary, an audit follows. Used when the session
   * gives up the connection in the middle of a transaction, for example to move the transaction from a replica to the
   * primary.
   */
  rollBackAbandonedTransaction(connection: BackendConnection): void {
    connection.statementCache.onTransactionEnd();
    const work = connection
      .query('ROLLBACK')
      .then(() => (connection.role === 'primary' ? this.#auditPrimary(connection) : undefined));
    this.#waiter.blockOn(work.catch((error: unknown) => connection.destroy(error as Error)));
  }

  /**
   * After a read-only transaction on a replica, reads back any session settings that the transaction may have changed.
   * Then closes the connection if it may hold settings that the router does not track.
   */
  #afterReplicaTransaction(replica: BackendConnection): void {
    const { state, backends, catalog } = this.#components;
    const { settings } = state;
    replica.statementCache.onTransactionEnd();
    const closeIfSettingsUntracked = (): void => {
      if (replica.leftovers.mayHaveUntrackedSettings)
        replica.destroy(new Error('a read-only transaction left state on its connection'));
    };
    const needsAudit = this.#replicaNeedsAudit;
    this.#replicaNeedsAudit = false;
    if (!needsAudit && !settings.needsReadBack) return closeIfSettingsUntracked();
    const audit = this.#runAudit(() =>
      needsAudit
        ? auditSessionSettings(replica, state, backends.user, catalog.customSettingNames)
        : readBackSessionSettings(replica, state),
    );
    this.#waiter.blockOn(audit.then(closeIfSettingsUntracked));
  }

  onReplicaRefusal({ request, connection }: InFlightRequest, cause: ErrorFields): void {
    rerouteAfterReplicaRefusal(this.#components, request, connection, cause);
  }

  /**
   * Called when a request failed because another client had loaded a library on this connection, and the library
   * reserved the prefix of one of this session's custom settings. The request is retried on a new connection, and the
   * session is pinned to that connection.
   */
  onDirtyConnection(): void {
    this.#components.state.pins.add('loaded libraries');
    this.#needsNewConnection = true;
  }

  onRetry(requests: readonly ClientRequest[], from: BackendConnection): void {
    const { context, state, queue, backends } = this.#components;
    for (let i = 0; i < requests.length; i++) context.freshness.onReadAbandoned(from.member);
    if (state.transaction?.connection === from) state.transaction.connection = null;
    // Only the first request failed, so this attempt does not count against the later requests. The later requests are
    // classified again, because they may use a statement that the failure has revealed to be a write.
    for (const laterRequest of requests.slice(1)) {
      laterRequest.attempts -= 1;
      laterRequest.classifierGeneration = -1;
    }
    queue.requeue(requests);
    if (this.#needsNewConnection) backends.releaseAndRequireNewConnection(from);
    else if (this.#needsSettingsReadBack && from.status === 'I') this.#afterTransaction(from);
    this.#needsNewConnection = false;
    this.#loop.processQueue();
  }

  onConnectionLost(
    from: BackendConnection,
    lost: readonly InFlightRequest[],
    retrying: readonly ClientRequest[],
    cause: Error,
  ): void {
    const { context, state, backends } = this.#components;
    backends.detach(from);
    this.lostConnectionCount += 1;
    if (this.#loop.ended) return;
    // The client is waiting for the rest of a row, and would read any further message as part of it.
    if (from.isMidRow && lost[0]?.responseStarted) {
      for (const entry of lost) context.freshness.onReadAbandoned(entry.connection.member);
      return this.#loop.end();
    }
    const [first] = lost;
    if (from.closeReason.closedWithoutMessage && first !== undefined)
      first.request.crashSuspicion = {
        server: from.address,
        atMs: performance.now(),
        primaryTerm: from.role === 'primary' ? from.term : null,
      };
    const isRolledBack = first !== undefined && isKnownNotCommitted(first);
    const wasBusy = first !== undefined || state.transaction?.connection === from;
    const hasLostSettings = this.#needsSettingsReadBack && wasBusy;
    if (wasBusy && !hasLostSettings)
      state.recordUnauditedRequests(
        this.#unauditedRequests.splice(0, this.#finishedUnauditedCount),
        this.#unauditedRequests,
      );
    if (wasBusy) this.#finishedUnauditedCount = 0;
    if (hasLostSettings) {
      this.#needsSettingsReadBack = false;
      state.recordSettingsLost();
    }
    const noReplayReason =
      this.#explainWhyNotReplayable(from, lost, isRolledBack) ??
      (hasLostSettings ? 'settings of the session were lost with the server' : null);
    const skipsCommitLookup =
      noReplayReason === null || from.role === 'replica' || lost.every(entry => wasAbortedByServer(entry, cause));
    const toResolve = skipsCommitLookup ? null : planCommitResolution(lost);
    if (toResolve === null && state.transaction?.connection === from) {
      if (!isRolledBack && lost.some(({ request }) => request.statements.some(isCommit)))
        state.pins.recordTransactionEnd('unknown');
      state.pins.revertUncommittedChannels();
    }
    if (noReplayReason === null) this.#requeueForReplay(lost, retrying);
    else if (toResolve !== null) this.#requeueForCommitLookup(from, toResolve, retrying);
    else {
      if (state.transaction?.connection === from) context.stats.countRetry('given-up');
      state.recordConnectionLost(from, lost.length > 0, noReplayReason);
      if (lost.length > 0) this.#retryOrFail(lost, [...retrying], cause, noReplayReason);
    }
    this.#loop.processQueue();
    this.#loop.flushClient();
  }

  /**
   * Returns a human-readable reason why the open transaction and the lost requests cannot be replayed elsewhere, or
   * null if they can. `isRolledBack` means that the first lost request is known not to have committed.
   */
  #explainWhyNotReplayable(
    from: BackendConnection,
    lost: readonly InFlightRequest[],
    isRolledBack: boolean,
  ): string | null {
    const { transaction, pins, routerSettings, transactionHasWritten } = this.#components.state;
    const committingRequest = lost.find(
      ({ request, statusBefore }) =>
        from.role === 'primary' && mayCommit(request, statusBefore, transactionHasWritten || statusBefore !== 'I'),
    );
    if (committingRequest !== undefined && !isRolledBack) return explainUnknownCommit(committingRequest, lost.length);
    if (transaction === null ? !areAllInOneNewTransaction(lost) : transaction.connection !== from)
      return explainNoReplayOutsideRecordedTransaction(lost, routerSettings.continuity);
    if (transaction !== null && transaction.replayDisabledReason !== null) return transaction.replayDisabledReason;
    if (lost.some(({ request, responseStarted, isSplit }) => !request.complete || responseStarted || isSplit))
      return 'a part of an answer had been sent';
    if (lost.some(({ request }) => request.attempts >= MAX_REQUEST_ATTEMPTS))
      return 'its statement was lost with several servers';
    if (from.role === 'replica') return null;
    // Requests that follow the end of the transaction would simply be resent, without the checks that a replay makes.
    // Resending is safe only if those requests have no effects outside the database.
    const transactionEndIndex = lost.findIndex(({ statusAfter }) => statusAfter === 'I');
    if (
      !isRolledBack &&
      transactionEndIndex >= 0 &&
      lost.slice(transactionEndIndex + 1).some(({ request }) => mayHaveExternalEffects(request))
    )
      return 'what was sent behind it may have done what reaches beyond the database';
    if (routerSettings.continuity !== 'on') return `understudy.continuity is ${routerSettings.continuity}`;
    return pins.hasPinsOtherThanListen ? `the session held ${pins.description} there` : null;
  }

  /**
   * Requeues the requests, so that the status of their commits is looked up in order as soon as there is a primary. If
   * session state was lost with the backend, the client gets an error about the lost state after these requests have
   * completed.
   */
  #requeueForCommitLookup(
    from: BackendConnection,
    toResolve: readonly RequestToResolve[],
    retrying: readonly ClientRequest[],
  ): void {
    const { context, state, queue } = this.#components;
    state.recordConnectionLost(from, true);
    if (state.transaction !== null) state.transaction.unauditedRequests = [...this.#unauditedRequests];
    if (state.transaction !== null) state.transaction.connection = null;
    for (const { request, lostCommit } of toResolve) {
      context.freshness.onReadFailed(from.member, 'started');
      recordRequestConnectionLoss(request, from.member, performance.now());
      request.lostCommit = lostCommit;
      request.isUnverifiedRead = lostCommit === null && mayAutocommit(request);
    }
    queue.requeue([...retrying, ...toResolve.map(({ request }) => request)]);
  }

  #requeueForReplay(lost: readonly InFlightRequest[], retrying: readonly ClientRequest[]): void {
    const { context, state, queue } = this.#components;
    if (state.transaction !== null) state.transaction.connection = null;
    else if (lost[0]?.connection.role === 'primary') lost[0].request.isUnverifiedBegin = true;
    for (const { request, connection } of lost) {
      context.freshness.onReadFailed(connection.member, 'started');
      recordRequestConnectionLoss(request, connection.member, performance.now());
    }
    context.stats.countRetry('lost');
    queue.requeue([...retrying, ...lost.map(({ request }) => request)]);
  }

  #retryOrFail(
    lost: readonly InFlightRequest[],
    retrying: ClientRequest[],
    cause: Error,
    noReplayReason: string,
  ): void {
    const { context, state, queue, responder } = this.#components;
    const outcomes = classifyLostRequests(
      lost,
      lost[0]?.statusBefore ?? 'I',
      state.transactionHasWritten,
      lost[0]?.connection.role ?? 'primary',
      noReplayReason,
    );
    lost.forEach((entry, i) => {
      const { request, connection } = entry;
      const outcome = outcomes[i];
      if (outcome === undefined) return;
      context.freshness.onReadFailed(connection.member, 'started');
      recordRequestConnectionLoss(request, connection.member, performance.now());
      // Retry an aborted request only if all later requests are retried too. Otherwise the errors for the later
      // requests, which are sent now, would reach the client before this request's response.
      const isAborted = lost.slice(i).every(lostEntry => wasAbortedByServer(lostEntry, cause));
      if (!entry.willRetry && !isAborted && outcome.kind === 'failed')
        responder.sendError(request, entry.replacementError ?? outcome.failure, outcome.status);
      else if (request.attempts >= MAX_REQUEST_ATTEMPTS)
        responder.sendError(request, noServerAvailableError(cause.message), 'I');
      else retrying.push(request);
    });
    state.markFailureReported(state.status);
    if (retrying.length === 0) return;
    context.stats.countRetry('lost');
    queue.requeue(retrying);
  }

  onSessionEnded(): void {
    this.#loop.end();
  }

  onBackendDrained(): void {
    this.#loop.processQueue();
  }

  hasStateOn(connection: BackendConnection): boolean {
    const { state, backends } = this.#components;
    return (
      state.status !== 'I' ||
      state.transaction?.connection === connection ||
      state.pins.isPinned ||
      backends.user.connectionSharing === 'dedicated'
    );
  }

  hasCustomSetting(name: string): boolean {
    return this.#components.state.settings.customSettingNames.includes(name);
  }

  getSettingsResetByRequest(entry: InFlightRequest): StartupSettingResets {
    const { backends, state } = this.#components;
    const startupSettings = backends.usesLoginSettings(state.settings.startupSettings)
      ? SettingValueMap.EMPTY
      : state.settings.startupSettings;
    if (entry.failed) return findStartupSettingResets(getCommittedDiscardEffects(entry), startupSettings);
    // If the router restored the startup settings right after the RESET and the request also ran functions, the
    // functions may have changed the settings again. The backend's ParameterStatus is then correct, and must be
    // forwarded.
    const forwardsParameterStatus =
      entry.request.internalCommands !== null &&
      entry.request.executedTexts.some(text => text.parsed.sideEffects !== 'nothing');
    return findSettingResetsStillInEffect(
      entry.request,
      forwardsParameterStatus ? SettingValueMap.EMPTY : startupSettings,
    );
  }

  flushClient(): void {
    this.#loop.flushClient();
  }
}

/**
 * Returns a human-readable reason why lost requests cannot be replayed. It applies to requests that do not belong to a
 * transaction recorded for replay. The caller has already determined that replay is impossible.
 */
function explainNoReplayOutsideRecordedTransaction(lost: readonly InFlightRequest[], continuity: string): string {
  if (continuity !== 'on') return `understudy.continuity is ${continuity}`;
  if (lost.length > 1) return 'several statements had been sent at once';
  if (lost[0]?.request.complete === false) return 'its statement had been sent in pieces';
  return 'it may have done what reaches beyond the database';
}

/**
 * Returns a human-readable reason why the status of a lost commit cannot be resolved. This function only words the
 * reason; the caller decides whether it applies.
 */
function explainUnknownCommit({ commit, responseStarted }: InFlightRequest, lostCount: number): string {
  if (lostCount > 1) return 'several statements had been sent at once';
  if (commit === null) return 'it was not known in time which transaction it was';
  return responseStarted
    ? 'a part of its answer had been sent'
    : 'the server had not told yet which transaction it was';
}

/**
 * A lost request and its in-doubt commit, which must be resolved before the request is completed or retried.
 * `lostCommit` is null if the request has no such commit.
 */
interface RequestToResolve {
  readonly request: ClientRequest;
  readonly lostCommit: LostCommit | null;
}

/**
 * Pairs each lost request with its in-doubt commit. Every request must be an autocommit transaction, except that the
 * first may be the COMMIT of an explicit transaction. Returns null if the outcome of any request cannot be determined,
 * or if no request can have committed.
 */
function planCommitResolution(lost: readonly InFlightRequest[]): readonly RequestToResolve[] | null {
  const toResolve: RequestToResolve[] = [];
  // If a request is known not to have committed, the backend never started the later requests.
  let isRolledBack = false;
  for (const entry of lost) {
    const { request, statusBefore, statusAfter, responseStarted, commit, isSplit } = entry;
    isRolledBack ||= isKnownNotCommitted(entry);
    const isAutocommit = statusBefore === 'I' && statusAfter === 'I';
    if (responseStarted || isSplit || !request.complete || (!isAutocommit && (toResolve.length > 0 || commit === null)))
      return null;
    if (
      isAutocommit &&
      !mayCommit(request, 'I', false) &&
      !mayHaveExternalEffects(request) &&
      request.attempts < MAX_REQUEST_ATTEMPTS
    )
      toResolve.push({ request, lostCommit: null });
    else if (isRolledBack || (commit?.xid !== undefined && !entry.failed))
      toResolve.push({ request, lostCommit: createLostCommit(entry, isRolledBack) });
    else if (isAutocommit && isReadWithUnknownNames(request)) toResolve.push({ request, lostCommit: null });
    else return null;
  }
  return toResolve.some(({ request, lostCommit }) => lostCommit !== null || mayAutocommit(request)) ? toResolve : null;
}

/**
 * Returns true if the request may commit a write when it runs outside a transaction block. That includes a read that
 * was classified with an outdated catalog cache, because recent DDL may have turned the read into a write.
 */
const mayAutocommit = (request: ClientRequest): boolean =>
  mayCommit(request, 'I', false) || (request.usedStaleCatalog && isSyntacticallyRead(request));

/**
 * Returns true for a request that is treated as a write only because the functions or relations that it names are not
 * in the catalog cache yet.
 */
const isReadWithUnknownNames = (request: ClientRequest): boolean =>
  isSyntacticallyRead(request) &&
  getUnresolvedCatalogNames(request).length > 0 &&
  request.attempts < MAX_REQUEST_ATTEMPTS;

function createLostCommit(
  { connection, commit, withheldMessages, withheldCommandComplete }: InFlightRequest,
  isRolledBack: boolean,
): LostCommit {
  const { xid = null, ...pending } = commit ?? { idQueryTiming: 'before-commit', term: connection.term, timeline: 0 };
  const response =
    pending.idQueryTiming === 'after-statement'
      ? [...(withheldMessages ?? []), ...(withheldCommandComplete === null ? [] : [withheldCommandComplete])]
      : null;
  return { ...pending, xid, response, serverRun: connection.serverRunId, isRolledBack };
}

/**
 * Returns true if the backend committed nothing of the request and did not start any later request. There are two kinds
 * of evidence: (1) the backend reported that it aborted the statement, or (2) the backend exited without sending the
 * transaction ID, which is always sent before the commit.
 */
function isKnownNotCommitted({ abortedByFatal, responseStarted, commit, connection }: InFlightRequest): boolean {
  return (
    !responseStarted &&
    (abortedByFatal || (commit !== null && commit.xid === undefined && connection.closeReason.receivedAllOutput))
  );
}

/**
 * Returns true if the server ended the session before the first statement of a transaction completed, so that the
 * request can be retried. This happens at shutdown, or when an operator terminates a connection that this client has
 * only just checked out. A backend that has committed never sends only the termination error. Such a backend either
 * reports the commit first or sends nothing (ProcessInterrupts in postgres.c, SyncRepWaitForLSN in syncrep.c).
 */
function wasAbortedByServer(entry: InFlightRequest, cause: Error): boolean {
  const { request, abortedByFatal, responseStarted, statusBefore, hasCompletedStatement } = entry;
  if (hasCompletedStatement || mayCommitInternally(request)) return false;
  return (
    (abortedByFatal || cause instanceof SessionEnded) &&
    !responseStarted &&
    statusBefore === 'I' &&
    request.complete &&
    request.statements.every(({ kind }) => kind === 'read' || kind === 'write' || kind === 'transaction') &&
    isReplayable(request)
  );
}

/** Returns true if the request was classified with an up-to-date catalog cache that had every name in the request. */
const hasReliableClassification = (request: ClientRequest): boolean =>
  !request.usedStaleCatalog && getUnresolvedCatalogNames(request).length === 0;

/**
 * Records the duration and response size of a single-statement request. These measurements decide whether the statement
 * may later be multiplexed with other clients' reads on one connection.
 */
function recordDurationAndResponseSize({ request, connection, bytes }: InFlightRequest, durationMs: number): void {
  const [text] = request.texts;
  if (text !== undefined && request.statements.length === 1)
    recordStatementRunStats(text, estimateDurationOnIdleServerMs(durationMs, connection.pool?.busyCount ?? 1), bytes);
}
