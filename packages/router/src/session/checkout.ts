// Performs the decisions of `decideCheckout` for a session's dedicated connections, on the primary and on replicas.

import {
  type CheckoutDecision,
  decideCheckout,
  findObstacle,
  type ResetStep,
  type RoutableServer,
  routeReason,
} from '@understudy/core/routing';
import type { TransactionStatus } from '@understudy/wire';
import { queueResetStep, reapplySettings, runResetStep } from '../backend/apply-settings.ts';
import type { BackendConnection } from '../backend/connection.ts';
import { StatementRefused } from '../backend/errors.ts';
import { prependQuery } from '../backend/internal-query.ts';
import { SettingValueMap } from '../backend/settings-set.ts';
import { leftoverOfOtherClientError } from '../errors.ts';
import { RESERVED_NAME_SQLSTATE } from '../frontend/in-flight-queue.ts';
import type { RequestWaiter } from '../frontend/request-waiter.ts';
import type { SessionComponents } from '../frontend/session-components.ts';
import type { SessionPreamble } from '../frontend/session-preamble.ts';
import type { CheckoutCriteria } from '../pool/pool.ts';
import type { ClientRequest } from '../requests/client-request.ts';
import { describeRequest, getLastDescription } from '../requests/description/describe-request.ts';
import { describeRequestForCheckout, describeSessionForCheckout } from '../state/checkout-facts.ts';
import { findResetRisk, hasHadHiddenReset } from '../state/hidden-resets.ts';
import {
  hasSharedStartupSetting,
  mayLackPrivilegeToRestoreSettings,
  mayResetStartupSettingsIndirectly,
} from '../state/resets.ts';
import { type RequestPlan } from './plan/plan-request.ts';
import { getSetTransactionBeforeFirstQuery } from './plan/transaction-modes.ts';

type Components = SessionComponents<'context' | 'catalog' | 'state' | 'responder' | 'backends'>;
type Role = BackendConnection['role'];

/** A connection that this many transactions had to leave is closed, because few clients use its setting names. */
const MAX_RESTARTS = 200;
const restartCounts = new WeakMap<BackendConnection, number>();
/** The requests for which the pool has replaced its connections. */
const requestsForNewBackend = new WeakSet<ClientRequest>();

/** Makes a session's checked-out connections fit for its requests. */
export class SessionCheckout {
  readonly #components: Components;
  readonly #waiter: Readonly<RequestWaiter>;
  readonly #preamble: SessionPreamble;

  constructor(components: Components, waiter: Readonly<RequestWaiter>, preamble: SessionPreamble) {
    this.#waiter = waiter;
    this.#preamble = preamble;
    this.#components = components;
  }

  /** Describes the connection that the request needs: one that {@link prepare} would not replace. */
  getCriteria(plan: RequestPlan, role: Role): CheckoutCriteria {
    const { request, needs } = plan;
    const { state, catalog } = this.#components;
    const session = this.#describeSession(plan, role);
    const isRead = role === 'primary' && request.destination === 'replica' && !state.isTransactionWritable;
    return {
      accepts: connection =>
        !(connection.isPrivate && requestsForNewBackend.has(request)) &&
        findObstacle(connection, session, needs, catalog.lookup.snapshot)?.kind !== 'replace',
      settings: state.settings.current,
      session: role === 'primary' ? session.identity : undefined,
      isFallbackRead: isRead && state.routerSettings.route !== 'primary',
    };
  }

  /** Waits for a connection that meets {@link getCriteria}. Rejects as `SessionBackends.acquire` does. */
  waitForConnection(plan: RequestPlan, server: RoutableServer, role: Role, term: number): Promise<unknown> {
    const { backends } = this.#components;
    const acquired = backends.acquire(server, role, term, this.getCriteria(plan, role));
    return this.#waiter.awaitOrFailOnCancel(plan.request, acquired, () => backends.cancelCheckout());
  }

