// Tracks which statements are prepared on each backend connection, and translates the router's statement names back to
// the client's in errors and notices.
//
// A sync group is the run of extended-protocol messages up to a Sync. After an error, the server skips the rest of the
// group.

import type { CachedStatement } from '@understudy/core/sql';
import { type ErrorFields, errorResponse, FRAME_HEADER_BYTES, FrontendMessageType, frontend } from '@understudy/wire';
import { type BackendPreparedStatement, type CachedQueryText, STATEMENT_NAME_PREFIX } from './query-text-cache.ts';

/**
 * A statement that a client prepared with a Parse message. On backends it has a name chosen by the router, so that one
 * client can use it on several backends and several clients can share it on one.
 */
export interface ClientPreparedStatement {
  /** '' for the unnamed statement. */
  readonly clientName: string;
  readonly text: CachedQueryText;
  /**
   * The backend-side statement whose parameter types and result columns match those that the client was given. Null
   * until a backend has parsed the text.
   */
  backendStatement: BackendPreparedStatement | null;
  readonly classification: CachedStatement;
  /** The statement that already had this name when this one was parsed. PostgreSQL rejects that with 42P05. */
  readonly conflictsWith: ClientPreparedStatement | null;
  /**
   * If the text is a DEALLOCATE, the statement that it deallocates. The text sent to backends uses that statement's
   * backend name.
   */
  readonly deallocates: ClientPreparedStatement | null;
  /** Whether a backend has accepted the Parse. */
  state: 'pending' | 'accepted' | 'refused';
  /** True if the Parse was not sent, because a backend had parsed the same text very recently. */
  parsedFromCache: boolean;
}

/**
 * Escapes a name that the client uses without having prepared it, so that it cannot match one of the router's statement
 * names.
 */
export function escapeReservedStatementName(clientName: string): string {
  return clientName.startsWith(STATEMENT_NAME_PREFIX) ? `?${clientName}` : clientName;
}

interface CacheEntry {
  readonly statement: BackendPreparedStatement;
  /** The sync group in which the Parse was sent, or CONFIRMED once the backend has accepted it. */
  syncGroup: number;
  lastUse: number;
}

const CONFIRMED = -1;

/**
 * The result of preparing a statement on a backend.
 *
 * - `prepared`: the statement now exists there.
 * - `absent`: the Parse failed or was skipped.
 * - `mismatched`: a statement now exists under that name, but its description is not the expected one, so it must be
 *   closed.
 */
export type PrepareOutcome = 'prepared' | 'absent' | 'mismatched';

/** Tracks the statements that are prepared on one backend connection, and evicts the least recently used. */
export class BackendStatementCache {
  /** State of the internal transaction ID query, or null if its Parse has not been sent. */
  #xidQuery: { isReady: boolean } | null = null;
  readonly #entries = new Map<number, CacheEntry>();
  /**
   * The backend's unnamed statement, and the sync group in which its Parse was sent (CONFIRMED once the backend has
   * accepted it).
   */
  #unnamed: { readonly statement: ClientPreparedStatement; syncGroup: number } | null = null;
  /**
   * True if the transaction may have changed settings that affect parsing to values that the router does not know. No
   * statements are shared until the transaction ends.
   */
  hasUnknownSettings = false;
  /**
   * True if names may resolve differently than in other sessions, because the transaction has changed the schema, the
   * search path or the role.
   */
  mayResolveNamesDifferently = false;
  /** True if the next Parse must be sent to the backend even if its result is cached. */
  mustParse = false;
  /** True if the session has temporary objects, which can shadow other objects. */
  hasTempObjects = false;
  #toClose: BackendPreparedStatement[] = [];
  #syncGroup = 0;
  #useCounter = 0;

  /**
   * True if parsing a text on this connection gives the same statement as on any other connection with the same
   * settings, so that the result can be shared.
   */
  get canShareStatements(): boolean {
    return !this.hasUnknownSettings && !this.mayResolveNamesDifferently && !this.hasTempObjects;
  }

