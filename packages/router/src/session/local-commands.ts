// Runs the commands that `findLocalCommand` recognizes, and responds as PostgreSQL does. The request reader has already
// removed the names of the statements that a command drops. Backends keep those statements for other clients.

import { backend } from '@understudy/wire';
import { inFailedTransactionError } from '../errors.ts';
import type { SessionComponents } from '../frontend/session-components.ts';
import type { ClientRequest } from '../requests/client-request.ts';
import { commandTagResult } from '../requests/local-response.ts';
import type { LocalCommand } from '../state/local-commands.ts';

type Components = SessionComponents<'state' | 'backends' | 'responder'>;

/** The type `void`, from pg_type.dat. */
const VOID_TYPE = { oid: 2278, size: 4 };
const ASYNCPG_RESET_RESULTS = [
  {
    rowDescription: backend.encodeRowDescription(['pg_advisory_unlock_all'], VOID_TYPE),
    dataRows: [backend.encodeDataRow([''])],
    tag: 'SELECT 1',
  },
  ...['CLOSE CURSOR ALL', 'UNLISTEN', 'RESET'].map(commandTagResult),
];

/** Applies the command to the session, unless the request only prepares it, and sends the response. */
export function runLocalCommand(components: Components, request: ClientRequest, command: LocalCommand): void {
  if (components.state.status === 'E' && command !== '')
    return components.responder.sendError(request, inFailedTransactionError(), 'E');
  const resetNames = request.statements.length === 0 ? [] : applyCommand(components, request, command);
  const results = command === 'asyncpg-reset' ? ASYNCPG_RESET_RESULTS : [commandTagResult(command)];
  components.responder.sendResults(request, results, resetNames);
}

/** Returns the names of the settings that have returned to their values at login. */
function applyCommand(
  { state, backends }: SessionComponents<'state' | 'backends'>,
  request: ClientRequest,
  command: LocalCommand,
): readonly string[] {
  const { transaction } = state;
  if (transaction !== null) {
    transaction.recordPlainRead(request);
    transaction.connection?.statementCache.invalidateUnnamedPortal();
  }
  if (command !== 'DISCARD ALL' && command !== 'RESET' && command !== 'asyncpg-reset') return [];
  state.routerSettingScopes.applyStatements(request.statements, false, false);
  backends.disownLeftovers('lastSession');
  if (command === 'DISCARD ALL') {
    backends.disownLeftovers('sequenceOwner');
    state.sequenceHold.end();
  }
  if (command !== 'RESET') state.cursors.clear();
  return state.settings.resetAll(command === 'DISCARD ALL' ? 'with-role' : 'except-role');
}
