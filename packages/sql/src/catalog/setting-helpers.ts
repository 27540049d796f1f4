// Recognizes setting helpers: functions that pass their first parameter to set_config() as the name of a setting. A
// call with a constant there sets a known setting, whereas any other call may set one that the router cannot read back.

import { normalizeSettingName } from '../statement/set-statement.ts';
import { BYTE_CLASS_DOUBLE_QUOTE, BYTE_CLASS_IDENTIFIER } from '../syntax/byte-classes.ts';
import { forEachToken, readToken, type SqlToken } from '../syntax/tokenizer.ts';

/** With one of these words, a name may refer to a column, or a variable may get another value. */
const REBINDING_WORDS: ReadonlySet<string> = new Set(
  'alias call execute for foreach from get into table update'.split(' '),
);
const CUSTOM_SETTING_NAME = /^(?=.{1,256}$)[a-z_]\w*(?:\.[a-z_]\w*)+$/i;

const isMark = (token: SqlToken | undefined, marks: string): boolean =>
  token?.kind === 'punctuation' && marks.includes(token.text);

/** Returns true if the first parameter, whose name is `name` or '', is used only as an element of lists. */
export function keepsFirstParameter(tokens: readonly SqlToken[], name: string): boolean {
  return tokens.every((token, at) =>
    isFirstParameter(tokens, at, name)
      ? isMark(tokens[at - 1], '(,')
      : token.kind !== 'word' || !REBINDING_WORDS.has(token.text),
  );
}

/** The tokenizer makes two tokens of `$1`. */
const countTokensOfFirstParameter = (tokens: readonly SqlToken[], at: number, name: string): number =>
  tokens[at]?.text === '$' && tokens[at + 1]?.text === '1'
    ? 2
    : Number(tokens[at]?.text === name && tokens[at].kind !== 'string');

const isFirstParameter = (tokens: readonly SqlToken[], at: number, name: string): boolean =>
  countTokensOfFirstParameter(tokens, at, name) > 0;

/** Returns true if the argument at token `at` is nothing but the function's first parameter, and another follows. */
export function isFirstParameterArgument(tokens: readonly SqlToken[], at: number, name: string): boolean {
  const count = countTokensOfFirstParameter(tokens, at, name);
  return count > 0 && isMark(tokens[skipCastToText(tokens, at + count)], ',');
}

/** Returns the custom setting that `text` names, in lowercase, or null. */
const toCustomSettingName = (text: string): string | null =>
  CUSTOM_SETTING_NAME.test(text) ? normalizeSettingName(text) : null;

/** Returns the custom setting that is named by a constant first argument of the call at token `at`, or null. */
export function findSettingArgument(tokens: readonly SqlToken[], at: number): string | null {
  const argument = readFirstArgument(tokens, at);
  return typeof argument === 'string' ? toCustomSettingName(argument) : null;
}

const isTextType = (token: SqlToken | undefined): boolean =>
  token?.kind === 'word' && (token.text === 'text' || token.text === 'varchar');

const skipCastToText = (tokens: readonly SqlToken[], at: number): number =>
  isMark(tokens[at], ':') && isMark(tokens[at + 1], ':') && isTextType(tokens[at + 2]) ? at + 3 : at;

/** A string constant, the number of a parameter, or null for any other expression. */
export type FirstArgument = string | number | null;

/** Returns the first argument of the call whose name is token `at`. */
function readFirstArgument(tokens: readonly SqlToken[], at: number): FirstArgument {
  const isInCast = tokens[at + 2]?.text === 'cast' && isMark(tokens[at + 3], '(');
  const start = at + (isInCast ? 4 : 2);
  const [first, second] = [tokens[start], tokens[start + 1]];
  if (!isMark(tokens[at + 1], '(') || first?.kind !== 'string') return null;
  const isParameter = first.text === '$' && second?.kind === 'number';
  const end = start + (isParameter ? 2 : 1);
  if (isInCast && !(tokens[end]?.text === 'as' && isTextType(tokens[end + 1]) && isMark(tokens[end + 2], ')')))
    return null;
  if (!isMark(tokens[isInCast ? end + 3 : skipCastToText(tokens, end)], ',)')) return null;
  return isParameter ? Number(second.text) : first.text;
}

/** The tokens of `f(CAST($1 AS text),`. */
const MAX_CALL_TOKENS = 10;
/** A longer token is neither the name of a function nor that of a setting. */
const MAX_TOKEN_BYTES = 300;
const AMPERSAND = 38;

/** Calls `onCall` for each call of one of the functions in a client's text. Takes linear time and constant memory. */
export function forEachFirstArgument(
  sql: Uint8Array,
  functionNames: readonly string[],
  onCall: (functionName: string, argument: FirstArgument) => void,
): void {
  const names = new Set(functionNames);
  // The tokens from the latest mention of such a function on.
  let call: SqlToken[] = [];
  const finishCall = (): void => {
    if (isMark(call[1], '(')) onCall(call[0]!.text, readFirstArgument(call, 0));
    call = [];
  };
  forEachToken(sql, sql.length, (byteClass, from, to) => {
    // A U&"…" identifier can hide any name behind Unicode escapes.
    if (byteClass === BYTE_CLASS_DOUBLE_QUOTE && sql[from - 1] === AMPERSAND) {
      for (const name of names) onCall(name, null);
      names.clear();
    }
    if (call.length === 0 && byteClass !== BYTE_CLASS_IDENTIFIER && byteClass !== BYTE_CLASS_DOUBLE_QUOTE) return;
    const token = readToken(sql, from, Math.min(to, from + MAX_TOKEN_BYTES));
    const isMention = token.kind !== 'string' && names.has(token.text);
    if (isMention || call.length === MAX_CALL_TOKENS) finishCall();
    if (isMention || call.length > 0) call.push(token);
  });
  finishCall();
}

/** Returns the functions whose every mention is a call with a {@link findSettingArgument}, each with those settings. */
export function findSettingArguments(tokens: readonly SqlToken[]): ReadonlyMap<string, readonly string[]> {
  const settings = new Map<string, string[]>();
  const others = new Set<string>();
  for (const [at, { kind, text }] of tokens.entries()) {
    if (kind !== 'word' && kind !== 'quoted-identifier') continue;
    const setting = findSettingArgument(tokens, at);
    if (setting === null) others.add(text);
    else (settings.get(text) ?? settings.set(text, []).get(text)!).push(setting);
  }
  // Dynamic SQL may contain further calls.
  return new Map(others.has('execute') ? [] : [...settings].filter(([name]) => !others.has(name)));
}
