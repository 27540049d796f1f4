import type { SessionEffect } from '@understudy/core/sql';
import { asHex, fromHex, literal, SettingsSet } from '../servers/settings-set.ts';

/** Settings that SET SESSION CHARACTERISTICS changes. */
const CHARACTERISTICS = ['default_transaction_isolation', 'default_transaction_read_only', 'default_transaction_deferrable'];

/** A setting as a backend has it. `own` false: nobody has set it in the session, or it was reset. */
export interface LearnedSetting {
  readonly name: string;
  readonly value: string | null;
  readonly own: boolean;
}

/**
 * What a client's session has set. The proxy does not interpret SET: it notes which names a statement touches and asks the backend for their
 * values when the transaction is over, so rollback, savepoints and functions are all right by construction.
 */
export class SessionSettings {
  /** What the client asked for when it connected: RESET goes back to these. */
  #base: SettingsSet;
  /** Defaults of its login that later ones do not find any more. */
  #restored: SettingsSet = SettingsSet.EMPTY;
  readonly #user: string;
  #current: SettingsSet;
  #touched: Set<string> | null = null;
  /** Something may have been reset, so the values alone do not tell whether they are the session's own. */
  #reset = false;
  /** Those of the base that the backend may have taken back to its own default. */
  #lapsed: Set<string> | null = null;

  /** `user`: who logged in. */
  constructor(base: SettingsSet, user: string) {
    this.#user = user;
    this.#base = base;
    this.#current = base;
  }

  get base(): SettingsSet {
    return this.#base;
  }

