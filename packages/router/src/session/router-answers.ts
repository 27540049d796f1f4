// Executes `SET understudy.…` and `SHOW understudy.…`, which the router handles without a backend. This includes tokens, which carry a session's floor to another session for read-your-writes.

import { formatToken, noteToken, readToken, writesElsewhere } from '@understudy/core/routing';
import type { RouterCommand } from '@understudy/core/sql';
import type { ClientUnit } from '../units/client-unit.ts';
import { inFailedTransaction, mixedRouterCommand, RouterFailure, standbyLevel } from '../errors.ts';
import { type LocalResult, tagOnly } from './local-answer.ts';
import { showVariable } from './router-state.ts';
import type { SessionContext } from './session-context.ts';
import type { SessionState } from './session-state.ts';

const invalid = (sqlState: string, message: string): RouterFailure => new RouterFailure({ severity: 'ERROR', code: sqlState, message });

/** A result, or a promise of one that must be collected from other workers. */
type Result = LocalResult | Promise<LocalResult>;

/** Runs a request that consists of router commands. Returns `wait` if the primary must be probed first. */
export function runRouterUnit(unit: ClientUnit, state: SessionState, context: SessionContext): readonly Result[] | RouterFailure | 'wait' {
  // A request that only parses and describes still needs the result's columns.
  const statements = unit.statements.length > 0 ? unit.statements : unit.texts.flatMap(t => t.unit.statements);
  const results: Result[] = [];
  for (const statement of statements) {
    if (statement.kind !== 'router') return mixedRouterCommand();
    const result = runRouterCommand(statement.command, state, context);
    if (result === 'wait' || result instanceof RouterFailure) return result;
    results.push(result);
  }
  return results;
}

function runRouterCommand(command: RouterCommand, state: SessionState, context: SessionContext): Result | RouterFailure | 'wait' {
  if (state.status === 'E') return inFailedTransaction();
  switch (command.kind) {
    case 'set': {
      const { setting } = command;
      if (setting.name === 'token') return takeToken(setting.value ?? '', state, context);
      state.scopes.set(setting, command.scope, state.status === 'I' ? 'outside' : 'inside');
      return tagOnly('SET');
    }
    case 'show': {
      const elsewhere = writesElsewhere(context.watch.topology);
      // The newest commits happen in the source cluster, so no position available here describes what the session has seen.
      if (command.variable === 'token' && elsewhere !== null) return standbyLevel(elsewhere);
      const token = command.variable === 'token' ? tokenOf(state, context) : '';
      return token === null ? 'wait' : showVariable(command.variable, state.wishes, token, state.last);
    }
    case 'show-table':
      return context.tables.show(command.table);
    case 'invalid':
      return invalid(command.sqlState, command.message);
  }
}

/** Raises the session's floor, so that its reads see everything that the token's session saw. */
export function takeToken(text: string, state: SessionState, { freshness, watch }: SessionContext): LocalResult | RouterFailure {
  if (text === '') return tagOnly('SET');
  if (freshness.systemIdentifier === null)
    return invalid('57P03', 'the cluster is not known yet, so that a token cannot be read; try again');
  const reading = readToken(text, freshness.systemIdentifier);
  if (!reading.ok) return invalid('22023', `invalid value for understudy.token: ${reading.message}`);
  noteToken(state.causality, reading.floor, watch.topology);
  return tagOnly('SET');
}

/** Returns the session's floor as a token, or null while the primary is being probed for it. */
function tokenOf(state: SessionState, { freshness }: SessionContext): string | null {
  const floor = freshness.sessionFloor(state.causality);
  const { systemIdentifier } = freshness;
  return floor === null || systemIdentifier === null ? null : formatToken({ systemIdentifier, floor });
}
