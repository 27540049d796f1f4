import { builtinRole, isCommandNumber, relationOwner } from '../builtins.ts';
import { type Leftover, worse } from '../leftover.ts';
import { actsOutside } from '../repeatable.ts';
import { isOfServer } from '../server-settings.ts';
import { isIdentity, isSeenByParser } from '../parser-settings.ts';
import { booleanSetting, settingName } from '../settings.ts';
import { TELLING_TIME, tellsTime } from '../time.ts';
import { operatorsOf } from './operators.ts';
import { type Token, tokensOf } from './tokens.ts';
import { valueRangesOf } from './value-ranges.ts';

/** What the source of a function shows. Anything of a user's that is named is looked up by name, in whatever schema it is. */
export interface SourceFacts {
  /** Why no replica may run it, whatever it names; null for nothing. */
  readonly harm: string | null;
  readonly leaves: Leftover;
  /** It runs statements that are made of strings, of which only the beginning is known, or TRUNCATE … CASCADE: they may use any relation. */
  readonly usesAnything: boolean;
  /** It may change a definition, which fires event triggers. */
  readonly defines: boolean;
  /** Identifiers, of which some may name relations and types. */
  readonly words: ReadonlySet<string>;
  /** Names before an opening bracket. */
  readonly calls: ReadonlySet<string>;
  /** Names behind a dot: `row.f` calls f(row). */
  readonly fields: ReadonlySet<string>;
  readonly operators: ReadonlySet<string>;
  /** Settings of an application's own that it sets for the session. */
  readonly settings: ReadonlySet<string>;
  /** Settings that it takes back to what the login had; `all` stands for any. */
  readonly resets: ReadonlySet<string>;
  /** Strings that it runs may call any function by its name. */
  readonly callsAnything: boolean;
  /** What it returns may depend on the moment, the user or the settings. */
  readonly isOfMoment: boolean;
  /** It asks for the time. */
  readonly asksTime: boolean;
  /** It has a constant that is the time at which PostgreSQL read it, as long as it keeps the plan: `'today'::date`. */
  readonly keepsTime: boolean;
  /** For as long as it runs, texts are read under other settings, or as another role: the plans that are made meanwhile stay. */
  readonly readsOtherwise: boolean;
  /** Plans that are made behind it are nobody else's, as under a role that it takes. That shows in what it leaves: only its callers' plans are in doubt. */
  readonly leavesPlans: boolean;
  /** Names by which it may declare variables: of tables, columns and types, which are looked up when the function is first called on a connection. */
  readonly declared: ReadonlySet<string>;
}

/** In PL/pgSQL `SELECT … INTO` gives a variable its value, in SQL it creates a table. */
export type SourceLanguage = 'sql' | 'plpgsql';

/** Commands that fire event triggers, by their first words, wherever a statement may begin. */
const DEFINING: ReadonlySet<string> = new Set('alter comment create drop grant import refresh reindex revoke security'.split(' '));
/** Commands that write. */
const WRITING: ReadonlySet<string> = new Set([...DEFINING, ...'analyze call cluster lock notify reassign truncate vacuum'.split(' ')]);
/** Commands that change the session. */
const SESSION: ReadonlySet<string> = new Set(['reset', 'listen', 'unlisten', 'load', 'discard', 'prepare', 'deallocate']);
/** After these a statement of PL/pgSQL begins. */
const BEFORE_STATEMENT: ReadonlySet<string> = new Set(['begin', 'then', 'else', 'loop', 'atomic', ';', '>>']);
/** What a statement that is made of strings may begin with, if it is to leave nothing but what relations lead to. */
const ABOUT_ROWS: ReadonlySet<string> = new Set([
  'select',
  'insert',
  'update',
  'delete',
  'merge',
  'with',
  'truncate',
  'values',
  'table',
  'copy',
]);
/** Functions of PostgreSQL's own that leave something in the session. */
const LEAVING = /^pg_(try_)?advisory_lock(_shared)?$/;
/** What these leave no view shows to everybody. */
const LEAVING_UNSEEN: ReadonlySet<string> = new Set(['set_config', 'setseed', 'pg_replication_origin_session_setup']);

