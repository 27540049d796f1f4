import { readErrorFields } from '@understudy/wire';

/** SQLSTATEs of idle_session_timeout, idle_in_transaction_session_timeout and transaction_timeout. */
const SESSION_TIMEOUT_CODES: ReadonlySet<string> = new Set(['57P05', '25P03', '25P04']);
/** Sent both for pg_terminate_backend and for a shutdown of the whole server. */
const ADMIN_SHUTDOWN = '57P01';
/** Matches the routine in which a backend detects that the postmaster has died (be-secure.c). Unlike the message text, it is not localized. */
const POSTMASTER_DEATH_ROUTINE = /Rsecure_(?:read|write)\0/;

/** Classifies a FATAL ErrorResponse by what it terminates: only this `session`, the whole `server`, or `either` if the error does not show which. */
export function classifyFatalError(fatalError: Buffer): 'session' | 'server' | 'either' {
  const { code } = readErrorFields(fatalError);
  if (SESSION_TIMEOUT_CODES.has(code)) return 'session';
  // Postmaster death must be recognized here, because a new server at the same address may already accept connections.
  return code === ADMIN_SHUTDOWN && !POSTMASTER_DEATH_ROUTINE.test(fatalError.toString('latin1')) ? 'either' : 'server';
}
