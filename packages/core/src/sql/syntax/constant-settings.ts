// Finds the settings on which the values of a statement's constants depend. PostgreSQL converts a constant when it
// parses the statement, so '2020-01-01' is another instant after a new parse in another time zone.
//
// The type of a constant is unknown here, so one that merely looks like a date counts too.

import { type SqlToken, tokenizeSql } from './tokenizer.ts';

const MONTH = '(?:jan|feb|mar|apr|may|jun|jul|aug|sep|oct|nov|dec)[a-z]{0,6}';
const DAY_AND_MONTH = String.raw`(?<![\d./-])\d\d?[./-](?:\d\d?|${MONTH})[./-]\d`;
const DATE = String.raw`\d{4}[./-]\d\d?[./-]\d|${DAY_AND_MONTH}|\b${MONTH},? \d|\d ${MONTH}\b|^(?:19|20)\d{6}(?!\d)`;
/** With a sign, it is an offset or an interval. */
const TIME = String.raw`(?<![\d:+-])\d\d?:\d\d`;

/** For each setting, the strings that it can give another value. */
const STRING_PATTERNS: Readonly<Record<string, RegExp>> = {
  array_nulls: /^\s*[{[].*\bnull\b/is,
  datestyle: new RegExp(`${DAY_AND_MONTH}|^\\d{6}$`, 'i'),
  // With sql_standard, a leading minus applies to all fields.
  intervalstyle: /^\s*-\s*\d\S*\s.*\d/s,
  lc_monetary: /^[^a-z\d]*\d+[.,][^a-z]*$/i,
  timezone: new RegExp(`${DATE}|${TIME}`, 'i'),
  timezone_abbreviations: new RegExp(`${TIME}[\\d:.]*\\s*[a-z]{3}`, 'i'),
};
const ENDS_WITH_ZONE = /:\d\d(?:\.\d+)? ?(?:[+-]\d\d(?::?\d\d)?|z|utc|gmt)$/i;
const TYPES_WITHOUT_ZONE: ReadonlySet<string | undefined> = new Set(['date', 'interval', 'text', 'time', 'timestamp']);
/** A longer string counts by its beginning, which limits the work of the patterns. */
const MAX_STRING_LENGTH = 1_000;
const MAY_HAVE_CONSTANT = /'|\$\D|null/i;
const NO_NAMES: readonly string[] = [];

/** Returns the names of the settings, in lowercase. Most statements have none. */
export function findSettingsOfConstants(sql: string): readonly string[] {
  if (!MAY_HAVE_CONSTANT.test(sql)) return NO_NAMES;
  const tokens = tokenizeSql(sql);
  const names = new Set(tokens.flatMap((_, at) => findSettingsOfToken(tokens, at)));
  if (sql.includes('\\')) names.add('standard_conforming_strings');
  return [...names];
}

function findSettingsOfToken(tokens: readonly SqlToken[], at: number): readonly string[] {
  const { kind, text } = tokens[at]!;
  const [before, after] = [tokens[at - 1]?.text, tokens[at + 1]?.text];
  if (kind === 'word' && text === 'null' && (before === '=' || after === '=')) return ['transform_null_equals'];
  if (kind !== 'string') return NO_NAMES;
  const value = text.slice(0, MAX_STRING_LENGTH);
  // A cast has two colons, each of which is a token.
  const isTypeLonger = ['with', '('].includes(tokens[at + 4]?.text ?? '');
  const type = after !== ':' ? before : isTypeLonger ? undefined : tokens[at + 3]?.text;
  const ignoresZone = TYPES_WITHOUT_ZONE.has(type) || ENDS_WITH_ZONE.test(value);
  return Object.keys(STRING_PATTERNS).filter(
    name => STRING_PATTERNS[name]!.test(value) && !(ignoresZone && name.startsWith('timezone')),
  );
}
