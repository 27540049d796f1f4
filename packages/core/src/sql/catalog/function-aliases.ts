// Finds the aliases of functions in FROM clauses. PostgreSQL treats `alias.name` as the call `name(alias)`. The alias of a function can have any type, not only a row type, so this notation may call any one-argument function.

import type { SqlToken } from '../syntax/tokenizer.ts';

/** A FROM item can start after these tokens. */
const BEFORE_ITEM: ReadonlySet<string> = new Set(['from', 'join', 'lateral', 'using', 'rows', ',']);
/** These keywords can appear between a function in FROM and its alias. */
const BEFORE_ALIAS: ReadonlySet<string> = new Set(['with', 'ordinality', 'as']);
/** A parenthesis after these keywords opens a subquery rather than a call. */
const BEFORE_SUBQUERY: ReadonlySet<string> = new Set(['from', 'join', 'lateral']);

/** Returns the names by which functions in FROM can be referenced: their own names and their aliases. */
export function findFunctionAliases(tokens: readonly SqlToken[]): ReadonlySet<string> {
  const textAt = (at: number): string => tokens[at]?.text ?? '';
  const aliases = new Set<string>();
  const openParentheses: number[] = [];
  for (const [at, { kind, text }] of tokens.entries()) {
    if (kind === 'mark' && text === '(') openParentheses.push(at);
    if (kind !== 'mark' || text !== ')') continue;
    const name = (openParentheses.pop() ?? 0) - 1;
    let before = name - 1;
    while (textAt(before) === '.') before -= 2;
    if (!BEFORE_ITEM.has(textAt(before)) || (BEFORE_SUBQUERY.has(textAt(name)) && textAt(before) !== 'rows')) continue;
    let alias = at + 1;
    while (BEFORE_ALIAS.has(textAt(alias))) alias++;
    aliases.add(textAt(name)).add(textAt(alias));
  }
  return aliases;
}
