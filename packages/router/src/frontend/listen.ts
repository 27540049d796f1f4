// Restores a session's LISTEN registrations on a new connection to the primary, for example after a failover.

import type { BackendConnection } from '../backend/connection.ts';
import { LoginRefused } from '../backend/login.ts';
import { quoteAsciiIdentifier } from '../backend/settings-set.ts';
import { RouterFailure } from '../errors.ts';
import type { RequestWaiter } from './request-waiter.ts';
import type { SessionComponents } from './session-components.ts';
import { RECONNECT_DELAY_MS } from './session-startup.ts';

/**
 * The SQLSTATEs of login errors that a retry cannot fix: wrong password, no permission to log in or connect, and no
 * such database.
 */
const PERMANENT_LOGIN_ERRORS: ReadonlySet<string> = new Set(['28P01', '28000', '42501', '3D000']);

/**
 * Opens a new connection to the primary for an idle session that has LISTEN channels but no such connection. The client
 * sends nothing that would trigger a checkout, but must still receive notifications. If the server rejects the login
 * permanently, `endSession` is called, so that the client does not miss notifications silently.
 */
export function reconnectIdleListeningSession(
  { context, state, backends, queue, inFlight }: SessionComponents,
  waiter: RequestWaiter,
  endSession: (error: RouterFailure) => void,
): void {
  const { topology } = context.topologyTracker;
  const { channels } = state.pins;
  if (channels.size === 0 || backends.primary !== null || waiter.isWaiting || queue.size > 0 || inFlight.size > 0)
    return;
  if (topology.primary.kind !== 'open' || backends.hasEnded) return;
  const reconnection = backends
    .acquire(topology.primary.server, 'primary', topology.term)
    .then(connection => restoreListenChannels(connection, channels))
    .catch((error: unknown) =>
      error instanceof LoginRefused && PERMANENT_LOGIN_ERRORS.has(error.fields.code)
        ? endSession(new RouterFailure(error.fields))
        : context.topologyTracker.waitForNextTopology(RECONNECT_DELAY_MS).finished,
    );
  waiter.blockOn(reconnection);
}

/** Runs LISTEN for each channel. On failure, destroys the connection and rejects. */
export async function restoreListenChannels(
  connection: BackendConnection,
  channels: ReadonlySet<string>,
): Promise<void> {
  try {
    for (const channel of channels) await connection.query(`LISTEN ${quoteAsciiIdentifier(channel)}`);
  } catch (error) {
    connection.destroy(error as Error);
    throw error;
  }
}
