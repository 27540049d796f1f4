// Tracks which statements are prepared on each backend connection, and translates the router's statement names back to
// the client's in errors and notices.
//
// A "sync group" is a sequence of extended-protocol messages up to a Sync. After an error, the server skips the rest of
// the group.

import { type StatementCacheEntry } from '@understudy/sql';
import {
  type ErrorFields,
  encodeErrorResponse,
  FRAME_HEADER_BYTES,
  FrontendMessageType,
  frontend,
} from '@understudy/wire';
import { EMPTY_LIST } from './deque.ts';
import { isStatementLogMessage } from './notices.ts';
import { type BackendPreparedStatement, type CachedQueryText, STATEMENT_NAME_PREFIX } from './query-text-cache.ts';
import type { SettingValueMap } from './settings-set.ts';
import type { StatementDescription } from './statement-description.ts';

/**
 * A statement that a client prepared with a Parse message. On backends the statement has a name chosen by the router.
 * This lets one client use the statement on several backends, and lets several clients share it on one backend.
 */
export interface ClientPreparedStatement {
  /** The name that the client gave the statement. Empty for the unnamed statement. */
  readonly clientName: string;
  readonly text: CachedQueryText;
  /**
   * The statement as prepared on backends. Its parameter types and result columns match those that the client was
   * given. Null until a backend has parsed the text.
   */
  readonly backendStatement: BackendPreparedStatement | null;
  readonly classification: StatementCacheEntry;
  /**
   * The earlier statement that already had this name, if any. PostgreSQL rejects a Parse with a duplicate name with
   * 42P05.
   */
  readonly conflictsWith: ClientPreparedStatement | null;
  /**
   * If the text is a DEALLOCATE, this is the statement that had the name at the time of the Parse. The text sent to
   * backends names the empty statement instead.
   */
  readonly deallocates: ClientPreparedStatement | null;
  /** The outcome of the client's Parse. `refused` means that the Parse failed or was skipped. */
  readonly state: 'pending' | 'accepted' | 'refused';
  /** True if the statement relies on an earlier Parse of its text; see requests/key-lookups.ts. */
  readonly parsedFromCache: boolean;
  /** The client_encoding of the text. */
  readonly encoding?: string | undefined;
  /** Set for a named statement with constants that depend on settings; see requests/parse-settings.ts. */
  readonly conversion?: ConstantConversion | undefined;
  /** Set once such a statement is no longer shared: the conversion that its copy on each backend has. */
  readonly copies?: WeakMap<object, ConstantConversion> | undefined;
  /** The answer to the client's own Parse. That of `backendStatement` may name the tables of another client. */
  readonly description?: StatementDescription | undefined;
  /** The number of Binds that were sent for the statement, to any backend. */
  readonly runCount?: number;
}

/** The state in which one server would have a prepared statement. */
export interface ConstantConversion {
  /** The settings under which the constants got their values. */
  readonly settings: SettingValueMap;
  /** The settings at the statement's last use, of which the search path and the role matter. */
  readonly lastUse: SettingValueMap;
  /** The schemas and the role at that use, if a backend has reported them. */
  readonly resolved?: { readonly schemas: string; readonly role: string };
  /** Undefined until a backend has said whether a table of the statement has row security. */
  readonly hasRowSecurity?: boolean | undefined;
}

type WritableStatement = { -readonly [Field in keyof ClientPreparedStatement]: ClientPreparedStatement[Field] };

/** Records that the client's Parse is being answered, by a backend or from the cache. */
export function beginParse(
  statement: WritableStatement,
  encoding: string | undefined,
  source: 'backend' | 'cache',
): void {
  statement.encoding ??= encoding;
  statement.copies = undefined;
  statement.parsedFromCache = source === 'cache';
  statement.state = source === 'cache' ? 'accepted' : 'pending';
}

/** `description` is the backend's answer to this client's own Parse. */
export function acceptParse(statement: WritableStatement, description?: StatementDescription): void {
  statement.state = 'accepted';
  if (description !== undefined) statement.description = description;
}

/** Records the statement's state after a use on `connection`. */
export function recordConversion(
  statement: WritableStatement,
  conversion: ConstantConversion | undefined,
  connection?: object,
): void {
  statement.conversion = conversion;
  if (conversion && connection) statement.copies?.set(connection, conversion);
}

export function startTrackingCopies(statement: WritableStatement): void {
  statement.copies = new WeakMap();
}

