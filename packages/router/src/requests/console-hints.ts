// Points users of PgBouncer's console to our equivalent of a SHOW command. The server still runs the statement, so the
// error, its position in the response and the transaction's status are those of PostgreSQL.

import { type ErrorFields, encodeErrorResponse } from '@understudy/wire';
import type { ClientRequest } from './client-request.ts';

export const UNDEFINED_OBJECT = '42704';
const FILE_FIELD = 0x46;

/** What to use instead, by the name after SHOW. */
const EQUIVALENTS: ReadonlyMap<string, string> = new Map([
  ['pools', 'SHOW understudy.pools'],
  ['databases', 'SHOW understudy.pools'],
  ['users', 'SHOW understudy.pools'],
  ['lists', 'SHOW understudy.pools'],
  ['clients', 'SHOW understudy.clients'],
  ['sockets', 'SHOW understudy.clients'],
  ['active_sockets', 'SHOW understudy.clients'],
  ['servers', 'SHOW understudy.servers, or the column "backends" of SHOW understudy.clients'],
  ['stats', 'SHOW understudy.stats'],
  ['stats_totals', 'SHOW understudy.stats'],
  ['stats_averages', 'SHOW understudy.stats'],
  ['totals', 'SHOW understudy.stats'],
  ['config', 'the command "understudy config get NAME"'],
  ['help', 'SHOW understudy.pools, understudy.clients, understudy.servers, understudy.stats or understudy.reads'],
]);

/** Returns the ErrorResponse with a hint if a request with a SHOW failed on one of those names, and otherwise null. */
export function addConsoleHint(fields: ErrorFields, { texts }: ClientRequest): Buffer | null {
  // The message may be translated, so the source file identifies the error, and only the name in it is compared.
  if (fields.others?.get(FILE_FIELD) !== 'guc.c') return null;
  const name = fields.message.match(/[\w.]+/g)?.find(word => EQUIVALENTS.has(word));
  const hasShow = texts.some(({ parsed }) => parsed.statements.some(({ type }) => type === 'show'));
  return name !== undefined && hasShow
    ? encodeErrorResponse({
        ...fields,
        hint: `For this command of PgBouncer, Understudy has ${EQUIVALENTS.get(name)}.`,
      })
    : null;
}
