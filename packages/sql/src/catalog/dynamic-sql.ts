// Finds where dynamic SQL gets its text, and which settings a text names. PostgreSQL lists no custom settings and gives
// no sign of a new one, so the router looks for their names in the strings that may be executed.

import { normalizeSettingName } from '../statement/set-statement.ts';
import type { SqlToken } from '../syntax/tokenizer.ts';

/** Stands for a setting that dynamic SQL may change, and whose name no string shows. */
export const UNNAMED_SETTING = '?';

const is = (token: SqlToken | undefined, ...texts: readonly string[]): boolean =>
  token !== undefined && token.kind !== 'string' && texts.includes(token.text);

const START = String.raw`(?:^|[;'$])\s{0,99}`;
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
    return name.includes('%') ? UNNAMED_SETTING : normalizeSettingName(name);
  });

/** Like {@link listMentionedSettings}, for all string literals among the tokens. */
export const listSettingsInLiterals = (tokens: readonly SqlToken[]): readonly string[] =>
  tokens.flatMap(({ kind, text }, at) =>
    kind === 'string' ? listMentionedSettings(is(tokens[at + 1], '||') ? `${text}%s` : text) : [],
  );

/** What a function's source shows about the commands that it executes or passes on. */
export interface DynamicCommands {
  /** The settings in literals that a called function may execute, and `UNNAMED_SETTING` for a command from a table. */
  readonly mentionedSettings: readonly string[];
  /** True if the function executes its first parameter as a command. */
  readonly executesArgument: boolean;
}

/**
 * Only an EXECUTE without a result counts as a command. Otherwise every report whose query is kept in a table would pin
 * its session.
 */
export function findDynamicCommands(tokens: readonly SqlToken[], firstParameter: string | null): DynamicCommands {
  const statements: SqlToken[][] = [[]];
  for (const token of tokens)
    if (is(token, ';', 'loop')) statements.push([]);
    else statements.at(-1)!.push(token);
  const storedVariables = new Set(['new', 'old', ...statements.flatMap(listVariablesFromTable)]);
  const commands = statements.map(getCommandOperand).filter(operand => operand.length > 0);
  const isStored = ([first, second, ...rest]: readonly SqlToken[]): boolean =>
    is(first, '(')
      ? selectsOnlyColumns([second ?? first!, ...rest])
      : storedVariables.has(first!.text) && (second === undefined || (is(second, '.') && rest.length === 1));
  // The literals of an EXECUTE are analyzed as SQL anyway, and those of a RAISE are prose.
  const passed = statements.filter(statement => !statement.some(token => is(token, 'execute', 'raise')));
  return {
    mentionedSettings: [
      ...new Set([...passed.flatMap(listSettingsInLiterals), ...(commands.some(isStored) ? [UNNAMED_SETTING] : [])]),
    ],
    executesArgument: commands.some(operand =>
      [firstParameter, '$1'].includes(operand.map(({ text }) => text).join('')),
    ),
  };
}

/** Returns the operand if the statement is an EXECUTE whose result is discarded, and no tokens otherwise. */
function getCommandOperand(statement: readonly SqlToken[]): readonly SqlToken[] {
  const at = statement.findIndex(token => is(token, 'execute'));
  if (at === -1 || is(statement[at - 1], 'query', 'in', 'for') || statement.some(token => is(token, 'into'))) return [];
  const end = statement.findIndex(token => is(token, 'using'));
  return statement.slice(at + 1, end === -1 ? undefined : end);
}

/** Returns true if a query returns columns of a user's table as they are. The catalogs' definitions set nothing. */
function selectsOnlyColumns(statement: readonly SqlToken[]): boolean {
  const start = statement.findIndex(token => is(token, 'select', 'returning'));
  const end = statement.findIndex((token, at) => at > start && is(token, 'from'));
  if (start === -1 || (end === -1 && is(statement[start], 'select'))) return false;
  return (
    !statement.some(({ text }) => text.startsWith('pg_')) &&
    !statement.slice(start, end === -1 ? undefined : end).some(token => token.kind === 'string' || is(token, '(', '||'))
  );
}

/** Returns the first targets of `SELECT … INTO v`, `FOR v IN SELECT …` and `v := (SELECT …)`. */
const listVariablesFromTable = (statement: readonly SqlToken[]): readonly string[] =>
  selectsOnlyColumns(statement)
    ? statement
        .filter((_, at) => is(statement[at - 1], 'into', 'strict', 'for') || is(statement[at + 1], ':'))
        .map(({ text }) => text)
    : [];
