// Parses a fingerprint one statement at a time, if the parser cannot take it as a whole.

import { MAX_FINGERPRINT_BYTES } from '../fingerprint/buffer.ts';
import { quotePrimaryKeywordInSetRoute } from '../statement/router-commands.ts';
import type { ParseNode, SqlParser } from '../syntax/parser.ts';
import { splitStatements } from '../syntax/statement-ends.ts';
import { forEachToken } from '../syntax/tokenizer.ts';
import { decodeUtf8 } from '../syntax/utf8.ts';
import { type ScannedQuery, SUMMARY_PREFIX, scanQuery } from './scanned-query.ts';

export type UnparsedReason = 'too-long' | 'unparsable';

interface TreeStatement {
  readonly stmt?: ParseNode;
  /** Set for a query that was not parsed. `stmt` is then empty. */
  readonly scanned?: ScannedQuery & { readonly code: UnparsedReason };
}

/** A `ParseTree` in which some statements may be known only by their names. */
export interface PartialTree {
  readonly stmts?: readonly TreeStatement[];
}

/** The parser's time and memory depend on the number of tokens, so it can take DDL with a long function body. */
const MAX_PARSED_TOKENS = 32_768;

/**
 * Returns the statements, or the reason why one of them can be neither parsed nor scanned. Pauses after about
 * `stepBytes`. Throws as the parser does.
 */
export function* parseStatements(
  parser: SqlParser,
  fingerprint: Uint8Array,
  stepBytes: number,
): Generator<void, PartialTree | UnparsedReason> {
  const stmts: TreeStatement[] = [];
  for (const spans of splitStatements(fingerprint, stepBytes)) {
    for (const { start, end } of spans) {
      const statement = yield* parseStatement(parser, fingerprint.subarray(start, end), stepBytes);
      if (typeof statement === 'string') return statement;
      stmts.push(statement);
    }
    yield;
  }
  // The fingerprint ends like this after an unterminated comment, which belongs to no statement.
  const tail = fingerprint.subarray(-2);
  return decodeUtf8(tail, 0, tail.length) === '/*' ? 'unparsable' : { stmts };
}

function* parseStatement(
  parser: SqlParser,
  sql: Uint8Array,
  stepBytes: number,
): Generator<void, TreeStatement | UnparsedReason> {
  const isSummary = decodeUtf8(sql, 0, Math.min(sql.length, SUMMARY_PREFIX.length)) === SUMMARY_PREFIX;
  if (isSummary || sql.length > MAX_FINGERPRINT_BYTES) {
    const scanned = yield* scanQuery(sql, stepBytes);
    if (scanned !== null) return { stmt: {}, scanned: { ...scanned, code: 'too-long' } };
    let tokenCount = 0;
    forEachToken(sql, sql.length, () => tokenCount++);
    if (isSummary || tokenCount > MAX_PARSED_TOKENS) return 'too-long';
  }
  const stmts = parser.parse(quotePrimaryKeywordInSetRoute(decodeUtf8(sql, 0, sql.length)))?.stmts;
  if (stmts?.length === 1) return stmts[0]!;
  const scanned = yield* scanQuery(sql, stepBytes);
  return scanned === null ? 'unparsable' : { stmt: {}, scanned: { ...scanned, code: 'unparsable' } };
}

/** Runs a generator without its pauses, and returns its result. */
export function runToEnd<T>(steps: Generator<void, T>): T {
  for (;;) {
    const step = steps.next();
    if (step.done) return step.value;
  }
}