/** Records that the client's Parse has failed or was skipped. */
export function refuseParse(statement: WritableStatement): void {
  statement.state = 'refused';
}

/** Makes `target` the form in which backends prepare the statement, and returns it. */
export function linkStatement<Target extends BackendPreparedStatement | null>(
  statement: WritableStatement,
  target: Target,
): Target {
  statement.backendStatement = target;
  return target;
}

/**
 * Escapes a statement name that the client refers to but never prepared, so that the name cannot match one of the
 * router's statement names.
 */
export function escapeReservedStatementName(clientName: string): string {
  return clientName.startsWith(STATEMENT_NAME_PREFIX) ? `?${clientName}` : clientName;
}

/** An entry does not refer to its statement, which may be freed long before the backend closes it. */
interface CacheEntry {
  readonly textBytes: number;
  /** The sync group in which the Parse was sent, or CONFIRMED once the backend has accepted it. */
  syncGroup: number;
  lastUse: number;
  /** The number of Binds since the Parse, by all clients. */
  runCount: number;
  /** The value of the cache's `#discardCount` at the Parse. */
  readonly discardCount: number;
}

interface UnnamedStatement {
  readonly statement: ClientPreparedStatement;
  syncGroup: number;
}

const CONFIRMED = -1;
/** PostgreSQL plans this many runs of a statement for their parameters (choose_custom_plan in plancache.c). */
const CUSTOM_PLAN_RUNS = 5;
/** The limit for the texts of a backend's statements. The backend needs many times as much for their plans. */
const MAX_TEXT_BYTES = 8 * 1024 * 1024;
const MAX_IDLE_TEXT_BYTES = 256 * 1024;
const CLOSE_STATEMENT = 'S'.charCodeAt(0);

/**
 * The result of preparing a statement on a backend.
 *
 * - `prepared`: the statement now exists on the backend.
 * - `absent`: the Parse failed or was skipped.
 * - `mismatched`: the statement was created, but with unexpected parameter types or result columns, so it must be
 *   closed.
 */
export type PrepareOutcome = 'prepared' | 'absent' | 'mismatched';

/** Tracks the statements that are prepared on one backend connection, and evicts the least recently used. */
export class BackendStatementCache {
  /** The router's own prepared statements for which a Parse was sent, by name. */
  readonly #internalStatements = new Map<string, { isReady: boolean }>();
  readonly #entries = new Map<number, CacheEntry>();
  /**
   * The backend's unnamed statement, and the sync group in which its Parse was sent (CONFIRMED once the backend has
   * accepted it).
   */
  #unnamed: UnnamedStatement | null = null;
  /** The client's statement that the next unnamed Parse creates, if any. */
  #nextUnnamed: UnnamedStatement | null = null;
  /**
   * True if the transaction may have changed a setting that affects parsing, and the router does not know the new
   * value. No statements are shared until the transaction ends.
   */
  #hasUnknownSettings = false;
  /** True once a statement was executed in that state. Until then, the request that causes it has changed nothing. */
  #hasRunWithUnknownSettings = false;
  /**
   * True if names may resolve differently than in other sessions, because the transaction has changed the schema, the
   * search path or the role.
   */
  #mayResolveNamesDifferently = false;
  /** True if the router has answered a statement that would have replaced the backend's unnamed portal. */
  #mustCloseUnnamedPortal = false;
  /** True if the session has temporary objects, which can shadow other objects. */
  #hasTempObjects = false;
  #textBytes = 0;
  #statementsToClose: number[] = [];
  #syncGroup = 0;
  #useCounter = 0;
  #discardCount = 0;

  /**
   * True if parsing a text on this connection gives the same statement as on any other connection with the same
   * settings, so that the result can be shared.
   */
  get canShareStatements(): boolean {
    return !this.#hasUnknownSettings && !this.#mayResolveNamesDifferently && !this.#hasTempObjects;
  }

  get hasUnknownSettings(): boolean {
    return this.#hasUnknownSettings;
  }

  get hasRunWithUnknownSettings(): boolean {
    return this.#hasRunWithUnknownSettings;
  }

  /** True once a statement was executed that may have changed the search path or the role. */
  hasRunWithUnknownPath = false;

  /** Records SQL that changes how the backend reads later statements. */
  recordChange(change: 'parser-settings' | 'name-resolution' | 'temporary-objects'): void {
    if (change === 'parser-settings') this.#hasUnknownSettings = true;
    else if (change === 'name-resolution') this.#mayResolveNamesDifferently = true;
    else this.#hasTempObjects = true;
  }

