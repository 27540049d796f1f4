// Opens a new connection for a pool, and defines the errors that make a session route its request again.

import type { ReadBarrier, RoutableServer } from '@understudy/core/routing';
import { BackendConnection } from '../backend/connection.ts';
import { StatementRefused } from '../backend/errors.ts';
import { LoginRefused } from '../backend/login.ts';
import type { RouterOptions } from '../options.ts';
import type { PoolUser } from './pool-users.ts';

export type ServerRole = 'primary' | 'replica';

/**
 * Identifies a pool. All backends of a pool are on one server, and differ only in settings that SET can change. `term`
 * is a number that increases with each change of primary.
 */
export interface PoolKey {
  readonly server: RoutableServer;
  readonly role: ServerRole;
  readonly term: number;
  readonly user: PoolUser;
}

/**
 * Waits until the replica `member` has replayed every commit made before `barrier` was created. Resolves to true when
 * it has, or to false on timeout.
 */
export type WaitForReplicaReplay = (member: string, barrier: ReadBarrier) => Promise<boolean>;

/** Thrown when a pool checkout is canceled or the topology has changed. The caller must route its request again. */
export class CheckoutSuperseded extends Error {
  override readonly name: string = 'CheckoutSuperseded';
}

/**
 * Thrown when a replica may not yet have replayed a recent change to the role or the role's settings. Logging in to the
 * replica could then give a different session than logging in to the primary.
 */
export class ReplicaLacksRoleChangesError extends CheckoutSuperseded {
  constructor(member: string) {
    super(`${member} has not replayed yet what a login finds on the primary`);
  }
}

/**
 * Opens a connection that any client of the pool can use. Before connecting to a replica, waits until the replica has
 * replayed recent changes to the role and the role's settings. If clients share the pool's connections, also records
 * how the new connection's default settings differ from those of the others.
 *
 * Rejects with ReplicaLacksRoleChangesError, DatabaseReplacedError, or any error of {@link BackendConnection.open}.
 */
export async function openPooledConnection(
  { server, role, term, user }: PoolKey,
  options: RouterOptions,
  waitForReplay: WaitForReplicaReplay,
  signal: AbortSignal,
): Promise<BackendConnection> {
  if (role === 'replica' && !(await waitForReplay(server.id, user.loginBarrier)))
    throw new ReplicaLacksRoleChangesError(server.id);
  const { credential } = user.identity;
  const connection = await BackendConnection.open({
    address: server,
    member: server.id,
    role,
    term,
    parameters: buildStartupParameters(user),
    credential,
    tls: options.serverTls,
    timeoutMs: options.connectTimeoutMs,
    signal,
  });
  if (user.connectionSharing === 'shared') await readLoginDefaults(connection, user, options.connectTimeoutMs, signal);
  if (connection.isLost) throw new Error('the connection was lost right after the login');
  return connection;
}

/**
 * A client's settings share the startup message with the fields that say who logs in. No setting has the name of such
 * a field, so the client gets the server's error for an unknown setting.
 */
function buildStartupParameters({ identity, database, startupParameters }: PoolUser): ReadonlyMap<string, string> {
  const name = ['user', 'database', 'replication'].find(each => startupParameters.has(each));
  if (name !== undefined)
    throw new LoginRefused({
      severity: 'FATAL',
      code: '42704',
      message: `unrecognized configuration parameter "${name}"`,
    });
  return new Map([['user', identity.user], ['database', database], ...startupParameters]);
}

/**
 * Reads the default settings of a new connection. The read counts as part of connecting, so the connection is destroyed
 * if the pool closes or the connect timeout expires.
 */
async function readLoginDefaults(
  connection: BackendConnection,
  user: PoolUser,
  timeoutMs: number,
  signal: AbortSignal,
): Promise<void> {
  const abort = (): void => connection.destroy(new Error('the server did not answer in time, or is not what it was'));
  const timer = setTimeout(abort, timeoutMs);
  signal.addEventListener('abort', abort);
  if (signal.aborted) abort();
  try {
    await user.defaults.readFromConnection(connection, user.profile.databaseOid, user.startupParameters.has('role'));
  } catch (error) {
    // A restricted role may not be allowed to run these queries. Its clients then get whatever defaults the connection
    // has.
    if (error instanceof StatementRefused) return;
    connection.destroy(error as Error);
    throw error;
  } finally {
    clearTimeout(timer);
    signal.removeEventListener('abort', abort);
  }
}
