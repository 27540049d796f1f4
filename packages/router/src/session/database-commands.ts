// Prepares the commands that drop, rename, move or copy a database. PostgreSQL runs them only if no other session is
// connected to the database. The clients of all routers must count as such sessions, and pooled connections must not.

import { performance } from 'node:perf_hooks';
import { setTimeout as sleep } from 'node:timers/promises';
import { TESTING_APPLICATION_NAME } from '@understudy/core/cluster';
import type { DatabaseCommand, Statement } from '@understudy/sql';
import type { BackendConnection } from '../backend/connection.ts';
import { StatementRefused } from '../backend/errors.ts';
import { quoteAsciiLiteral } from '../backend/settings-set.ts';
import { queryCanceledError } from '../errors.ts';
import type { RequestWaiter } from '../frontend/request-waiter.ts';
import type { SessionComponents } from '../frontend/session-components.ts';
import type { RouterNotification, SessionContext } from '../frontend/session-context.ts';
import type { ClientRequest } from '../requests/client-request.ts';

type Components = SessionComponents<'context' | 'client'>;
type DatabaseNotification = Extract<RouterNotification, { kind: 'close-idle' | 'show-clients' }>;

/** The server waits this long for other sessions to leave (CountOtherDBBackends in procarray.c). */
const LEAVE_TIMEOUT_MS = 5_000;
const POLL_INTERVAL_MS = 20;

/**
 * Call this on the idle connection that will run the request. Rejects with `StatementRefused` if clients stay in a
 * database that the request needs to itself, or if the client cancels the wait for them.
 */
export async function makeWayForDatabaseCommands(
  components: Components & SessionComponents<'state' | 'backends'>,
  waiter: Readonly<RequestWaiter>,
  request: ClientRequest,
  connection: BackendConnection,
): Promise<void> {
  const { context, state, backends } = components;
  const keepsClients = isTestingApi(components);
  // Test runners terminate the backends in pg_stat_activity before they drop a database.
  const terminates = request.executedTexts.some(
    ({ parsed }) => !parsed.isBareCall && parsed.functions.some(({ name }) => name === 'pg_terminate_backend'),
  );
  if (terminates && !keepsClients) {
    context.pools.databaseClients.expectTerminations(backends.user);
    await tellAllRouters(context, { kind: 'show-clients', database: null });
  }
  const isAlone = request.statements.length === 1;
  const isInBlock = isAlone ? state.status !== 'I' : request.kind === 'query';
  for (const statement of request.statements) {
    const command = getCommand(statement);
    if (command === undefined || (isInBlock && command.action !== 'rename')) continue;
    const database = statement.subject;
    const isPermitted =
      state.status === 'E'
        ? !isAlone
        : (await connection.query(buildCheckSql(database, command, isAlone && !isInBlock))).length > 0;
    if (!isPermitted) continue;
    if (keepsClients) await tellAllRouters(context, { kind: 'close-idle', database });
    else if (terminates || command.action === 'force-drop') {
      // The server decides which of the backends, and so of the clients, the role may terminate.
      await tellAllRouters(context, { kind: 'show-clients', database });
      await tellAllRouters(context, { kind: 'close-idle', database, step: 'vacate' });
    } else await waitUntilVacant(context, waiter, request, database, command);
  }
}

/**
 * Call this for each statement that has succeeded. Connections to replicas do not block a command, and would otherwise
 * stay in a database that has been renamed.
 */
export function afterDatabaseCommand(components: Components, statement: Statement): void {
  if (statement.type !== 'whole-database') return;
  const action = getCommand(statement)?.action;
  const isGone = action !== 'copy' && action !== 'move' && !isTestingApi(components);
  const step = isGone && ({ step: 'end-clients' } as const);
  void tellAllRouters(components.context, { kind: 'close-idle', database: statement.subject, ...step });
}

