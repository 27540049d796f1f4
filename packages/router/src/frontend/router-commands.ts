// Executes `SET understudy.…` and `SHOW understudy.…`, which the router handles without a backend.
//
// One of these variables is `understudy.token`, the consistency token. It encodes a session's floor: the minimum LSN
// that the session's reads must see. A client gets read-your-writes across sessions by showing the token in one session
// and setting it in another.

import {
  formatConsistencyToken,
  getStandbyClusterSource,
  parseConsistencyToken,
  raiseReadFloor,
} from '@understudy/core/routing';
import type { RouterCommand } from '@understudy/sql';
import {
  consistencyUnsupportedOnStandbyError,
  inFailedTransactionError,
  RouterFailure,
  routerCommandNotAloneError,
} from '../errors.ts';
import type { PoolUser } from '../pool/pool-users.ts';
import type { ClientRequest } from '../requests/client-request.ts';
import { commandTagResult, type LocalStatementResult } from '../requests/local-response.ts';
import { showRouterVariable } from '../state/router-settings.ts';
import type { SessionState } from '../state/session-state.ts';
import type { SessionContext } from './session-context.ts';

const commandError = (sqlState: string, message: string): RouterFailure =>
  new RouterFailure({ severity: 'ERROR', code: sqlState, message });

/** A command's result. It is a promise if the data must be collected from other workers. */
type CommandResult = LocalStatementResult | Promise<LocalStatementResult | RouterFailure>;

/**
 * Runs a request that consists of router commands. Returns `wait` if `SHOW understudy.token` must wait for the next
 * probe, the query that reads the primary's current WAL position.
 */
export function runRouterCommands(
  request: ClientRequest,
  state: SessionState,
  context: SessionContext,
  login: PoolUser,
): readonly CommandResult[] | RouterFailure | 'wait' {
  // A request that only parses and describes still needs the result's columns.
  const statements =
    request.statements.length > 0 ? request.statements : request.texts.flatMap(text => text.parsed.statements);
  const results: CommandResult[] = [];
  for (const statement of statements) {
    if (statement.kind !== 'router') return routerCommandNotAloneError();
    const result = runRouterCommand(statement.command, state, context, login);
    if (result === 'wait' || result instanceof RouterFailure) return result;
    results.push(result);
  }
  return results;
}

function runRouterCommand(
  command: RouterCommand,
  state: SessionState,
  context: SessionContext,
  login: PoolUser,
): CommandResult | RouterFailure | 'wait' {
  if (state.status === 'E') return inFailedTransactionError();
  switch (command.kind) {
    case 'set': {
      const { setting } = command;
      if (setting.name === 'token') return setConsistencyToken(setting.value ?? '', state, context);
      state.routerSettingScopes.set(setting, command.scope, state.status === 'I' ? 'outside' : 'inside');
      return commandTagResult('SET');
    }
    case 'set-from-current':
      if (command.name !== 'token')
        state.routerSettingScopes.setFromCurrent(
          command.name,
          command.scope,
          state.status === 'I' ? 'outside' : 'inside',
        );
      return commandTagResult('SET');
    case 'show': {
      const sourceCluster = getStandbyClusterSource(context.topologyTracker.topology);
      // A standby cluster replicates from a source cluster, where the newest commits happen. No WAL position in the
      // standby cluster covers everything that the session may have seen, so no token can be issued.
      if (command.variable === 'token' && sourceCluster !== null)
        return consistencyUnsupportedOnStandbyError(sourceCluster);
      const token = command.variable === 'token' ? formatSessionConsistencyToken(state, context) : '';
      return token === null
        ? 'wait'
        : showRouterVariable(command.variable, state.routerSettings, token, state.lastRoute);
    }
    case 'show-table':
      return context.adminTables.show(command.table, getCurrentRole(state, login));
    case 'explain': {
      const role = command.role ?? login.identity.user;
      return context.adminTables.explain({ sql: command.sql, role, login, viewerRole: getCurrentRole(state, login) });
    }
    case 'invalid':
      return commandError(command.sqlState, command.message);
  }
}

function getCurrentRole({ settings }: SessionState, login: PoolUser): string {
  const { values } = settings.current;
  return values.get('role') ?? values.get('session_authorization') ?? login.identity.user;
}

/**
 * Executes `SET understudy.token`. Raises this session's floor to the token's LSN, so that later reads see everything
 * that the issuing session had seen.
 */
export function setConsistencyToken(
  text: string,
  state: SessionState,
  { positions, topologyTracker: { topology } }: SessionContext,
): LocalStatementResult | RouterFailure {
  if (text === '') return commandTagResult('SET');
  if (positions.systemIdentifier === null)
    return commandError('57P03', 'the cluster is not known yet, so that a token cannot be read; try again');
  const parsed = parseConsistencyToken(text, positions.systemIdentifier, ...(topology.upgradeSystemIds ?? []));
  if (!parsed.ok) return commandError('22023', `invalid value for understudy.token: ${parsed.message}`);
  raiseReadFloor(state.consistencyState, parsed.floor, topology);
  return commandTagResult('SET');
}

/**
 * Returns the session's floor as a token. Returns null if the floor or the cluster's system identifier is still
 * unknown; the next probe of the primary supplies them.
 */
function formatSessionConsistencyToken(
  state: SessionState,
  { positions, sessionFloors }: SessionContext,
): string | null {
  const floor = sessionFloors.get(state.consistencyState);
  const { systemIdentifier } = positions;
  return floor === null || systemIdentifier === null ? null : formatConsistencyToken({ systemIdentifier, floor });
}
