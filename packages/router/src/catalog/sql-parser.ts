// Loads PostgreSQL's own SQL parser (libpg-query, compiled to WebAssembly), and replaces it when it fails.

import { createRequire } from 'node:module';
import type { ParseTree, SqlParser } from '@understudy/sql';
import { LRUCache } from 'lru-cache';

/** One instance of the parser library. The function behaves like {@link SqlParser.parse}. */
type ParserInstance = SqlParser['parse'];

/** A text on which this many instances have failed is not parsed again. */
const MAX_FAILURES_PER_TEXT = 2;
/** Maximum number of texts whose failures are counted. The oldest is evicted first. */
const MAX_FAILED_TEXTS = 100;
/** Minimum time between two warnings, because a client can cause failures at any rate. */
const WARNING_INTERVAL_MS = 10_000;
const RELOAD_RETRY_MS = 1_000;

/**
 * Loads a parser that replaces its instance of the library after every failure other than a syntax error. An exception
 * that unwinds WebAssembly code skips the cleanup of the C code, so the instance cannot be trusted afterwards.
 */
export async function loadSqlParser(
  warn: (message: string) => void = () => undefined,
  loadInstance: () => Promise<ParserInstance> = loadParserInstance,
): Promise<SqlParser> {
  return new ReplaceableParser(await loadInstance(), loadInstance, warn);
}

class ReplaceableParser implements SqlParser {
  replacement: Promise<void> | null = null;
  #instance: ParserInstance | null;
  readonly #loadInstance: () => Promise<ParserInstance>;
  readonly #warn: (message: string) => void;
  readonly #failuresByText = new LRUCache<string, number>({ max: MAX_FAILED_TEXTS });
  #failureCount = 0;
  #warnedAtMs = Number.NEGATIVE_INFINITY;

  constructor(instance: ParserInstance, loadInstance: () => Promise<ParserInstance>, warn: (message: string) => void) {
    this.#instance = instance;
    this.#loadInstance = loadInstance;
    this.#warn = warn;
  }

  parse(sql: string): ParseTree | null {
    if (this.#instance === null) throw new Error('the SQL parser is being replaced');
    const failures = this.#failuresByText.get(sql) ?? 0;
    if (failures >= MAX_FAILURES_PER_TEXT) throw new Error('the SQL parser fails on this text');
    try {
      return this.#instance(sql);
    } catch (error) {
      this.#failuresByText.set(sql, failures + 1);
      this.#report(error);
      this.#instance = null;
      this.replacement = this.#replace();
      throw error;
    }
  }

  /** Makes one attempt to load an instance. Later attempts run in the background, and no statement waits for them. */
  async #replace(): Promise<void> {
    try {
      this.#instance = await this.#loadInstance();
    } catch (error) {
      this.#report(error);
      setTimeout(() => void this.#replace(), RELOAD_RETRY_MS).unref();
    }
    this.replacement = null;
  }

  #report(error: unknown): void {
    this.#failureCount += 1;
    if (performance.now() - this.#warnedAtMs < WARNING_INTERVAL_MS) return;
    this.#warnedAtMs = performance.now();
    const reason = (error as Partial<Error> | null)?.message ?? String(error);
    this.#warn(
      `The SQL parser failed (${reason}) and is loaded again. A statement that it could not parse runs on the primary. Failures so far: ${this.#failureCount}.`,
    );
  }
}

/** Loads an instance with memory of its own. The library creates one each time that its module is evaluated. */
async function loadParserInstance(): Promise<ParserInstance> {
  const load = createRequire(import.meta.url);
  const path = load.resolve('libpg-query');
  delete load.cache[path];
  const library = load('libpg-query') as typeof import('libpg-query');
  delete load.cache[path];
  await library.loadModule();
  return sql => {
    const { exitCode } = process;
    try {
      return library.parseSync(sql) as unknown as ParseTree;
    } catch (error) {
      // Emscripten's runtime sets the exit code of the process when the C code calls exit().
      process.exitCode = exitCode;
      // The scanner and the grammar report invalid text. Other source files report conditions such as a lack of memory.
      if (library.hasSqlDetails(error) && SYNTAX_SOURCE_FILE.test(error.sqlDetails?.fileName ?? '')) return null;
      throw error;
    }
  };
}

const SYNTAX_SOURCE_FILE = /(?:scan\.l|gram\.y|parser\.c|mbutils\.c)$/;
