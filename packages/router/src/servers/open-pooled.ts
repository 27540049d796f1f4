import type { ReadNeed, RoutableServer } from '@understudy/core/routing';
import type { RouterOptions } from '../options.ts';
import type { PoolUser } from './pool-users.ts';
import { StatementRefused } from './refusals.ts';
import { ServerConnection } from './server-connection.ts';

export type ServerRole = 'primary' | 'replica';

/** Whose connections a pool holds: backends of one server that differ in nothing that SET could not change. */
export interface PoolKey {
  readonly server: RoutableServer;
  readonly role: ServerRole;
  readonly term: number;
  readonly user: PoolUser;
}

/** Resolves with true once a server has replayed what was there at a moment, or false when it takes too long. */
export type ReplayCheck = (member: string, need: ReadNeed) => Promise<boolean>;

/** The topology has changed: look again where the work should go. */
export class Superseded extends Error {
  override readonly name: string = 'Superseded';
}

/** The replica may not know yet what a login finds on the primary: a role as it is now, or what was set for it. */
export class BehindLogin extends Superseded {
  constructor(member: string) {
    super(`${member} has not replayed yet what a login finds on the primary`);
  }
}

/**
 * Opens a connection that any client of the pool may have: logged in where its user is known as he is on the primary, and with the defaults that the others have.
 * Rejects with BehindLogin or DatabaseReplaced, and as {@link ServerConnection.open} does.
 */
export async function openPooled(
  { server, role, term, user }: PoolKey,
  reach: 'address' | 'socket',
  options: RouterOptions,
  hasReplayed: ReplayCheck,
  signal: AbortSignal,
): Promise<ServerConnection> {
  if (role === 'replica' && user.since !== null && !(await hasReplayed(server.id, user.since))) throw new BehindLogin(server.id);
  const connection = await ServerConnection.open({
    address: reach === 'socket' ? server : { host: server.host, port: server.port },
    member: server.id,
    role,
    term,
    parameters: new Map([['user', user.identity.user], ['database', user.database], ...user.fixed]),
    credential: { kind: 'keys', keys: user.identity.keys },
    tls: options.serverTls,
    connect: options.connect,
    timeoutMs: options.connectTimeoutMs,
    signal,
  });
  if (user.logins === 'shared') await compareDefaults(connection, user, options.connectTimeoutMs, signal);
  if (connection.lost) throw new Error('the connection was lost right after the login');
  return connection;
}

/** As long as this takes, the connection is still being opened: it ends with the pool, and when its time is up. */
async function compareDefaults(connection: ServerConnection, user: PoolUser, timeoutMs: number, signal: AbortSignal): Promise<void> {
  const giveUp = (): void => connection.destroy(new Error('the server did not answer in time, or is not what it was'));
  const timer = setTimeout(giveUp, timeoutMs);
  signal.addEventListener('abort', giveUp);
  if (signal.aborted) giveUp();
  try {
    await user.defaults.compare(connection, user.facts.database);
  } catch (error) {
    // A role may be allowed next to nothing; what it finds then is what it gets.
    if (!(error instanceof StatementRefused)) throw error;
  } finally {
    clearTimeout(timer);
    signal.removeEventListener('abort', giveUp);
  }
}
