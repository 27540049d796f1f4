// Recognizes a pooler that shares backends between its clients. The router's settings, prepared statements and locks
// would stay on those backends, where other applications would meet them.

import type { BackendConnection } from '../backend/connection.ts';
import { LoginRefused } from '../backend/login.ts';

const BACKEND_SQL = `SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
  SELECT pg_catalog.pg_backend_pid(), EXTRACT('epoch' FROM pg_catalog.pg_postmaster_start_time())`;
const ROUNDS = 3;

export class TransactionPoolerError extends LoginRefused {
  constructor() {
    const message = "the address leads to a pooler in transaction mode; use the server's direct address";
    super({ severity: 'FATAL', code: '0A000', message });
  }
}

/**
 * Resolves if the connection has a backend of its own. Otherwise, or after `timeoutMs`, destroys the connection and
 * rejects. Changes nothing on the server.
 */
export async function refuseTransactionPooler(
  connection: BackendConnection,
  openAnother: () => Promise<BackendConnection>,
  timeoutMs: number,
): Promise<void> {
  const identify = async (each: BackendConnection): Promise<string> => (await each.query(BACKEND_SQL)).join();
  let other: BackendConnection | undefined;
  const timer = setTimeout(() => {
    for (const each of [connection, other]) each?.destroy(new Error('the server did not answer in time'));
  }, timeoutMs);
  try {
    const backend = await identify(connection);
    if (backend.startsWith(`${connection.cancelKey?.processId},`)) return;
    // Gateways and session poolers also invent cancel keys. Only a transaction pooler changes or shares the backend.
    other = await openAnother();
    // Round robin over two backends would give each connection the same one every time if they strictly took turns.
    for (let i = 0; i < ROUNDS; i++) {
      const isKept = (await identify(connection)) === backend && (await identify(connection)) === backend;
      if (!isKept || (await identify(other)) === backend) throw new TransactionPoolerError();
    }
  } catch (error) {
    connection.destroy(error as Error);
    throw error;
  } finally {
    clearTimeout(timer);
    other?.end();
  }
}
