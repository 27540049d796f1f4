// Analyzes the source of a SQL or PL/pgSQL function to find out whether the function needs the primary and which
// session side effects it may have.
//
// The analysis works on tokens rather than a parse tree, and errs on the safe side: any word that looks like a command
// counts as a command. The analysis also collects the names in the source, which `catalog-snapshot.ts` later matches
// against the objects in the database's catalog. If the function uses EXECUTE, the function's string literals are
// analyzed as possible fragments of SQL.
//
// libpg-query's PL/pgSQL parser cannot replace this analysis. Without the catalog it rejects valid functions, such as
// one that assigns to a field of a %ROWTYPE variable, and it returns expressions and dynamic SQL as unparsed text.

import { getBuiltinCategory, getLocalRelationScope, isCommandIdColumn } from '../builtins/functions.ts';
import { isParserSetting, isRoleSetting } from '../builtins/parser-settings.ts';
import { isServerSpecificSetting } from '../builtins/server-settings.ts';
import { CURRENT_TIME_FUNCTIONS, isTimeDependentFunction } from '../builtins/time-functions.ts';
import { hasNonTransactionalEffect } from '../replay/replayable.ts';
import { normalizeSettingName, parseBooleanSetting } from '../statement/set-statement.ts';
import { maxSideEffectLevel, type SideEffectLevel } from '../statement/side-effects.ts';
import { type SqlToken, tokenizeSql } from '../syntax/tokenizer.ts';
import { type DynamicCommands, findDynamicCommands } from './dynamic-sql.ts';
import { findFromClauseFunctionAliases } from './function-aliases.ts';
import { getTokenOperators } from './operators.ts';
import { findSettingArguments, isFirstParameterArgument, keepsFirstParameter } from './setting-helpers.ts';
import { findTypedCalls } from './typed-calls.ts';
import { WorkBudget, WorkBudgetExceeded } from './work-budget.ts';

/**
 * The result of analyzing a function's source. The collected names are later matched against user-defined objects in
 * every schema.
 */
export interface FunctionSourceAnalysis extends DynamicCommands {
  /** Those of `DynamicCommands`, and the settings that the function may reset. May have `ANY_SETTING`. */
  readonly mentionedSettings: readonly string[];
  /**
   * Why the function body itself needs the primary, regardless of the objects that it names. Null if the body alone
   * could run on a replica.
   */
  readonly primaryReason: string | null;
  /** For a setting helper, these are the side effects of a call that names a custom setting. */
  readonly sideEffects: SideEffectLevel;
  /** See setting-helpers.ts. */
  readonly isSettingHelper: boolean;
  /** For each called function that could be a setting helper, the settings that its calls name. */
  readonly settingArguments: ReadonlyMap<string, readonly string[]>;
  /** True if the function may use relations that it does not name, through dynamic SQL or TRUNCATE … CASCADE. */
  readonly mayUseAnyRelation: boolean;
  /** True if the function may run DDL, which fires event triggers. */
  readonly mayRunDdl: boolean;
  /** All identifiers, some of which may name relations or types. */
  readonly identifiers: ReadonlySet<string>;
  /** The names that are followed by an opening parenthesis. */
  readonly calledNames: ReadonlySet<string>;
  /** Those of `calledNames` whose first argument always has a type of its own; see typed-calls.ts. */
  readonly typedCalls: ReadonlySet<string>;
  /** The names that follow a dot, since `row.f` can call f(row). */
  readonly fieldNames: ReadonlySet<string>;
  readonly operators: ReadonlySet<string>;
  /** The custom settings that the function sets for the session. */
  readonly customSettingNames: ReadonlySet<string>;
  /** All settings that the function sets, even if only for the call or the transaction. May have `ANY_SETTING`. */
  readonly settingNames: ReadonlySet<string>;
  /** The settings that the function resets to their login values. `all` stands for any setting. */
  readonly resetSettingNames: ReadonlySet<string>;
  /** True if the function's dynamic SQL may call any function. */
  readonly mayCallAnyFunction: boolean;
  /** True if the function's dynamic SQL may be any kind of command. */
  readonly mayRunAnyCommand: boolean;
  /** True if the result may depend on the time, the user or the settings. */
  readonly dependsOnContext: boolean;
  /** True if the function reads the current time. */
  readonly dependsOnTime: boolean;
  /**
   * True if the source has a literal such as `'today'::date`, which PostgreSQL evaluates at parse time and keeps with
   * the cached plan.
   */
  readonly hasTimeLiteral: boolean;
  /**
   * True if the function changes a setting that affects parsing, or has a SET clause that switches the role. Plans
   * cached during the call keep the effect of that change after the call returns.
   */
  readonly changesParseContext: boolean;
  /**
   * True if a call may leave cached plans that other clients must not use, for example because the function switches
   * role for the rest of the transaction. The router checks this flag only for statements that have side effects.
   * `changesParseContext`, in contrast, applies to every statement in the database.
   */
  readonly mayCacheUnshareablePlans: boolean;
  /**
   * The table and type names that variable declarations may use. PL/pgSQL resolves them on the function's first
   * call on a connection.
   */
  readonly declaredNames: ReadonlySet<string>;
  /** The value of the function's clause `SET search_path`, or null if it has none. */
  readonly searchPath: string | null;
}

