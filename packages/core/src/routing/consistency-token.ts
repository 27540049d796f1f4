// Formats and parses consistency tokens. A token carries a session's floor (the minimum LSN that the session's reads
// must see) to another session or process. This gives read-your-writes across connections.

import { formatLsn, parseLsn } from '../cluster/lsn.ts';
import type { LsnFloor } from './floors.ts';

/** A floor together with the cluster it belongs to. The text form is `u1:<system identifier>:<timeline>:<lsn>`. */
export interface ConsistencyToken {
  /**
   * The system identifier from pg_control, as decimal text. It prevents the LSN from being applied to another cluster.
   */
  readonly systemIdentifier: string;
  readonly floor: LsnFloor;
}

export type TokenParseResult =
  | { readonly ok: true; readonly floor: LsnFloor }
  | { readonly ok: false; readonly problem: 'malformed' | 'other-cluster'; readonly message: string };

const TOKEN_PATTERN = /^u1:(\d{1,20}):(\d{1,10}):([0-9A-F]{1,8}\/[0-9A-F]{1,8})$/;
const MAX_TIMELINE = 0xffffffff;

/** Returns the text form of a token. */
export function formatConsistencyToken(token: ConsistencyToken): string {
  return `u1:${token.systemIdentifier}:${token.floor.timeline}:${formatLsn(token.floor.lsn)}`;
}

/** Parses an untrusted token, which must have one of the cluster's system identifiers. Never throws. */
export function parseConsistencyToken(text: string, ...systemIdentifiers: readonly string[]): TokenParseResult {
  const match = TOKEN_PATTERN.exec(text);
  const timeline = Number(match?.[2]);
  if (!match || timeline > MAX_TIMELINE)
    return { ok: false, problem: 'malformed', message: 'not a token of Understudy' };
  if (!systemIdentifiers.includes(match[1]!))
    return { ok: false, problem: 'other-cluster', message: 'the token was made by another cluster' };
  return { ok: true, floor: { timeline, lsn: parseLsn(match[3] as string) } };
}
