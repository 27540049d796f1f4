// The facts about a text's constants and parameters that its fingerprint does not show.

import { IDENTIFIER_BYTE_TABLE } from '../syntax/byte-classes.ts';

/** The bits of a mask of traits. */
export const TextTrait = {
  /** A parameter such as `$1`. */
  parameter: 1,
  /** A constant that PostgreSQL may convert to another value under other settings, such as a date. */
  settingDependent: 2,
  /** A string with the word now, today, tomorrow or yesterday ("Special Date/Time Inputs" in PostgreSQL's manual). */
  relativeTime: 4,
  /** A string in which `now` is a whole value, or a whole element of an array, a range or a row. */
  now: 8,
} as const;

/** The traits of a text that was not scanned. */
export const ALL_TEXT_TRAITS: number = Object.values(TextTrait).reduce((all: number, each) => all | each, 0);

/** Dates, intervals and money have digits, arrays have braces, and XML has tags. A backslash may be an escape. */
const TRAITS_BY_BYTE = Uint8Array.from({ length: 256 }, (_, byte) =>
  '0123456789{<\\'.includes(String.fromCharCode(byte)) ? TextTrait.settingDependent : 0,
);
const TIME_WORDS = ['now', 'today', 'tomorrow', 'yesterday'];
const [SPACE, DOLLAR, LETTER_A, LETTER_O, LETTER_W, LETTER_Y] = [32, 36, 97, 111, 119, 121];

/** Returns the traits of the values in `source[start..end)`. The range includes their delimiters, such as quotes. */
export function findTraitsOfValues(source: Uint8Array, start: number, end: number): number {
  let traits = 0;
  for (let at = start, previous = 0; at < end; at++) {
    traits |= TRAITS_BY_BYTE[source[at]!]!;
    // The bit 0x20 turns an ASCII letter into lowercase.
    const letter = source[at]! | 0x20;
    if ((letter === LETTER_W && previous === LETTER_O) || (letter === LETTER_Y && previous === LETTER_A))
      traits |= findTraitsOfWord(source, at + 1);
    previous = letter;
  }
  return traits;
}

function findTraitsOfWord(source: Uint8Array, end: number): number {
  if (isLetter(source[end]!)) return 0;
  for (const word of TIME_WORDS) {
    let matched = 0;
    while (matched < word.length && (source[end - 1 - matched]! | 0x20) === word.charCodeAt(word.length - 1 - matched))
      matched++;
    if (matched < word.length || isLetter(source[end - matched - 1]!)) continue;
    const isNow = word === 'now' && isDelimited(source, end - 4, -1) && isDelimited(source, end, 1);
    return TextTrait.settingDependent | TextTrait.relativeTime | (isNow ? TextTrait.now : 0);
  }
  return 0;
}

const isLetter = (byte: number): boolean => ((byte | 0x20) - LETTER_A) >>> 0 < 26;

/** Returns true if no other word is next in the direction of `step`. */
function isDelimited(source: Uint8Array, at: number, step: number): boolean {
  while (source[at] === SPACE) at += step;
  return IDENTIFIER_BYTE_TABLE[source[at]!] !== 1 || source[at] === DOLLAR || source[at]! > 127;
}
