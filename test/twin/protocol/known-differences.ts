// The points from which the answers to a sequence are no longer compared, because the two sides may differ there.

import { FLUSHED_READS, findAllowedDifference, PORTAL_THAT_HAS_RUN } from '../may-differ.ts';
import type { Message } from '../scenario.ts';

/** A plain server's answers to `sent`, and for each answer the index of its message. */
export interface Exchange {
  readonly sent: readonly Message[];
  readonly plain: readonly string[];
  readonly causes: readonly number[];
}

/** Returns true if BEGIN has opened a transaction that is still open before the answer `plain[at]`. */
function isInBlock({ sent, plain, causes }: Exchange, at: number): boolean {
  // ROLLBACK TO has the same command tag as ROLLBACK.
  const mayKeepBlock = (i: number): boolean =>
    sent.slice(0, causes[i]! + 1).some(message => 'sql' in message && message.sql.includes('rollback to'));
  const last = plain
    .slice(0, at)
    .findLast(
      (line, i) =>
        ['C BEGIN', 'C COMMIT', 'Z I'].includes(line) ||
        (line === 'C ROLLBACK' && !(mayKeepBlock(i) && plain.includes('C SAVEPOINT'))),
    );
  return last === 'C BEGIN';
}

/**
 * Returns the index of the ReadyForQuery that reports a transaction which the client has not begun, or -1. PostgreSQL
 * 18 is no reference from there on; see findings/query-after-execute-does-not-commit.sh.
 */
export const findUnrequestedTransaction = (exchange: Exchange): number =>
  exchange.plain.findIndex((line, i) => line === 'Z T' && !isInBlock(exchange, i));

/** Returns the name of the entry in may-differ.ts that allows the router's answer in place of `plain[at]`, or null. */
export function explainDifference(exchange: Exchange, at: number, answer: string): string | null {
  const { sent, plain, causes } = exchange;
  const message = sent[causes[at]!];
  if (message === undefined) return null;
  // The other entries concern migrations and other clients' writes, which do not occur here.
  if (plain[at]!.includes('C:08P01') || answer.includes('its snapshot does not exist there'))
    return findAllowedDifference({ step: '', setup: '', plain: [plain[at]!], router: [answer] })?.what ?? null;
  if (answer.includes('C:25P01 M:SET LOCAL') && !isInBlock(exchange, at)) return FLUSHED_READS.what;
  if (!answer.includes('C:34000') && !plain[at]!.includes('C:42P03')) return null;
  const portal = 'portal' in message ? message.portal : 'name' in message ? message.name : null;
  const history = causes.slice(0, at).map((cause, i) => ({ each: sent[cause]!, line: plain[i]! }));
  const boundAt = history.findLastIndex(
    ({ each, line }) => each.type === 'B' && each.portal === portal && (line === '2' || portal === ''),
  );
  const since = history.slice(boundAt + 1);
  const run = since.findLast(({ each }) => each.type === 'E' && each.portal === portal);
  const hasEnded =
    portal === ''
      ? history[boundAt]?.line !== '2' || (run !== undefined && (run.line !== 's' || isInBlock(exchange, boundAt)))
      : run?.each.type === 'E' && run.each.maxRows > 0 && run.line !== 's';
  if (hasEnded) return PORTAL_THAT_HAS_RUN.what;
  const hasLaterStatement = [...since.map(({ each }) => each), message].some(({ type }) => 'PBDQ'.includes(type));
  return !isInBlock(exchange, boundAt) && hasLaterStatement ? FLUSHED_READS.what : null;
}
