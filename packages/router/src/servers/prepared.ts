// Tracks which statements are prepared on each backend connection, and translates the router's statement names back to the client's in errors and notices.

import type { CachedStatement } from '@understudy/core/sql';
import { type ErrorFields, errorResponse, Frontend, frontend, HEADER_BYTES } from '@understudy/wire';
import { type KnownText, SERVER_NAME_PREFIX, type ServerStatement } from './statements.ts';

/** A statement that a client prepared with a Parse message. On backends it has a name chosen by the router, so that one client can use it on several backends and several clients can share it on one. */
export interface PreparedStatement {
  /** '' for the unnamed statement. */
  readonly clientName: string;
  readonly text: KnownText;
  /** The statement as a backend parsed it, which matches the description that the client received. Null if not known yet. */
  onServers: ServerStatement | null;
  readonly sql: CachedStatement;
  /** The statement that already had this name when this one was parsed. PostgreSQL rejects that with 42P05. */
  readonly conflictsWith: PreparedStatement | null;
  /** If the text is a DEALLOCATE, the statement that it deallocates. The text sent to backends uses that statement's backend name. */
  readonly deallocates: PreparedStatement | null;
  /** Whether a backend has accepted the Parse. */
  state: 'pending' | 'accepted' | 'refused';
  /** True if the Parse was not sent, because a backend had parsed the same text very recently. */
  taken: boolean;
}

/** Escapes a name that the client uses without having prepared it, so that it cannot match one of the router's statement names. */
export function nameForUnknown(clientName: string): string {
  return clientName.startsWith(SERVER_NAME_PREFIX) ? `?${clientName}` : clientName;
}

interface Entry {
  readonly statement: ServerStatement;
  /** The message group (up to a Sync) in which the Parse was sent, or READY once the backend has confirmed it. */
  group: number;
  lastUse: number;
}

const READY = -1;

/** The result of preparing a statement on a backend: it is `there`, it is `absent`, or `another` statement with a different description now has its name. */
export type Outcome = 'there' | 'absent' | 'another';

/** Tracks the statements that are prepared on one backend connection, and evicts the least recently used. */
export class PreparedOnServer {
  /** State of the internal transaction ID query, or null if its Parse has not been sent. */
  #idQuestion: { isReady: boolean } | null = null;
  readonly #entries = new Map<number, Entry>();
  /** The backend's unnamed statement and the group in which it was sent, or READY once the backend has confirmed it. */
  #unnamed: { readonly statement: PreparedStatement; group: number } | null = null;
  /** True if settings that affect parsing may differ from the known ones. No statements are shared until the transaction ends. */
  inDoubt = false;
  /** True if names may resolve differently than in other sessions, because the transaction has changed the schema, the search path or the role. */
  ownNames = false;
  /** True if the next Parse must be sent to the backend even if its result is cached. */
  mustParse = false;
  /** True if the session has temporary objects, which can shadow other objects. */
  hasTemporary = false;
  #toClose: ServerStatement[] = [];
  #group = 0;
  #uses = 0;

  /** True if a text parsed here gives the same statement as on any connection with the same name resolution. */
  get readsLikeOthers(): boolean {
    return !this.inDoubt && !this.ownNames && !this.hasTemporary;
  }

  get knowsIdQuestion(): boolean {
    return this.#idQuestion?.isReady ?? false;
  }

  /** Records that the transaction ID query is being prepared. Call the returned function with the outcome, which is ignored if the query was forgotten in between. */
  addIdQuestion(): (ok: boolean) => void {
    const question = { isReady: false };
    this.#idQuestion = question;
    return ok => {
      question.isReady = ok;
    };
  }

  /** Call this after user code has run, since it may have deallocated any statement. */
  forgetIdQuestion(): void {
    this.#idQuestion = null;
  }

  transactionIsOver(): void {
    this.inDoubt = false;
    this.ownNames = false;
  }

