import type { CachedStatement } from '@understudy/core/sql';
import { type ErrorFields, errorResponse, Frontend, frontend, HEADER_BYTES } from '@understudy/wire';
import { type KnownText, SERVER_NAME_PREFIX, type ServerStatement } from './statements.ts';

/**
 * One statement that a client prepared over the protocol. On servers it goes by a name of the proxy's own, so that the same client can
 * have it on several servers, and several clients can share it on one.
 */
export interface PreparedStatement {
  /** '' is the unnamed statement. */
  readonly clientName: string;
  readonly text: KnownText;
  /** What a server has made of it, and what the client was told with that; null: it is not known yet. */
  onServers: ServerStatement | null;
  readonly sql: CachedStatement;
  /** A statement that already had this name when this one was parsed: PostgreSQL refuses with 42P05. */
  readonly conflictsWith: PreparedStatement | null;
  /** Its text is a DEALLOCATE of this statement; on servers it names it as they know it. */
  readonly deallocates: PreparedStatement | null;
  /** Whether some server accepted it. */
  state: 'pending' | 'accepted' | 'refused';
  /** No server was asked to parse it: one had parsed the same text a moment ago. */
  taken: boolean;
}

/** Names that a client asks for but never prepared must not hit a name of the proxy's. */
export function nameForUnknown(clientName: string): string {
  return clientName.startsWith(SERVER_NAME_PREFIX) ? `?${clientName}` : clientName;
}

interface Entry {
  readonly statement: ServerStatement;
  /** The group of messages up to a Sync in which it was sent to be prepared; READY once the server has said so. */
  group: number;
  lastUse: number;
}

const READY = -1;

/** What became of a statement that was to be prepared: it is there, it is not, or something else is there by its name. */
export type Outcome = 'there' | 'absent' | 'another';

/** What is prepared on one server connection. */
export class PreparedOnServer {
  /** The router's own question for the transaction's ID, once it was sent to be prepared. */
  #idQuestion: { isReady: boolean } | null = null;
  readonly #entries = new Map<number, Entry>();
  /** Whose statement the server has without a name, with the group in which it was sent; READY once the server has said so. */
  #unnamed: { readonly statement: PreparedStatement; group: number } | null = null;
  /** Settings that texts are read under may differ from what is known, until the transaction is over: nothing is shared. */
  inDoubt = false;
  /** Names in texts may mean something else than for others: the transaction has changed definitions, the search path or the role. */
  ownNames = false;
  /** The next Parse must reach the server, whatever it would say. */
  mustParse = false;
  /** The session has temporary objects, which hide others. */
  hasTemporary = false;
  #toClose: ServerStatement[] = [];
  #group = 0;
  #uses = 0;

  /** What a server makes of a text here, it makes of it wherever names are resolved in the same way. */
  get readsLikeOthers(): boolean {
    return !this.inDoubt && !this.ownNames && !this.hasTemporary;
  }

  get knowsIdQuestion(): boolean {
    return this.#idQuestion?.isReady ?? false;
  }

  /** It is sent to be prepared. Call what is returned with the outcome, which says nothing once all was forgotten in between. */
  addIdQuestion(): (ok: boolean) => void {
    const question = { isReady: false };
    this.#idQuestion = question;
    return ok => {
      question.isReady = ok;
    };
  }

  /** Code of the database has run, which may drop whatever is prepared. */
  forgetIdQuestion(): void {
    this.#idQuestion = null;
  }

  transactionIsOver(): void {
    this.inDoubt = false;
    this.ownNames = false;
  }

  /**
   * True when the statement can be used by what is sent next. One that is only on its way counts in its own group alone: an error
   * before it would skip it.
   */
  has(statement: ServerStatement): boolean {
    const entry = this.#entries.get(statement.id);
    if (entry === undefined || (entry.group !== READY && entry.group !== this.#group)) return false;
    entry.lastUse = ++this.#uses;
    return true;
  }

  /** True when what is sent next finds this statement as the unnamed one; under the same conditions as {@link has}. */
  hasUnnamed(statement: PreparedStatement): boolean {
    const unnamed = this.#unnamed;
    return unnamed?.statement === statement && (unnamed.group === READY || unnamed.group === this.#group);
  }

  /** It is sent to be the unnamed statement. Call what is returned with the outcome: one that was skipped left another client's in its place. */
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

  /** It is sent to be prepared. Call what is returned with the outcome. */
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

  /** The next message belongs to another group: a Sync, or a message that needs none, was sent. */
  groupEnds(): void {
    this.#group += 1;
  }

  /** What is to be closed now: what has taken the name of another, and the least used ones over the limit. */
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

/** A Close that closes nothing: the server answers it as any other. */
export const CLOSE_NOTHING: Buffer = frontend.close({ kind: 'statement', name: `${SERVER_NAME_PREFIX}none` });

/** SQLSTATEs whose text names a prepared statement: unknown, already there, bound to too few values. */
const NAMING: ReadonlySet<string> = new Set(['26000', '42P05', '08P01']);

const NAME_ON_SERVER = new RegExp(`"(?:${SERVER_NAME_PREFIX}\\d+)?"`);

/** The messages of a unit, as far as errors name their statements. */
type Naming = readonly { readonly type: number; readonly statement: PreparedStatement | null }[];

/** The error with the client's own name of a statement in place of the server's; null when nothing is to be changed. `bound`: Binds that went well before it. */
export function renameInError(fields: ErrorFields, messages: Naming, bound = 0): Buffer | null {
  const refused = fields.code === '08P01' ? messages.filter(({ type }) => type === Frontend.bind)[bound]?.statement : null;
  // On the server it may have no name at all.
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

/** Several names of the client may stand for one of the server: what is there already is what was to be prepared again, and values are only counted when it is bound. */
function mayBeMeant(code: string): (message: Naming[number]) => boolean {
  if (code === '42P05') return ({ statement }) => statement !== null && statement.conflictsWith !== null;
  return ({ type }) => code !== '08P01' || type === Frontend.bind;
}

const UNNAMED = '<unnamed>';
/** As errors of the server's log name a statement by the message in which it came: exec_parse_message and others in src/backend/tcop/postgres.c */
const LOGGED_UNNAMED = /((?:^|\0M|ms  )(?:parse |bind |execute |bind <unnamed> to ))<unnamed>(?=[:\0])/;

/**
 * A notice with the client's own names of prepared statements in place of the servers', as the log has them; null when there are none in it. All other fields
 * stay as they are, in whatever encoding.
 */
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
    // A statement with a name may be parsed without one.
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
