// Rewrites a query or COPY TO as a query that reads the same data and accepts a trailing OFFSET clause. The router
// builds shadow queries from the rewritten text. While a long read runs on a replica, its shadow query locks the same
// tables on the primary, so that DDL waits for the read.

import { type SqlTokenWithSpan, tokenizeSqlWithSpans } from '../syntax/tokenizer.ts';
import { toUtf8 } from '../syntax/utf8.ts';

/**
 * Returns a query that reads the same data as `sql` and accepts an appended OFFSET clause. `sql` must be a single valid
 * query or COPY TO.
 *
 * The result is a list of byte chunks rather than a string, because the text is in the client's encoding. Where
 * possible, the result starts with the text of the original statement. An administrator who searches the running
 * queries for that text then finds the rewritten query.
 */
export function rewriteToAcceptOffset(sql: Uint8Array): readonly Uint8Array[] {
  const tokens = tokenizeSqlWithSpans(sql).filter(token => !isToken(token, ';'));
  const sliceTokens = (first: number, last: number): Uint8Array =>
    sql.subarray(tokens[first]?.start, tokens[last]?.end);
  if (!isToken(tokens[0], 'copy')) {
    const query = sql.subarray(0, tokens.at(-1)?.end);
    return tokens.some(token => isToken(token, 'offset')) ? [SUBQUERY_PREFIX, query, SUBQUERY_SUFFIX] : [query];
  }
  if (isToken(tokens[1], '('))
    return [SUBQUERY_PREFIX, sliceTokens(2, findClosingParen(tokens, 1) - 1), SUBQUERY_SUFFIX];
  const end = tokens.findIndex(token => isToken(token, 'to') || isToken(token, '('));
  return [TABLE_QUERY_PREFIX, sliceTokens(isToken(tokens[1], 'binary') ? 2 : 1, end - 1)];
}

const isToken = (token: SqlTokenWithSpan | undefined, text: string): boolean =>
  (token?.kind === 'word' || token?.kind === 'punctuation') && token.text === text;

/** Returns the index of the parenthesis that closes the one at `openParenIndex`. */
function findClosingParen(tokens: readonly SqlTokenWithSpan[], openParenIndex: number): number {
  let depth = 0;
  for (let at = openParenIndex; at < tokens.length; at++) {
    if (isToken(tokens[at], '(')) depth++;
    else if (isToken(tokens[at], ')') && --depth === 0) return at;
  }
  return tokens.length;
}

const SUBQUERY_PREFIX = toUtf8('SELECT * FROM (');
const SUBQUERY_SUFFIX = toUtf8(') AS shown');
const TABLE_QUERY_PREFIX = toUtf8('SELECT FROM ONLY ');
