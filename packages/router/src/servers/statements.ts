// Caches the query texts of Parse messages for one database, with their classification and the statements that backends made of them. This lets clients share prepared statements, and lets the router complete a repeated Parse without a round trip.

import type { CachedStatement, SqlClassifier } from '@understudy/core/sql';
import { frontend } from '@understudy/wire';
import { type Description, isSame } from './description.ts';

/** Prefix of the router's statement names on backends. A client that uses such a name gets the usual error for an unknown statement. */
export const SERVER_NAME_PREFIX = 'understudy_';
/** Limits of the cache: the number of texts, and the size of one. Longer texts are rarely sent twice. */
const MAX_TEXTS = 10_000;
const MAX_TEXT_BYTES = 16 * 1024;
/** Limit of the total size of all cached texts. */
const MAX_KEPT_BYTES = 16 * 1024 * 1024;
/** An unnamed statement is prepared on backends once its text has been seen this many times. */
const REPEATED = 2;
/** Maximum number of shared statements per text. Different settings, tenants and schema versions produce different statements. */
const MAX_STATEMENTS = 8;
/** Maximum number of parse results per text. There is one for each combination of user, search path and role. */
const MAX_READINGS = 64;
/** How long the result of parsing a text is assumed to stay valid. Schema changes that pass through this router invalidate it immediately ({@link QueryTextCache.invalidateParseResults}); this limit covers changes made elsewhere. */
export const READ_FOR_MS = 100;

/** A text as parsed by a backend. Clients that received the same description share the instance and its backend name. It can be prepared again on any backend, where it either gets the same parameter types or fails. */
export class ServerStatement {
  /** Unique within the process. */
  readonly id: number;
  readonly serverName: string;
  readonly text: KnownText;
  /** A key for the settings under which the text is parsed. Statements are shared only within one scope. */
  readonly scope: string;
  /** Null if no backend has parsed it yet. */
  description: Description | null;
  #parse: Buffer | null = null;
  #describe: Buffer | null = null;
  #close: Buffer | null = null;

  constructor(id: number, text: KnownText, scope: string, description: Description | null) {
    this.id = id;
    this.serverName = `${SERVER_NAME_PREFIX}${id}`;
    this.text = text;
    this.scope = scope;
    this.description = description;
  }

  /** The Parse message with the backend name, and the parameter types from the first time that the text was parsed. */
  get parse(): Buffer {
    if (this.description === null) return frontend.parseWithTail(this.serverName, this.text.tail);
    const { tail, textBytes } = this.text;
    this.#parse ??= frontend.parseWithTail(this.serverName, Buffer.concat([tail.subarray(0, textBytes), this.description.parameters]));
    return this.#parse;
  }

  get describe(): Buffer {
    this.#describe ??= frontend.describe({ kind: 'statement', name: this.serverName });
    return this.#describe;
  }

  get close(): Buffer {
    this.#close ??= frontend.close({ kind: 'statement', name: this.serverName });
    return this.#close;
  }
}

/** The result of parsing a text on a backend, and when it was obtained. */
interface Reading {
  readonly statement: ServerStatement;
  readonly definitions: number;
  readonly atMs: number;
}

/** The text of a Parse message, with its classification and the statements made from it. */
export interface KnownText {
  /** The part of the Parse message after the name: the text, then the parameter types that the client specified. */
  readonly tail: Buffer;
  /** Length of the text in `tail`, including its terminating zero byte. */
  readonly textBytes: number;
  readonly hash: number;
  sql: CachedStatement;
  /** The classifier generation that produced `sql`. */
  generation: number;
  /** True if the text has a constant that depends on the time of parsing, such as `'today'::date`. */
  readonly tellsTime: boolean;
  /** True for FETCH and EXECUTE, which keep the columns of the cursor or statement that had the name at parse time. */
  readonly borrowsColumns: boolean;
  /** Number of times that the text was received. */
  uses: number;
  /** The epoch to which `statements` and `parseResults` belong. See {@link QueryTextCache.invalidateStatements}. */
  era: number;
  readonly statements: ServerStatement[];
  /** The latest parse result for each resolution scope. */
  readonly readings: Map<string, Reading>;
}

