// Finds the calls in a function's source whose first argument has a type of its own. This is what tokens can show of
// an `ArgumentShape`, and it is enough to rule out most overloads for unrelated types.

import type { SqlToken } from '../syntax/tokenizer.ts';

/** An argument that starts with one of these keywords may be an untyped constant or an anonymous row. */
const UNTYPED_KEYWORDS: ReadonlySet<string> = new Set(['all', 'cast', 'distinct', 'null', 'row', 'treat', 'variadic']);

/**
 * Returns the names that occur only as calls whose first argument is a column, a variable or another call. Returns none
 * if the source can get values whose types it does not name, through dynamic SQL, a cursor or a record variable.
 */
export function findTypedCalls(tokens: readonly SqlToken[]): ReadonlySet<string> {
  const isName = (at: number): boolean => tokens[at]?.kind === 'word' || tokens[at]?.kind === 'quoted-identifier';
  const is = (at: number, text: string): boolean => tokens[at]?.text === text && tokens[at]?.kind !== 'string';
  const has = (word: string): boolean => tokens.some((_, at) => is(at, word));
  if (['execute', 'fetch', 'record'].some(has)) return new Set();
  // A lone name may be the whole row of a subquery, of a function in FROM, or of a WITH query.
  const hasWithQuery = has('with');
  const rowNames = new Set(
    tokens
      .filter((_, at) => is(at - 1, ')') || (is(at - 1, 'as') && is(at - 2, ')')) || is(at + 1, '('))
      .map(({ text }) => text),
  );
  const isTyped = (start: number): boolean => {
    const first = tokens[start]?.text ?? '';
    if (!isName(start) || UNTYPED_KEYWORDS.has(first)) return false;
    let end = start + 1;
    while (is(end, '.') && isName(end + 1)) end += 2;
    if (is(end, '(')) return true;
    return (is(end, ',') || is(end, ')')) && (end > start + 1 || !(hasWithQuery || rowNames.has(first)));
  };
  const [typed, others] = [new Set<string>(), new Set<string>()];
  for (const [at, { text }] of tokens.entries())
    if (isName(at)) (is(at + 1, '(') && isTyped(at + 2) ? typed : others).add(text);
  for (const name of others) typed.delete(name);
  return typed;
}
