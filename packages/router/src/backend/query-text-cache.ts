// Caches the query texts of Parse messages for one role. Each entry holds the text's classification and the
// prepared statements that backends created from it. This lets clients share prepared statements.

import {
  type AnalyzedText,
  estimateEntryBytes,
  hashKey,
  SegmentedCache,
  type SqlClassifier,
  type StatementCacheEntry,
  TextTrait,
} from '@understudy/sql';
import { FRAME_HEADER_BYTES, FrontendMessageType, frontend } from '@understudy/wire';
import { EMPTY_LIST } from './deque.ts';
import {
  isSameStatementDescription,
  listUserDefinedTypes,
  type StatementDescription,
} from './statement-description.ts';

/**
 * Prefix of the statement names that the router uses on backends. If a client refers to such a name, it gets the usual
 * error for an unknown statement instead of access to the router's statement.
 */
export const STATEMENT_NAME_PREFIX = 'understudy_';
/** Texts over this size are rarely sent twice. */
const MAX_TEXT_BYTES = 16 * 1024;
/**
 * Once the text of a client's unnamed statement has been seen this many times, the router may prepare it on backends as
 * a named statement.
 */
const MIN_USES_TO_PREPARE = 2;
/**
 * Maximum number of shared statements per text. Different settings, tenants and schema versions produce different
 * statements.
 */
const MAX_STATEMENTS_PER_TEXT = 8;
/** Maximum number of parse results per text. There is one for each combination of user, search path and role. */
const MAX_PARSE_RESULTS_PER_TEXT = 64;

/**
 * A prepared statement as it exists on backends, under a name chosen by the router. All clients that received the same
 * description (parameter types and result columns) for a text share one instance. Preparing the statement on another
 * backend either yields the same parameter types or fails.
 */
export class BackendPreparedStatement {
  /** Unique within the process. */
  readonly id: number;
  readonly backendStatementName: string;
  readonly text: CachedQueryText;
  /** A key for the settings that affect parsing. A statement is shared only between sessions with the same key. */
  readonly parserSettingsKey: string;
  /** The parameter types and result columns, or null if no backend has parsed the statement yet. */
  description: StatementDescription | null;

  constructor(id: number, text: CachedQueryText, parserSettingsKey: string, description: StatementDescription | null) {
    this.id = id;
    this.backendStatementName = `${STATEMENT_NAME_PREFIX}${id}`;
    this.text = text;
    this.parserSettingsKey = parserSettingsKey;
    this.description = description;
  }

  /**
   * The Parse message that prepares this statement under its backend name. Once the statement has a description, the
   * message specifies the parameter types that the server chose. Until then, it specifies the client's types.
   */
  get parseMessage(): Buffer {
    if (this.description === null)
      return frontend.encodeParseWithName(this.backendStatementName, this.text.textAndParameterTypes);
    const { textAndParameterTypes, textBytes } = this.text;
    return frontend.encodeParseWithName(
      this.backendStatementName,
      Buffer.concat([textAndParameterTypes.subarray(0, textBytes), this.description.parameterTypes]),
    );
  }

  get describeMessage(): Buffer {
    return frontend.encodeDescribe({ kind: 'statement', name: this.backendStatementName });
  }

  get closeMessage(): Buffer {
    return encodeCloseOfStatement(this.id);
  }
}

/** Returns the Close message for the `BackendPreparedStatement` with this ID. */
export const encodeCloseOfStatement = (id: number): Buffer =>
  frontend.encodeClose({ kind: 'statement', name: `${STATEMENT_NAME_PREFIX}${id}` });

/** The text of a Parse message, with its classification and the prepared statements created from it. */
export interface CachedQueryText {
  /** The part of the Parse message after the name: the text, then the parameter types that the client specified. */
  readonly textAndParameterTypes: Buffer;
  /** The Parse message that makes the text the unnamed statement. */
  readonly unnamedParse: Buffer;
  /** The OIDs of the user-defined types among the parameter types. */
  readonly userDefinedTypes: readonly number[];
  /** Length of the text in `textAndParameterTypes`, including its terminating zero byte. */
  readonly textBytes: number;
  readonly hash: number;
  readonly classification: StatementCacheEntry;
  /** A mask of `TextTrait`s. */
  readonly traits: number;
  /**
   * True for FETCH and EXECUTE. Their result columns come from the named cursor or prepared statement, and are fixed at
   * parse time. The name may later refer to another cursor or statement, so a statement prepared from such a text
   * cannot be reused.
   */
  readonly usesCursorOrStatementColumns: boolean;
  /** Number of times that the text was received. */
  useCount: number;
  /**
   * The value of `SchemaVersion.changeCount` when `statements` and `parseResults` were filled. Both are discarded
   * when {@link invalidateStatements} has advanced the counter.
   */
  epoch: number;
  statements: readonly BackendPreparedStatement[];
  /**
   * The latest parse result for each name resolution key (the user, search path, role and parser settings of a
   * connection). Null while there is only one statement to choose from.
   */
  parseResults: Map<string, BackendPreparedStatement> | null;
}

