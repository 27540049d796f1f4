import { isIdentity, isSeenByParser } from '@understudy/core/sql';

/**
 * Settings that decide what a name in a text stands for. PostgreSQL looks at them again when a statement runs, but the types of its parameters stay as they were when
 * it was parsed.
 */
const RESOLVING_NAMES: ReadonlySet<string> = new Set(['search_path', 'role', 'session_authorization']);

/** Sets that are kept by content, so that clients with equal settings share one object. */
const MAX_SHARED = 5_000;

/** Settings by name in lower case, with their values as the server tells them. Never changed: sessions and backends share them. */
export class SettingsSet {
  static readonly #shared = new Map<string, SettingsSet>();
  static readonly EMPTY: SettingsSet = SettingsSet.of(new Map());

  readonly values: ReadonlyMap<string, string>;
  /** Equal for equal sets. */
  readonly signature: string;
  /** The part of the signature that matters to how a statement is parsed and planned: a plan may hold what depends on the role. */
  readonly parseScope: string;
  /** The client is told what servers log, and with it by which messages a statement came. */
  readonly hearsLog: boolean;
  /** The part of the signature that matters to what a new statement is made of. */
  readonly readScope: string;

  private constructor(values: ReadonlyMap<string, string>, signature: string) {
    this.values = values;
    this.signature = signature;
    this.parseScope = signatureOf([...values].filter(([name]) => isSeenByParser(name) || isIdentity(name)));
    this.hearsLog = /^(?:log|debug)/i.test(values.get('client_min_messages') ?? '');
    this.readScope = signatureOf([...values].filter(([name]) => isSeenByParser(name) || RESOLVING_NAMES.has(name)));
  }

  static of(values: ReadonlyMap<string, string>): SettingsSet {
    const signature = signatureOf([...values]);
    let found = SettingsSet.#shared.get(signature);
    if (found === undefined) {
      if (SettingsSet.#shared.size >= MAX_SHARED) SettingsSet.#shared.clear();
      found = new SettingsSet(new Map(values), signature);
      SettingsSet.#shared.set(signature, found);
    }
    return found;
  }

  equals(other: SettingsSet): boolean {
    return this === other || this.signature === other.signature;
  }

  /** The set with these changes; null takes a setting out. */
  with(changes: Iterable<readonly [name: string, value: string | null]>): SettingsSet {
    const values = new Map(this.values);
    for (const [name, value] of changes) {
      if (value === null) values.delete(name);
      else values.set(name, value);
    }
    return SettingsSet.of(values);
  }
}

function signatureOf(entries: readonly (readonly [string, string])[]): string {
  if (entries.length === 0) return '';
  return JSON.stringify([...entries].sort(([a], [b]) => (a < b ? -1 : 1)));
}

/** What decides where names are looked up, as far as the session has set it: a path may name the schema of its role. */
export const pathOf = ({ values }: SettingsSet): string =>
  ['search_path', 'role', 'session_authorization'].map(name => values.get(name) ?? '').join('\n');

/** Whether a change of this setting changes what names in texts stand for. */
export function resolvesNames(name: string): boolean {
  return RESOLVING_NAMES.has(name);
}

/** These decide what may be set at all, so they are taken back first and made last; the session's user changes its role. */
const IDENTITY = ['session_authorization', 'role'] as const;

/** A value may name only a part, and leaves the rest as it is: `ISO`, which JDBC logs in with, keeps the order of day and month. */
const IN_PARTS: ReadonlySet<string> = new Set(['datestyle']);

export const literal = (text: string): string => {
  // Escapes instead of characters: the backend may read this in any encoding.
  const ascii = text
    .replaceAll('\\', '\\\\')
    .replaceAll(/[^\x20-\x7e]/gu, c => `\\U${(c.codePointAt(0) as number).toString(16).padStart(8, '0')}`);
  const quoted = `'${ascii.replaceAll("'", "''")}'`;
  return ascii.includes('\\') ? `E${quoted}` : quoted;
};

/** A name in quotes, in escapes for the same reason. */
export function identifier(name: string): string {
  const quoted = `"${name.replaceAll('"', '""')}"`;
  const ascii = quoted.replaceAll(/[^\x20-\x5b\x5d-\x7e]/gu, c => `\\+${(c.codePointAt(0) as number).toString(16).padStart(6, '0')}`);
  return ascii === quoted ? quoted : `U&${ascii}`;
}

/** Part by part: the whole may be longer than an identifier. */
export const settingIdentifier = (name: string): string => name.split('.').map(identifier).join('.');

/** A server answers in the client's encoding, which may lack characters, too. This expression comes the same in all; {@link fromHex} reads it. */
export const asHex = (expression: string): string =>
  `pg_catalog.encode(pg_catalog.convert_to((${expression})::pg_catalog.text, 'UTF8'), 'hex')`;

export const fromHex = (hex: string | null | undefined): string | null => (hex == null ? null : Buffer.from(hex, 'hex').toString());

/** The value is not told back: the client's encoding may lack its characters. */
const setConfig = (name: string, value: string): string => `pg_catalog.set_config(${literal(name)}, ${literal(value)}, false) IS NULL`;
const reset = (name: string): string =>
  name === 'session_authorization' ? 'RESET SESSION AUTHORIZATION' : `RESET ${settingIdentifier(name)}`;

/** What a backend must be told so that its settings become those of a client; null when they are. `by`: with whose rights they are set. */
export function settingsPatch(applied: SettingsSet, wanted: SettingsSet, by: 'user' | 'role' = 'user'): string | null {
  if (applied.equals(wanted)) return null;
  const resets: string[] = [];
  const calls: string[] = [];
  for (const name of IDENTITY) if (applied.values.has(name)) resets.push(reset(name));
  for (const [name, value] of applied.values) {
    const isLeft = IN_PARTS.has(name) ? wanted.values.get(name) !== value : !wanted.values.has(name);
    if (isLeft && !isIdentity(name)) resets.push(reset(name));
  }
  for (const [name, value] of wanted.values) {
    if (!isIdentity(name) && applied.values.get(name) !== value) calls.push(setConfig(name, value));
  }
  const identity = IDENTITY.flatMap(name => {
    const value = wanted.values.get(name);
    return value === undefined ? [] : [setConfig(name, value)];
  });
  calls.splice(by === 'role' ? 0 : calls.length, 0, ...identity);
  return [...resets, ...(calls.length === 0 ? [] : [`SELECT ${calls.join(', ')}`])].join('; ');
}
