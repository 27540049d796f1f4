// Reads the snapshot of a backend's transaction.

import type { BackendConnection } from './connection.ts';

/**
 * Returns the snapshot of the connection's transaction as text, or null if the query fails. A replica lists no running
 * transactions, so its text equals the primary's only if no write has ended in between.
 */
export const fetchSnapshot = (connection: BackendConnection): Promise<string | null> =>
  connection.query('SELECT pg_catalog.pg_current_snapshot()').then(
    ([row]) => row![0]!,
    () => null,
  );