type TextBytes = Pick<CachedQueryText, 'textAndParameterTypes' | 'textBytes' | 'unnamedParse' | 'userDefinedTypes'>;

/** Returns the fields that follow from the part of a Parse message after the name. */
export function copyText(bytes: Buffer, textBytes: number): TextBytes {
  // A part of Node.js's shared buffer would keep all of that buffer in memory.
  const unnamedParse = Buffer.allocUnsafeSlow(FRAME_HEADER_BYTES + 1 + bytes.length);
  unnamedParse[0] = FrontendMessageType.parse;
  unnamedParse.writeInt32BE(unnamedParse.length - 1, 1);
  unnamedParse[FRAME_HEADER_BYTES] = 0;
  unnamedParse.set(bytes, FRAME_HEADER_BYTES + 1);
  const textAndParameterTypes = unnamedParse.subarray(-bytes.length);
  return { textAndParameterTypes, textBytes, unnamedParse, userDefinedTypes: listUserDefinedTypes(bytes, textBytes) };
}

/** Counts of clients' Parse messages that were `sent` to a backend, or completed from the cache (`reused`). */
export interface ParseCacheCounts {
  sent: number;
  reused: number;
}

/** A counter that the caches of all roles in one database share. */
export interface SchemaVersion {
  /** Incremented only when the schema has definitely changed. */
  changeCount: number;
}

/**
 * Call this when the schema has definitely changed. Statements already prepared on backends are no longer reused for
 * later Parse messages.
 *
 * PostgreSQL reparses a prepared statement when an object that the statement uses changes. It does not reparse when a
 * name in the statement comes to refer to something else, such as a new table earlier in the search path, a better
 * overload, or a reassigned enum label.
 */
export function invalidateStatements(schemaVersion: SchemaVersion): void {
  schemaVersion.changeCount += 1;
}

/** Estimates the memory that a text keeps in use, in bytes. A description may also keep a key for its columns. */
function estimateTextBytes({ unnamedParse, classification, statements, parseResults }: CachedQueryText): number {
  let bytes = 500 + unnamedParse.length + estimateEntryBytes(classification) + 50 * (parseResults?.size ?? 0);
  for (const { description } of parseResults === null ? statements : new Set([...statements, ...parseResults.values()]))
    bytes += 600 + 2 * (description?.response?.length ?? 0);
  return bytes;
}

/** A bounded cache of one role's query texts, keyed by content. */
export class QueryTextCache {
  readonly #classifier: SqlClassifier;
  readonly #nextId: () => number;
  readonly #isSharingDisabled: () => boolean;
  /** Shared by the caches of all databases. */
  readonly counts: ParseCacheCounts;
  readonly #storage: SegmentedCache<CachedQueryText>;
  readonly #partition: number;
  readonly #schemaVersion: SchemaVersion;

  /**
   * @param isSharingDisabled Returns true if prepared statements must not be reused in this database. That is the case
   *   if a plan may embed session-specific values (see `CatalogSnapshot.hasSessionDependentPlans`), or if two
   *   statements with the same text and description can still have different result types.
   */
  constructor(
    classifier: SqlClassifier,
    nextId: () => number,
    counts: ParseCacheCounts = { sent: 0, reused: 0 },
    isSharingDisabled: () => boolean = () => false,
    schemaVersion: SchemaVersion = { changeCount: 0 },
    storage: SegmentedCache<CachedQueryText> = new SegmentedCache(),
  ) {
    this.#storage = storage;
    this.#partition = storage.addPartition();
    this.#schemaVersion = schemaVersion;
    this.#classifier = classifier;
    this.#isSharingDisabled = isSharingDisabled;
    this.#nextId = nextId;
    this.counts = counts;
  }