/**
 * Reads the source of a function in SQL or PL/pgSQL, over-cautiously: a word that only looks like a command counts as one. `settings`: those that the function has of its own, as
 * `name=value`.
 */
export function readSource(source: string, language: SourceLanguage, settings: readonly string[] = []): SourceFacts {
  const reading = new Reading(tokensOf(source), language);
  reading.runUnder(settings);
  const {
    harm,
    leaves,
    usesAnything,
    defines,
    callsAnything,
    isOfMoment,
    asksTime,
    keepsTime,
    readsOtherwise,
    leavesPlans,
    declared,
    words,
    calls,
    fields,
    operators,
  } = reading;
  return {
    harm,
    leaves,
    usesAnything,
    defines,
    callsAnything,
    isOfMoment,
    asksTime,
    keepsTime,
    readsOtherwise,
    leavesPlans,
    declared,
    words,
    calls,
    fields,
    operators,
    settings: reading.settings,
    resets: reading.resets,
  };
}

/** What a function of PostgreSQL's own does to the session when it is called with arguments that cannot be seen. */
export function builtinLeaves(name: string): Leftover {
  if (LEAVING_UNSEEN.has(name) || builtinRole(name) === 'volatile') return 'unknown';
  // What no rollback takes back counts as left behind, so that it is not done again.
  return LEAVING.test(name) || actsOutside(name) ? 'state' : 'nothing';
}

/** Why a replica must not answer for a function of PostgreSQL's own; null: it may. */
export function builtinHarm(name: string): string | null {
  const role = builtinRole(name);
  return role === null || role === 'plain' || role === 'harmless' ? null : `${name}()`;
}

class Reading implements SourceFacts {
  readonly #tokens: readonly Token[];
  readonly #language: SourceLanguage | 'part';
  readonly #valueRanges: ReadonlySet<string>;
  harm: string | null = null;
  leaves: Leftover = 'nothing';
  usesAnything = false;
  defines = false;
  callsAnything = false;
  isOfMoment = false;
  asksTime = false;
  keepsTime = false;
  readsOtherwise = false;
  leavesPlans = false;
  readonly declared: Set<string> = new Set();
  #declares = false;
  #executes = false;
  readonly words: Set<string> = new Set();
  readonly calls: Set<string> = new Set();
  readonly fields: Set<string> = new Set();
  readonly operators: Set<string> = new Set();
  readonly settings: Set<string> = new Set();
  readonly resets: Set<string> = new Set();

  constructor(tokens: readonly Token[], language: SourceLanguage | 'part') {
    this.#tokens = tokens;
    this.#language = language;
    this.#valueRanges = valueRangesOf(tokens);
  }

  runUnder(settings: readonly string[]): void {
    for (const setting of settings) {
      const [name = '', value = ''] = setting.split(/=(.*)/s);
      this.#setForNow(name.toLowerCase());
      // It leaves nothing by which its callers would be known.
      this.readsOtherwise ||= isIdentity(name.toLowerCase());
      // What it makes without a schema is temporary.
      if (name === 'search_path' && /^\s*"?pg_temp"?\s*(?:,|$)/.test(value)) this.#leave('state', 'pg_temp');
    }
    this.run();
  }

