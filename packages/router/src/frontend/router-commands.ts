// Executes `SET understudy.…` and `SHOW understudy.…`, which the router handles without a backend. This includes `understudy.token`. A token encodes a session's floor (the minimum LSN that its reads must see), so that another session can adopt it for read-your-writes consistency.

import { applyTokenFloor, formatToken, getStandbySource, parseToken } from '@understudy/core/routing';
import type { RouterCommand } from '@understudy/core/sql';
import {
  inFailedTransactionError,
  mixedRouterCommandError,
  RouterFailure,
  standbyConsistencyError,
} from '../errors.ts';
import type { ClientRequest } from '../requests/client-request.ts';
import { type LocalResult, tagOnlyResult } from '../requests/local-response.ts';
import { showRouterVariable } from '../state/router-settings.ts';
import type { SessionState } from '../state/session-state.ts';
import type { SessionContext } from './session-context.ts';

const commandError = (sqlState: string, message: string): RouterFailure =>
  new RouterFailure({ severity: 'ERROR', code: sqlState, message });

/** A result, or a promise of one that must be collected from other workers. */
type CommandResult = LocalResult | Promise<LocalResult>;

/** Runs a request that consists of router commands. Returns `wait` if the primary must be probed first. */
export function runRouterRequest(
  request: ClientRequest,
  state: SessionState,
  context: SessionContext,
): readonly CommandResult[] | RouterFailure | 'wait' {
  // A request that only parses and describes still needs the result's columns.
  const statements =
    request.statements.length > 0 ? request.statements : request.texts.flatMap(t => t.parsed.statements);
  const results: CommandResult[] = [];
  for (const statement of statements) {
    if (statement.kind !== 'router') return mixedRouterCommandError();
    const result = runRouterCommand(statement.command, state, context);
    if (result === 'wait' || result instanceof RouterFailure) return result;
    results.push(result);
  }
  return results;
}

function runRouterCommand(
  command: RouterCommand,
  state: SessionState,
  context: SessionContext,
): CommandResult | RouterFailure | 'wait' {
  if (state.status === 'E') return inFailedTransactionError();
  switch (command.kind) {
    case 'set': {
      const { setting } = command;
      if (setting.name === 'token') return applyToken(setting.value ?? '', state, context);
      state.scopes.set(setting, command.scope, state.status === 'I' ? 'outside' : 'inside');
      return tagOnlyResult('SET');
    }
    case 'show': {
      const sourceCluster = getStandbySource(context.watch.topology);
      // In a standby cluster, the newest commits happen in the source cluster. No WAL position available here covers everything that the session may have seen, so no token can be issued.
      if (command.variable === 'token' && sourceCluster !== null) return standbyConsistencyError(sourceCluster);
      const token = command.variable === 'token' ? formatSessionToken(state, context) : '';
      return token === null
        ? 'wait'
        : showRouterVariable(command.variable, state.routerSettings, token, state.lastRoute);
    }
    case 'show-table':
      return context.tables.show(command.table);
    case 'invalid':
      return commandError(command.sqlState, command.message);
  }
}

/** Raises the session's floor, so that its reads see everything that the token's session saw. */
export function applyToken(
  text: string,
  state: SessionState,
  { freshness, watch }: SessionContext,
): LocalResult | RouterFailure {
  if (text === '') return tagOnlyResult('SET');
  if (freshness.systemIdentifier === null)
    return commandError('57P03', 'the cluster is not known yet, so that a token cannot be read; try again');
  const reading = parseToken(text, freshness.systemIdentifier);
  if (!reading.ok) return commandError('22023', `invalid value for understudy.token: ${reading.message}`);
  applyTokenFloor(state.causality, reading.floor, watch.topology);
  return tagOnlyResult('SET');
}

/** Returns the session's floor as a token. Returns null if the floor or the cluster's system identifier is not known until the primary has been probed. */
function formatSessionToken(state: SessionState, { freshness }: SessionContext): string | null {
  const floor = freshness.sessionFloor(state.causality);
  const { systemIdentifier } = freshness;
  return floor === null || systemIdentifier === null ? null : formatToken({ systemIdentifier, floor });
}
