// Runs the commands that `findLocalCommands` recognizes, and responds as PostgreSQL does. The reader has already
// removed the names of the statements that a command drops. Backends keep those statements for other clients.

import { inFailedTransactionError } from '../errors.ts';
import type { SessionComponents } from '../frontend/session-components.ts';
import type { ClientRequest } from '../requests/client-request.ts';
import { encodeCommandTag, encodeResult } from '../requests/local-response.ts';
import type { LocalCommand } from '../state/local-commands.ts';

type Components = SessionComponents<'state' | 'backends' | 'responder'>;

/** The type `void`, from pg_type.dat. */
const VOID_TYPE = { oid: 2278, size: 4 };
const UNLOCK_ALL_RESULT = encodeResult({
  columns: ['pg_advisory_unlock_all'],
  rows: [['']],
  tag: 'SELECT 1',
  type: VOID_TYPE,
});

/** Applies the commands to the session, unless the request only prepares them, and sends the response. */
export function runLocalCommands(
  components: Components,
  request: ClientRequest,
  commands: readonly LocalCommand[],
): void {
  if (components.state.status === 'E' && commands[0] !== '')
    return components.responder.sendError(request, inFailedTransactionError(), 'E');
  const resetNames =
    request.statements.length === 0 ? [] : commands.flatMap(each => applyCommand(components, request, each));
  const results = commands.map(tag => (tag === 'SELECT 1' ? UNLOCK_ALL_RESULT : encodeCommandTag(tag)));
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
    transaction.recordUnnamedPortal('finished');
    transaction.connection?.statementCache.invalidateUnnamedPortal();
  }
  if (command !== 'DISCARD ALL' && command !== 'RESET') return [];
  state.routerSettingScopes.applyStatements(request.statements, false, false);
  backends.disownLeftovers('lastSession');
  if (command === 'DISCARD ALL') {
    backends.disownLeftovers('sequenceOwner');
    state.sequenceHold.end();
  }
  return state.settings.resetAll(command === 'DISCARD ALL' ? 'with-role' : 'except-role');
}