  /** True if the next message can use the statement. An unconfirmed Parse counts only within its own group, because an earlier error in that group would skip it. */
  has(statement: ServerStatement): boolean {
    const entry = this.#entries.get(statement.id);
    if (entry === undefined || (entry.group !== READY && entry.group !== this.#group)) return false;
    entry.lastUse = ++this.#uses;
    return true;
  }

  /** True if this is the unnamed statement for the next message, under the same conditions as {@link has}. */
  hasUnnamed(statement: PreparedStatement): boolean {
    const unnamed = this.#unnamed;
    return unnamed?.statement === statement && (unnamed.group === READY || unnamed.group === this.#group);
  }

  /** Records that the statement is being parsed as the unnamed statement. Call the returned function with the outcome: a skipped Parse leaves another client's statement in place. */
  setUnnamed(statement: PreparedStatement): (ok: boolean) => void {
    const unnamed = { statement, group: this.#group };
    this.#unnamed = unnamed;
    return ok => {
      if (ok) unnamed.group = READY;
      else if (this.#unnamed === unnamed) this.#unnamed = null;
    };
  }

  dropUnnamed(): void {
    this.#unnamed = null;
  }

  /** Records that the statement is being prepared. Call the returned function with the outcome. */
  add(statement: ServerStatement): (outcome: Outcome) => void {
    const entry = { statement, group: this.#group, lastUse: ++this.#uses };
    this.#entries.set(statement.id, entry);
    return outcome => {
      if (outcome === 'there') entry.group = READY;
      else if (this.#entries.get(statement.id) === entry) {
        this.#entries.delete(statement.id);
        if (outcome === 'another') this.#toClose.push(statement);
      }
    };
  }

  forget(statement: ServerStatement): void {
    this.#entries.delete(statement.id);
  }

  forgetAll(): void {
    this.#idQuestion = null;
    this.#entries.clear();
    this.#toClose = [];
    this.#unnamed = null;
  }

  /** Starts a new message group. Call this after sending a Sync, or a message that needs none. */
  groupEnds(): void {
    this.#group += 1;
  }

  /** Removes and returns the statements to close now: those whose description turned out different, and the least recently used ones over `limit`. */
  takeClosable(limit: number): readonly ServerStatement[] {
    if (this.#entries.size > limit) this.#retireOldest(this.#entries.size - Math.ceil(limit * 0.9));
    if (this.#toClose.length === 0) return NONE;
    const closable = this.#toClose;
    this.#toClose = [];
    return closable;
  }

  #retireOldest(count: number): void {
    const ready = [...this.#entries.values()].filter(entry => entry.group === READY).sort((a, b) => a.lastUse - b.lastUse);
    for (const { statement } of ready.slice(0, count)) {
      this.#entries.delete(statement.id);
      this.#toClose.push(statement);
    }
  }
}

const NONE: readonly ServerStatement[] = [];

/** A Close message for a statement that does not exist. The backend responds with CloseComplete as usual. */
export const CLOSE_NOTHING: Buffer = frontend.close({ kind: 'statement', name: `${SERVER_NAME_PREFIX}none` });

/** SQLSTATEs whose message names a prepared statement: it does not exist, it already exists, or Bind has the wrong number of parameters. */
const NAMING: ReadonlySet<string> = new Set(['26000', '42P05', '08P01']);

const NAME_ON_SERVER = new RegExp(`"(?:${SERVER_NAME_PREFIX}\\d+)?"`);

/** The messages of a request, with the statements that they refer to. */
type Naming = readonly { readonly type: number; readonly statement: PreparedStatement | null }[];

/** Returns the ErrorResponse with the client's statement name in place of the backend's, or null if nothing needs to change. `bound` is the number of Binds that succeeded before the error. */
export function renameInError(fields: ErrorFields, messages: Naming, bound = 0): Buffer | null {
  const refused = fields.code === '08P01' ? messages.filter(({ type }) => type === Frontend.bind)[bound]?.statement : null;
  // The statement may be unnamed on the backend.
  if (refused) return errorResponse({ ...fields, message: fields.message.replace(NAME_ON_SERVER, () => `"${refused.clientName}"`) });
  if (!NAMING.has(fields.code) || !fields.message.includes(SERVER_NAME_PREFIX)) return null;
  let message = fields.message.replaceAll(`?${SERVER_NAME_PREFIX}`, SERVER_NAME_PREFIX);
  for (const { statement } of messages.filter(mayBeMeant(fields.code))) {
    for (const one of [statement, statement?.conflictsWith ?? null, statement?.deallocates ?? null]) {
      if (one?.onServers != null) message = message.replaceAll(`"${one.onServers.serverName}"`, `"${one.clientName}"`);
    }
  }
  return errorResponse({ ...fields, message });
}

/** Several client names can map to one backend name, so select the messages that can have caused the error: a conflicting Parse for 42P05, and a Bind for 08P01. */
function mayBeMeant(code: string): (message: Naming[number]) => boolean {
  if (code === '42P05') return ({ statement }) => statement !== null && statement.conflictsWith !== null;
  return ({ type }) => code !== '08P01' || type === Frontend.bind;
}

const UNNAMED = '<unnamed>';
/** Matches the unnamed statement in log messages, which name the protocol message (exec_parse_message and others in src/backend/tcop/postgres.c). */
const LOGGED_UNNAMED = /((?:^|\0M|ms  )(?:parse |bind |execute |bind <unnamed> to ))<unnamed>(?=[:\0])/;

/** Returns the notice with the client's statement names in place of the backend's, as they appear in log messages, or null if it contains none. All other bytes stay unchanged, whatever their encoding. */
export function renameInNotice(
  chunk: Buffer,
  start: number,
  end: number,
  messages: readonly { readonly statement: PreparedStatement | null }[],
): Buffer | null {
  const before = chunk.toString('latin1', start + HEADER_BYTES, end);
  let text = before;
  for (const { statement } of messages) {
    if (statement === null) continue;
    const name = Buffer.from(statement.clientName || UNNAMED).toString('latin1');
    // A named client statement may be parsed as the unnamed statement on the backend.
    text = text.replace(LOGGED_UNNAMED, (_, what: string) => what + name);
    if (statement.onServers !== null) {
      text = text.replaceAll(new RegExp(`${statement.onServers.serverName}(?!\\d)`, 'g'), () => name);
    }
  }
  if (text === before) return null;
  const notice = Buffer.concat([chunk.subarray(start, start + HEADER_BYTES), Buffer.from(text, 'latin1')]);
  notice.writeInt32BE(notice.length - 1, 1);
  return notice;
}