  get hasXidQuery(): boolean {
    return this.#xidQuery?.isReady ?? false;
  }

  /**
   * Records that the transaction ID query is being prepared. Call the returned function with the outcome, which is
   * ignored if the query was forgotten in between.
   */
  addXidQuery(): (ok: boolean) => void {
    const xidQuery = { isReady: false };
    this.#xidQuery = xidQuery;
    return ok => {
      xidQuery.isReady = ok;
    };
  }

  /** Call this after user code has run, since it may have deallocated any statement. */
  forgetXidQuery(): void {
    this.#xidQuery = null;
  }

  onTransactionEnd(): void {
    this.hasUnknownSettings = false;
    this.mayResolveNamesDifferently = false;
  }

  /**
   * True if the next message can use the statement. A Parse that the backend has not confirmed yet counts only within
   * its own sync group. If that Parse fails or is skipped, the rest of its group is skipped too, but a later group
   * would run without the statement.
   */
  has(statement: BackendPreparedStatement): boolean {
    const entry = this.#entries.get(statement.id);
    if (entry === undefined || (entry.syncGroup !== CONFIRMED && entry.syncGroup !== this.#syncGroup)) return false;
    entry.lastUse = ++this.#useCounter;
    return true;
  }

  /** True if this is the unnamed statement for the next message, under the same conditions as {@link has}. */
  hasUnnamed(statement: ClientPreparedStatement): boolean {
    const unnamed = this.#unnamed;
    return (
      unnamed?.statement === statement && (unnamed.syncGroup === CONFIRMED || unnamed.syncGroup === this.#syncGroup)
    );
  }

  /**
   * Records that the statement is being parsed as the unnamed statement. Call the returned function with the outcome.
   * If the Parse was skipped, the backend may still hold another client's unnamed statement, which must not be used.
   */
  setUnnamed(statement: ClientPreparedStatement): (ok: boolean) => void {
    const unnamed = { statement, syncGroup: this.#syncGroup };
    this.#unnamed = unnamed;
    return ok => {
      if (ok) unnamed.syncGroup = CONFIRMED;
      else if (this.#unnamed === unnamed) this.#unnamed = null;
    };
  }

  dropUnnamed(): void {
    this.#unnamed = null;
  }

  /** Records that the statement is being prepared. Call the returned function with the outcome. */
  add(statement: BackendPreparedStatement): (outcome: PrepareOutcome) => void {
    const entry = { statement, syncGroup: this.#syncGroup, lastUse: ++this.#useCounter };
    this.#entries.set(statement.id, entry);
    return outcome => {
      if (outcome === 'prepared') entry.syncGroup = CONFIRMED;
      else if (this.#entries.get(statement.id) === entry) {
        this.#entries.delete(statement.id);
        if (outcome === 'mismatched') this.#toClose.push(statement);
      }
    };
  }

  forget(statement: BackendPreparedStatement): void {
    this.#entries.delete(statement.id);
  }

  forgetAll(): void {
    this.#xidQuery = null;
    this.#entries.clear();
    this.#toClose = [];
    this.#unnamed = null;
  }

  /** Starts a new sync group. Call this after sending a Sync, or a message that needs none, such as a simple Query. */
  endSyncGroup(): void {
    this.#syncGroup += 1;
  }

  /**
   * Removes and returns the statements to close now: those whose description turned out different, and the least
   * recently used ones over `limit`.
   */
  takeStatementsToClose(limit: number): readonly BackendPreparedStatement[] {
    if (this.#entries.size > limit) this.#evictLeastRecentlyUsed(this.#entries.size - Math.ceil(limit * 0.9));
    if (this.#toClose.length === 0) return NO_STATEMENTS;
    const closable = this.#toClose;
    this.#toClose = [];
    return closable;
  }

  #evictLeastRecentlyUsed(count: number): void {
    const confirmed = [...this.#entries.values()]
      .filter(entry => entry.syncGroup === CONFIRMED)
      .sort((a, b) => a.lastUse - b.lastUse);
    for (const { statement } of confirmed.slice(0, count)) {
      this.#entries.delete(statement.id);
      this.#toClose.push(statement);
    }
  }
}

const NO_STATEMENTS: readonly BackendPreparedStatement[] = [];

/** A Close message for a statement that does not exist. The backend responds with CloseComplete as usual. */
export const NOOP_CLOSE_MESSAGE: Buffer = frontend.close({ kind: 'statement', name: `${STATEMENT_NAME_PREFIX}none` });

/**
 * SQLSTATEs whose message names a prepared statement: it does not exist, it already exists, or Bind has the wrong
 * number of parameters.
 */
const STATEMENT_NAME_ERROR_CODES: ReadonlySet<string> = new Set(['26000', '42P05', '08P01']);

const BACKEND_NAME_PATTERN = new RegExp(`"(?:${STATEMENT_NAME_PREFIX}\\d+)?"`);

/** The messages of a request, with the statements that they refer to. */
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
    return errorResponse({
      ...fields,
      message: fields.message.replace(BACKEND_NAME_PATTERN, () => `"${failedStatement.clientName}"`),
    });
  if (!STATEMENT_NAME_ERROR_CODES.has(fields.code) || !fields.message.includes(STATEMENT_NAME_PREFIX)) return null;
  let message = fields.message.replaceAll(`?${STATEMENT_NAME_PREFIX}`, STATEMENT_NAME_PREFIX);
  for (const { statement } of messages.filter(mayHaveCausedError(fields.code))) {
    for (const candidate of [statement, statement?.conflictsWith ?? null, statement?.deallocates ?? null]) {
      if (candidate?.backendStatement != null)
        message = message.replaceAll(
          `"${candidate.backendStatement.backendStatementName}"`,
          `"${candidate.clientName}"`,
        );
    }
  }
  return errorResponse({ ...fields, message });
}

/**
 * Returns a filter for the messages that can have caused an error: a conflicting Parse for 42P05, and a Bind for 08P01.
 * This narrows down the client's name, since several client names can map to one backend name.
 */
function mayHaveCausedError(code: string): (message: StatementMessages[number]) => boolean {
  if (code === '42P05') return ({ statement }) => statement !== null && statement.conflictsWith !== null;
  return ({ type }) => code !== '08P01' || type === FrontendMessageType.bind;
}

const UNNAMED = '<unnamed>';
/**
 * Matches the unnamed statement in log messages, which name the protocol message (exec_parse_message and others in
 * src/backend/tcop/postgres.c).
 */
const LOGGED_UNNAMED = /((?:^|\0M|ms  )(?:parse |bind |execute |bind <unnamed> to ))<unnamed>(?=[:\0])/;

/**
 * Returns the notice with the client's statement names in place of the backend's, as they appear in log messages, or
 * null if it contains none. All other bytes stay unchanged, whatever their encoding.
 */
export function restoreClientStatementNamesInNotice(
  chunk: Buffer,
  start: number,
  end: number,
  messages: readonly { readonly statement: ClientPreparedStatement | null }[],
): Buffer | null {
  const original = chunk.toString('latin1', start + FRAME_HEADER_BYTES, end);
  let text = original;
  for (const { statement } of messages) {
    if (statement === null) continue;
    const name = Buffer.from(statement.clientName || UNNAMED).toString('latin1');
    // A named client statement may be parsed as the unnamed statement on the backend.
    text = text.replace(LOGGED_UNNAMED, (_, prefix: string) => prefix + name);
    if (statement.backendStatement !== null) {
      text = text.replaceAll(new RegExp(`${statement.backendStatement.backendStatementName}(?!\\d)`, 'g'), () => name);
    }
  }
  if (text === original) return null;
  const notice = Buffer.concat([chunk.subarray(start, start + FRAME_HEADER_BYTES), Buffer.from(text, 'latin1')]);
  notice.writeInt32BE(notice.length - 1, 1);
  return notice;
}