  /**
   * Returns true if the request may be pipelined behind the connection's in-flight requests, after which the
   * transaction status will be `status`. Otherwise it must wait for them, because only an idle connection can be reset.
   */
  canPipeline(request: ClientRequest, connection: BackendConnection, status: TransactionStatus): boolean {
    const { state, backends, catalog } = this.#components;
    if (status === 'I' && this.#needsLoginSettings(request)) return false;
    const session = { ...describeSessionForCheckout(state, backends), status, hasBackendTransaction: status !== 'I' };
    // The in-flight requests may make it impossible to restart the transaction.
    const facts = { ...describeRequestForCheckout(request, describeRequest(request), state), isSetup: false };
    return decideCheckout(connection, session, facts, catalog.lookup.snapshot).kind === 'use';
  }

  /**
   * Starts the next step that an idle connection needs before it can run the request. Returns null if the connection is
   * ready. Otherwise the caller must dispatch the request again afterwards, because the session may then have another
   * connection or none. Rejects with `StatementRefused` if the server refuses the step, and with `RouterFailure` if no
   * step can make the connection ready.
   */
  prepare(plan: RequestPlan, connection: BackendConnection): Promise<void> | null {
    const { state, catalog } = this.#components;
    const { request, needs } = plan;
    if (plan.description.updatesExtension && this.#mustLeaveForNewBackend(plan, connection))
      return this.#giveBack(connection);
    const setTransactionSql = getSetTransactionBeforeFirstQuery(request, state);
    const decision = decideCheckout(
      connection,
      this.#describeSession(plan, connection.role),
      setTransactionSql === null ? { ...needs, allowsEarlierStatement: false } : needs,
      catalog.lookup.snapshot,
    );
    return decision.kind === 'use' ? null : this.#perform(decision, plan, connection, setTransactionSql);
  }

  /**
   * A backend keeps a library for life, so an extension's update needs a new one. Returns false if the session must
   * keep its connection. The statement may then fail, and its next attempt finds new backends.
   */
  #mustLeaveForNewBackend({ request, session }: RequestPlan, connection: BackendConnection): boolean {
    if (requestsForNewBackend.has(request)) return false;
    requestsForNewBackend.add(request);
    connection.pool?.replaceConnections();
    return !session.isPinned && (!session.hasBackendTransaction || session.canRestartTransaction);
  }

  /**
   * A read on the primary beside a transaction on a replica runs in autocommit mode. The pool and {@link prepare} must
   * agree on that, or the session would take and return the same connection for ever.
   */
  #describeSession({ session }: RequestPlan, role: Role): RequestPlan['session'] {
    const isBeside = role === 'primary' && this.#components.state.isTransactionOnReplica;
    return isBeside ? { ...session, status: 'I', hasBackendTransaction: false } : session;
  }

