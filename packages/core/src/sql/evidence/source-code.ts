// Analyzes the source of a SQL or PL/pgSQL function to find out whether it needs the primary and which session side effects it may have.
//
// The analysis works on tokens rather than a parse tree and errs on the safe side: a word that only looks like a command counts as one. It also collects the names in the source, which the catalog snapshot resolves to other objects. If the function uses EXECUTE, its string literals are analyzed as possible fragments of SQL.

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

/** The result of analyzing a function's source. The names in it are later matched against user-defined objects in every schema. */
export interface SourceFacts {
  /** Why the body itself needs the primary, regardless of the objects it names. Null if it does not. */
  readonly harm: string | null;
  readonly leaves: Leftover;
  /** True if the function may use any relation, because it runs dynamic SQL of which only the start is known, or TRUNCATE … CASCADE. */
  readonly usesAnything: boolean;
  /** True if the function may run DDL, which fires event triggers. */
  readonly defines: boolean;
  /** All identifiers, some of which may name relations or types. */
  readonly words: ReadonlySet<string>;
  /** The names that are followed by an opening parenthesis. */
  readonly calls: ReadonlySet<string>;
  /** The names that follow a dot, since `row.f` can call f(row). */
  readonly fields: ReadonlySet<string>;
  readonly operators: ReadonlySet<string>;
  /** The custom settings that the function sets for the session. */
  readonly settings: ReadonlySet<string>;
  /** The settings that the function resets to their login values. `all` stands for any setting. */
  readonly resets: ReadonlySet<string>;
  /** True if the function's dynamic SQL may call any function. */
  readonly callsAnything: boolean;
  /** True if the result may depend on the time, the user or the settings. */
  readonly isOfMoment: boolean;
  /** True if the function reads the current time. */
  readonly asksTime: boolean;
  /** True if the source has a literal such as `'today'::date`, which PostgreSQL evaluates at parse time and keeps with the cached plan. */
  readonly keepsTime: boolean;
  /** True if the function runs with different parser settings or as another role. The plans cached during the call remain afterwards. */
  readonly readsOtherwise: boolean;
  /** True if plans cached after the call must not be shared with other clients, for example because the function assumes a role for the transaction. Such a function also has a side effect, so only its callers' plans are affected. */
  readonly leavesPlans: boolean;
  /** The table, column and type names that variable declarations may use. PL/pgSQL resolves them on the function's first call on a connection. */
  readonly declared: ReadonlySet<string>;
}

/** The language matters because `SELECT … INTO` assigns a variable in PL/pgSQL but creates a table in SQL. */
export type SourceLanguage = 'sql' | 'plpgsql';

/** The first keywords of the commands that fire event triggers. */
const DEFINING: ReadonlySet<string> = new Set('alter comment create drop grant import refresh reindex revoke security'.split(' '));
/** The first keywords of the commands that write. */
const WRITING: ReadonlySet<string> = new Set([...DEFINING, ...'analyze call cluster lock notify reassign truncate vacuum'.split(' ')]);
/** The first keywords of the commands that change session state. */
const SESSION: ReadonlySet<string> = new Set(['reset', 'listen', 'unlisten', 'load', 'discard', 'prepare', 'deallocate']);
/** A PL/pgSQL statement can start after these tokens. */
const BEFORE_STATEMENT: ReadonlySet<string> = new Set(['begin', 'then', 'else', 'loop', 'atomic', ';', '>>']);
/** Dynamic SQL that starts with one of these keywords has no side effects beyond those of the relations it uses. */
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
/** The built-in functions that take session-level advisory locks. */
const LEAVING = /^pg_(try_)?advisory_lock(_shared)?$/;
/** The built-in functions that create session state that an audit cannot reliably detect. */
const LEAVING_UNSEEN: ReadonlySet<string> = new Set(['set_config', 'setseed', 'pg_replication_origin_session_setup']);

/**
 * Analyzes the source of a SQL or PL/pgSQL function.
 * @param settings The function's SET clauses, as `name=value`.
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

/** Returns the session side effect of a built-in function when its arguments are unknown. */
export function builtinLeaves(name: string): Leftover {
  if (LEAVING_UNSEEN.has(name) || builtinRole(name) === 'volatile') return 'unknown';
  // An action that a rollback does not undo counts as a side effect, which prevents the statement from being replayed.
  return LEAVING.test(name) || actsOutside(name) ? 'state' : 'nothing';
}

/** Returns why a built-in function needs the primary, or null if a replica can run it. */
export function builtinHarm(name: string): string | null {
  const role = builtinRole(name);
  return role === null || role === 'plain' || role === 'harmless' ? null : `${name}()`;
}

