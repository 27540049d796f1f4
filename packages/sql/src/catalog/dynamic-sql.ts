// Finds the settings that dynamic SQL may change. PostgreSQL lists no custom settings and gives no sign of a new one,
// so the router looks for their names in the strings that may be executed. A client that executes any other text is
// pinned.

import { getBuiltinCategory } from '../builtins/functions.ts';
import { normalizeSettingName } from '../statement/set-statement.ts';
import type { SqlToken } from '../syntax/tokenizer.ts';
import { type FlowContext, type Origins, type PassedText, traceTexts, UNSEEN } from './text-flow.ts';

/** Stands for a setting that dynamic SQL may change, and whose name no string shows. */
export const UNNAMED_SETTING = '?';

const is = (token: SqlToken | undefined, ...texts: readonly string[]): boolean =>
  token !== undefined && token.kind !== 'string' && texts.includes(token.text);

/** What a command may follow, also within a DO block. */
const START = String.raw`(?:^|[;'$]|\*/|--[^\n]{0,256}\n|\b(?:begin|then|else|loop)\s)(?:\s|\\[nrt]){0,999}`;
const NAME = String.raw`(time zone|(?:[\w."%]|(?<=%\d)\$){1,256})`;
const PLACEHOLDER = /%(?:\d\$)?[sIL]/g;
/** PostgreSQL refuses any other name (valid_custom_variable_name in guc.c), so prose may have it. */
const VALID_NAME = /^[a-z_]\w*(?:\.[a-z_]\w*)*$/i;
const SETTING_MENTION = new RegExp(
  [
    String.raw`${START}set\s+(?:session\s+|local\s+)?${NAME}(?:\s*=|\s+to\b|\s+default\b|(?<=%s)$)`,
    String.raw`${START}reset\s+${NAME}\s*(?:$|[;'$])`,
    /\bset_config"?\s*\((?:\s*'+([\w.]{1,256})'+(?:::\w+)?\s*,)?/.source,
  ].join('|'),
  'gi',
);

/** Returns the settings that the text would set or reset as SQL, with `all` for RESET ALL. `%s` is an unknown part. */
export const listMentionedSettings = (text: string): readonly string[] =>
  [...text.matchAll(SETTING_MENTION)].flatMap(([, set, reset, passed]) => {
    const name = (set ?? reset ?? passed ?? '%s').replaceAll(/[" ]/g, '');
    if (!VALID_NAME.test(name.replaceAll(PLACEHOLDER, 'x'))) return [];
    // No query returns the random seed.
    return name.includes('%') || /^seed$/i.test(name) ? UNNAMED_SETTING : normalizeSettingName(name);
  });

/** Returns a literal's text, with `%s` for what is appended to it. */
export const toPattern = (tokens: readonly SqlToken[], at: number): string =>
  is(tokens[at + 1], '||') ? `${tokens[at]!.text}%s` : tokens[at]!.text;

/** The words of a text that may be executed, by which it can reach further code. */
export interface NamesInText {
  readonly calls: readonly string[];
  readonly words: readonly string[];
  /** True if the text may itself execute a text, which is then not traced. */
  readonly executes: boolean;
}

export function findNamesInText(text: string): NamesInText {
  const [calls, words] = [new Set<string>(), new Set<string>()];
  for (const [, quoted, plain, parenthesis] of text.matchAll(
    /(?:"([^"]{1,63})"|([\p{L}_][\p{L}\d_$]*))(\s{0,99}\()?/gu,
  )) {
    const name = quoted ?? plain!.toLowerCase();
    words.add(name);
    if (parenthesis !== undefined) calls.add(name);
  }
  const executes =
    (words.has('do') && /\bexecute\b(?!\s+(?:function|procedure|on)\b)/i.test(text)) ||
    [...calls].some(name => getBuiltinCategory(name) === 'volatile');
  return { calls: [...calls], words: [...words], executes };
}

/** What a function's source shows about the commands that it executes or passes on. */
export interface DynamicCommands {
  /** The settings in literals that this function or a called one may execute. May have `UNNAMED_SETTING`. */
  readonly mentionedSettings: readonly string[];
  /** See `TextFlow.executed`. */
  readonly executedOrigins: Origins;
  /** Those of `TextFlow`, and the calls in literals that may be executed, whose arguments are unknown. */
  readonly passedTexts: readonly PassedText[];
  readonly hasShiftedParameters: boolean;
  /** The words in the literals that a called function may execute. */
  readonly passedWords: readonly string[];
  /** True if the function executes a text that may begin with SET or RESET, or that calls set_config(). */
  readonly executesSet: boolean;
  /** What the function's dynamic SQL may name with a quoted value. */
  readonly computedNames: 'nothing' | 'relations' | 'relations and functions';
}

const BEGINS_WITH_SET = /^(?:\s|\\[nrt]|%[\d$]*s)*(?:(?:re)?set\b|\/\*|--)/i;
const UNSEEN_ORIGINS: Origins = new Set([UNSEEN]);
/** A name before a parenthesis is that of a function, unless it is a table's with a list of columns. */
const COMPUTED_CALL =
  /(?<!\b(?:into|table|on|exists|references|copy|analyze|of)\s+(?:[\w%$".]{0,99}))%[\d$]*[sI]"?\s*\(/i;

export function findDynamicCommands(tokens: readonly SqlToken[], context: FlowContext): DynamicCommands {
  const { executed, passed, firstExecuted, firstPassed, hasShiftedParameters } = traceTexts(tokens, context);
  const executes = tokens.some(token => is(token, 'execute'));
  // The literals of a RAISE are prose.
  let isProse = false;
  const all = [...(context.parameters ?? []), ...tokens];
  const literals = all.flatMap((token, at) => {
    if (is(token, 'raise', ';')) isProse = token.text === 'raise';
    return token.kind === 'string' && !isProse ? { token, pattern: toPattern(all, at) } : [];
  });
  // Only the first literal of a text begins a command, unless another one ends a command before it.
  const hasOpenEnd = literals.some(({ pattern }) => /(?:;|\b(?:begin|then|else|loop))\s*(?:%[\d$]*s|$)/i.test(pattern));
  const mayBeExecuted = executes || firstPassed.size > 0 ? literals : [];
  const mentioned = mayBeExecuted.flatMap(({ token, pattern }) =>
    listMentionedSettings(hasOpenEnd || firstPassed.has(token) ? pattern : `x ${pattern}`),
  );
  const text = mayBeExecuted.map(({ pattern }) => pattern).join('');
  const names = findNamesInText(mayBeExecuted.map(({ token }) => token.text).join(' '));
  const hasComputedNames =
    executes && (/%[\d$]*[sI]/.test(text) || tokens.some(token => is(token, 'concat', 'replace')));
  return {
    mentionedSettings: [...new Set([...mentioned, ...(names.executes ? [UNNAMED_SETTING] : [])])],
    executedOrigins: executed,
    passedTexts: [...passed, ...names.calls.map(callee => ({ callee, position: null, origins: UNSEEN_ORIGINS }))],
    hasShiftedParameters,
    passedWords: firstPassed.size > 0 ? names.words : [],
    executesSet:
      [...firstExecuted].some(
        literal => BEGINS_WITH_SET.test(literal.text.slice(0, 1024)) && /\b(?:re)?set\b/i.test(literal.text),
      ) ||
      (executes && /\bset_config\b/i.test(text)),
    computedNames: !hasComputedNames ? 'nothing' : COMPUTED_CALL.test(text) ? 'relations and functions' : 'relations',
  };
}