/** Counts of clients' Parse messages that were `sent` to a backend, or completed from the cache (`reused`). */
export interface PreparedCounts {
  sent: number;
  reused: number;
}

/** A bounded cache of one database's query texts, keyed by content. The least recently used are evicted first. */
export class Texts {
  readonly #classifier: SqlClassifier;
  readonly #nextId: () => number;
  readonly #sharesNothing: () => boolean;
  /** Shared by the caches of all databases. */
  readonly counts: PreparedCounts;
  #young = new Map<number, KnownText>();
  #old = new Map<number, KnownText>();
  #youngBytes = 0;
  /** Incremented whenever the database's schema may have changed. */
  #definitions = 0;
  #era = 0;

  /** @param isSharingDisabled Returns true if prepared statements must not be reused, because plans may hold values from the time of planning (see `CatalogSnapshot`) or differ in ways that a description does not show. */
  constructor(
    classifier: SqlClassifier,
    nextId: () => number,
    counts: PreparedCounts = { sent: 0, reused: 0 },
    sharesNothing: () => boolean = () => false,
  ) {
    this.#classifier = classifier;
    this.#sharesNothing = sharesNothing;
    this.#nextId = nextId;
    this.counts = counts;
  }

  /** Returns the entry for the part of a Parse message after the name, `chunk[start, end)`, whose SQL ends at `textEnd`. Creates the entry if necessary. */
  find(chunk: Buffer, start: number, textEnd: number, end: number): KnownText {
    if (end - start > MAX_TEXT_BYTES) return this.#make(chunk, start, textEnd, end, 0);
    const hash = hashOf(chunk, start, end);
    let known = this.#young.get(hash);
    if (known === undefined) {
      known = this.#old.get(hash);
      if (known !== undefined) this.#keep(known);
    }
    if (known === undefined || !sameBytes(known.tail, chunk, start, end)) {
      known = this.#make(chunk, start, textEnd, end, hash);
      this.#keep(known);
    } else if (known.generation !== this.#classifier.generation) {
      known.sql = this.#classifier.classifyBytes(chunk, start, textEnd);
      known.generation = this.#classifier.generation;
    }
    known.uses += 1;
    return known;
  }

  /** Like {@link find}, for a text that only the server can decode. The entry is neither cached nor shared. */
  unreadable(chunk: Buffer, start: number, textEnd: number, end: number): KnownText {
    return this.#make(chunk, start, textEnd, end, 0, this.#classifier.unreadable(chunk, start, textEnd));
  }

  /** Call this when the schema may have changed. Earlier parse results are no longer assumed to be valid. */
  definitionChanged(): void {
    this.#definitions += 1;
  }

  /**
   * Call this when the schema has definitely changed. Statements already prepared on backends are no longer shared with later Parse messages.
   *
   * PostgreSQL reparses a statement when an object that it uses changes, but not when one of its names comes to mean something else: a table earlier in the search path, a better overload, or a reassigned enum label.
   */
  redefined(): void {
    this.definitionChanged();
    this.#era += 1;
  }

  #forgetEarlierEra(text: KnownText): void {
    if (text.era === this.#era) return;
    text.era = this.#era;
    text.statements.length = 0;
    text.readings.clear();
  }

  /** Incremented by each {@link invalidateParseResults}. The result of a Parse that was sent under an older version is outdated. */
  get definitions(): number {
    return this.#definitions;
  }

  /** True if an existing prepared statement for the text behaves the same as a newly parsed one. */
  mayKeep({ tellsTime, borrowsColumns }: KnownText): boolean {
    return !tellsTime && !borrowsColumns && !this.#sharesNothing();
  }

  /** Returns the statement that a backend recently made of the text, if that result is still valid. Otherwise returns null. */
  asReadNow(text: KnownText, readScope: string, nowMs: number): ServerStatement | null {
    const reading = text.readings.get(readScope);
    return reading !== undefined && reading.definitions === this.#definitions && nowMs - reading.atMs < READ_FOR_MS
      ? reading.statement
      : null;
  }

  /** Returns the statement that parsing the text will most likely produce. */
  likely(text: KnownText, scope: string, readScope: string): ServerStatement {
    this.#forgetEarlierEra(text);
    const last = text.readings.get(readScope)?.statement;
    if (last !== undefined && last.scope === scope) return last;
    return text.statements.find(s => s.scope === scope) ?? this.#share(this.statementAlone(text, scope));
  }

