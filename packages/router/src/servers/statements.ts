import type { CachedStatement, SqlClassifier } from '@understudy/core/sql';
import { frontend } from '@understudy/wire';
import { type Description, isSame } from './description.ts';

/** Prefix of the names on servers. A client that uses it itself is answered as for any unknown name. */
export const SERVER_NAME_PREFIX = 'understudy_';
/** Texts that are kept, and the longest of them: longer ones are rarely sent twice. */
const MAX_TEXTS = 10_000;
const MAX_TEXT_BYTES = 16 * 1024;
/** Bytes of all of them. */
const MAX_KEPT_BYTES = 16 * 1024 * 1024;
/** A text without a name is prepared on the servers once it has come so often. */
const REPEATED = 2;
/** Statements of one text that are kept to be shared: settings, tenants and past definitions make them differ. */
const MAX_STATEMENTS = 8;
/** Ways of reading one text that are kept: by user, search path and role. */
const MAX_READINGS = 64;
/**
 * So long after a server has parsed a text, what it has made of it is taken to be what it would make of it again. Definitions that this router sees change
 * are told at once ({@link Texts.definitionChanged}); this is for those that change past it.
 */
export const READ_FOR_MS = 100;

/**
 * A text as a server has parsed it. Clients that have been told the same share it, and with it the name that it has on servers. It may be prepared anew on any server,
 * and has the same parameters there, or none.
 */
export class ServerStatement {
  /** Unique in the process. */
  readonly id: number;
  readonly serverName: string;
  readonly text: KnownText;
  /** Settings under which the text is read; statements of another scope are others. */
  readonly scope: string;
  /** Null: no server has parsed it yet. */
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

  /** Parse under the server's name, with the types that the parameters had when the text was first read. */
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

/** What a server has made of a text, and when. */
interface Reading {
  readonly statement: ServerStatement;
  readonly definitions: number;
  readonly atMs: number;
}

/** A text that was sent to be prepared, with what is known of it. */
export interface KnownText {
  /** What stands in a Parse message behind the name: the text, then the types that the client gave. */
  readonly tail: Buffer;
  /** Length of the text in `tail`, its zero byte included. */
  readonly textBytes: number;
  readonly hash: number;
  sql: CachedStatement;
  /** Generation of the classifier that `sql` comes from. */
  generation: number;
  /** It has a constant that is the time at which it is read: `'today'::date`. */
  readonly tellsTime: boolean;
  /** FETCH or EXECUTE: it keeps the columns of the cursor or statement that had the name when it was read. */
  readonly borrowsColumns: boolean;
  /** How often it came. */
  uses: number;
  /** Of which {@link Texts.redefined} its statements and readings are. */
  era: number;
  readonly statements: ServerStatement[];
  /** The last reading for each scope that connections read texts in. */
  readonly readings: Map<string, Reading>;
}

/** Parse messages of clients: sent to a server, or answered without it. */
export interface PreparedCounts {
  sent: number;
  reused: number;
}

/** Texts by content, for one database. Bounded; the oldest go first. */
export class Texts {
  readonly #classifier: SqlClassifier;
  readonly #nextId: () => number;
  readonly #sharesNothing: () => boolean;
  /** Shared by the texts of all databases. */
  readonly counts: PreparedCounts;
  #young = new Map<number, KnownText>();
  #old = new Map<number, KnownText>();
  #youngBytes = 0;
  /** Counts changes of the database's definition. */
  #definitions = 0;
  #era = 0;

  /** `sharesNothing`: plans may hold what was true when they were made (see DatabaseEvidence), or differ in what no description tells. */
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

  /** The text of a Parse message: `chunk[nameEnd + 1, end)`, of which the SQL ends at `textEnd`. */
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

  /** The same where only the server can read the text: it is shared with nobody. */
  unreadable(chunk: Buffer, start: number, textEnd: number, end: number): KnownText {
    return this.#make(chunk, start, textEnd, end, 0, this.#classifier.unreadable(chunk, start, textEnd));
  }

  /** The definition of the database has changed, or may have: no text is taken to be read as it was. */
  definitionChanged(): void {
    this.#definitions += 1;
  }

  /**
   * It surely has changed: what servers have prepared is shared with no Parse to come. PostgreSQL parses a statement again when something changes that it uses, but not when one of its names
   * has come to mean something else: a table earlier in the search path, a better overload, a label of an enum that is given anew.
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

  /** Changes with each {@link definitionChanged}: what was sent to be read before it says nothing of what comes after. */
  get definitions(): number {
    return this.#definitions;
  }

  /** Whether a server that has the text prepared would answer as if it had read it just now. */
  mayKeep({ tellsTime, borrowsColumns }: KnownText): boolean {
    return !tellsTime && !borrowsColumns && !this.#sharesNothing();
  }

  /** What a server would make of the text now, where that is as good as known. */
  asReadNow(text: KnownText, readScope: string, nowMs: number): ServerStatement | null {
    const reading = text.readings.get(readScope);
    return reading !== undefined && reading.definitions === this.#definitions && nowMs - reading.atMs < READ_FOR_MS
      ? reading.statement
      : null;
  }

  /** The statement that a text is likely to be once it is read. */
  likely(text: KnownText, scope: string, readScope: string): ServerStatement {
    this.#forgetEarlierEra(text);
    const last = text.readings.get(readScope)?.statement;
    if (last !== undefined && last.scope === scope) return last;
    return text.statements.find(s => s.scope === scope) ?? this.#share(this.statementAlone(text, scope));
  }

  /** A server has parsed the text in this way. `sent`: as it was when it was sent there; null: this reading says nothing to others. */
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

  /** A statement that nobody shares. */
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

  /** Two generations: what was not used in the last one goes. */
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

/** True for a text without a name that comes again and again and gains from being prepared: one query or change of data. */
export function isWorthPreparing(text: KnownText): boolean {
  if (text.uses < REPEATED) return false;
  const { statements } = text.sql.unit;
  const only = statements.length === 1 ? statements[0] : undefined;
  if (only === undefined) return false;
  if (only.kind === 'read') return only.reason.code !== 'explain-read';
  return only.kind === 'write' && DATA_CHANGES.has(only.reason.code);
}

const DATA_CHANGES: ReadonlySet<string> = new Set(['insert', 'update', 'delete', 'merge', 'writing-cte', 'row-lock']);

/** Wherever it is not called: it may stand in a range, an array or a row, in any kind of quotes. */
const TIME_WORD = /(?<![a-z_])(?:now|today|tomorrow|yesterday)(?![a-z_]|\s*\()/i;

/** FNV-1a. */
function hashOf(bytes: Buffer, start: number, end: number): number {
  let hash = 0x811c9dc5;
  for (let i = start; i < end; i++) hash = Math.imul(hash ^ (bytes[i] as number), 0x01000193);
  return hash;
}

function sameBytes(a: Buffer, b: Buffer, start: number, end: number): boolean {
  return a.length === end - start && b.compare(a, 0, a.length, start, end) === 0;
}
