// Finds the boundaries between the statements of a multi-statement query.

import { BYTE_CLASS_IDENTIFIER } from './byte-classes.ts';
import { forEachToken, readToken } from './tokenizer.ts';

/**
 * Returns the byte offset just after the last token of each statement in a valid query. Empty statements are skipped,
 * as in the parser.
 */
export function findStatementEnds(sql: Uint8Array): readonly number[] {
  return [...splitStatements(sql, Infinity)].flat().map(({ end }) => end);
}

/** The byte offsets of a statement's tokens, and its first token in lower case if that is a short word. */
export interface StatementSpan {
  readonly keyword: string;
  readonly start: number;
  end: number;
}

/** Yields, for each `stepBytes` of the text, the statements that end there. A step never ends inside a token. */
export function* splitStatements(sql: Uint8Array, stepBytes: number): Generator<StatementSpan[]> {
  const spans: StatementSpan[] = [];
  let span: StatementSpan | null = null;
  // Semicolons also occur inside a statement: between the parenthesized actions of CREATE RULE, and within BEGIN ATOMIC
  // … END. Only a semicolon at depth 0 ends a statement.
  let depth = 0;
  let previous = '';
  const onToken = (byteClass: number, from: number, to: number): void => {
    // Decoding takes longer than scanning, and only the first word and those of a CREATE matter.
    const isShortWord = byteClass === BYTE_CLASS_IDENTIFIER && to - from <= 'discard'.length;
    const token = isShortWord && (span === null || span.keyword === 'create') ? readToken(sql, from, to) : null;
    const text = token?.kind === 'word' ? token.text : String.fromCharCode(sql[from]!);
    if (text === '(' || (text === 'atomic' && previous === 'begin')) depth += 1;
    if (text === ')' || (text === 'end' && depth > 0 && (previous === ';' || previous === 'atomic'))) depth -= 1;
    previous = text;
    if (text !== ';' || depth > 0) {
      span ??= { keyword: text, start: from, end: to };
      span.end = to;
    } else if (span !== null) {
      spans.push(span);
      span = null;
    }
  };
  for (let at = 0; at < sql.length;) {
    at = forEachToken(sql, sql.length, onToken, at, Math.min(at + stepBytes, sql.length));
    yield spans.splice(0);
  }
  if (span !== null) yield [span];
}
