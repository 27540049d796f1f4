// Finds the aliases of functions in FROM clauses. PostgreSQL can treat `x.f` as the call `f(x)`. Usually `x` is a table
// row, so only functions that take a row can be called this way. But if `x` is the alias of a function in FROM, then
// `x` can have any type, and `x.f` may call any one-argument function.

import type { SqlToken } from '../syntax/tokenizer.ts';

/** A FROM item can start after these tokens. */
const TOKENS_BEFORE_FROM_ITEM: ReadonlySet<string> = new Set(['from', 'join', 'lateral', 'using', 'rows', ',']);
/** These keywords can appear between a function in FROM and its alias. */
const KEYWORDS_BEFORE_ALIAS: ReadonlySet<string> = new Set(['with', 'ordinality', 'as']);
/** A parenthesis after these keywords opens a subquery rather than a call. */
const KEYWORDS_BEFORE_SUBQUERY: ReadonlySet<string> = new Set(['from', 'join', 'lateral']);

/** Returns the names by which functions in FROM can be referenced: their own names and their aliases. */
export function findFromClauseFunctionAliases(tokens: readonly SqlToken[]): ReadonlySet<string> {
  const textAt = (at: number): string => tokens[at]?.text ?? '';
  const aliases = new Set<string>();
  const openParentheses: number[] = [];
  for (const [at, { kind, text }] of tokens.entries()) {
    if (kind === 'punctuation' && text === '(') openParentheses.push(at);
    if (kind !== 'punctuation' || text !== ')') continue;
    const nameIndex = (openParentheses.pop() ?? 0) - 1;
    let precedingIndex = nameIndex - 1;
    while (textAt(precedingIndex) === '.') precedingIndex -= 2;
    if (
      !TOKENS_BEFORE_FROM_ITEM.has(textAt(precedingIndex)) ||
      (KEYWORDS_BEFORE_SUBQUERY.has(textAt(nameIndex)) && textAt(precedingIndex) !== 'rows')
    )
      continue;
    let aliasIndex = at + 1;
    while (KEYWORDS_BEFORE_ALIAS.has(textAt(aliasIndex))) aliasIndex++;
    aliases.add(textAt(nameIndex)).add(textAt(aliasIndex));
  }
  return aliases;
}
