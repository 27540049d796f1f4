// Restores a session's LISTEN registrations on a new connection to the primary, for example after a failover.

import { RouterFailure } from '../errors.ts';
import { LoginRefused } from '../servers/server-login.ts';
import type { ServerConnection } from '../servers/server-connection.ts';
import { identifier } from '../servers/settings-set.ts';
import type { HeadWait } from './head-wait.ts';
import type { SessionParts } from './session-parts.ts';
import { RECONNECT_MS } from './session-start.ts';

/** Wrong password, no permission to log in or connect, or no such database. */
const FOR_GOOD: ReadonlySet<string> = new Set(['28P01', '28000', '42501', '3D000']);

/** Reconnects an idle listening session to the primary. Such a client sends nothing that would trigger a checkout, but must still receive notifications. If its login is rejected permanently, `end` is called, so that the client does not miss notifications silently. */
export function keepListening(
  { context, state, servers, queue, flights }: SessionParts,
  wait: HeadWait,
  end: (why: RouterFailure) => void,
): void {
  const { topology } = context.watch;
  const { channels } = state.pins;
  if (channels.size === 0 || servers.primary !== null || wait.isWaiting || queue.size > 0 || flights.size > 0) return;
  if (topology.primary.kind !== 'open' || servers.hasEnded) return;
  const listening = servers
    .acquire(topology.primary.server, 'primary', topology.term)
    .then(connection => listenAgain(connection, channels))
    .catch((error: unknown) =>
      error instanceof LoginRefused && FOR_GOOD.has(error.fields.code)
        ? end(new RouterFailure(error.fields))
        : context.watch.nextTopology(RECONNECT_MS).over,
    );
  wait.during(listening);
}

/** Runs LISTEN for each channel. On failure, destroys the connection and rejects. */
export async function listenAgain(connection: ServerConnection, channels: ReadonlySet<string>): Promise<void> {
  try {
    for (const channel of channels) await connection.ask(`LISTEN ${identifier(channel)}`);
  } catch (error) {
    connection.destroy(error as Error);
    throw error;
  }
}
