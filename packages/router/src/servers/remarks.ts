import type { Expectation } from './expectations.ts';

/**
 * Whether a notice concerns the client, and no message of the router's own. `due`: what the server is to answer next; `answered`: what it answered last.
 * How long a message took is logged behind its answer (check_log_duration in postgres.c).
 */
export function isForClient(notice: Buffer, due: Expectation | undefined, answered: Expectation | undefined): boolean {
  if (notice.includes('\0Mduration: ') && notice.includes('\0Rexec_')) return answered?.hidden !== true;
  return due?.hidden !== true || due.isBehindClients === true;
}
