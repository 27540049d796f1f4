// Decides which cases of the ledger test fail it.

import { CLOSED } from './relay.ts';
import type { LedgerEntry } from './run.ts';

/** Strapi also ignores an error on an open connection; see findings/knex-commit-hides-its-error.sh. */
const ignoresFailedCommit = ({ writer, request }: LedgerEntry): boolean =>
  writer.name === 'strapi' && request === 'COMMIT;';

/**
 * postgres.js gives any server's FATAL error to the next query; see findings/error-reaches-the-next-query.sh. A server
 * that crashes sends none, so the direct case cannot show that.
 */
const getsFatalErrorLate = ({ writer, laterErrors }: LedgerEntry): boolean =>
  writer.name.startsWith('postgres-js') && laterErrors[0]?.includes('08007') === true;

/** G9's first exception: a pool keeps its connection after a lost write in autocommit, and pays with two requests. */
const paysForKeptConnection = ({ wrongRows, laterErrors, wereLaterWritesRefused }: LedgerEntry): boolean =>
  wrongRows === null && wereLaterWritesRefused && laterErrors.length <= 2;

/** G9's second exception: lib/pq's `Commit` sends ROLLBACK and returns an error, which this application ignores. */
const ignoresErrorOfPqCommit = ({ writer, wrongRows, laterErrors, transcript }: LedgerEntry): boolean =>
  /^pq-careless(-repeatable)?$/.test(writer.name) &&
  wrongRows === 'only the dependent write is stored' &&
  laterErrors.length === 0 &&
  transcript.includes('ROLLBACK');

export const isExcepted = (entry: LedgerEntry): boolean =>
  paysForKeptConnection(entry) || ignoresErrorOfPqCommit(entry);

/**
 * Returns the cases in which an application has come to harm through a router. Apart from G9's exceptions, harm is
 * tolerated only if the client's connection was closed, and the same case on a direct connection did at least as much.
 */
export function findFailures(entries: readonly LedgerEntry[]): readonly LedgerEntry[] {
  return entries.filter(entry => {
    const { route, writer, fault, index, wrongRows, laterErrors } = entry;
    if (route === 'direct' || !isHarmed(entry) || isExcepted(entry)) return false;
    const direct = entries.find(
      other => other.route === 'direct' && other.writer === writer && other.fault === fault && other.index === index,
    );
    if (direct === undefined || !(entry.errors.includes(CLOSED) || ignoresFailedCommit(entry))) return true;
    // An idle connection that was closed may cost one write on each route. How many a pool has depends on timing.
    const toleratedErrors = Math.max(direct.laterErrors.length, entry.idleClosures, Number(getsFatalErrorLate(entry)));
    return (wrongRows !== null && wrongRows !== direct.wrongRows) || laterErrors.length > toleratedErrors;
  });
}

export const isHarmed = ({ wrongRows, laterErrors }: LedgerEntry): boolean =>
  wrongRows !== null || laterErrors.length > 0;