/** Stands for a setting whose name is computed. */
export const ANY_SETTING = '*';
/** The settings that decide whether a commit waits for standbys, and whether a client learns that it has not. */
export const COMMIT_SETTINGS: readonly string[] = ['synchronous_commit', 'client_min_messages'];

/** The language matters because `SELECT … INTO` assigns a variable in PL/pgSQL but creates a table in SQL. */
export type SourceLanguage = 'sql' | 'plpgsql';

/** The first keywords of the commands that fire event triggers. */
const DDL_COMMANDS: ReadonlySet<string> = new Set(
  'alter comment create drop grant import refresh reindex revoke security'.split(' '),
);
/** The first keywords of the commands that write. */
const WRITE_COMMANDS: ReadonlySet<string> = new Set([
  ...DDL_COMMANDS,
  ...'analyze call cluster lock notify reassign truncate vacuum'.split(' '),
]);
/** The first keywords of the commands that change session state. */
const SESSION_COMMANDS: ReadonlySet<string> = new Set([
  'reset',
  'listen',
  'unlisten',
  'load',
  'discard',
  'prepare',
  'deallocate',
]);
/** A PL/pgSQL statement can start after these tokens. */
const TOKENS_BEFORE_STATEMENT: ReadonlySet<string> = new Set(['begin', 'then', 'else', 'loop', 'atomic', ';', '>>']);
/** Dynamic SQL that starts with one of these keywords has side effects only through the relations that it uses. */
const QUERY_AND_DML_COMMANDS: ReadonlySet<string> = new Set([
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
const SESSION_LOCK_FUNCTIONS = /^pg_(try_)?advisory_lock(_shared)?$/;
/**
 * The built-in functions that create hidden session state: state that the router cannot reliably detect by querying the
 * backend afterwards.
 */
const HIDDEN_STATE_FUNCTIONS: ReadonlySet<string> = new Set([
  'set_config',
  'setseed',
  'pg_replication_origin_session_setup',
]);

/**
 * Analyzes the source of a SQL or PL/pgSQL function, in time proportional to its length. A source that would take
 * longer, such as one with deeply nested EXECUTEs, is assumed to do anything.
 * @param settings The function's SET clauses, as `name=value`.
 * @param firstParameter See `FunctionSourceRow`.
 */
export function analyzeFunctionSource(
  source: string,
  language: SourceLanguage,
  settings: readonly string[] = [],
  firstParameter: string | null = null,
): FunctionSourceAnalysis {
  const tokens = tokenizeSql(source);
  const analyzer = new SourceAnalyzer(tokens, language, new WorkBudget(source.length));
  if (firstParameter !== null && keepsFirstParameter(tokens, firstParameter)) analyzer.firstParameter = firstParameter;
  try {
    analyzer.runWithSettings(settings);
  } catch (error) {
    if (!(error instanceof WorkBudgetExceeded)) throw error;
    analyzer.assumeAnything();
  }
  // The analyzer's other public fields are its findings.
  const { firstParameter: _, nullableSettingNames, ...findings } = analyzer;
  const { mentionedSettings, executesArgument } = findDynamicCommands(tokens, firstParameter);
  return {
    ...findings,
    executesArgument,
    mentionedSettings: [...mentionedSettings, ...findings.resetSettingNames, ...nullableSettingNames],
    searchPath: settings.find(each => each.startsWith('search_path='))?.replace('search_path=', '') ?? null,
    typedCalls: findTypedCalls(tokens),
    settingArguments: findSettingArguments(tokens),
  };
}

/** Returns the session side effect of a built-in function when its arguments are unknown. */
export function getBuiltinSideEffectLevel(name: string): SideEffectLevel {
  if (HIDDEN_STATE_FUNCTIONS.has(name) || getBuiltinCategory(name) === 'volatile') return 'unknown';
  // An action that a rollback does not undo counts as a side effect, so that the router does not replay the statement
  // after a failover.
  return SESSION_LOCK_FUNCTIONS.test(name) || hasNonTransactionalEffect(name) ? 'state' : 'nothing';
}

/** Returns why a built-in function needs the primary, or null if a replica can run it. */
export function getBuiltinPrimaryOnlyReason(name: string): string | null {
  const category = getBuiltinCategory(name);
  return category === null || category === 'multiplexable' || category === 'replicaSafe' ? null : `${name}()`;
}

/** A single pass over the tokens of a function body or, with the language `fragment`, of a piece of dynamic SQL. */
class SourceAnalyzer
  implements Omit<FunctionSourceAnalysis, 'typedCalls' | 'searchPath' | 'settingArguments' | keyof DynamicCommands>
{
  readonly #tokens: readonly SqlToken[];
  readonly #language: SourceLanguage | 'fragment';
  readonly #functionAliases: ReadonlySet<string>;
  readonly #budget: WorkBudget;
  /** True if a string literal has the word SET, RESET or set_config. Null until an EXECUTE needs to know. */
  #hasSettingWordInString: boolean | null = null;
  /** The name of the first parameter, if the body cannot change its value. */
  firstParameter: string | null = null;
  isSettingHelper = false;
  primaryReason: string | null = null;
  sideEffects: SideEffectLevel = 'nothing';
  mayUseAnyRelation = false;
  mayRunDdl = false;
  mayCallAnyFunction = false;
  mayRunAnyCommand = false;
  dependsOnContext = false;
  dependsOnTime = false;
  hasTimeLiteral = false;
  changesParseContext = false;
  mayCacheUnshareablePlans = false;
  readonly declaredNames: Set<string> = new Set();
  #inDeclareSection = false;
  #usesExecute = false;
  readonly identifiers: Set<string> = new Set();
  readonly calledNames: Set<string> = new Set();
  readonly fieldNames: Set<string> = new Set();
  readonly operators: Set<string> = new Set();
  readonly customSettingNames: Set<string> = new Set();
  readonly settingNames: Set<string> = new Set();
  readonly resetSettingNames: Set<string> = new Set();
  /** The built-in settings for which set_config() gets a computed value, and so may get NULL. */
  readonly nullableSettingNames: Set<string> = new Set();

  constructor(tokens: readonly SqlToken[], language: SourceLanguage | 'fragment', budget: WorkBudget) {
    this.#budget = budget;
    this.#tokens = tokens;
    this.#language = language;
    this.#functionAliases = findFromClauseFunctionAliases(tokens);
  }

  runWithSettings(settings: readonly string[]): void {
    for (const setting of settings) {
      const [name = '', value = ''] = setting.split(/=(.*)/s);
      this.#recordLocalSet(name.toLowerCase());
      // A role from a SET clause is reverted when the function returns, but plans cached under that role remain. The
      // calling statement has no side effect from which the router could notice those plans. Setting
      // `changesParseContext` makes the router treat all cached plans in the database as specific to one session.
      this.changesParseContext ||= isRoleSetting(name.toLowerCase());
      // With pg_temp first in the search path, every object created without a schema is temporary.
      if (name === 'search_path' && /^\s*"?pg_temp"?\s*(?:,|$)/.test(value)) this.#recordSideEffect('state', 'pg_temp');
    }
    this.run();
    // With a fixed path, every caller gets the same types.
    if (settings.some(setting => /^search_path=(?!.*\$user)/s.test(setting))) this.declaredNames.clear();
  }

  /** Completes an analysis that was abandoned. */
  assumeAnything(): void {
    this.#recordSideEffect('unknown', 'code that is too complex to analyze');
    this.mayUseAnyRelation = true;
    this.mayRunDdl = true;
    this.mayCallAnyFunction = true;
    this.dependsOnContext = true;
    this.dependsOnTime = true;
    this.mayCacheUnshareablePlans = true;
    this.resetSettingNames.add('all');
  }

  #tokenize(text: string): readonly SqlToken[] {
    this.#budget.spendOnText(text);
    return tokenizeSql(text);
  }

  /** @param isCustom True if the name is known to have a dot, so that it is none of PostgreSQL's own. */
  #recordLocalSet(name: string | null, isCustom = false): void {
    this.changesParseContext ||= name === null || isParserSetting(name);
    this.mayCacheUnshareablePlans ||= name !== null && isRoleSetting(name);
    if (name === 'seed') this.#recordSessionSet(name);
    if (name !== null || !isCustom) this.settingNames.add(name ?? ANY_SETTING);
    // The name of a custom setting stays defined after a SET clause, too.
    if (name?.includes('.')) this.#recordTransactionSideEffect();
  }

  run(): void {
    this.#tokens.forEach((token, at) => {
      for (const name of getTokenOperators(token)) this.operators.add(name);
      if (token.kind === 'string') this.hasTimeLiteral ||= isRelativeTimeLiteral(token.text);
      else if (token.kind === 'quoted-identifier' || token.kind === 'word') this.#visitIdentifier(token, at);
    });
    if (this.#usesExecute) for (const text of this.#joinStringLiteralsPerStatement()) this.#analyzeDynamicSql(text);
  }

  /**
   * For each statement, yields all its string literals joined into one string. The literals are joined because one
   * literal may open a quote that the next literal closes.
   */
  *#joinStringLiteralsPerStatement(): IterableIterator<string> {
    let joined = '';
    let inRaiseStatement = false;
    for (const [at, { kind, text }] of this.#tokens.entries()) {
      if (this.#isToken(at, ';')) inRaiseStatement = false;
      else if (this.#isToken(at, 'raise') && this.#isStatementStart(at))
        inRaiseStatement = this.#language === 'plpgsql';
      // Semicolons in the text of a RAISE message do not start a command.
      if (kind === 'string' && inRaiseStatement) joined += ` ${text.replaceAll(';', ' ')}`;
      else if (kind === 'string')
        joined += this.#isToken(at - 1, '||') && this.#tokens[at - 2]?.kind === 'string' ? text : ` ${text}`;
      if (joined === '' || !(this.#isToken(at, ';') || at === this.#tokens.length - 1)) continue;
      yield joined;
      joined = '';
    }
  }

  /**
   * Analyzes a string that may become part of dynamic SQL. The names in the string are always collected. Command
   * keywords count only after a semicolon, because the string could also be a plain message that happens to contain
   * such a word.
   */
  #analyzeDynamicSql(text: string): void {
    const tokens = this.#tokenize(text);
    const end = tokens.findIndex(token => token.kind === 'punctuation' && token.text === ';');
    this.#analyzeAndMergeFragment(new SourceAnalyzer(tokens, 'fragment', this.#budget));
    if (/\bset\b/i.test(text))
      for (const name of COMMIT_SETTINGS) if (text.toLowerCase().includes(name)) this.settingNames.add(name);
    // `#visitExecute` classifies only the first statement, by its leading keyword. Any further statements are analyzed
    // in full here.
    if (end !== -1) this.#analyzeAndMergeFragment(new SourceAnalyzer(tokens.slice(end + 1), 'sql', this.#budget));
  }

  #analyzeAndMergeFragment(fragment: SourceAnalyzer): void {
    fragment.run();
    this.mayRunDdl ||= fragment.mayRunDdl;
    this.mayCacheUnshareablePlans ||= fragment.mayCacheUnshareablePlans || fragment.changesParseContext;
    this.sideEffects = maxSideEffectLevel(this.sideEffects, fragment.sideEffects);
    for (const names of [
      'identifiers',
      'calledNames',
      'fieldNames',
      'operators',
      'customSettingNames',
      'settingNames',
      'resetSettingNames',
      'nullableSettingNames',
    ] as const)
      for (const name of fragment[names]) this[names].add(name);
  }

  #isToken(at: number, text: string): boolean {
    this.#budget.spendOnToken();
    const token = this.#tokens[at];
    return token !== undefined && token.kind !== 'string' && token.kind !== 'quoted-identifier' && token.text === text;
  }

  #requirePrimary(reason: string): void {
    this.primaryReason ??= reason;
  }

  #visitIdentifier({ kind, text }: SqlToken, at: number): void {
    this.identifiers.add(text);
    // A U&"…" identifier can hide any name behind Unicode escapes.
    if (kind === 'quoted-identifier' && text.includes('\\') && this.#isToken(at - 1, '&'))
      return this.#recordUnicodeEscapedName();
    // `(value).f` calls f(value) for a value of any type.
    if (this.#isToken(at + 1, '(') || (this.#isToken(at - 1, '.') && this.#isToken(at - 2, ')')))
      this.#visitCall(text, at);
    else if (this.#isToken(at - 1, '.')) this.#visitField(text, at);
    this.dependsOnContext ||= CONTEXT_DEPENDENT_NAMES.has(text) || OID_ALIAS_TYPES.test(text);
    this.dependsOnTime ||= isTimeDependentFunction(text);
    if (this.#language === 'plpgsql') this.#visitDeclaration(text, at);
    const scope = getLocalRelationScope(null, text);
    if (scope !== null || isCommandIdColumn(text)) this.#requirePrimary(text);
    // A built-in rewrite rule turns an UPDATE of pg_settings into a SET.
    if (text === 'pg_settings' && this.identifiers.has('update')) this.#recordSideEffect('state', 'UPDATE');
    if (text === 'pg_temp') this.#recordSideEffect('state', 'pg_temp');
    if (kind === 'word' && this.#language !== 'fragment' && !this.#isToken(at - 1, '.')) this.#visitKeyword(text, at);
  }

  /** `alias.f` calls f(alias). If the alias belongs to a function in FROM, the argument can have any type. */
  #visitField(name: string, at: number): void {
    this.fieldNames.add(name);
    if (!this.#functionAliases.has(this.#tokens[at - 2]?.text ?? '')) return;
    if ((getBuiltinCategory(name) ?? 'multiplexable') === 'multiplexable') this.calledNames.add(name);
    else this.#visitCall(name, at);
  }

  #visitDeclaration(text: string, at: number): void {
    if (this.#isToken(at, 'declare')) this.#inDeclareSection = true;
    else if (this.#isToken(at, 'begin')) this.#inDeclareSection = false;
    // Neither a variable's own name nor a name after a dot is looked up in the search path.
    else if (this.#inDeclareSection && !['declare', ';', '.'].some(before => this.#isToken(at - 1, before)))
      this.declaredNames.add(text);
  }

  #recordUnicodeEscapedName(): void {
    this.#recordSideEffect('unknown', 'a name in escapes');
  }

  #recordSideEffect(level: SideEffectLevel, reason: string): void {
    this.#requirePrimary(reason);
    this.sideEffects = maxSideEffectLevel(this.sideEffects, level);
  }

  #visitCall(name: string, at: number): void {
    this.calledNames.add(name);
    if (name === 'set_config') return this.#visitSetConfig(at);
    if (name === 'current_setting') return this.#visitCurrentSetting(at);
    const primaryReason = getBuiltinPrimaryOnlyReason(name);
    if (primaryReason !== null) this.#requirePrimary(primaryReason);
    this.dependsOnContext ||=
      primaryReason !== null || getBuiltinCategory(name) === 'replicaSafe' || CATALOG_LOOKUP_FUNCTIONS.test(name);
    this.sideEffects = maxSideEffectLevel(this.sideEffects, getBuiltinSideEffectLevel(name));
  }

  /** Analyzes `set_config(name, value, is_local)`. A transaction-local change does not need the primary. */
  #visitSetConfig(at: number): void {
    const name = this.#tokens[at + 2];
    const isConstant = name?.kind === 'string' && this.#isToken(at + 3, ',');
    if (isConstant && this.#isToken(at + 4, 'null')) this.resetSettingNames.add(normalizeSettingName(name.text));
    const isCustom = name?.kind === 'string' && name.text.includes('.') && (isConstant || this.#isToken(at + 3, '||'));
    if (isConstant && !isCustom && !(this.#tokens[at + 4]?.kind === 'string' && this.#isToken(at + 5, ',')))
      this.nullableSettingNames.add(normalizeSettingName(name.text));
    if (this.#isLastArgumentTrue(at + 1)) {
      if (!isConstant && !isCustom) this.nullableSettingNames.add(ANY_SETTING);
      this.#recordLocalSet(isConstant ? normalizeSettingName(name.text) : null, isCustom);
      return this.#recordTransactionSideEffect();
    }
    if (isConstant) return this.#recordSessionSet(name.text);
    const isPassedOn =
      this.firstParameter !== null && isFirstParameterArgument(this.#tokens, at + 2, this.firstParameter);
    this.isSettingHelper ||= isPassedOn;
    this.#recordSideEffect(isPassedOn ? 'settings' : 'unknown', 'set_config()');
  }

  #visitCurrentSetting(at: number): void {
    const name = this.#tokens[at + 2];
    const isConstant = name?.kind === 'string' && (this.#isToken(at + 3, ',') || this.#isToken(at + 3, ')'));
    if (isServerSpecificSetting(isConstant ? name.text : null)) this.#requirePrimary('current_setting()');
  }

  #recordSessionSet(name: string): void {
    // The random seed outlasts the transaction, and the router cannot read it back from the backend.
    const level = normalizeSettingName(name) === 'seed' ? 'unknown' : name.includes('.') ? 'settings' : 'state';
    this.#recordSideEffect(level, `sets ${name}`);
    this.settingNames.add(normalizeSettingName(name));
    if (name.includes('.')) this.customSettingNames.add(normalizeSettingName(name));
  }

  #recordTransactionSideEffect(): void {
    this.sideEffects = maxSideEffectLevel(this.sideEffects, 'transaction');
  }

  /**
   * Returns true if the last argument of a call is the constant true. `openParenIndex` is the index of the call's
   * opening parenthesis. An unquoted `t` does not count as true, since it may be a variable.
   */
  #isLastArgumentTrue(openParenIndex: number): boolean {
    let depth = 0;
    for (let at = openParenIndex; at < this.#tokens.length; at++) {
      if (this.#isToken(at, '(')) depth++;
      else if (this.#isToken(at, ')') && --depth === 0) {
        const last = this.#tokens[at - 1];
        if (!this.#isToken(at - 2, ',') || last === undefined) return false;
        return last.kind === 'string'
          ? parseBooleanSetting(last.text) === true
          : last.kind === 'word' && last.text === 'true';
      }
    }
    return false;
  }

  #visitKeyword(word: string, at: number): void {
    const next = this.#tokens[at + 1]?.text.toLowerCase() ?? '';
    switch (word) {
      case 'insert':
      case 'merge':
        return next === 'into' ? this.#requirePrimary(word.toUpperCase()) : undefined;
      case 'delete':
        return next === 'from' ? this.#requirePrimary('DELETE') : undefined;
      case 'update':
        return this.#requirePrimary('UPDATE');
      case 'share':
        return this.#isToken(at - 1, 'for') || this.#isToken(at - 1, 'key')
          ? this.#requirePrimary('FOR SHARE')
          : undefined;
      case 'into':
        return this.#language === 'sql' ? this.#requirePrimary('INTO') : undefined;
      case 'temp':
      case 'temporary':
        return this.#recordSideEffect('state', 'temporary objects');
      case 'cascade':
        // TRUNCATE … CASCADE fires the triggers of tables that the statement does not name.
        this.mayUseAnyRelation ||= this.identifiers.has('truncate');
        return;
      case 'execute':
        return this.#visitExecute(at);
      default:
        if (this.#isStatementStart(at)) this.#visitCommand(word, next, at);
    }
  }

  /** Returns true if a statement can start at this token. */
  #isStatementStart(at: number): boolean {
    const previousToken = this.#tokens[at - 1];
    return (
      previousToken === undefined ||
      (previousToken.kind !== 'string' &&
        previousToken.kind !== 'quoted-identifier' &&
        TOKENS_BEFORE_STATEMENT.has(previousToken.text))
    );
  }

  #visitCommand(word: string, next: string, at: number): void {
    // Inside a function, COPY always uses a server-side file or program.
    if (word === 'copy') return this.#recordSideEffect('state', 'COPY');
    this.mayRunDdl ||= DDL_COMMANDS.has(word);
    if (WRITE_COMMANDS.has(word)) return this.#requirePrimary(word.toUpperCase());
    if (word === 'reset') this.resetSettingNames.add(this.#parseSettingName(at + 1).name);
    if (SESSION_COMMANDS.has(word))
      return this.#recordSideEffect(word === 'reset' ? 'unknown' : 'state', word.toUpperCase());
    if (word === 'show' && isServerSpecificSetting(next)) return this.#requirePrimary('SHOW');
    if (word === 'close' && next === 'all') return this.#recordSideEffect('state', 'CLOSE');
    if (word === 'do') return this.#recordSideEffect('unknown', 'DO');
    if (word === 'declare' && this.#declaresCursor(at + 2)) {
      // In PL/pgSQL, DECLARE only creates a cursor variable and does not open a cursor.
      return this.#language === 'sql'
        ? this.#recordSideEffect('state', 'DECLARE')
        : this.#recordTransactionSideEffect();
    }
    if (word === 'open' && this.#language === 'plpgsql') return this.#recordTransactionSideEffect();
    if (word === 'set') this.#visitSet(next, at);
  }

  #visitSet(next: string, at: number): void {
    const { name, end } = this.#parseSettingName(next === 'session' || next === 'local' ? at + 2 : at + 1);
    if (this.#isToken(end, 'default') || this.#isToken(end + 1, 'default')) this.resetSettingNames.add(name);
    if (next === 'local') this.#recordLocalSet(name);
    if (next === 'local' || next === 'transaction' || next === 'constraints')
      return this.#recordTransactionSideEffect();
    this.#recordSessionSet(name);
  }

  /** Returns the setting name that starts at token `at`, and the index of the first token after the name. */
  #parseSettingName(at: number): { readonly name: string; readonly end: number } {
    if (this.#isToken(at, 'time') && this.#isToken(at + 1, 'zone')) return { name: 'timezone', end: at + 2 };
    const parts = [this.#tokens[at]?.text ?? ''];
    let end = at + 1;
    for (; this.#isToken(end, '.'); end += 2) parts.push(this.#tokens[end + 1]?.text ?? '');
    return { name: normalizeSettingName(parts.join('.')), end };
  }

  #declaresCursor(from: number): boolean {
    let at = from;
    while (CURSOR_OPTIONS.has(this.#tokens[at]?.text ?? '')) at++;
    return this.#isToken(at, 'cursor');
  }

  /**
   * Analyzes EXECUTE. If the dynamic SQL starts with a string literal, the first keyword in that literal shows what
   * kind of statement will run.
   */
  #visitExecute(at: number): void {
    this.#usesExecute = true;
    let from = at + 1;
    while (this.#isToken(from, '(') || this.#isToken(from, 'format')) from++;
    const text = this.#tokens[from];
    const tokens = text?.kind === 'string' ? this.#tokenize(text.text) : [];
    if (!QUERY_AND_DML_COMMANDS.has(tokens[0]?.text ?? '')) {
      this.mayRunAnyCommand = true;
      this.#hasSettingWordInString ??= this.#tokens.some(
        token => token.kind === 'string' && /\b(set|reset|set_config)\b/i.test(token.text),
      );
      return this.#recordSideEffect(this.#hasSettingWordInString ? 'unknown' : 'state', 'EXECUTE');
    }
    this.#requirePrimary('EXECUTE');
    this.mayUseAnyRelation = true;
    this.mayCallAnyFunction ||= this.#mayCallRuntimeNamedFunction(from);
    const innerAnalyzer = new SourceAnalyzer(tokens, 'sql', this.#budget);
    innerAnalyzer.run();
    this.sideEffects = maxSideEffectLevel(this.sideEffects, innerAnalyzer.sideEffects);
    for (const name of innerAnalyzer.calledNames) this.calledNames.add(name);
    for (const name of innerAnalyzer.customSettingNames) this.customSettingNames.add(name);
    for (const name of innerAnalyzer.settingNames) this.settingNames.add(name);
    for (const name of innerAnalyzer.resetSettingNames) this.resetSettingNames.add(name);
  }

  /**
   * Returns true if dynamic SQL may call a function whose name is supplied at run time. The signs are `%s` or `%I(` in
   * a string literal, a string literal that starts with `(`, and `||` followed by anything but a string literal or a
   * `quote_*` call.
   */
  #mayCallRuntimeNamedFunction(from: number): boolean {
    for (let at = from; at < this.#tokens.length && !this.#isToken(at, ';'); at++) {
      const { kind, text } = this.#tokens[at] as SqlToken;
      this.#budget.spendOnText(text);
      if (
        kind === 'string'
          ? /%(?:\d+\$)?(?:-?\d+)?(?:s|I"?\s*\()|^\s*\(/.test(text)
          : this.#isToken(at - 1, '||') && !text.startsWith('quote_')
      )
        return true;
    }
    return false;
  }
}

const CURSOR_OPTIONS: ReadonlySet<string> = new Set(['binary', 'asensitive', 'insensitive', 'no', 'scroll']);
/** Functions and keywords whose value depends on the current time, the user, the schema or a setting. */
const CONTEXT_DEPENDENT_NAMES: ReadonlySet<string> = new Set([
  ...'current_setting current_user session_user current_role user system_user current_schema current_schemas'.split(
    ' ',
  ),
  ...CURRENT_TIME_FUNCTIONS,
]);
/** Matches further functions whose result depends on the context. Most of them read the catalog. */
const CATALOG_LOOKUP_FUNCTIONS =
  /^(?:age|current_database|getpgusername|row_security_active|has_\w+_privilege|pg_\w+|to_reg\w+|\w+_description|inet_client_\w+)$/;
/** Matches the `reg*` types. A cast to one of these types looks up a name in the catalog. */
const OID_ALIAS_TYPES = /^reg(?:class|proc|procedure|oper|operator|type|role|namespace|collation|config|dictionary)$/;

/**
 * Returns true for a literal such as `'now'` or `'today'`. PostgreSQL converts such a literal to a timestamp at parse
 * time, and keeps that timestamp for as long as the statement is cached.
 */
export const isRelativeTimeLiteral = (text: string): boolean =>
  /^\s*(?:now|today|tomorrow|yesterday)\s*(?:[\d+-].*)?$|^\s*[[({](?:.*,)?\s*(?:now|today|tomorrow|yesterday)\s*[,\])}]/i.test(
    text,
  );
