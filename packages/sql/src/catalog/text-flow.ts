// Traces where the texts that SQL or PL/pgSQL executes, or passes to functions, come from. A text is **seen** if it
// consists only of literals, quoted values, numbers and names from the catalog. Whatever this file does not understand
// is **unseen**, so a new construct errs on the safe side.
//
// The order of statements is ignored: a variable has the origins of all values that are ever assigned to it.

import { getBuiltinCategory } from '../builtins/functions.ts';
import type { SqlToken } from '../syntax/tokenizer.ts';

/**
 * Where a text may come from: `UNSEEN`, or the position of a function's parameter, from 0. It is empty for a text that
 * the function builds from seen parts. In a client's request, an origin is the index of the token of a literal or of
 * `$`.
 */
export type Origins = ReadonlySet<number>;
export const UNSEEN = -1;

/** An argument that is not a seen text. `position` is null if it is passed by name, or otherwise unknown. */
export interface PassedText {
  readonly callee: string;
  readonly position: number | null;
  readonly origins: Origins;
}

export interface TextFlow {
  /** The origins of the operands of EXECUTE. */
  readonly executed: Origins;
  /** The arguments of functions that are not built in. */
  readonly passed: readonly PassedText[];
  /** The literals with which an executed text may begin. */
  readonly firstExecuted: ReadonlySet<SqlToken>;
  /** The literals with which an argument of such a function may begin. */
  readonly firstPassed: ReadonlySet<SqlToken>;
  /** True if a position in a call need not be that of the parameter, because of an OUT or VARIADIC parameter. */
  readonly hasShiftedParameters: boolean;
}

export interface FlowContext {
  readonly language: 'sql' | 'plpgsql' | 'request';
  /** The tokens of pg_get_function_arguments(). */
  readonly parameters?: readonly SqlToken[];
  /** The names that only columns of a harmless type have. */
  readonly harmlessColumns?: readonly string[];
}

/** The types whose text cannot contain a command, as pg_type and as SQL name them. */
export const HARMLESS_TYPES: readonly string[] = (
  'int2 int4 int8 numeric float4 float8 bool date timestamp timestamptz interval uuid oid regclass regtype regnamespace ' +
  'regrole regproc regprocedure regconfig smallint int integer bigint decimal real float double boolean'
).split(' ');

const toSet = (words: string): ReadonlySet<string> => new Set(words.split(/\s+/));
const HARMLESS_FUNCTIONS = toSet(`quote_ident quote_literal quote_nullable format_type to_regclass count length extract
  date_part date_trunc now nextval floor ceil round abs mod md5 array_length cardinality generate_series to_date
  pg_get_indexdef pg_get_constraintdef pg_get_serial_sequence current_schema current_database`);
/** These return a part of their first argument, or that argument in another case. */
const FIRST_ARGUMENT_FUNCTIONS = toSet('lower upper btrim ltrim rtrim trim left nullif unnest array_agg min max');
/** These return their arguments in any order. */
const MIXING_FUNCTIONS = toSet(
  'coalesce replace concat_ws array_to_string string_agg array_append array_prepend array_cat lpad rpad',
);
const HARMLESS_WORDS =
  toSet(`null true false found current_date current_timestamp tg_name tg_when tg_level tg_op tg_relid
  tg_relname tg_table_name tg_table_schema tg_nargs tg_tag tg_event`);
const CATALOG_NAME_COLUMNS = toSet(`oid relname nspname attname conname tgname schemaname tablename viewname matviewname
  indexname indexdef sequencename table_schema table_name column_name sequence_name schema_name constraint_name
  object_identity`);
const TEXT_TYPES = toSet('text varchar character char bpchar name citext');
/** Each of these ends the expression or the list before it. */
const CLAUSES = toSet('from into using where order group limit union intersect except having window for');
const STATEMENT_BOUNDARIES = toSet('; begin declare loop then else elsif elseif >>');

const MAX_DEPTH = 24;
const MAX_PASSES = 8;
const MAX_FIRST_LITERALS = 64;
const MAX_ORIGINS = 128;

/** A token, or the contents of parentheses, of brackets or of CASE … END. */
type Item = SqlToken | { readonly kind: 'group'; readonly text: string; readonly items: Item[] };
type Items = readonly Item[];

