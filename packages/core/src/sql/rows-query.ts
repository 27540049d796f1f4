// Rewrites a query or COPY TO as a query that reads the same data and accepts a trailing OFFSET clause.

import { type PlacedToken, placedTokensOf } from './evidence/tokens.ts';
import { encodeUtf8, utf8Bound } from './utf8.ts';

/**
 * Returns a query that reads the same data as `sql` and to which an OFFSET can be appended. `sql` must be a single valid query or COPY TO.
 *
 * The result is a list of byte chunks, because the text is in the client's encoding. Where possible it starts like the original statement, so that an operator searching for that statement still finds it.
 */
export function rowsQuery(sql: Uint8Array): readonly Uint8Array[] {
  const tokens = placedTokensOf(sql).filter(token => !is(token, ';'));
  const between = (first: number, last: number): Uint8Array => sql.subarray(tokens[first]?.start, tokens[last]?.end);
  if (!is(tokens[0], 'copy')) {
    const query = sql.subarray(0, tokens.at(-1)?.end);
    return tokens.some(token => is(token, 'offset')) ? [ALL_OF, query, AS_ROWS] : [query];
  }
  if (is(tokens[1], '(')) return [ALL_OF, between(2, closing(tokens, 1) - 1), AS_ROWS];
  const end = tokens.findIndex(token => is(token, 'to') || is(token, '('));
  return [FROM_TABLE, between(is(tokens[1], 'binary') ? 2 : 1, end - 1)];
}

const is = (token: PlacedToken | undefined, text: string): boolean =>
  (token?.kind === 'word' || token?.kind === 'mark') && token.text === text;

/** Returns the index of the parenthesis that closes the one at `open`. */
function closing(tokens: readonly PlacedToken[], open: number): number {
  let depth = 0;
  for (let at = open; at < tokens.length; at++) {
    if (is(tokens[at], '(')) depth++;
    else if (is(tokens[at], ')') && --depth === 0) return at;
  }
  return tokens.length;
}

function bytesOf(text: string): Uint8Array {
  const bytes = new Uint8Array(utf8Bound(text));
  return bytes.subarray(0, encodeUtf8(text, bytes));
}

const ALL_OF = bytesOf('SELECT * FROM (');
const AS_ROWS = bytesOf(') AS shown');
const FROM_TABLE = bytesOf('SELECT FROM ONLY ');
