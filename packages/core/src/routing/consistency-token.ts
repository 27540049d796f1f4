// Formats and parses consistency tokens. A token carries a session's floor (the minimum LSN that the session's reads
// must see) to another session or process. This gives read-your-writes across connections.

import { formatLsn, parseLsn } from '../cluster/lsn.ts';
import type { LsnFloor } from './floors.ts';

/** Longer tokens are rejected without being parsed. */
export const MAX_TOKEN_LENGTH = 128;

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

/**
 * Parses a token and checks that it belongs to the cluster with this system identifier. Tokens are untrusted input, so
 * problems are returned rather than thrown.
 */
export function parseConsistencyToken(text: string, systemIdentifier: string): TokenParseResult {
  const match = text.length <= MAX_TOKEN_LENGTH ? TOKEN_PATTERN.exec(text) : null;
  const timeline = Number(match?.[2]);
  if (!match || timeline > MAX_TIMELINE)
    return { ok: false, problem: 'malformed', message: 'not a token of Understudy' };
  if (match[1] !== systemIdentifier)
    return { ok: false, problem: 'other-cluster', message: 'the token was made by another cluster' };
  return { ok: true, floor: { timeline, lsn: parseLsn(match[3] as string) } };
}