  /** The defaults of the client's login have changed since: it keeps them. */
  restore(defaults: SettingsSet): void {
    if (defaults === this.#restored) return;
    this.#restored = defaults;
    this.#base = over(defaults, this.#base);
    this.#current = over(defaults, this.#current);
  }

  get current(): SettingsSet {
    return this.#current;
  }

  get hasTouched(): boolean {
    return this.#touched !== null;
  }

  /** The question for what was touched; null when nothing was. */
  takeQuestion(): { readonly names: readonly string[]; readonly sql: string } | null {
    if (this.#touched === null) return null;
    const names = [...this.#touched];
    const sql = this.#reset ? askSettingsAndSources(names, this.#user) : askSettings(names);
    this.forgetTouched();
    return { names, sql };
  }

  forgetTouched(): void {
    this.#touched = null;
    this.#reset = false;
  }

  /** Something that touched them may not have happened, so their values may not be the session's own. */
  mayBeUndone(): void {
    if (this.#touched !== null) this.#reset = true;
  }

  /** These were reset, or may have been, and nobody has set them again as the client came with them. */
  mayHaveLapsed(names: Iterable<string>): void {
    for (const name of names) (this.#lapsed ??= new Set()).add(name);
  }

  /**
   * No role, and an empty setting of an application's own, are what a RESET leaves, too, and the server does not tell which it was. True: the session has made it so,
   * against a default. `given`: those for which the backend has one.
   */
  #isCleared(name: string, value: string | null, given: ReadonlySet<string>): boolean {
    if (name === 'role' ? value !== 'none' : value !== '' || !isCustom(name)) return false;
    return given.has(name) || (this.#base.values.has(name) && this.#lapsed?.has(name) !== true);
  }

  /** Takes an effect into account. False: it changes a setting whose name cannot be known. */
  note(effect: SessionEffect): boolean {
    switch (effect.kind) {
      case 'set':
        if (effect.scope === 'transaction') return true;
        if (effect.value === null) this.#noteReset([effect.name]);
        else this.#touch([effect.name]);
        // The role is a part of the user: setting one changes the other.
        if (effect.name === 'session_authorization') this.#noteReset(['role']);
        return true;
      case 'reset':
        this.#noteReset([effect.name, ...(effect.name === 'session_authorization' ? ['role'] : [])]);
        return true;
      case 'set-config':
        if (effect.scope === 'transaction') return true;
        if (effect.name === null) return false;
        // With NULL for a value it is a reset, which only pg_settings tells.
        if (this.#base.values.has(effect.name) && (effect.resets || !isCustom(effect.name))) this.#noteReset([effect.name]);
        else this.#touch([effect.name]);
        return true;
      case 'set-characteristics':
        // It names only some of them: the others are not the session's own.
        this.#noteReset(CHARACTERISTICS);
        return true;
      case 'reset-all':
        this.#noteReset(this.#current.values.keys());
        return true;
      case 'discard':
        if (effect.target === 'all') this.#noteReset(this.#current.values.keys());
        return true;
      default:
        return true;
    }
  }

  #touch(names: Iterable<string>): void {
    for (const name of names) (this.#touched ??= new Set()).add(name);
  }

  #noteReset(names: Iterable<string>): void {
    this.#reset = true;
    this.#touch(names);
  }

  /** The backend has told. Returns what the backend itself has now, which differs where a RESET went past the client's start. */
  learn(learned: readonly LearnedSetting[], applied: SettingsSet, given: ReadonlySet<string>): SettingsSet {
    const { base } = this;
    const changes = learned.map(({ name, value, own }) => [name, own || this.#isCleared(name, value, given) ? value : null] as const);
    this.#lapsed = null;
    this.#current = this.#current.with(changes.map(([name, value]) => [name, value ?? base.values.get(name) ?? null] as const));
    return applied.with(changes);
  }

  /** Settings of an application's own that the session has, or may have since it touched them. The server lists them nowhere. */
  get customNames(): readonly string[] {
    return [...new Set([...this.base.values.keys(), ...this.#current.values.keys(), ...(this.#touched ?? [])])].filter(isCustom);
  }

  /**
   * All settings of the backend's session are known: `own`, by name, and the values of {@link customNames}. Returns what the backend has. A setting of an
   * application's own is empty once it was reset: whether it is the session's then, only the session knows.
   */
  learnAll(own: ReadonlyMap<string, string>, custom: ReadonlyMap<string, string>, given: ReadonlySet<string>): SettingsSet {
    const stays = (name: string, value: string): boolean =>
      this.#isCleared(name, value, given) || (!this.#base.values.has(name) && this.#current.values.get(name) === value);
    const kept = [...custom].filter(([name, value]) => value !== '' || stays(name, value));
    const all = new Map([...own, ...kept]);
    if (!own.has('role') && stays('role', 'none')) all.set('role', 'none');
    this.#lapsed = null;
    this.#current = SettingsSet.of(new Map([...this.base.values, ...all]));
    return SettingsSet.of(all);
  }
}

/** The halves of a DateStyle, as check_datestyle in variable.c reads them. German brings its own order. */
const DATE_HALVES = [/\b(?:iso|sql|postgres|german|default)/i, /\b(?:ymd|dmy|mdy|euro|noneuro|us|german|default)/i] as const;

/** `own`, and `defaults` for what it leaves open. */
function over(defaults: SettingsSet, own: SettingsSet): SettingsSet {
  const values = new Map([...defaults.values, ...own.values]);
  const style = own.values.get('datestyle');
  const halves = defaults.values.get('datestyle')?.split(', ');
  if (style && halves) values.set('datestyle', [style, ...halves.filter((_, i) => DATE_HALVES[i]?.test(style) === false)].join(', '));
  return SettingsSet.of(values);
}

/** The question for the values of settings, which are taken to be the session's own; an unknown name is no error. */
export function askSettings(names: readonly string[]): string {
  return `SELECT ${names.map(name => `${asHex(valueOf(name))}, true`).join(', ')}`;
}

/** The same, with whether each was set in the session and not reset. */
function askSettingsAndSources(names: readonly string[], user: string): string {
  return `SELECT ${names.map(name => `${asHex(valueOf(name))}, ${isOwn(name, user)}`).join(', ')}`;
}

const valueOf = (name: string): string => `pg_catalog.current_setting(${literal(name)}, true)`;

/** pg_settings does not show the role and the user, but their values say it. */
function isOwn(name: string, user: string): string {
  if (name === 'role') return `${valueOf(name)} OPERATOR(pg_catalog.<>) 'none'`;
  if (name === 'session_authorization') return `${valueOf(name)} OPERATOR(pg_catalog.<>) ${literal(user)}`;
  if (isCustom(name)) return `${isListedAsOwn(name)} OR (NOT ${isListed(name)} AND ${valueOf(name)} OPERATOR(pg_catalog.<>) '')`;
  return isListedAsOwn(name);
}

/** With a dot: an extension's, or an application's own, of which pg_settings says nothing. */
const isCustom = (name: string): boolean => name.includes('.');

const listed = (name: string): string =>
  `SELECT 1 FROM pg_catalog.pg_settings s WHERE pg_catalog.lower(s.name) OPERATOR(pg_catalog.=) ${literal(name)}`;
const isListed = (name: string): string => `EXISTS (${listed(name)})`;
const isListedAsOwn = (name: string): string => `EXISTS (${listed(name)} AND s.source OPERATOR(pg_catalog.=) 'session')`;

export function readSettings(names: readonly string[], row: readonly (string | null)[] | undefined): LearnedSetting[] {
  return names.map((name, i) => {
    const value = fromHex(row?.[2 * i]);
    return { name, value, own: value !== null && row?.[2 * i + 1] === 't' };
  });
}