  /** A session with temporary objects keeps its connection, so a released connection has none. */
  onRelease(): void {
    this.#hasTempObjects = false;
    // An idle connection must not keep a large text in memory after its client has left.
    if ((this.#unnamed?.statement.text.textBytes ?? 0) > MAX_IDLE_TEXT_BYTES) this.#unnamed = null;
  }

  /** Records that the client's unnamed portal has ended without the backend's knowledge. */
  invalidateUnnamedPortal(): void {
    this.#mustCloseUnnamedPortal = true;
  }

  /** Returns true once after {@link invalidateUnnamedPortal}. The caller must then close that portal. */
  takeInvalidUnnamedPortal(): boolean {
    const mustClose = this.#mustCloseUnnamedPortal;
    this.#mustCloseUnnamedPortal = false;
    return mustClose;
  }

  hasInternalStatement(name: string): boolean {
    return this.#internalStatements.get(name)?.isReady ?? false;
  }

  /**
   * Records that one of the router's statements is being prepared. Call the returned function with the outcome, which
   * is ignored if {@link forgetInternalStatements} was called in the meantime.
   */
  addInternalStatement(name: string): (ok: boolean) => void {
    const entry = { isReady: false };
    this.#internalStatements.set(name, entry);
    return ok => void (entry.isReady = ok);
  }

  /** Call this after user code has run, since that code may have deallocated any statement. */
  forgetInternalStatements(): void {
    this.#internalStatements.clear();
  }

  onTransactionEnd(): void {
    this.#hasUnknownSettings = this.#hasRunWithUnknownSettings = false;
    this.#mayResolveNamesDifferently = this.hasRunWithUnknownPath = false;
  }

  /**
   * True if the statement is prepared on this backend and the next message can use it. Also marks the statement as
   * recently used.
   *
   * Until the backend has confirmed the statement's Parse, only messages in the same sync group can use the statement.
   * If the Parse fails or is skipped, the server skips those messages too, whereas a later group would run without the
   * statement.
   */
  has(statement: BackendPreparedStatement): boolean {
    const entry = this.#entries.get(statement.id);
    if (entry === undefined || (entry.syncGroup !== CONFIRMED && entry.syncGroup !== this.#syncGroup)) return false;
    entry.lastUse = ++this.#useCounter;
    return true;
  }

  /** Records a DISCARD PLANS of the router's, after which the backend analyzes each statement again at its next use. */
  onPlansDiscarded(): void {
    this.#discardCount += 1;
  }

  /** True if the backend has the statement, and no DISCARD PLANS of the router's has followed its Parse. */
  hasAsParsed(statement: BackendPreparedStatement): boolean {
    return this.#entries.get(statement.id)?.discardCount === this.#discardCount;
  }

  /** Records a Bind of the client's statement, which has this name on the backend. */
  recordRun(statement: WritableStatement, name: string): void {
    statement.runCount = (statement.runCount ?? 0) + 1;
    const entry = name === '' ? undefined : this.#entries.get(statement.backendStatement!.id);
    if (entry !== undefined) entry.runCount += 1;
  }

  /**
   * Returns true if the shared statement may use an earlier plan, whereas a server of the client's own would plan the
   * next run. Without parameters only the first run is planned, for the values of now() or current_setting().
   */
  mayReusePlanEarly({ backendStatement, runCount = 0 }: ClientPreparedStatement): boolean {
    if (backendStatement === null || runCount >= CUSTOM_PLAN_RUNS) return false;
    const plannedRuns = backendStatement.description?.parameterTypes.readUInt16BE() === 0 ? 1 : CUSTOM_PLAN_RUNS;
    return runCount < plannedRuns && (this.#entries.get(backendStatement.id)?.runCount ?? 0) >= plannedRuns;
  }

  /**
   * True if `statement` is the backend's unnamed statement and the next message can use it. An unconfirmed Parse is
   * treated as in {@link has}.
   */
  hasUnnamed(statement: ClientPreparedStatement): boolean {
    const unnamed = this.#unnamed;
    return (
      unnamed?.statement === statement && (unnamed.syncGroup === CONFIRMED || unnamed.syncGroup === this.#syncGroup)
    );
  }

  /**
   * Records that the next Parse makes `statement` the unnamed statement. Call the returned function with the
   * outcome. If the Parse failed or was skipped, the record is dropped, because the backend may still hold another
   * client's unnamed statement.
   */
  setUnnamed(statement: ClientPreparedStatement): (outcome: PrepareOutcome) => void {
    const unnamed = { statement, syncGroup: this.#syncGroup };
    this.#nextUnnamed = unnamed;
    return outcome => {
      if (outcome === 'prepared') unnamed.syncGroup = CONFIRMED;
      else if (this.#unnamed === unnamed) this.#unnamed = null;
    };
  }

  /** Records that the statement is being prepared. Call the returned function with the outcome. */
  add(statement: BackendPreparedStatement): (outcome: PrepareOutcome) => void {
    const discardCount = this.#discardCount;
    const { id } = statement;
    const { textBytes } = statement.text;
    const entry = { textBytes, syncGroup: this.#syncGroup, lastUse: ++this.#useCounter, runCount: 0, discardCount };
    this.#remove(id);
    this.#entries.set(id, entry);
    this.#textBytes += textBytes;
    return outcome => {
      if (outcome === 'prepared') entry.syncGroup = CONFIRMED;
      else if (this.#entries.get(id) === entry) {
        this.#remove(id);
        if (outcome === 'mismatched') this.#statementsToClose.push(id);
      }
    };
  }

  #remove(id: number): void {
    this.#textBytes -= this.#entries.get(id)?.textBytes ?? 0;
    this.#entries.delete(id);
  }

  forgetAll(): void {
    this.forgetInternalStatements();
    this.#entries.clear();
    this.#textBytes = 0;
    this.#statementsToClose = [];
    this.#unnamed = null;
  }

  /** Records the effect of the message at `start`, which is being sent to the backend. */
  onMessageSent(chunk: Buffer, start: number): void {
    const body = start + FRAME_HEADER_BYTES;
    switch (chunk[start]) {
      case FrontendMessageType.parse:
        if (chunk[body] === 0) this.#unnamed = this.#nextUnnamed;
        this.#nextUnnamed = null;
        return;
      case FrontendMessageType.close:
        if (chunk[body] === CLOSE_STATEMENT && chunk[body + 1] === 0) this.#unnamed = null;
        return;
      case FrontendMessageType.execute:
        this.#hasRunWithUnknownSettings = this.#hasUnknownSettings;
        this.hasRunWithUnknownPath = this.#mayResolveNamesDifferently;
        return;
      case FrontendMessageType.query:
        this.#hasRunWithUnknownSettings = this.#hasUnknownSettings;
        this.hasRunWithUnknownPath = this.#mayResolveNamesDifferently;
        this.#unnamed = null;
        this.#syncGroup += 1;
        return;
      case FrontendMessageType.sync:
      case FrontendMessageType.functionCall:
        this.#syncGroup += 1;
    }
  }

  /**
   * Removes the statements that must be closed now, and returns their IDs: any that were `mismatched` (see {@link
   * PrepareOutcome}), and the least recently used ones if there are more than `limit` or their texts are too large.
   */
  takeStatementsToClose(limit: number): readonly number[] {
    const count = this.#entries.size;
    if (count > limit || (count > 1 && this.#textBytes > MAX_TEXT_BYTES)) this.#evictLeastRecentlyUsed(limit);
    if (this.#statementsToClose.length === 0) return EMPTY_LIST;
    const closable = this.#statementsToClose;
    this.#statementsToClose = [];
    return closable;
  }

  /** Frees a tenth of the room, so that the entries are rarely sorted. One statement may have any size. */
  #evictLeastRecentlyUsed(limit: number): void {
    const confirmed = [...this.#entries]
      .filter(([, entry]) => entry.syncGroup === CONFIRMED)
      .sort(([, a], [, b]) => a.lastUse - b.lastUse);
    for (const [id] of confirmed) {
      const count = this.#entries.size;
      if (count <= Math.ceil(limit * 0.9) && (count === 1 || this.#textBytes <= MAX_TEXT_BYTES * 0.9)) return;
      this.#remove(id);
      this.#statementsToClose.push(id);
    }
  }
}

/** The name of a statement without text, which stands in for a client's statement; see requests/empty-statement.ts. */
export const EMPTY_STATEMENT_NAME: string = `${STATEMENT_NAME_PREFIX}0`;

/** A Close message for a statement that does not exist. The backend responds with CloseComplete as usual. */
export const NOOP_CLOSE_MESSAGE: Buffer = frontend.encodeClose({
  kind: 'statement',
  name: `${STATEMENT_NAME_PREFIX}none`,
});

/**
 * SQLSTATEs of errors that name a prepared statement: the statement does not exist, the statement already exists, or a
 * Bind has the wrong number of parameters.
 */
const STATEMENT_NAME_ERROR_CODES: ReadonlySet<string> = new Set(['26000', '42P05', '08P01']);

const BACKEND_NAME_PATTERN = new RegExp(`"(?:${STATEMENT_NAME_PREFIX}\\d+)?"`);

/** The protocol messages of one request, each with the statement that it refers to. */
type StatementMessages = readonly { readonly type: number; readonly statement: ClientPreparedStatement | null }[];

/**
 * Returns the ErrorResponse with the client's statement name in place of the backend's, or null if nothing needs to
 * change. `successfulBinds` is the number of Binds that succeeded before the error.
 */
export function restoreClientStatementNamesInError(
  fields: ErrorFields,
  messages: StatementMessages,
  successfulBinds = 0,
): Buffer | null {
  const failedStatement =
    fields.code === '08P01'
      ? messages.filter(({ type }) => type === FrontendMessageType.bind)[successfulBinds]?.statement
      : null;
  // On the backend the statement may be the unnamed one, so the pattern also matches an empty name.
  if (failedStatement)
    return encodeErrorResponse({
      ...fields,
      message: fields.message.replace(BACKEND_NAME_PATTERN, () => `"${failedStatement.clientName}"`),
    });
  if (!STATEMENT_NAME_ERROR_CODES.has(fields.code) || !fields.message.includes(STATEMENT_NAME_PREFIX)) return null;
  let message = fields.message.replaceAll(`?${STATEMENT_NAME_PREFIX}`, STATEMENT_NAME_PREFIX);
  for (const { statement } of messages.filter(mayHaveCausedError(fields.code))) {
    if (statement?.deallocates)
      message = message.replace(`"${EMPTY_STATEMENT_NAME}"`, () => `"${statement.deallocates?.clientName}"`);
    for (const candidate of [statement, statement?.conflictsWith ?? null]) {
      if (candidate?.backendStatement != null)
        message = message.replaceAll(
          `"${candidate.backendStatement.backendStatementName}"`,
          `"${candidate.clientName}"`,
        );
    }
  }
  return encodeErrorResponse({ ...fields, message });
}

/**
 * Returns a filter that selects the messages that may have caused the error: a conflicting Parse for 42P05, and a Bind
 * for 08P01. Several client names can map to one backend name, so the filter helps to pick the right client name.
 */
function mayHaveCausedError(code: string): (message: StatementMessages[number]) => boolean {
  if (code === '42P05') return ({ statement }) => statement !== null && statement.conflictsWith !== null;
  return ({ type }) => code !== '08P01' || type === FrontendMessageType.bind;
}

const UNNAMED_LABEL = '<unnamed>';
/**
 * Matches `<unnamed>` in log messages such as "parse <unnamed>: …" (written by exec_parse_message and others in
 * src/backend/tcop/postgres.c).
 */
const UNNAMED_IN_LOG_PATTERN = /((?:^|\0M|ms  )(?:parse |bind |execute |bind <unnamed> to ))<unnamed>(?=[:\0])/;

/**
 * Returns the notice with the client's statement names in place of the backend's, or null if no name needs replacing.
 * Such names occur in log messages. All other bytes stay unchanged, whatever their encoding.
 */
export function restoreClientStatementNamesInNotice(
  chunk: Buffer,
  start: number,
  end: number,
  messages: readonly { readonly statement: ClientPreparedStatement | null }[],
): Buffer | null {
  if (!isStatementLogMessage(chunk.subarray(start, end))) return null;
  const original = chunk.toString('latin1', start + FRAME_HEADER_BYTES, end);
  let text = original;
  for (const { statement } of messages) {
    if (statement === null) continue;
    const name = Buffer.from(statement.clientName || UNNAMED_LABEL).toString('latin1');
    // A named client statement may be parsed as the unnamed statement on the backend.
    text = text.replace(UNNAMED_IN_LOG_PATTERN, (_, prefix: string) => prefix + name);
    if (statement.backendStatement !== null) {
      text = text.replaceAll(new RegExp(`${statement.backendStatement.backendStatementName}(?!\\d)`, 'g'), () => name);
    }
  }
  if (text === original) return null;
  const notice = Buffer.concat([chunk.subarray(start, start + FRAME_HEADER_BYTES), Buffer.from(text, 'latin1')]);
  notice.writeInt32BE(notice.length - 1, 1);
  return notice;
}
