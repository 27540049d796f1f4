// Removes a session's state from a backend, so that other clients can use it.

import type { BackendConnection } from './connection.ts';
import { SettingValueMap } from './settings-set.ts';

/** Timeout for cleaning a connection that no client uses. */
export const CLEANUP_TIMEOUT_MS = 5_000;

/** Takes a connection from its owner, and runs DISCARD ALL. Never rejects, but closes the connection on a failure. */
export async function resetConnection(connection: BackendConnection): Promise<void> {
  connection.checkIn();
  // The former owner may have paused it for a slow client.
  connection.socket.resume();
  const timer = setTimeout(
    () => connection.discard(new Error('the connection could not be cleaned in time')),
    CLEANUP_TIMEOUT_MS,
  );
  try {
    if (connection.status !== 'I') await connection.query('ROLLBACK');
    await connection.query('DISCARD ALL');
    connection.statementCache.forgetAll();
    connection.statementCache.onTransactionEnd();
    connection.confirmSettings(SettingValueMap.EMPTY);
    connection.record({ kind: 'all-discarded' });
  } catch (error) {
    connection.discard(error as Error);
  } finally {
    clearTimeout(timer);
  }
}