/** A single pass over the tokens of a function body or, with the language `part`, of a fragment of dynamic SQL. */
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
      // A role in a SET clause leaves no side effect that would identify the function's callers.
      this.readsOtherwise ||= isIdentity(name.toLowerCase());
      // With pg_temp first in the search path, every object created without a schema is temporary.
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

  /** Yields the string literals of each statement joined together, because one literal may open a quote that the next one closes. */
  *#strings(): IterableIterator<string> {
    let joined = '';
    let isMessage = false;
    for (const [at, { kind, text }] of this.#tokens.entries()) {
      if (this.#is(at, ';')) isMessage = false;
      else if (this.#is(at, 'raise') && this.#begins(at)) isMessage = this.#language === 'plpgsql';
      // Semicolons in the text of a RAISE message do not start a command.
      if (kind === 'text' && isMessage) joined += ` ${text.replaceAll(';', ' ')}`;
      else if (kind === 'text') joined += this.#is(at - 1, '||') && this.#tokens[at - 2]?.kind === 'text' ? text : ` ${text}`;
      if (joined === '' || !(this.#is(at, ';') || at === this.#tokens.length - 1)) continue;
      yield joined;
      joined = '';
    }
  }

  /** Analyzes a string that may become part of dynamic SQL. It could also be a plain message, so the names in it always count, but command keywords count only after a semicolon. */
  #mayRun(text: string): void {
    const tokens = tokensOf(text);
    const end = tokens.findIndex(token => token.kind === 'mark' && token.text === ';');
    this.#include(new Reading(tokens, 'part'));
    // The leading keyword identifies only the first statement, so any further statements are analyzed in full.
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
    // A U&"…" identifier can hide any name behind Unicode escapes.
    if (kind === 'name' && text.includes('\\') && this.#is(at - 1, '&')) return this.#unreadable();
    // `(value).f` calls f(value) for a value of any type.
    if (this.#is(at + 1, '(') || (this.#is(at - 1, '.') && this.#is(at - 2, ')'))) this.#call(text, at);
    else if (this.#is(at - 1, '.')) this.#field(text, at);
    this.isOfMoment ||= OF_MOMENT.has(text) || NAMING.test(text);
    this.asksTime ||= tellsTime(text);
    if (this.#language === 'plpgsql') this.#declaration(text, at);
    const owner = relationOwner(null, text);
    if (owner !== null || isCommandNumber(text)) this.#harmed(text);
    // A built-in rule turns an UPDATE of pg_settings into a SET.
    if (text === 'pg_settings' && this.words.has('update')) this.#leave('state', 'UPDATE');
    if (text === 'pg_temp') this.#leave('state', 'pg_temp');
    if (kind === 'word' && this.#language !== 'part' && !this.#is(at - 1, '.')) this.#keyword(text, at);
  }

  /** `alias.f` calls f(alias). If the alias belongs to a function in FROM, the argument can have any type. */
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

  /** Analyzes `set_config(name, value, is_local)`. A transaction-local change does not need the primary. */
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
    // An audit cannot detect a random seed, and the seed outlasts the transaction.
    this.#leave(settingName(name) === 'seed' ? 'unknown' : 'state', `sets ${name}`);
    if (name.includes('.')) this.settings.add(settingName(name));
  }

  #leaveForNow(): void {
    this.leaves = worse(this.leaves, 'transaction');
  }

  /** Returns true if the last argument of the call whose parenthesis opens at `open` is the constant true. An unquoted `t` does not count, since it may be a variable. */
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
        // TRUNCATE … CASCADE fires the triggers of tables that it does not name.
        this.usesAnything ||= this.words.has('truncate');
        return;
      case 'execute':
        return this.#execute(at);
      default:
        if (this.#begins(at)) this.#command(word, next, at);
    }
  }

  /** Returns true if a statement can start at this token. */
  #begins(at: number): boolean {
    const before = this.#tokens[at - 1];
    return before === undefined || (before.kind !== 'text' && before.kind !== 'name' && BEFORE_STATEMENT.has(before.text));
  }

  #command(word: string, next: string, at: number): void {
    // Inside a function, COPY always uses a server-side file or program.
    if (word === 'copy') return this.#leave('state', 'COPY');
    this.defines ||= DEFINING.has(word);
    if (WRITING.has(word)) return this.#harmed(word.toUpperCase());
    if (word === 'reset') this.resets.add(this.#settingAt(at + 1).name);
    if (SESSION.has(word)) return this.#leave(word === 'reset' ? 'unknown' : 'state', word.toUpperCase());
    if (word === 'show' && isOfServer(next)) return this.#harmed('SHOW');
    if (word === 'do') return this.#leave('unknown', 'DO');
    if (word === 'declare' && this.#declaresCursor(at + 2)) {
      // In PL/pgSQL this declares a cursor variable rather than opening a cursor.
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

  /** Returns the setting name that starts at this token, and the index of the token after it. */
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

  /** Analyzes EXECUTE. If the statement starts with a string literal, its first keyword shows what kind of statement it is. */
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

  /** Returns true if dynamic SQL may call a function whose name is supplied at run time: through `%s`, `%I(`, or `||` followed by anything but a `quote_*` call. */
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
/** Functions and keywords whose value depends on the time or the session in ways that the parser settings do not capture. */
const OF_MOMENT: ReadonlySet<string> = new Set([
  ...'current_setting current_user session_user current_role user system_user current_schema current_schemas'.split(' '),
  ...TELLING_TIME,
]);
/** Further context-dependent functions, including those that read the catalog. The `reg*` types below also look names up in the catalog. */
const OF_CATALOG =
  /^(?:age|current_database|getpgusername|row_security_active|has_\w+_privilege|pg_\w+|to_reg\w+|\w+_description|inet_client_\w+)$/;
const NAMING = /^reg(?:class|proc|procedure|oper|operator|type|role|namespace|collation|config|dictionary)$/;

/** Returns true for a literal such as `'now'` or `'today'`. PostgreSQL converts it to a timestamp at parse time and keeps that value as long as it caches the statement. */
export const isTimeWord = (text: string): boolean =>
  /^\s*(?:now|today|tomorrow|yesterday)\s*(?:[\d+-].*)?$|^\s*[[({](?:.*,)?\s*(?:now|today|tomorrow|yesterday)\s*[,\])}]/i.test(text);
