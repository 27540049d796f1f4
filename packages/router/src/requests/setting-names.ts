// Finds the names of the settings that a request passes to set_config() in parameters, to setting helpers
// (sql/src/catalog/setting-helpers.ts), or to dynamic SQL. PostgreSQL lists no custom settings, so the router must know
// their names.

import {
  type FirstArgument,
  forEachFirstArgument,
  getBuiltinCategory,
  listMentionedSettings,
  listSettingsInLiterals,
  normalizeSettingName,
  type ParsedQuery,
  tokenizeSql,
} from '@understudy/sql';
import { type ByteRange, FRAME_HEADER_BYTES, FrontendMessageType, frontend } from '@understudy/wire';
import type { ClientPreparedStatement } from '../backend/prepared-statements.ts';
import type { CachedQueryText } from '../backend/query-text-cache.ts';

interface Message extends ByteRange {
  readonly type: number;
  readonly statement: ClientPreparedStatement | null;
}

/** The name of a user-defined function, or the number of a parameter that set_config() takes as its name. */
type Receiver = string | number;
/** The receiver of the settings that the request's strings would change as SQL. No parameter has this number. */
const DYNAMIC_SQL = 0;
type Call = readonly [Receiver, FirstArgument];

/** A receiver of more names than this counts as one of unknown names. */
export const MAX_SETTING_NAMES = 500;
const MAX_NAME_BYTES = 256;
const PLAIN_SETTING_NAME = /^[a-z_][\w$]*(?:\.[a-z_][\w$]*)*$/i;

/**
 * Collects the first arguments of calls. It covers all user-defined functions, because the router may learn only later
 * that one of them is a setting helper.
 */
export class SettingNames {
  readonly #byReceiver = new Map<Receiver, Set<string> | null>();
  #boundStatements: WeakSet<ClientPreparedStatement> | null = null;

  /** Returns all names that the receiver has got, or null if one of them is unknown. */
  get(receiver: Receiver): ReadonlySet<string> | null {
    return this.#byReceiver.get(receiver) ?? null;
  }

  /** Returns the settings that the strings of the request would change as SQL, or null if one of them is unknown. */
  get mentioned(): ReadonlySet<string> | null {
    return this.#byReceiver.has(DYNAMIC_SQL) ? this.get(DYNAMIC_SQL) : new Set();
  }

  /** Adds the calls of a request's next message. `query` is the classification of the request's Query, if any. */
  addMessage(message: Message, query: ParsedQuery | undefined): void {
    const { type, chunk, start, end, statement } = message;
    const parsed = type === FrontendMessageType.query ? query : statement?.classification.parsed;
    // The catalog may show only later that a new function runs dynamic SQL.
    if (parsed !== undefined && (parsed.runsDynamicSql || parsed.unloggedData.unknownNames.length > 0))
      for (const name of listSettingsInStrings(message)) this.#add(DYNAMIC_SQL, name);
    if (type === FrontendMessageType.query && query !== undefined)
      forEachCall(chunk.subarray(start + FRAME_HEADER_BYTES, end - 1), query, (receiver, argument) =>
        this.#add(receiver, typeof argument === 'string' ? argument : null),
      );
    if (statement === null || (type !== FrontendMessageType.bind && type !== FrontendMessageType.execute)) return;
    const calls = listCalls(statement.text);
    const isBind = type === FrontendMessageType.bind;
    // The parameters of a portal that an earlier request has bound are gone.
    if (calls.length === 0 || (!isBind && this.#boundStatements?.has(statement))) return;
    if (isBind) (this.#boundStatements ??= new WeakSet()).add(statement);
    const parameters = isBind ? readParameters(message) : [];
    for (const [receiver, argument] of calls)
      this.#add(
        receiver,
        typeof argument === 'number'
          ? (parameters[argument - 1]?.value?.toString('latin1', 0, MAX_NAME_BYTES + 1) ?? null)
          : argument,
      );
  }

  addAll(other: SettingNames): void {
    for (const [receiver, names] of other.#byReceiver) for (const name of names ?? [null]) this.#add(receiver, name);
  }

  #add(receiver: Receiver, text: string | null): void {
    const names = this.#byReceiver.get(receiver);
    if (names === null) return;
    const name =
      text !== null && text.length <= MAX_NAME_BYTES && PLAIN_SETTING_NAME.test(text)
        ? normalizeSettingName(text)
        : null;
    // No query returns the random seed.
    const added = name === null || name === 'seed' ? null : (names ?? new Set<string>()).add(name);
    this.#byReceiver.set(receiver, added !== null && added.size <= MAX_SETTING_NAMES ? added : null);
  }
}

/** Returns the settings that are mentioned in the literals of a Query, or in the literals and parameters of a Bind. */
function listSettingsInStrings(message: Message): readonly string[] {
  const { type, chunk, start, end, statement } = message;
  const inLiterals = (sql: string): readonly string[] => {
    if (!MAY_MENTION_SETTING.test(sql)) return [];
    return sql.length > MAX_TOKENIZED_BYTES ? listMentionedSettings(sql) : listSettingsInLiterals(tokenizeSql(sql));
  };
  if (type === FrontendMessageType.query) return inLiterals(chunk.toString('latin1', start + FRAME_HEADER_BYTES, end));
  if (type !== FrontendMessageType.bind || statement === null) return [];
  return inLiterals(statement.text.textAndParameterTypes.toString('latin1', 0, statement.text.textBytes)).concat(
    readParameters(message).flatMap(({ value }) => listMentionedSettings(value?.toString('latin1') ?? '')),
  );
}

/** A longer text is searched as a whole, because its tokens would take too much memory. */
const MAX_TOKENIZED_BYTES = 64 * 1024;
/** Spares most texts the tokenizer. */
const MAY_MENTION_SETTING = /[;'$]\s{0,99}(?:re)?set\s|set_config/i;

/** Returns the calls of functions that are not built in. */
export const listUserFunctions = ({ functions }: ParsedQuery): ParsedQuery['functions'] =>
  functions.filter(
    ({ schema, name }) => (schema ?? 'pg_catalog') !== 'pg_catalog' || getBuiltinCategory(name) === null,
  );

function forEachCall(sql: Buffer, query: ParsedQuery, onCall: (...call: Call) => void): void {
  for (const effect of query.effects)
    if (effect.kind === 'set-config' && effect.nameParameter !== undefined)
      onCall(effect.nameParameter, effect.nameParameter);
  const names = listUserFunctions(query).map(({ name }) => name);
  if (names.length > 0) forEachFirstArgument(sql, names, onCall);
}

const callsByText = new WeakMap<CachedQueryText, Call[]>();

function listCalls(text: CachedQueryText): readonly Call[] {
  const known = callsByText.get(text);
  if (known !== undefined) return known;
  const calls: Call[] = [];
  forEachCall(
    text.textAndParameterTypes.subarray(0, text.textBytes - 1),
    text.classification.parsed,
    (...call) => void calls.push(call),
  );
  callsByText.set(text, calls);
  return calls;
}

/** Returns the parameters of a Bind, or none if it is malformed, which the server reports. */
export function readParameters({ chunk, start, end }: Message): ReturnType<typeof frontend.readBindParameters> {
  try {
    return frontend.readBindParameters(chunk, start, end);
  } catch {
    return [];
  }
}
