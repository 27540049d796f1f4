// Closes the router's own connections to a database that a client drops, renames, moves or copies. PostgreSQL does that
// only if no other session is connected to the database. A client without the privilege closes nothing.

import type { Statement } from '@understudy/sql';
import type { SessionComponents } from '../frontend/session-components.ts';
import type { SessionContext } from '../frontend/session-context.ts';
import type { ClientRequest } from '../requests/client-request.ts';

type Components = SessionComponents<'context' | 'database' | 'inFlight' | 'backends'>;

/**
 * The server refuses a command at once, but waits five seconds for other sessions to leave (CountOtherDBBackends in
 * procarray.c). A command that is still running after this time has therefore passed the privilege checks.
 */
const REFUSAL_TIMEOUT_MS = 1_000;

/** Call this when a request is about to be sent. */
export function makeWayForDatabaseCommands(components: Components, request: ClientRequest): void {
  for (const { type, subject: target } of request.statements) {
    if (type !== 'whole-database') continue;
    const { context, database, backends, inFlight } = components;
    if (context.databases.mayManageDatabase(database, backends.user.identity.user, target))
      closeConnectionsTo(context, target);
    // The cached catalog may not show a privilege that was granted a moment ago.
    else if (request.statements.length === 1)
      setTimeout(() => {
        if (inFlight.head?.request === request) closeConnectionsTo(context, target);
      }, REFUSAL_TIMEOUT_MS).unref();
  }
}

/**
 * Call this for each statement that has succeeded. Connections to replicas do not block a command, and would otherwise
 * stay in a database that has been renamed.
 */
export function afterDatabaseCommand(context: SessionContext, { type, subject }: Statement): void {
  if (type === 'whole-database') closeConnectionsTo(context, subject);
}

function closeConnectionsTo({ pools, databases, peers }: SessionContext, database: string): void {
  pools.invalidateConnectionsTo(database);
  databases.closeCatalogConnection(database);
  void peers.broadcast({ kind: 'close-idle', database });
}