interface Value {
  readonly origins: Origins;
  /** The literals with which the text may begin. */
  readonly first: ReadonlySet<SqlToken>;
  /** True if the text may be blank, so that what follows it begins the command. */
  readonly mayBeBlank: boolean;
}

const NOTHING: Value = { origins: new Set(), first: new Set(), mayBeBlank: false };
const BLANK: Value = { ...NOTHING, mayBeBlank: true };
const UNSEEN_VALUE: Value = { ...BLANK, origins: new Set([UNSEEN]) };

const unite = <T>(a: ReadonlySet<T>, b: ReadonlySet<T>): ReadonlySet<T> => (b.isSubsetOf(a) ? a : a.union(b));

function either(a: Value, b: Value): Value {
  const first = unite(a.first, b.first);
  if (first.size > MAX_FIRST_LITERALS || a.origins.size > MAX_ORIGINS) return UNSEEN_VALUE;
  return { origins: unite(a.origins, b.origins), first, mayBeBlank: a.mayBeBlank || b.mayBeBlank };
}

const concatenate = (a: Value, b: Value): Value =>
  a.mayBeBlank || a.origins.size > MAX_ORIGINS
    ? { ...either(a, b), mayBeBlank: b.mayBeBlank }
    : { ...a, origins: unite(a.origins, b.origins) };

const isKeyword = (item: Item | undefined): item is SqlToken =>
  item?.kind === 'word' || item?.kind === 'punctuation' || item?.kind === 'operator';
const is = (item: Item | undefined, ...texts: readonly string[]): boolean =>
  isKeyword(item) && texts.includes(item.text);
const isName = (item: Item | undefined): item is SqlToken =>
  item?.kind === 'word' || item?.kind === 'quoted-identifier';
const getGroup = (item: Item | undefined, opening: string): Items | null =>
  item?.kind === 'group' && item.text === opening ? item.items : null;

/** Returns null if the nesting is too deep. */
function nest(tokens: readonly SqlToken[]): Items | null {
  const stack: { readonly text: string; readonly items: Item[] }[] = [{ text: '', items: [] }];
  for (const [at, token] of tokens.entries()) {
    const top = stack.at(-1)!;
    // Only the CASE statement of PL/pgSQL has semicolons, and its branches are statements like any other.
    if (is(token, ';') && top.text === 'case') {
      stack.pop();
      const outer = stack.at(-1)!.items;
      outer.pop();
      for (const item of [...top.items, token]) outer.push(item);
    } else if (is(token, '(', '[') || (is(token, 'case') && !is(tokens[at - 1], 'end', '.'))) {
      const group = { kind: 'group' as const, text: token.text, items: [] };
      top.items.push(group);
      if (stack.push(group) > MAX_DEPTH) return null;
    } else if (stack.length > 1 && (top.text === 'case' ? is(token, 'end') : is(token, ')', ']'))) stack.pop();
    else top.items.push(token);
  }
  return stack[0]!.items;
}

function split(items: Items, isSeparator: (item: Item) => boolean): Items[] {
  const parts: Item[][] = [[]];
  for (const item of items)
    if (isSeparator(item)) parts.push([]);
    else parts.at(-1)!.push(item);
  return parts;
}

const splitList = (items: Items): Items[] => (items.length === 0 ? [] : split(items, item => is(item, ',')));

function untilClause(items: Items): Items {
  const end = items.findIndex((item, at) => item.kind === 'word' && CLAUSES.has(item.text) && !is(items[at - 1], '.'));
  return end === -1 ? items : items.slice(0, end);
}

const findWord = (items: Items, ...words: readonly string[]): number =>
  items.findIndex((item, at) => is(item, ...words) && !is(items[at - 1], '.'));

/** Returns the names after `INTO` or `FOR`, and the index after them. */
function readTargets(items: Items, start: number): readonly [targets: readonly string[], end: number] {
  const targets: string[] = [];
  let at = is(items[start], 'strict') ? start + 1 : start;
  for (;;) {
    const [name, end] = readReference(items, at);
    if (name === null) return [targets, at];
    targets.push(name);
    if (!is(items[end], ',')) return [targets, end];
    at = end + 1;
  }
}