  /**
   * Returns the entry for `chunk[start, end)`, which is the part of a Parse message after the statement name. The SQL
   * text ends at `textEnd`. Creates the entry if necessary.
   */
  getOrCreate(chunk: Buffer, start: number, textEnd: number, end: number): CachedQueryText {
    if (end - start > MAX_TEXT_BYTES) return this.#createEntry(chunk, start, textEnd, end, 0);
    const hash = hashKey(this.#partition, chunk, start, end);
    let entry = this.#storage.find(this.#partition, hash, chunk, start, end);
    if (entry === null) {
      entry = this.#createEntry(chunk, start, textEnd, end, hash);
      if (!entry.classification.parsed.statements[0]?.facts.has('provisional'))
        this.#storage.add(this.#partition, hash, entry.textAndParameterTypes, entry, estimateTextBytes(entry));
    } else if (entry.classification.catalogGeneration !== this.#classifier.generation)
      this.#classifier.reclassifyIfStale(entry.classification);
    entry.useCount += 1;
    return entry;
  }

  /** Like {@link getOrCreate}, for a text that the caller has analyzed. The entry is neither cached nor shared. */
  createUncached(chunk: Buffer, start: number, textEnd: number, end: number, analyzed: AnalyzedText): CachedQueryText {
    return this.#createEntry(chunk, start, textEnd, end, 0, analyzed);
  }

  #discardOutdatedStatements(text: CachedQueryText): void {
    if (text.epoch === this.#schemaVersion.changeCount) return;
    text.epoch = this.#schemaVersion.changeCount;
    text.statements = EMPTY_LIST;
    text.parseResults = null;
  }

  /** True if an existing prepared statement for the text behaves the same as a newly parsed one. */
  isReusable({ traits, usesCursorOrStatementColumns }: CachedQueryText): boolean {
    return !(traits & TextTrait.relativeTime) && !usesCursorOrStatementColumns && !this.#isSharingDisabled();
  }

  /**
   * Returns the statement that parsing the text will most likely produce. If the text has no statement for these parser
   * settings, adds a shared one without a description.
   */
  predictStatement(
    text: CachedQueryText,
    parserSettingsKey: string,
    nameResolutionKey: string,
  ): BackendPreparedStatement {
    this.#discardOutdatedStatements(text);
    const last = text.parseResults?.get(nameResolutionKey);
    if (last !== undefined && last.parserSettingsKey === parserSettingsKey) return last;
    return (
      text.statements.find(s => s.parserSettingsKey === parserSettingsKey) ??
      this.#addShared(this.createUnsharedStatement(text, parserSettingsKey))
    );
  }

  /**
   * Records that a backend parsed the text with this description, and returns the matching statement.
   *
   * @param nameResolutionKey The connection's key when the Parse was sent. Null if the result must not be shared.
   */
  recordParse(
    text: CachedQueryText,
    description: StatementDescription,
    parserSettingsKey: string,
    nameResolutionKey: string | null,
  ): BackendPreparedStatement {
    if (nameResolutionKey === null) return this.createUnsharedStatement(text, parserSettingsKey, description);
    this.#discardOutdatedStatements(text);
    const statement = this.#findOrCreateShared(text, parserSettingsKey, description);
    if (text.statements.length === 1 || text.parseResults?.get(nameResolutionKey) === statement) return statement;
    if (text.parseResults === null || text.parseResults.size >= MAX_PARSE_RESULTS_PER_TEXT)
      text.parseResults = new Map();
    text.parseResults.set(nameResolutionKey, statement);
    this.#storage.resize(text.hash, text, estimateTextBytes(text));
    return statement;
  }

  #findOrCreateShared(
    text: CachedQueryText,
    parserSettingsKey: string,
    description: StatementDescription,
  ): BackendPreparedStatement {
    let unparsed: BackendPreparedStatement | null = null;
    for (const statement of text.statements) {
      if (statement.parserSettingsKey !== parserSettingsKey) continue;
      if (statement.description === null) unparsed = statement;
      else if (isSameStatementDescription(statement.description, description)) return statement;
    }
    if (unparsed === null) return this.#addShared(this.createUnsharedStatement(text, parserSettingsKey, description));
    unparsed.description = description;
    this.#storage.resize(text.hash, text, estimateTextBytes(text));
    return unparsed;
  }

  #addShared(statement: BackendPreparedStatement): BackendPreparedStatement {
    const { text } = statement;
    text.statements = text.statements.slice(1 - MAX_STATEMENTS_PER_TEXT).concat([statement]);
    this.#storage.resize(text.hash, text, estimateTextBytes(text));
    return statement;
  }

  /** Creates a statement that is not shared with other clients. */
  createUnsharedStatement(
    text: CachedQueryText,
    parserSettingsKey: string,
    description: StatementDescription | null = null,
  ): BackendPreparedStatement {
    return new BackendPreparedStatement(this.#nextId(), text, parserSettingsKey, description);
  }

  #createEntry(
    chunk: Buffer,
    start: number,
    textEnd: number,
    end: number,
    hash: number,
    { classification, traits }: AnalyzedText = this.#classifier.analyze(chunk, start, textEnd),
  ): CachedQueryText {
    const { textAndParameterTypes, textBytes, unnamedParse, userDefinedTypes } = copyText(
      chunk.subarray(start, end),
      textEnd + 1 - start,
    );
    return {
      textAndParameterTypes,
      textBytes,
      unnamedParse,
      userDefinedTypes,
      hash,
      classification,
      traits,
      usesCursorOrStatementColumns: classification.parsed.effects.some(
        ({ kind }) => kind === 'fetch-cursor' || kind === 'execute',
      ),
      useCount: 0,
      epoch: this.#schemaVersion.changeCount,
      statements: EMPTY_LIST,
      parseResults: null,
    };
  }
}

/**
 * True if a client's unnamed statement is worth preparing as a named one: its text recurs, and consists of a single
 * query or DML statement.
 */
export function isWorthPreparing(text: CachedQueryText): boolean {
  if (text.useCount < MIN_USES_TO_PREPARE) return false;
  const { statements } = text.classification.parsed;
  const statement = statements.length === 1 ? statements[0] : undefined;
  if (statement === undefined) return false;
  const { kind, type, facts } = statement;
  return kind === 'read'
    ? type === 'select'
    : kind === 'write' && (facts.has('modifies-rows') || facts.has('locks-rows'));
}
