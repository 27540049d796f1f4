// Gets the ParameterStatus values that a client expects after login, and classifies the errors that can prevent a
// session from starting.

import { performance } from 'node:perf_hooks';
import type { RoutableServer } from '@understudy/core/routing';
import { applySettings } from '../backend/apply-settings.ts';
import type { BackendConnection } from '../backend/connection.ts';
import { StatementRefused } from '../backend/errors.ts';
import { isLoginRefusedForGood, LoginRefused } from '../backend/login.ts';
import type { ReportedParameters } from '../backend/reported-parameters.ts';
import { SettingValueMap } from '../backend/settings-set.ts';
import { noServerAvailableError, RouterFailure, tooManyWaitingForPrimaryError } from '../errors.ts';
import type { ServerRole } from '../pool/open-connection.ts';
import type { SessionBackends } from './session-backends.ts';
import type { SessionContext } from './session-context.ts';

/** Delay before reconnecting to a server that refused a connection, unless the topology changes sooner. */
export const RECONNECT_DELAY_MS = 100;

/**
 * Returns true for an error that waiting will not fix, such as a wrong password, a missing database or an unknown
 * setting.
 */
export function isPermanentLoginError(error: unknown): error is LoginRefused | StatementRefused | RouterFailure {
  return isLoginRefusedForGood(error) || error instanceof StatementRefused || error instanceof RouterFailure;
}

/** Returns the FATAL error for a session that could not start. */
export function toStartupFailure(error: Error): RouterFailure {
  const hasFields =
    error instanceof RouterFailure || error instanceof LoginRefused || error instanceof StatementRefused;
  const { fields } = hasFields ? error : noServerAvailableError(error.message);
  return new RouterFailure({ ...fields, severity: 'FATAL' });
}

/**
 * Returns the parameters to report to a new session. Tries the cache (unless the user has dedicated connections), then
 * the primary, then the replicas, so that clients can still log in and read while there is no primary. Throws
 * `RouterFailure`, or the error with which a server rejected the login or the settings.
 */
export async function getInitialParameterStatus(
  context: SessionContext,
  backends: Readonly<SessionBackends>,
  settings: SettingValueMap,
  isClientGone: () => boolean,
): Promise<ReportedParameters> {
  const { user } = backends;
  if (user.connectionSharing === 'dedicated')
    return await fetchInitialParameterStatus(context, backends, settings, isClientGone);
  const cached = context.parameterStatusCache.find(user, settings);
  if (cached !== null) return cached;
  const parameters = await fetchInitialParameterStatus(context, backends, settings, isClientGone);
  context.parameterStatusCache.store(user, settings, parameters);
  return parameters;
}

async function fetchInitialParameterStatus(
  context: SessionContext,
  backends: Readonly<SessionBackends>,
  settings: SettingValueMap,
  isClientGone: () => boolean,
): Promise<ReportedParameters> {
  const deadline = performance.now() + context.options.holdTimeoutMs;
  for (;;) {
    const { topology } = context.topologyTracker;
    let failure: Error | null = null;
    const primary =
      topology.primary.kind === 'open' && !context.positions.view.outage.avoidsPrimary
        ? [{ server: topology.primary.server, role: 'primary' as const }]
        : [];
    for (const { server, role } of [
      ...primary,
      ...topology.replicas.map(replica => ({ server: replica, role: 'replica' as const })),
    ]) {
      const stopWatching = context.lookupServers.onAvoided(server, cause => {
        backends.cancelCheckout();
        backends.primary?.destroy(cause);
      });
      try {
        const connection = await acquireWithoutSettings(backends, server, role, topology.term);
        try {
          await applySettings(connection, settings);
          // Send an empty query, because an idle backend reports parameters changed by a configuration reload only in
          // response to a query.
          await connection.query('');
          return connection.parameters;
        } finally {
          // Close a replica connection on which the client's settings were applied, instead of pooling it. A replica
          // accepts some settings that make every later query fail, such as a default isolation level of serializable.
          if (role === 'replica' && settings.values.size > 0) connection.destroy(new Error('used for a greeting only'));
          else if (backends.user.connectionSharing === 'shared') backends.release(connection);
        }
      } catch (error) {
        if (isPermanentLoginError(error)) throw error;
        failure ??= error as Error;
      } finally {
        stopWatching();
      }
    }
    const remainingMs = deadline - performance.now();
    if (remainingMs <= 0 || isClientGone())
      throw noServerAvailableError(failure?.message ?? context.topologyTracker.noPrimaryReason);
    if (!context.topologyTracker.canHoldMore) throw tooManyWaitingForPrimaryError();
    await context.topologyTracker.waitForNextTopology(Math.min(remainingMs, RECONNECT_DELAY_MS)).finished;
  }
}

/** A backend checks the privilege for a setting only when it is set, so none may be left from an earlier client. */
async function acquireWithoutSettings(
  backends: Readonly<SessionBackends>,
  server: RoutableServer,
  role: ServerRole,
  term: number,
): Promise<BackendConnection> {
  const settings = SettingValueMap.EMPTY;
  for (;;) {
    const connection =
      backends.tryAcquire(server, role, term, { settings }) ?? (await backends.acquire(server, role, term));
    try {
      await applySettings(connection, settings);
      return connection;
    } catch (error) {
      // RESET needs the privilege too.
      backends.detach(connection);
      connection.discard(error as Error);
      if (!(error instanceof StatementRefused)) throw error;
    }
  }
}