/** Reads `a`, `$1`, `a.b` or `a[…]`, and returns its name and the index after it. */
function readReference(items: Items, start: number): readonly [name: string | null, end: number] {
  // The tokenizer makes a string and a number of `$1`.
  const isPositional = items[start]?.text === '$' && items[start + 1]?.kind === 'number';
  if (!isPositional && !isName(items[start])) return [null, start];
  let [name, end] = isPositional ? [`$${items[start + 1]!.text}`, start + 2] : [items[start]!.text, start + 1];
  for (;;)
    if (getGroup(items[end], '[')) end += 1;
    else if (is(items[end], '.') && isName(items[end + 1])) [name, end] = [`${name}.${items[end + 1]!.text}`, end + 2];
    else return [name, end];
}

/** Returns the expressions that a query returns, or null if it is no plain SELECT and has no RETURNING. */
function findResults(query: Items): Items[] | null {
  const inner = query.length === 1 ? getGroup(query[0], '(') : null;
  if (inner) return findResults(inner);
  if (findWord(query, 'union', 'execute', 'fetch') !== -1) return null;
  const returning = findWord(query, 'returning');
  let start = (returning === -1 ? findWord(query, 'select') : returning) + 1;
  if (start === 0) return null;
  if (is(query[start], 'distinct')) start += 1;
  if (is(query[start], 'into')) [, start] = readTargets(query, start + 1);
  const results = splitList(untilClause(query.slice(start)));
  // A column with a name such as `begin` cuts the statement short.
  return results.length > 0 && results.every(result => result.length > 0) ? results : null;
}

/** Returns true if the two literals spell a keyword that neither shows. */
function splitsKeyword(left: Items, right: Items | undefined): boolean {
  if (left[0]?.kind !== 'string' || right?.[0]?.kind !== 'string') return false;
  const [end, start] = [/\w*$/.exec(left[0].text.slice(-16))![0], /^\w*/.exec(right[0].text)![0]];
  return end !== '' && /^(?:(?:re)?set|set_config)$/i.test(end + start) && start !== '';
}

class FlowTracer {
  readonly #context: FlowContext;
  readonly #variables = new Map<string, Value>();
  /** For each declared name, true if all its declarations have a harmless type. */
  readonly #declared = new Map<string, boolean>();
  readonly #harmlessColumns: Set<string>;
  /** The variables of the type `record`. */
  readonly #records: ReadonlySet<string>;
  #hasChanged = false;
  /** What the statement that is being traced reads. */
  #source: 'nothing' | 'catalog' | 'tables' = 'nothing';
  hasShiftedParameters = false;
  executed = NOTHING;
  readonly passed = new Map<string, PassedText & { readonly origins: Set<number> }>();
  /** Only for a client's request. */
  readonly #indexes: ReadonlyMap<Item, number> | null;
  readonly firstPassed = new Set<SqlToken>();

