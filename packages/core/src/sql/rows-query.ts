import { type PlacedToken, placedTokensOf } from './evidence/tokens.ts';
import { encodeUtf8, utf8Bound } from './utf8.ts';

/**
 * A query that reads what this one valid statement reads, a query or a COPY TO, and may be followed by an OFFSET. In parts, since its bytes are in the
 * client's encoding. Where it can, it begins as the statement does, by which people look for it.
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

/** Where the bracket ends that opens here. */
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