  #setForNow(name: string | null): void {
    this.readsOtherwise ||= name === null || isSeenByParser(name);
    this.leavesPlans ||= name !== null && isIdentity(name);
    if (name === 'seed') this.#set(name);
  }

  run(): void {
    this.#tokens.forEach((token, at) => {
      for (const name of operatorsOf(token)) this.operators.add(name);
      if (token.kind === 'text') this.keepsTime ||= isTimeWord(token.text);
      else if (token.kind === 'name' || token.kind === 'word') this.#identifier(token, at);
    });
    if (this.#executes) for (const text of this.#strings()) this.#mayRun(text);
  }

  /** The strings of each statement, put together: one may end within quotes that the next one closes. */
  *#strings(): IterableIterator<string> {
    let joined = '';
    let isMessage = false;
    for (const [at, { kind, text }] of this.#tokens.entries()) {
      if (this.#is(at, ';')) isMessage = false;
      else if (this.#is(at, 'raise') && this.#begins(at)) isMessage = this.#language === 'plpgsql';
      // The prose of a message has semicolons, too, and no command behind them.
      if (kind === 'text' && isMessage) joined += ` ${text.replaceAll(';', ' ')}`;
      else if (kind === 'text') joined += this.#is(at - 1, '||') && this.#tokens[at - 2]?.kind === 'text' ? text : ` ${text}`;
      if (joined === '' || !(this.#is(at, ';') || at === this.#tokens.length - 1)) continue;
      yield joined;
      joined = '';
    }
  }

  /** Any string may become a part of what is executed. It may as well be a message: what it names counts, words like commands only behind a semicolon. */
  #mayRun(text: string): void {
    const tokens = tokensOf(text);
    const end = tokens.findIndex(token => token.kind === 'mark' && token.text === ';');
    this.#include(new Reading(tokens, 'part'));
    // The beginning tells only what the first statement is.
    if (end !== -1) this.#include(new Reading(tokens.slice(end + 1), 'sql'));
  }

  #include(part: Reading): void {
    part.run();
    this.defines ||= part.defines;
    this.leavesPlans ||= part.leavesPlans || part.readsOtherwise;
    this.leaves = worse(this.leaves, part.leaves);
    for (const names of ['words', 'calls', 'fields', 'operators', 'settings', 'resets'] as const)
      for (const name of part[names]) this[names].add(name);
  }

  #is(at: number, text: string): boolean {
    const token = this.#tokens[at];
    return token !== undefined && token.kind !== 'text' && token.kind !== 'name' && token.text === text;
  }

  #harmed(why: string): void {
    this.harm ??= why;
  }

  #identifier({ kind, text }: Token, at: number): void {
    this.words.add(text);
    // A quoted name may be spelled in escapes.
    if (kind === 'name' && text.includes('\\') && this.#is(at - 1, '&')) return this.#unreadable();
    // `(value).f` calls f(value), whatever its type.
    if (this.#is(at + 1, '(') || (this.#is(at - 1, '.') && this.#is(at - 2, ')'))) this.#call(text, at);
    else if (this.#is(at - 1, '.')) this.#field(text, at);
    this.isOfMoment ||= OF_MOMENT.has(text) || NAMING.test(text);
    this.asksTime ||= tellsTime(text);
    if (this.#language === 'plpgsql') this.#declaration(text, at);
    const owner = relationOwner(null, text);
    if (owner !== null || isCommandNumber(text)) this.#harmed(text);
    // A rule of PostgreSQL's own makes a SET of an UPDATE of it.
    if (text === 'pg_settings' && this.words.has('update')) this.#leave('state', 'UPDATE');
    if (text === 'pg_temp') this.#leave('state', 'pg_temp');
    if (kind === 'word' && this.#language !== 'part' && !this.#is(at - 1, '.')) this.#keyword(text, at);
  }

  /** `range.f` calls f(range): of any type, where the range is a function in FROM. */
  #field(name: string, at: number): void {
    this.fields.add(name);
    if (!this.#valueRanges.has(this.#tokens[at - 2]?.text ?? '')) return;
    if ((builtinRole(name) ?? 'plain') === 'plain') this.calls.add(name);
    else this.#call(name, at);
  }

  #declaration(text: string, at: number): void {
    if (this.#is(at, 'declare')) this.#declares = true;
    else if (this.#is(at, 'begin')) this.#declares = false;
    else if (this.#declares) this.declared.add(text);
  }

  #unreadable(): void {
    this.#leave('unknown', 'a name in escapes');
  }

  #leave(what: Leftover, why: string): void {
    this.#harmed(why);
    this.leaves = worse(this.leaves, what);
  }

  #call(name: string, at: number): void {
    this.calls.add(name);
    if (name === 'set_config') return this.#setConfig(at);
    if (name === 'current_setting') return this.#currentSetting(at);
    const harm = builtinHarm(name);
    if (harm !== null) this.#harmed(harm);
    this.isOfMoment ||= harm !== null || builtinRole(name) === 'harmless' || OF_CATALOG.test(name);
    this.leaves = worse(this.leaves, builtinLeaves(name));
  }

  /** set_config('name', value, is_local): what ends with the transaction harms nobody. */
  #setConfig(at: number): void {
    const name = this.#tokens[at + 2];
    const isConstant = name?.kind === 'text' && this.#is(at + 3, ',');
    if (isConstant && this.#is(at + 4, 'null')) this.resets.add(settingName(name.text));
    if (this.#lastArgument(at + 1)) {
      this.#setForNow(isConstant ? settingName(name.text) : null);
      return this.#leaveForNow();
    }
    if (isConstant) this.#set(name.text);
    else this.#leave('unknown', 'set_config()');
  }

  #currentSetting(at: number): void {
    const name = this.#tokens[at + 2];
    const isConstant = name?.kind === 'text' && (this.#is(at + 3, ',') || this.#is(at + 3, ')'));
    if (isOfServer(isConstant ? name.text : null)) this.#harmed('current_setting()');
  }

  #set(name: string): void {
    // No audit finds a seed, and it outlasts its transaction.
    this.#leave(settingName(name) === 'seed' ? 'unknown' : 'state', `sets ${name}`);
    if (name.includes('.')) this.settings.add(settingName(name));
  }

  #leaveForNow(): void {
    this.leaves = worse(this.leaves, 'transaction');
  }

  /** Whether the last argument of a call whose bracket opens here is the constant true. A variable may be called t. */
  #lastArgument(open: number): boolean {
    let depth = 0;
    for (let at = open; at < this.#tokens.length; at++) {
      if (this.#is(at, '(')) depth++;
      else if (this.#is(at, ')') && --depth === 0) {
        const last = this.#tokens[at - 1];
        if (!this.#is(at - 2, ',') || last === undefined) return false;
        return last.kind === 'text' ? booleanSetting(last.text) === true : last.kind === 'word' && last.text === 'true';
      }
    }
    return false;
  }

  #keyword(word: string, at: number): void {
    const next = this.#tokens[at + 1]?.text.toLowerCase() ?? '';
    switch (word) {
      case 'insert':
      case 'merge':
        return next === 'into' ? this.#harmed(word.toUpperCase()) : undefined;
      case 'delete':
        return next === 'from' ? this.#harmed('DELETE') : undefined;
      case 'update':
        return this.#harmed('UPDATE');
      case 'share':
        return this.#is(at - 1, 'for') || this.#is(at - 1, 'key') ? this.#harmed('FOR SHARE') : undefined;
      case 'into':
        return this.#language === 'sql' ? this.#harmed('INTO') : undefined;
      case 'temp':
      case 'temporary':
        return this.#leave('state', 'temporary objects');
      case 'cascade':
        // It fires the triggers of tables that it does not name.
        this.usesAnything ||= this.words.has('truncate');
        return;
      case 'execute':
        return this.#execute(at);
      default:
        if (this.#begins(at)) this.#command(word, next, at);
    }
  }

  /** True where a statement may begin. */
  #begins(at: number): boolean {
    const before = this.#tokens[at - 1];
    return before === undefined || (before.kind !== 'text' && before.kind !== 'name' && BEFORE_STATEMENT.has(before.text));
  }

  #command(word: string, next: string, at: number): void {
    // In code it is always of a file or a program.
    if (word === 'copy') return this.#leave('state', 'COPY');
    this.defines ||= DEFINING.has(word);
    if (WRITING.has(word)) return this.#harmed(word.toUpperCase());
    if (word === 'reset') this.resets.add(this.#settingAt(at + 1).name);
    if (SESSION.has(word)) return this.#leave(word === 'reset' ? 'unknown' : 'state', word.toUpperCase());
    if (word === 'show' && isOfServer(next)) return this.#harmed('SHOW');
    if (word === 'do') return this.#leave('unknown', 'DO');
    if (word === 'declare' && this.#declaresCursor(at + 2)) {
      // In PL/pgSQL it declares a variable.
      return this.#language === 'sql' ? this.#leave('state', 'DECLARE') : this.#leaveForNow();
    }
    if (word === 'open' && this.#language === 'plpgsql') return this.#leaveForNow();
    if (word === 'set') this.#setCommand(next, at);
  }

  #setCommand(next: string, at: number): void {
    const { name, end } = this.#settingAt(next === 'session' || next === 'local' ? at + 2 : at + 1);
    if (this.#is(end, 'default') || this.#is(end + 1, 'default')) this.resets.add(name);
    if (next === 'local') this.#setForNow(name);
    if (next === 'local' || next === 'transaction' || next === 'constraints') return this.#leaveForNow();
    this.#set(name);
  }

  /** The name of a setting that begins here, and the place behind it. */
  #settingAt(at: number): { readonly name: string; readonly end: number } {
    if (this.#is(at, 'time') && this.#is(at + 1, 'zone')) return { name: 'timezone', end: at + 2 };
    const parts = [this.#tokens[at]?.text ?? ''];
    let end = at + 1;
    for (; this.#is(end, '.'); end += 2) parts.push(this.#tokens[end + 1]?.text ?? '');
    return { name: settingName(parts.join('.')), end };
  }

  #declaresCursor(from: number): boolean {
    let at = from;
    while (CURSOR_OPTIONS.has(this.#tokens[at]?.text ?? '')) at++;
    return this.#is(at, 'cursor');
  }

  /** EXECUTE of a string: its beginning tells what it is, if it stands there. */
  #execute(at: number): void {
    this.#executes = true;
    let from = at + 1;
    while (this.#is(from, '(') || this.#is(from, 'format')) from++;
    const text = this.#tokens[from];
    const first = text?.kind === 'text' ? tokensOf(text.text)[0] : undefined;
    if (text === undefined || first === undefined || !ABOUT_ROWS.has(first.text)) {
      const strings = this.#tokens.some(token => token.kind === 'text' && /\b(set|reset|set_config)\b/i.test(token.text));
      return this.#leave(strings ? 'unknown' : 'state', 'EXECUTE');
    }
    this.#harmed('EXECUTE');
    this.usesAnything = true;
    this.callsAnything ||= this.#mayNameFunction(from);
    const inner = new Reading(tokensOf(text.text), 'sql');
    inner.run();
    this.leaves = worse(this.leaves, inner.leaves);
    for (const name of inner.calls) this.calls.add(name);
    for (const name of inner.settings) this.settings.add(name);
    for (const name of inner.resets) this.resets.add(name);
  }

  /** Whether a statement that is put together may call what only its parts name: `%s`, `%I(`, or anything but a quoted name behind `||`. */
  #mayNameFunction(from: number): boolean {
    for (let at = from; at < this.#tokens.length && !this.#is(at, ';'); at++) {
      const { kind, text } = this.#tokens[at] as Token;
      if (kind === 'text' ? /%(?:\d+\$)?(?:-?\d+)?(?:s|I"?\s*\()|^\s*\(/.test(text) : this.#is(at - 1, '||') && !text.startsWith('quote_'))
        return true;
    }
    return false;
  }
}

const CURSOR_OPTIONS: ReadonlySet<string> = new Set(['binary', 'asensitive', 'insensitive', 'no', 'scroll']);
/** What these tell depends on the moment or on who asks, not on settings under which texts are read. */
const OF_MOMENT: ReadonlySet<string> = new Set([
  ...'current_setting current_user session_user current_role user system_user current_schema current_schemas'.split(' '),
  ...TELLING_TIME,
]);
/** Functions of the same kind, and those that look into the catalogue; types whose values are names that are looked up there. */
const OF_CATALOG =
  /^(?:age|current_database|getpgusername|row_security_active|has_\w+_privilege|pg_\w+|to_reg\w+|\w+_description|inet_client_\w+)$/;
const NAMING = /^reg(?:class|proc|procedure|oper|operator|type|role|namespace|collation|config|dictionary)$/;

/** PostgreSQL makes a moment of such a word when it reads the text, and keeps it for as long as it keeps the statement. */
export const isTimeWord = (text: string): boolean =>
  /^\s*(?:now|today|tomorrow|yesterday)\s*(?:[\d+-].*)?$|^\s*[[({](?:.*,)?\s*(?:now|today|tomorrow|yesterday)\s*[,\])}]/i.test(text);