  constructor(tokens: readonly SqlToken[], context: FlowContext) {
    this.#context = context;
    this.#indexes = context.language === 'request' ? new Map(tokens.map((token, at) => [token, at])) : null;
    this.#records = new Set(tokens.filter((_, at) => is(tokens[at + 1], 'record')).map(({ text }) => text));
    this.#harmlessColumns = new Set(context.harmlessColumns);
    // A query can give such a name to any value.
    if (this.#harmlessColumns.size > 0)
      for (const [at, { text }] of tokens.entries())
        if (is(tokens[at - 1], 'as') || TEXT_TYPES.has(tokens[at + 1]?.text ?? '')) this.#harmlessColumns.delete(text);
  }

  /** Returns false if the origins have not settled. */
  run(body: Items, parameters: Items): boolean {
    const statements = split(body, item => isKeyword(item) && STATEMENT_BOUNDARIES.has(item.text));
    const declarations = this.#context.language === 'plpgsql' ? listDeclarations(body) : [];
    for (let pass = 0; pass < MAX_PASSES; pass++) {
      this.#hasChanged = false;
      this.#declareParameters(parameters);
      for (const declaration of declarations) this.#declare(declaration);
      if (this.#context.language === 'plpgsql') for (const each of statements) this.#traceStatement(each);
      if (this.#hasChanged) continue;
      for (const each of [parameters, ...statements]) this.#within(each, () => this.#traceCalls(each));
      return true;
    }
    return false;
  }

  #declareParameters(parameters: Items): void {
    let hasOutput = false;
    let inputCount = 0;
    for (const [position, parameter] of splitList(parameters).entries()) {
      const hasMode = is(parameter[0], 'in', 'out', 'inout', 'variadic');
      const [declaration = [], initial] = split(parameter.slice(hasMode ? 1 : 0), item => is(item, 'default'));
      const isOutput = is(parameter[0], 'out');
      this.hasShiftedParameters ||= is(parameter[0], 'variadic') || (hasOutput && !isOutput);
      hasOutput ||= isOutput;
      const name = isName(declaration[1]) ? declaration[0]!.text : null;
      const isHarmless = hasHarmlessType(declaration.slice(name === null ? 0 : 1));
      if (!isOutput) inputCount += 1;
      // An SQL function numbers only its inputs.
      const isNumbered = this.#context.language === 'plpgsql' || !isOutput;
      const number = `$${this.#context.language === 'plpgsql' ? position + 1 : inputCount}`;
      const names = [...(name === null ? [] : [name]), ...(isNumbered ? [number] : [])];
      for (const each of names) {
        this.#declared.set(each, isHarmless && this.#declared.get(each) !== false);
        this.#assign(each, isOutput ? NOTHING : { ...BLANK, origins: new Set([position]) });
        if (initial) this.#assign(each, this.#evaluate(initial));
        for (const alias of names) this.#assign(each, this.#variables.get(alias) ?? NOTHING);
      }
    }
  }

  #declare([variable, ...rest]: Items): void {
    if (!isName(variable)) return;
    const type = is(rest[0], 'constant') ? rest.slice(1) : rest;
    this.#declared.set(variable.text, hasHarmlessType(type) && this.#declared.get(variable.text) !== false);
    const aliased = is(rest[0], 'alias') ? readReference(rest, 2)[0] : null;
    const initial = aliased === null ? findWord(rest, '=', 'default') : 1;
    this.#within(rest, () =>
      this.#assign(variable.text, initial === -1 ? NOTHING : this.#evaluate(rest.slice(initial + 1))),
    );
    if (aliased !== null) this.#assign(aliased, this.#variables.get(variable.text)!);
  }

  #assign(name: string, value: Value): void {
    // The qualifier may be a block's label.
    const field = name.slice(name.indexOf('.') + 1);
    if (field !== name && this.#declared.has(field)) this.#assign(field, value);
    const before = this.#variables.get(name) ?? NOTHING;
    if (before.origins.has(UNSEEN)) return;
    const after = either(before, value);
    this.#variables.set(name, after);
    this.#hasChanged ||=
      after.origins !== before.origins || after.first !== before.first || after.mayBeBlank !== before.mayBeBlank;
  }

