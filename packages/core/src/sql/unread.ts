// Estimates the session side effects of a query that cannot be parsed because it is too long or uses an ambiguous encoding.

import { classOf, SEMICOLON, SPACE, WORD_PART } from './chars.ts';
import type { Leftover } from './leftover.ts';

/** Searches the raw bytes for SET, RESET, set_config and setseed, erring on the safe side. Returns `unknown` if any may be present, because an audit cannot find custom settings without their names. Otherwise returns `state`, which an audit can detect. */
export function leftByUnread(bytes: Uint8Array, start: number, end: number): Leftover {
  for (let at = start; at + 3 < end; at++) {
    if (!isAt(bytes, at, SET)) continue;
    if (isAt(bytes, at, SET_CONFIG) || isAt(bytes, at, SETSEED)) return 'unknown';
    if (WORD_PART[bytes[at + 3] as number] !== 1 && mayBegin(bytes, start, isAt(bytes, at - 2, RE) ? at - 2 : at)) return 'unknown';
  }
  return 'state';
}

const lettersOf = (word: string): readonly number[] => [...word].map(letter => letter.charCodeAt(0) | 32);
const [RE, SET, SET_CONFIG, SETSEED] = [lettersOf('re'), lettersOf('set'), lettersOf('set_config'), lettersOf('setseed')];
const NEWLINE = 10;
const HYPHEN = 45;
const SLASH = 47;

const isAt = (bytes: Uint8Array, at: number, letters: readonly number[]): boolean =>
  letters.every((letter, i) => ((bytes[at + i] ?? 0) | 32) === letter);

/** Returns true if a statement can start at this offset: at the start of the text, or after a semicolon or a comment. */
function mayBegin(bytes: Uint8Array, start: number, at: number): boolean {
  let before = at - 1;
  for (; before >= start && classOf(bytes[before]) === SPACE; before--)
    if (bytes[before] === NEWLINE && endsComment(bytes, start, before)) return true;
  return before < start || classOf(bytes[before]) === SEMICOLON || bytes[before] === SLASH;
}

function endsComment(bytes: Uint8Array, start: number, newline: number): boolean {
  for (let at = newline - 1; at > start && bytes[at] !== NEWLINE; at--) if (bytes[at] === HYPHEN && bytes[at - 1] === HYPHEN) return true;
  return false;
}