/** Applies a message of this router or another. Resolves to the number of clients for the step `vacate`, or to 0. */
export async function applyDatabaseNotification(
  { pools, databases }: Pick<SessionContext, 'pools' | 'databases'>,
  notification: DatabaseNotification,
): Promise<number> {
  if (notification.kind === 'show-clients')
    return await pools.databaseClients.showClients(notification.database).then(() => 0);
  const { database, step } = notification;
  databases.closeCatalogConnection(database);
  if (step === 'vacate') return pools.databaseClients.vacate(database);
  if (step === 'end-clients') pools.databaseClients.endClients(database);
  pools.invalidateConnectionsTo(database);
  return 0;
}

const getCommand = (statement: Statement): DatabaseCommand | undefined =>
  statement.kind === 'write' ? statement.databaseCommand : undefined;

const isTestingApi = ({ client }: Components): boolean =>
  client.parameters.get('application_name') === TESTING_APPLICATION_NAME;

/** A router that does not answer reports no clients. It closes no backends either, and the server counts those. */
async function tellAllRouters(context: SessionContext, notification: DatabaseNotification): Promise<number> {
  const [own, others] = await Promise.all([
    applyDatabaseNotification(context, notification),
    context.peers.broadcast(notification),
  ]);
  return own + others;
}

async function waitUntilVacant(
  context: SessionContext,
  waiter: Readonly<RequestWaiter>,
  { progress }: ClientRequest,
  database: string,
  { action }: DatabaseCommand,
): Promise<void> {
  const deadlineAtMs = performance.now() + LEAVE_TIMEOUT_MS;
  let isCanceled = false;
  const poll = async (): Promise<void> => {
    for (;;) {
      const count = await tellAllRouters(context, { kind: 'close-idle', database, step: 'vacate' });
      if (isCanceled) throw new StatementRefused(queryCanceledError(progress.cancelCause).fields);
      if (count === 0) return;
      if (performance.now() >= deadlineAtMs)
        throw new StatementRefused({
          severity: 'ERROR',
          code: '55006',
          message: `${action === 'copy' ? 'source ' : ''}database "${database}" is being accessed by other users`,
          detail: `There ${count === 1 ? 'is 1 other session' : `are ${count} other sessions`} using the database.`,
        });
      await sleep(POLL_INTERVAL_MS);
    }
  };
  await waiter.awaitOrInterruptOnCancel(poll(), () => (isCanceled = true));
}

/**
 * Builds a query that returns a row if the server would get as far as looking for other sessions (dbcommands.c). If it
 * would not, it gives its own answer, and nobody is disturbed. Unless `isExact`, earlier statements may still change
 * the role or free a name.
 */
function buildCheckSql(database: string, { action, target }: DatabaseCommand, isExact: boolean): string {
  const name = `${quoteAsciiLiteral(target)}::pg_catalog.name`;
  const isOwner = `pg_catalog.pg_has_role(${isExact ? "d.datdba, 'USAGE'" : "SESSION_USER, d.datdba, 'MEMBER'"})`;
  const mayCreate = `(r.rolsuper OR r.rolcreatedb)
    AND NOT EXISTS (SELECT FROM pg_catalog.pg_database WHERE datname OPERATOR(pg_catalog.=) ${name})`;
  const conditions = {
    drop: 'NOT d.datistemplate',
    'force-drop': 'NOT d.datistemplate',
    rename: mayCreate,
    copy: mayCreate,
    move: `EXISTS (SELECT FROM pg_catalog.pg_tablespace t WHERE spcname OPERATOR(pg_catalog.=) ${name}
      AND NOT t.oid OPERATOR(pg_catalog.=) d.dattablespace AND pg_catalog.has_tablespace_privilege(t.oid, 'CREATE'))`,
  };
  return `SELECT FROM pg_catalog.pg_database d, pg_catalog.pg_roles r
    WHERE d.datname OPERATOR(pg_catalog.=) ${quoteAsciiLiteral(database)}::pg_catalog.name
      AND r.rolname OPERATOR(pg_catalog.=) CURRENT_USER
      AND ${action === 'copy' ? `(d.datistemplate OR ${isOwner})` : `${isOwner} AND NOT d.datname OPERATOR(pg_catalog.=) pg_catalog.current_database()`}
      AND ${isExact ? conditions[action] : 'true'}`;
}
