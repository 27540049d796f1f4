// Disconnects the clients of a stopping proxy at moments when that is least likely to fail a statement. The protocol
// cannot ask a client to leave, so a statement may cross the message that closes the connection.

import { setTimeout as sleep } from 'node:timers/promises';
import { shutdownError } from '@understudy/router';
import type { ClientRegistry, ConnectedClient } from './client-registry.ts';

const POLL_MS = 5;
/**
 * A connection that was unused for a second is in a pool, and pools such as HikariCP and pgx test it before use. Polls
 * are counted instead of time, because after a stall of this process every connection would look unused.
 */
const UNUSED_POLLS = 1000 / POLL_MS;
/** After this time, a connection that is in constant use is closed at the end of its transaction. */
const CLOSE_BUSY_AFTER_MS = 2000;

/** Resolves when `isDone` returns true, or after `timeoutMs`. Never closes a connection inside a transaction. */
export async function drainClients(clients: ClientRegistry, timeoutMs: number, isDone: () => boolean): Promise<void> {
  const startedAtMs = performance.now();
  const lastUses = new WeakMap<ConnectedClient, { bytesRead: number; poll: number }>();
  const corked = new Set<ConnectedClient>();
  for (let poll = 0; ; poll++) {
    const elapsedMs = performance.now() - startedAtMs;
    for (const client of clients.all()) {
      const { bytesRead, writableLength } = client.socket;
      const isIdle = client.session?.activity === 'idle';
      if (!isIdle || lastUses.get(client)?.bytesRead !== bytesRead) lastUses.set(client, { bytesRead, poll });
      // While its last response is held back, the client cannot send the next statement. It then receives the response
      // and the end of the connection together.
      const awaitsResponse = corked.has(client) && writableLength > 0;
      if (isIdle && (awaitsResponse || poll - lastUses.get(client)!.poll >= UNUSED_POLLS))
        void client.end(shutdownError());
    }
    for (const { socket } of corked) socket.uncork();
    corked.clear();
    if (isDone() || elapsedMs >= timeoutMs) return;
    if (elapsedMs >= Math.min(CLOSE_BUSY_AFTER_MS, timeoutMs / 2))
      for (const client of clients.all()) {
        // A pool opens a connection for a waiting statement, which would fail if the connection ended with the login.
        if (client.session === null || client.session.requestCount === 0) continue;
        client.socket.cork();
        corked.add(client);
      }
    await sleep(POLL_MS);
  }
}
