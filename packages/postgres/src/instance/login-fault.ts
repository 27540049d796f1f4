// Tells a server that is unable to admit anyone from one that refuses a login on purpose or under load.

import { exists } from '@understudy/os';
import pg from 'pg';
import { withConnection } from '../client/connection.ts';
import type { PostgresServer } from './server.ts';

/** Why a running server admits nobody. */
export interface LoginFault {
  /** PostgreSQL's error message. */
  readonly why: string;
  readonly role: 'primary' | 'replica';
}

/** A login that waits for a lock keeps its backend after the client has left, so shorter attempts would pile up. */
const TIMEOUT_MS = 600_000;

/** Exhausted resources and missing libraries have the SQLSTATEs of faults, but would affect the next server too. */
const NOT_OWN_FAULT =
  /Too many open files|Cannot allocate memory|Resource temporarily unavailable|No space left|quota exceeded|^could not (access file|load library)/;

/**
 * Returns true if a login's error shows broken files or shared memory, or a shutdown that waits for open sessions. An
 * error that is not listed here never leads to a restart or a failover.
 */
function isServerFault({ code, message, detail, where }: pg.DatabaseError): boolean {
  // A login trigger can fail with any SQLSTATE, and the replicas have the same trigger.
  if (/\bfunction\b/.test(where ?? '')) return false;
  if (NOT_OWN_FAULT.test(message)) return false;
  if (/^(58|XX)/.test(code ?? '')) return true;
  // These have the SQLSTATEs of a missing privilege, a dropped database, a wrong setting and a start.
  return (
    (code === '42501' && message.startsWith('could not ')) ||
    (code === '3D000' && /subdirectory .* is missing/.test(detail ?? '')) ||
    (code === '22023' && message.endsWith('is not a valid data directory')) ||
    (code === '57P03' && message.endsWith('is shutting down'))
  );
}

/**
 * Logs in on a new connection. Returns null if any of the agent's roles and databases admits it, if the login takes too
 * long, or if it is refused for another reason than `isServerFault`. The connection is a walsender, so it takes no
 * client's slot.
 */
export async function findLoginFault({ endpoint, spec }: PostgresServer): Promise<LoginFault | null> {
  const error = await withConnection(endpoint, { timeoutMs: TIMEOUT_MS }, async () => null).catch(
    ({ cause }: Error) => cause,
  );
  if (!(error instanceof pg.DatabaseError) || !isServerFault(error)) return null;
  const isReplica = await exists(`${spec.paths.dataDirectory}/standby.signal`).catch(() => false);
  return { why: error.message, role: isReplica ? 'replica' : 'primary' };
}
