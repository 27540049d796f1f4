// Finds the names of the settings that a request passes to set_config() in parameters, to setting helpers
// (sql/src/catalog/setting-helpers.ts), or to dynamic SQL. PostgreSQL lists no custom settings, so the router must know
// their names.

import {
  type FirstArgument,
  forEachFirstArgument,
  getBuiltinCategory,
  normalizeSettingName,
  type ParsedQuery,
} from '@understudy/sql';
import { type ByteRange, FRAME_HEADER_BYTES, FrontendMessageType, frontend } from '@understudy/wire';
import type { ClientPreparedStatement } from '../backend/prepared-statements.ts';
import type { CachedQueryText } from '../backend/query-text-cache.ts';
import { DynamicArguments, MAX_TRACED_BYTES, type TracedArgument, traceArguments } from './dynamic-arguments.ts';

interface Message extends ByteRange {
  readonly type: number;
  readonly statement: ClientPreparedStatement | null;
}

/** The name of a user-defined function, or the number of a parameter that set_config() takes as its name. */
type Receiver = string | number;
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
  readonly dynamicArguments: DynamicArguments = new DynamicArguments();
  #boundStatements: WeakSet<ClientPreparedStatement> | null = null;

  /** Returns all names that the receiver has got, or null if one of them is unknown. */
  get(receiver: Receiver): ReadonlySet<string> | null {
    return this.#byReceiver.get(receiver) ?? null;
  }

  /** Adds the calls of a request's next message. `query` is the classification of the request's Query, if any. */
  addMessage(message: Message, query: ParsedQuery | undefined): void {
    const { type, chunk, start, end, statement } = message;
    if (type === FrontendMessageType.query && query !== undefined) {
      const sql = chunk.subarray(start + FRAME_HEADER_BYTES, end - 1);
      const traced = forEachCall(sql, query, (receiver, argument) =>
        this.#add(receiver, typeof argument === 'string' ? argument : null),
      );
      this.dynamicArguments.add(traced, () => null);
    }
    if (statement === null || (type !== FrontendMessageType.bind && type !== FrontendMessageType.execute)) return;
    const { calls, traced } = listCalls(statement.text);
    const isBind = type === FrontendMessageType.bind;
    // The parameters of a portal that an earlier request has bound are gone.
    if (calls.length + traced.length === 0 || (!isBind && this.#boundStatements?.has(statement))) return;
    if (isBind) (this.#boundStatements ??= new WeakSet()).add(statement);
    const parameters = isBind ? readParameters(message) : [];
    this.dynamicArguments.add(traced, n =>
      parameters[n - 1] ? decode(parameters[n - 1]!.value ?? Buffer.of()) : null,
    );
    for (const [receiver, argument] of calls)
      this.#add(
        receiver,
        typeof argument === 'number'
          ? (parameters[argument - 1]?.value?.toString('latin1', 0, MAX_NAME_BYTES + 1) ?? null)
          : argument,
      );
  }

  addAll(other: SettingNames): void {
    this.dynamicArguments.addAll(other.dynamicArguments);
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

const decode = (text: Buffer): string | null => (text.length > MAX_TRACED_BYTES ? null : text.toString());

/** Returns the calls of functions that are not built in. */
export const listUserFunctions = ({ functions }: ParsedQuery): ParsedQuery['functions'] =>
  functions.filter(
    ({ schema, name }) => (schema ?? 'pg_catalog') !== 'pg_catalog' || getBuiltinCategory(name) === null,
  );

/** Also returns the arguments of the user-defined functions. */
function forEachCall(sql: Buffer, query: ParsedQuery, onCall: (...call: Call) => void): readonly TracedArgument[] {
  for (const effect of query.effects)
    if (effect.kind === 'set-config' && effect.nameParameter !== undefined)
      onCall(effect.nameParameter, effect.nameParameter);
  const names = listUserFunctions(query).map(({ name }) => name);
  if (names.length === 0) return [];
  forEachFirstArgument(sql, names, onCall);
  return traceArguments(decode(sql), names);
}

interface CallsInText {
  readonly calls: readonly Call[];
  readonly traced: readonly TracedArgument[];
}

const callsByText = new WeakMap<CachedQueryText, CallsInText>();

function listCalls(text: CachedQueryText): CallsInText {
  const known = callsByText.get(text);
  if (known !== undefined) return known;
  const calls: Call[] = [];
  const traced = forEachCall(
    text.textAndParameterTypes.subarray(0, text.textBytes - 1),
    text.classification.parsed,
    (...call) => void calls.push(call),
  );
  return callsByText.getOrInsert(text, { calls, traced });
}

/** Returns the parameters of a Bind, or none if it is malformed, which the server reports. */
export function readParameters({ chunk, start, end }: Message): ReturnType<typeof frontend.readBindParameters> {
  try {
    return frontend.readBindParameters(chunk, start, end);
  } catch {
    return [];
  }
}
