// Estimates the session side effects of a query that cannot be parsed because it is too long or uses an ambiguous
// encoding.

import type { SideEffectLevel } from '../statement/side-effects.ts';
import {
  BYTE_CLASS_SEMICOLON,
  BYTE_CLASS_WHITESPACE,
  getByteClass,
  IDENTIFIER_BYTE_TABLE,
} from '../syntax/byte-classes.ts';

/**
 * Searches the raw bytes for set_config and setseed anywhere, and for SET and RESET where a statement may start.
 *
 * Returns `unknown` if any of these is found. The query may then have changed a custom setting, and the router cannot
 * read a custom setting back from the backend without knowing the setting's name. Otherwise returns `state`, which
 * stands for session state that the router can detect by querying the backend.
 */
export function estimateUnparsedSideEffects(bytes: Uint8Array, start: number, end: number): SideEffectLevel {
  for (let at = start; at + 3 < end; at++) {
    if (!matchesAt(bytes, at, SET)) continue;
    if (matchesAt(bytes, at, SET_CONFIG) || matchesAt(bytes, at, SETSEED)) return 'unknown';
    if (
      IDENTIFIER_BYTE_TABLE[bytes[at + 3] as number] !== 1 &&
      isStatementStart(bytes, start, matchesAt(bytes, at - 2, RESET_PREFIX) ? at - 2 : at)
    )
      return 'unknown';
  }
  return 'state';
}

const toLowercaseBytes = (word: string): readonly number[] => [...word].map(letter => letter.charCodeAt(0) | 32);
const [RESET_PREFIX, SET, SET_CONFIG, SETSEED] = [
  toLowercaseBytes('re'),
  toLowercaseBytes('set'),
  toLowercaseBytes('set_config'),
  toLowercaseBytes('setseed'),
];
const NEWLINE = 10;
const HYPHEN = 45;
const SLASH = 47;

const matchesAt = (bytes: Uint8Array, at: number, letters: readonly number[]): boolean =>
  letters.every((letter, i) => ((bytes[at + i] ?? 0) | 32) === letter);

/**
 * Returns true if a statement may start at offset `at`: at the start of the text, or after a semicolon or a comment.
 * Any preceding slash is taken for the end of a block comment.
 */
function isStatementStart(bytes: Uint8Array, start: number, at: number): boolean {
  let previousOffset = at - 1;
  for (; previousOffset >= start && getByteClass(bytes[previousOffset]) === BYTE_CLASS_WHITESPACE; previousOffset--)
    if (bytes[previousOffset] === NEWLINE && endsLineComment(bytes, start, previousOffset)) return true;
  return (
    previousOffset < start ||
    getByteClass(bytes[previousOffset]) === BYTE_CLASS_SEMICOLON ||
    bytes[previousOffset] === SLASH
  );
}

function endsLineComment(bytes: Uint8Array, start: number, newlineOffset: number): boolean {
  for (let at = newlineOffset - 1; at > start && bytes[at] !== NEWLINE; at--)
    if (bytes[at] === HYPHEN && bytes[at - 1] === HYPHEN) return true;
  return false;
}