  #perform(
    decision: Exclude<CheckoutDecision, { kind: 'use' }>,
    plan: RequestPlan,
    connection: BackendConnection,
    setTransactionSql: string | null,
  ): Promise<void> | null {
    const { state, backends } = this.#components;
    const { request } = plan;
    if (decision.kind === 'replace') return this.#giveBack(connection);
    if (decision.kind === 'refuse')
      return this.#components.responder.abortBackendTransaction(request).then(() => {
        throw leftoverOfOtherClientError(decision.leftover);
      });
    // A rollback would undo a change of settings unnoticed, and a preamble would commit the transaction.
    if (connection.hasEarlyBegin && ['apply-settings', 'reset-settings'].includes(decision.step.kind))
      return this.#giveBack(connection);
    if (decision.step.kind === 'discard-sequences') {
      if (decision.step.isRead) connection.pool?.recordCurrvalUse();
      if (!state.hasBackendTransaction) {
        prependQuery(connection, 'DISCARD SEQUENCES');
        connection.record({ kind: 'discard-sequences', session: backends });
        return null;
      }
    }
    if (!connection.hasEarlyBegin && this.#preamble.isAllowed(request, connection)) {
      queueResetStep(connection, decision.step, backends, state.settings.current, this.#preamble.extend(connection));
      return this.prepare(plan, connection);
    }
    return this.#reset(connection, decision.step, setTransactionSql).catch((error: Error) => {
      // The request has not been sent yet, so another connection or the next primary can run it.
      if (connection.isLost) return;
      if (decision.step.kind !== 'apply-settings') throw error;
      if (connection.role === 'primary') this.#onPrimaryRefusedSettings(connection, error);
      else this.#onReplicaRefusedSettings(request, connection, error);
    });
  }

  /** Rolls back the setup of a transaction that has begun on the connection. The next dispatch repeats it. */
  async #giveBack(connection: BackendConnection): Promise<void> {
    const { state, backends } = this.#components;
    if (state.transaction?.connection === connection) {
      state.transaction.restart();
      backends.detach(connection);
      connection.checkIn();
      connection.statementCache.onTransactionEnd();
      const restarts = (restartCounts.get(connection) ?? 0) + 1;
      restartCounts.set(connection, restarts);
      if (restarts >= MAX_RESTARTS) return connection.end();
      if (connection.role === 'replica' && connection.pendingResponses.size === 0)
        connection.endTransactionInBackground('ROLLBACK');
      else await connection.query('ROLLBACK').catch((error: Error) => connection.destroy(error));
    }
    backends.release(connection);
  }

  async #reset(connection: BackendConnection, step: ResetStep, setTransactionSql: string | null): Promise<void> {
    const { state, backends } = this.#components;
    const settings = state.settings.current;
    const keepsPlans =
      connection.role === 'primary' &&
      connection.leftovers.lastSession === backends &&
      (state.pins.requiresReadsOnPrimary || state.pins.awaitsCatalog);
    if (step.kind === 'apply-settings' && keepsPlans) return await reapplySettings(connection, settings);
    if (setTransactionSql) await connection.query(setTransactionSql);
    await runResetStep(connection, step, backends, settings);
  }

  /**
   * Another client's settings or libraries may be the cause, for example because the session's role may not reset those
   * settings. The session then continues on another connection.
   */
  #onPrimaryRefusedSettings(connection: BackendConnection, error: Error): void {
    const { state, backends } = this.#components;
    const isNameReserved = error instanceof StatementRefused && error.fields.code === RESERVED_NAME_SQLSTATE;
    // The connection of a pinned session holds that session's state, so it must not return to the pool.
    if (isNameReserved && !connection.isNew && !state.pins.isPinned) {
      state.pins.add('loaded libraries');
      return backends.releaseAndRequireNewConnection(connection);
    }
    if (connection.appliedSettings === SettingValueMap.EMPTY) throw error;
    backends.detach(connection);
    state.recordBackendStateLost();
    connection.discard(error);
  }

  /**
   * If the connection had no settings applied, the replica itself refuses the session's settings, so later reads stay
   * on the primary too. Otherwise another client's settings may be the cause, so the connection is discarded.
   */
  #onReplicaRefusedSettings(request: ClientRequest, connection: BackendConnection, error: Error): void {
    const { state } = this.#components;
    request.progress.recordAttempt({
      kind: 'needs-primary',
      reason: routeReason('settings-refused', `${connection.member}: ${error.message}`),
    });
    if (connection.appliedSettings === SettingValueMap.EMPTY) state.settings.recordRefusalByReplica();
    else connection.destroy(error);
  }

  /**
   * Switches the session to connections that log in with the client's startup settings, so that RESET returns to those
   * settings. On a shared connection, RESET returns to the server's defaults, and the router must restore the startup
   * settings (see resets.ts). The switch happens only if the request may run a RESET after which the router could not
   * restore them, or if the session keeps its connection anyway.
   */
  switchLoginSettingsIfRequestMayReset(request: ClientRequest): void {
    const { backends, state } = this.#components;
    if (this.#needsLoginSettings(request)) backends.switchLoginSettings(state.settings.startupSettings);
  }

  #needsLoginSettings(request: ClientRequest): boolean {
    const { context, catalog, backends, state } = this.#components;
    const { startupSettings } = state.settings;
    const isSessionMode = context.options.poolMode === 'session';
    const { onlyReads, callsStatefulCode } = getLastDescription(request);
    if (!isSessionMode && state.status === 'I' && request.complete && onlyReads && !callsStatefulCode) return false;
    if (
      startupSettings.values.size === 0 ||
      backends.usesLoginSettings(startupSettings) ||
      state.hasBackendTransaction ||
      state.pins.isPinned ||
      backends.user.connectionSharing !== 'shared'
    )
      return false;
    const { snapshot } = catalog.lookup;
    const risk = findResetRisk(request, state.status, startupSettings, snapshot);
    return (
      (risk !== null && (risk.isLikely || !risk.canBeChecked)) ||
      (isSessionMode && hasSharedStartupSetting(startupSettings)) ||
      mayLackPrivilegeToRestoreSettings(request, state.settings) ||
      mayResetStartupSettingsIndirectly(
        request,
        state.status,
        snapshot?.resetSettingNames,
        startupSettings,
        hasHadHiddenReset(backends.user, startupSettings),
      )
    );
  }
}