  /** Records that a backend parsed the text with this description, and returns the matching statement. `sent` is the state at the time that the Parse was sent, or null if the result must not be shared. */
  read(
    text: KnownText,
    description: Description,
    scope: string,
    sent: { readonly readScope: string; readonly definitions: number; readonly atMs: number } | null,
  ): ServerStatement {
    if (sent === null) return this.statementAlone(text, scope, description);
    this.#forgetEarlierEra(text);
    const statement = this.#shared(text, scope, description);
    if (text.readings.size >= MAX_READINGS && !text.readings.has(sent.readScope)) text.readings.clear();
    text.readings.set(sent.readScope, { statement, definitions: sent.definitions, atMs: sent.atMs });
    return statement;
  }

  #shared(text: KnownText, scope: string, description: Description): ServerStatement {
    let unread: ServerStatement | null = null;
    for (const statement of text.statements) {
      if (statement.scope !== scope) continue;
      if (statement.description === null) unread = statement;
      else if (isSame(statement.description, description)) return statement;
    }
    if (unread === null) return this.#share(this.statementAlone(text, scope, description));
    unread.description = description;
    return unread;
  }

  #share(statement: ServerStatement): ServerStatement {
    const { statements } = statement.text;
    if (statements.length >= MAX_STATEMENTS) statements.shift();
    statements.push(statement);
    return statement;
  }

  /** Creates a statement that is not shared with other clients. */
  statementAlone(text: KnownText, scope: string, description: Description | null = null): ServerStatement {
    return new ServerStatement(this.#nextId(), text, scope, description);
  }

  #make(
    chunk: Buffer,
    start: number,
    textEnd: number,
    end: number,
    hash: number,
    sql: CachedStatement = this.#classifier.classifyBytes(chunk, start, textEnd),
  ): KnownText {
    const tail = Buffer.from(chunk.subarray(start, end));
    const { generation } = this.#classifier;
    const tellsTime = TIME_WORD.test(tail.toString('latin1', 0, textEnd - start));
    return {
      tail,
      textBytes: textEnd + 1 - start,
      hash,
      sql,
      generation,
      tellsTime,
      borrowsColumns: sql.unit.effects.some(({ kind }) => kind === 'fetch-cursor' || kind === 'execute'),
      uses: 0,
      era: this.#era,
      statements: [],
      readings: new Map(),
    };
  }

  /** The cache has two generations. When the young one is full, texts that were not used during it are evicted. */
  #keep(text: KnownText): void {
    if (this.#young.size >= MAX_TEXTS / 2 || this.#youngBytes >= MAX_KEPT_BYTES / 2) {
      this.#old = this.#young;
      this.#young = new Map();
      this.#youngBytes = 0;
    }
    this.#young.set(text.hash, text);
    this.#youngBytes += text.tail.length;
  }
}

/** True if an unnamed statement is worth preparing: its text recurs, and it is a single query or DML statement. */
export function isWorthPreparing(text: KnownText): boolean {
  if (text.uses < REPEATED) return false;
  const { statements } = text.sql.unit;
  const only = statements.length === 1 ? statements[0] : undefined;
  if (only === undefined) return false;
  if (only.kind === 'read') return only.reason.code !== 'explain-read';
  return only.kind === 'write' && DATA_CHANGES.has(only.reason.code);
}

const DATA_CHANGES: ReadonlySet<string> = new Set(['insert', 'update', 'delete', 'merge', 'writing-cte', 'row-lock']);

/** Matches now, today, tomorrow and yesterday anywhere except as a function call. They can appear inside a range, array or row literal, with any kind of quoting. */
const TIME_WORD = /(?<![a-z_])(?:now|today|tomorrow|yesterday)(?![a-z_]|\s*\()/i;

function hashOf(bytes: Buffer, start: number, end: number): number {
  let hash = 0x811c9dc5;
  for (let i = start; i < end; i++) hash = Math.imul(hash ^ (bytes[i] as number), 0x01000193);
  return hash;
}

function sameBytes(a: Buffer, b: Buffer, start: number, end: number): boolean {
  return a.length === end - start && b.compare(a, 0, a.length, start, end) === 0;
}