  /** Runs `trace` with the relations of a statement in scope. */
  #within(statement: Items, trace: () => void): void {
    const words = flatten(statement);
    const relations = words.flatMap((item, at) => (is(item, 'from', 'join') ? (words[at + 1]?.text ?? '') : []));
    const isCatalog = relations.every(name => /^(?:pg_|information_schema$)/.test(name));
    this.#source = relations.length === 0 ? 'nothing' : isCatalog ? 'catalog' : 'tables';
    trace();
  }

  #traceStatement(statement: Items): void {
    this.#within(statement, () => {
      const execute = findWord(statement, 'execute');
      // GRANT EXECUTE, and EXECUTE FUNCTION in CREATE TRIGGER, run no text.
      if (execute !== -1 && !is(statement[0], 'grant', 'revoke', 'create', 'alter'))
        this.executed = either(this.executed, this.#evaluate(untilClause(statement.slice(execute + 1))));
      const [variable, end] = readReference(statement, 0);
      const operator = is(statement[end], ':') ? end + 1 : end;
      if (variable !== null && is(statement[operator], '='))
        return this.#assign(variable, this.#evaluate(statement.slice(operator + 1)));
      if (is(statement[0], 'for', 'foreach')) return this.#traceLoop(statement);
      // Diagnostics, and a procedure's OUT parameters, assign to the variables that the statement names.
      if (is(statement[0], 'get', 'call') || (variable !== null && is(statement[end], ':')))
        for (const { text } of flatten(statement)) if (this.#declared.has(text)) this.#assign(text, UNSEEN_VALUE);
      const into = statement.findIndex((item, at) => is(item, 'into') && !is(statement[at - 1], 'insert', 'merge'));
      if (into !== -1) this.#assignRow(readTargets(statement, into + 1)[0], statement);
    });
  }

  #traceLoop(statement: Items): void {
    const [targets] = readTargets(statement, 1);
    const source = statement.slice(findWord(statement, 'in') + 1);
    if (is(statement[0], 'foreach')) for (const each of targets) this.#assign(each, this.#evaluate(source.slice(1)));
    else if (!isRange(source)) this.#assignRow(targets, source);
    else for (const each of targets) this.#declared.set(each, this.#declared.get(each) !== false);
  }

  #assignRow(targets: readonly string[], query: Items): void {
    const results = findResults(query)?.map(result => {
      const hasAlias = is(result.at(-2), 'as');
      const name = hasAlias || readReference(result, 0)[1] === result.length ? result.at(-1)!.text : null;
      return { name, value: this.#evaluate(hasAlias ? result.slice(0, -2) : result), isStar: is(result.at(-1), '*') };
    });
    const hasKnownColumns = results !== undefined && !results.some(({ isStar }) => isStar);
    for (const [position, target] of targets.entries()) {
      if (!hasKnownColumns) this.#assign(target, UNSEEN_VALUE);
      else if (targets.length > 1) this.#assign(target, results[position]?.value ?? NOTHING);
      else
        for (const { name, value } of results) {
          this.#assign(`${target}.*`, value);
          // A variable of a row type takes the columns by position, whatever their names.
          this.#assign(name !== null && this.#records.has(target) ? `${target}.${name}` : target, value);
        }
    }
  }

  #traceCalls(items: Items): void {
    for (const [at, item] of items.entries()) {
      if (item.kind !== 'group') continue;
      this.#traceCalls(item.items);
      const callee = items[at - 1];
      if (item.text !== '(' || !isName(callee) || NOT_CALLS.has(callee.text) || is(items[at - 2], 'into')) continue;
      if (getBuiltinCategory(callee.text) !== null && !is(items[at - 2], '.')) continue;
      for (const [index, argument] of splitList(item.items).entries()) {
        const arrow = is(argument[1], '=>') ? 2 : is(argument[1], ':') && is(argument[2], '=') ? 3 : 0;
        const { origins, first } = this.#evaluate(argument.slice(arrow));
        for (const literal of first) this.firstPassed.add(literal);
        const position = arrow === 0 ? index : null;
        const key = `${position} ${callee.text}`;
        if (origins.size === 0) continue;
        const text = this.passed.getOrInsert(key, { callee: callee.text, position, origins: new Set() });
        for (const origin of origins) text.origins.add(origin);
      }
    }
  }

  #evaluate(expression: Items): Value {
    const terms = split(untilClause(expression), item => is(item, '||'));
    if (terms.some((term, at) => splitsKeyword(term, terms[at + 1]))) return UNSEEN_VALUE;
    return terms.map(term => this.#evaluateTerm(term)).reduce(concatenate);
  }

  #evaluateTerm(term: Items): Value {
    // The result of arithmetic is no text.
    if (
      term.length > 1 &&
      term.some(item => is(item, '+', '*', '/')) &&
      !term.some(item => is(item, '->>', '#>>', '.'))
    )
      return NOTHING;
    // With other types, as in `jsonb - text`, the result is made of the operands.
    const operands = split(term, item => is(item, '+', '-', '*', '/', '%'));
    if (operands.length > 1 && operands.at(-1)!.length > 0)
      return operands
        .filter(each => each.length > 0)
        .map(each => this.#evaluateTerm(each))
        .reduce(either);
    const casts = split(term, item => is(item, ':')).filter(part => part.length > 0);
    const [operand = [], ...types] = casts;
    if (!types.every(type => type.every(item => isName(item) || item.kind === 'group' || is(item, '.'))))
      return UNSEEN_VALUE;
    if (types.some(hasHarmlessType)) return NOTHING;
    if (!types.every(type => TEXT_TYPES.has(type[0]!.text))) return UNSEEN_VALUE;
    const [head] = operand;
    const last = operand.at(-1);
    const [name, end] = readReference(operand, 0);
    if (is(head, 'array') && last?.kind === 'group' && operand.length === 2) return this.#evaluateGroup(last.items);
    const isParameter = name?.startsWith('$') === true && end === operand.length;
    if (this.#indexes !== null && (isParameter || (head?.kind === 'string' && operand.length === 1)))
      return either(isParameter ? BLANK : evaluateLiteral(head as SqlToken), {
        ...NOTHING,
        origins: new Set([this.#indexes.get(head!)!]),
      });
    if (name !== null && end === operand.length) return this.#read(name);
    if (name !== null && end === operand.length - 1 && getGroup(last, '('))
      return this.#evaluateCall(name.replace(/^pg_catalog\./, ''), getGroup(last, '(')!);
    if (operand.length !== 1) return UNSEEN_VALUE;
    if (head!.kind === 'number') return NOTHING;
    if (head!.kind === 'string') return evaluateLiteral(head!);
    if (head!.kind !== 'group') return UNSEEN_VALUE;
    if (head!.text !== 'case') return this.#evaluateGroup(head!.items);
    const results = split(head!.items, item => is(item, 'then', 'else')).slice(1);
    return results.map(result => this.#evaluate(split(result, item => is(item, 'when'))[0]!)).reduce(either, BLANK);
  }

  #evaluateGroup(items: Items): Value {
    const elements = is(items[0], 'select', 'with') ? findResults(items) : splitList(items);
    return elements?.map(each => this.#evaluate(each)).reduce(either, NOTHING) ?? UNSEEN_VALUE;
  }

  #evaluateCall(name: string, items: Items): Value {
    if (HARMLESS_FUNCTIONS.has(name)) return NOTHING;
    if (name === 'cast') {
      const [operand = [], type = []] = split(items, item => is(item, 'as'));
      return hasHarmlessType(type)
        ? NOTHING
        : TEXT_TYPES.has(type[0]?.text ?? '')
          ? this.#evaluate(operand)
          : UNSEEN_VALUE;
    }
    // `trim(x FROM y)` has its text last.
    if (findWord(items, 'from') !== -1) return UNSEEN_VALUE;
    const parts = splitList(untilClause(items));
    if (parts.some((part, at) => splitsKeyword(part, parts[at + 1]))) return UNSEEN_VALUE;
    const values = parts.map(part => this.#evaluate(part));
    const [first = UNSEEN_VALUE, second = UNSEEN_VALUE] = values;
    if (name === 'to_char') return second;
    if (name === 'concat') return values.reduce((a, b) => concatenate(a, b), BLANK);
    if (name === 'format')
      return parts[0]?.length === 1 && parts[0][0]!.kind === 'string'
        ? format(parts[0][0] as SqlToken, values)
        : values.reduce(either, BLANK);
    if (FIRST_ARGUMENT_FUNCTIONS.has(name)) return { ...first, mayBeBlank: true };
    return MIXING_FUNCTIONS.has(name) ? values.reduce(either, NOTHING) : UNSEEN_VALUE;
  }

  #read(name: string): Value {
    const { language } = this.#context;
    if (HARMLESS_WORDS.has(name) && !this.#declared.has(name) && this.#source !== 'tables') return BLANK;
    const [root = '', ...fields] = name.split('.');
    const column = fields.at(-1) ?? root;
    // In an SQL function, a column hides a parameter of the same name.
    const mayBeColumn = language !== 'plpgsql' && this.#source !== 'nothing' && !root.startsWith('$');
    if (!this.#declared.has(root) || mayBeColumn) {
      const isCatalogName = this.#source === 'catalog' && CATALOG_NAME_COLUMNS.has(column);
      const isTriggerName = name.startsWith('tg_') && HARMLESS_WORDS.has(name);
      const isHarmless =
        isCatalogName || isTriggerName || (this.#harmlessColumns.has(column) && !this.#declared.has(column));
      return isHarmless ? NOTHING : either(UNSEEN_VALUE, this.#variables.get(name) ?? NOTHING);
    }
    if (this.#declared.get(root)) return NOTHING;
    const whole = this.#variables.get(root) ?? NOTHING;
    if (fields.length > 0 && whole.origins.has(UNSEEN) && this.#harmlessColumns.has(column)) return NOTHING;
    const prefix = `${root}.`;
    if (fields.length > 0) return either(whole, this.#variables.get(prefix + fields[0]!) ?? NOTHING);
    return either(whole, this.#variables.get(`${prefix}*`) ?? NOTHING);
  }
}

/** Keywords that a parenthesis may follow. */
const NOT_CALLS = toSet(
  'values in and or not if exists as from join on using where select execute any all over coalesce',
);

const flatten = (items: Items): Items =>
  items.flatMap(item => (item.kind === 'group' ? [item, ...flatten(item.items)] : item));

/** `x%TYPE` and `x.y` name other types, whatever `x` is. */
const hasHarmlessType = (type: Items): boolean =>
  isName(type[0]) && HARMLESS_TYPES.includes(type[0].text) && !is(type[1], '.', '%');

/**
 * Returns true for the `a .. b` of an integer loop. The tokenizer may take a dot for a part of the number before it.
 */
const isRange = (items: Items): boolean =>
  items.some((item, at) => item.kind !== 'string' && item.text.endsWith('.') && is(items[at + 1], '.')) ||
  items.some(item => item.kind === 'number' && item.text.includes('..'));

/** Returns the declarations of all blocks. */
function listDeclarations(body: Items): Items[] {
  return split(body, item => is(item, 'declare'))
    .slice(1)
    .flatMap(block => split(split(block, item => is(item, 'begin'))[0]!, item => is(item, ';')));
}

/** An escape can spell any keyword. */
const evaluateLiteral = (literal: SqlToken): Value =>
  /\\(?:[0-7]{3}|x[\da-f]{2}|u[\da-f]{4})/i.test(literal.text)
    ? UNSEEN_VALUE
    : { ...NOTHING, first: new Set([literal]), mayBeBlank: /^(?:\s|\\[nrt])*$/.test(literal.text) };

/** Returns the result of format() with a constant pattern, which is `values[0]`. Only `%s` leaves a value unquoted. */
function format(pattern: SqlToken, values: readonly Value[]): Value {
  let result = values[0]!;
  let position = 0;
  for (const { 0: text, 1: explicit, index } of pattern.text.matchAll(/%(?:%|(?:(\d+)\$)?[-\d*$]*[sIL])/g)) {
    if (text.includes('*')) return values.reduce(either);
    if (text === '%%') continue;
    position = explicit === undefined ? position + 1 : Number(explicit);
    if (!text.endsWith('s')) continue;
    const value = values[position] ?? UNSEEN_VALUE;
    const isFirst = index < 256 && /^(?:\s|%[\d$]*s)*$/.test(pattern.text.slice(0, index));
    result = isFirst ? either(result, value) : { ...result, origins: unite(result.origins, value.origins) };
  }
  return result;
}

/** Traces the texts of a function's body or of a client's query, in time proportional to its length. */
export function traceTexts(tokens: readonly SqlToken[], context: FlowContext): TextFlow {
  const [body, parameters] = [nest(tokens), nest(context.parameters ?? [])];
  const tracer = new FlowTracer(tokens, context);
  if (body !== null && parameters !== null && tracer.run(body, parameters)) {
    const { executed, passed, firstPassed, hasShiftedParameters } = tracer;
    return {
      executed: executed.origins,
      passed: [...passed.values()],
      firstExecuted: executed.first,
      firstPassed,
      hasShiftedParameters,
    };
  }
  const executes = context.language === 'plpgsql' && tokens.some(token => is(token, 'execute'));
  const callees = new Set(tokens.filter((_, at) => is(tokens[at + 1], '(')).map(({ text }) => text));
  return {
    executed: (executes ? UNSEEN_VALUE : NOTHING).origins,
    passed: [...callees].map(callee => ({ callee, position: null, origins: UNSEEN_VALUE.origins })),
    firstExecuted: NOTHING.first,
    firstPassed: NOTHING.first,
    hasShiftedParameters: true,
  };
}
