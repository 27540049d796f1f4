// Loads PostgreSQL's own SQL parser (libpg-query, compiled to WebAssembly), and reports its failures. The library
// itself replaces its instance after an exception that has skipped the cleanup of the C code.

import { createRequire } from 'node:module';
import type { ParseTree, SqlParser } from '@understudy/sql';
import { LRUCache } from 'lru-cache';

/** A text on which the parser has failed this often is not parsed again, because each failure costs a new instance. */
const MAX_FAILURES_PER_TEXT = 2;
/** Maximum number of texts whose failures are counted. The oldest is evicted first. */
const MAX_FAILED_TEXTS = 100;
/** Minimum time between two warnings, because a client can cause failures at any rate. */
const WARNING_INTERVAL_MS = 10_000;
/** The scanner and the grammar report invalid text. Other source files report conditions such as a lack of memory. */
const SYNTAX_SOURCE_FILE = /(?:scan\.l|gram\.y|parser\.c|mbutils\.c)$/;

/** Loads the parser. It calls `warn` after a failure other than a syntax error. */
export async function loadSqlParser(warn: (message: string) => void = () => undefined): Promise<SqlParser> {
  // An import would compile the WebAssembly in every process that includes this module.
  const library = createRequire(import.meta.url)('libpg-query') as typeof import('libpg-query');
  await library.loadModule();
  const failuresByText = new LRUCache<string, number>({ max: MAX_FAILED_TEXTS });
  let failureCount = 0;
  let warnedAtMs = Number.NEGATIVE_INFINITY;

  function report({ message }: Error): void {
    failureCount += 1;
    if (performance.now() - warnedAtMs < WARNING_INTERVAL_MS) return;
    warnedAtMs = performance.now();
    warn(
      `The SQL parser failed (${message}). A statement that it could not parse runs on the primary. Failures so far: ${failureCount}.`,
    );
  }

  function parse(sql: string): ParseTree | null {
    const failures = failuresByText.get(sql) ?? 0;
    if (failures >= MAX_FAILURES_PER_TEXT) throw new Error('the SQL parser fails on this text');
    try {
      return library.parseSync(sql) as unknown as ParseTree;
    } catch (error) {
      if (library.hasSqlDetails(error) && SYNTAX_SOURCE_FILE.test(error.sqlDetails?.fileName ?? '')) return null;
      failuresByText.set(sql, failures + 1);
      report(error as Error);
      throw error;
    }
  }

  return { parse };
}
