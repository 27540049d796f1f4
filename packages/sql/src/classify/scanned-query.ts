// Finds an upper bound of the references of a query or DML statement that the parser cannot take, because it is too
// long or has newer syntax. Such a statement can run code only through its names and operators, so each of them counts
// as everything that the catalog knows by that name. `npm run check -- scanner` compares the result with the parser's.

import { getBuiltinCategory } from '../builtins/functions.ts';
import type { CatalogLookup } from '../catalog/database-facts.ts';
import { getTokenOperators } from '../catalog/operators.ts';
import { MAX_SCRIPT_FINGERPRINT_BYTES } from '../fingerprint/buffer.ts';
import { ANY_ARGUMENTS } from '../statement/argument-shape.ts';
import {
  BYTE_CLASS_DIGIT,
  BYTE_CLASS_DOUBLE_QUOTE,
  BYTE_CLASS_IDENTIFIER,
  BYTE_CLASS_OPERATOR,
} from '../syntax/byte-classes.ts';
import { forEachToken, readToken } from '../syntax/tokenizer.ts';
import { toUtf8 } from '../syntax/utf8.ts';
import { collectReferences, type StatementReferences } from './collect-references.ts';
import { hashKey } from './segmented-cache.ts';

/** One use of a name. */
interface Mention {
  /** The name before the dot, `?` if an expression precedes the dot, and null without a dot. */
  readonly schema: string | null;
  readonly name: string;
  readonly isCall: boolean;
}

/** The distinct names and operators of a statement. Keywords count as names. */
export interface ScannedQuery {
  readonly mentions: readonly Mention[];
  readonly operators: readonly string[];
  /** A text that has the same names and operators, and that no grammar accepts. */
  readonly summary: Uint8Array;
}

export const SUMMARY_PREFIX = 'select...';

const words = (text: string): readonly string[] => text.split(/\s+/);

const FIRST_TOKENS = new Set(['select', 'insert', 'update', 'delete', 'merge', 'with', 'values', 'table', '(']);
/**
 * The effects of these functions depend on their arguments or on the rest of the statement. The cached catalog does not
 * follow a property graph to its tables.
 */
const NEEDS_PARSER = /^(?:set_config|pg_backend_pid|pg_\w+al_replication_slot|graph_table)$/;
/** The functions and types of pg_catalog that the grammar substitutes for keywords (gram.y). */
const IMPLIED_FUNCTIONS = words(`btrim current_schema current_user is_normalized like_escape ltrim now pg_collation_for
  rtrim similar_to_escape system_user timezone`);
const KEYWORDS_BY_IMPLIED_TYPE = Object.entries({
  bool: ['boolean'],
  float4: ['real', 'float'],
  float8: ['double', 'float'],
  int2: ['smallint'],
  int4: ['int', 'integer', 'substring'],
  int8: ['bigint'],
  numeric: ['dec', 'decimal'],
  timestamptz: ['timestamp'],
  timetz: ['time'],
  varbit: ['varying'],
  varchar: ['varying'],
});
/** These keywords often precede a parenthesis. They count as calls only if such a function exists. */
const SYNTAX_WORDS = new Set(
  words(`all and any array as between by case cast coalesce conflict distinct else except exists filter from greatest
  group having in intersect join lateral least materialized not nullif on or over returning row select set then trim
  union using values when where`),
);
const MAX_TOKEN_BYTES = 1_024;
const MAX_NESTED_QUERIES = 10_000;
const [DOLLAR, AMPERSAND, QUOTE, DOT] = [36, 38, 39, 46];

const quote = (name: string): string => `"${name.replaceAll('"', '""')}"`;

/**
 * Scans a text, and pauses after each `stepBytes`. Returns null unless the text is one SELECT, INSERT, UPDATE, DELETE
 * or MERGE whose names bound its effects.
 */
export function* scanQuery(sql: Uint8Array, stepBytes: number): Generator<void, ScannedQuery | null> {
  const scanner = new NameScanner(sql);
  for (let at = 0; at < sql.length && scanner.isBounded;) {
    if (at > 0) yield;
    at = forEachToken(sql, sql.length, scanner.onToken, at, Math.min(at + stepBytes, sql.length));
  }
  return scanner.finish();
}

class NameScanner {
  isBounded = true;
  readonly #sql: Uint8Array;
  readonly #mentions = new Map<string, Mention>();
  readonly #operators = new Set<string>();
  readonly #depthsWithSelect = new Set<number>();
  #depth = 0;
  #summaryLength = 0;
  /** The previous token if it is a word, and otherwise its first character. */
  #previous = '';
  #qualifier: string | null = null;
  /** The previous token if it is a name. The next token shows whether it is called. */
  #pending: { readonly schema: string | null; readonly name: string; readonly followsAs: boolean } | null = null;

  constructor(sql: Uint8Array) {
    this.#sql = sql;
  }

  readonly onToken = (byteClass: number, from: number, to: number): void => {
    const sql = this.#sql;
    const isName =
      byteClass === BYTE_CLASS_DOUBLE_QUOTE || (byteClass === BYTE_CLASS_IDENTIFIER && sql[to - 1] !== QUOTE);
    const isRead = isName || byteClass === BYTE_CLASS_OPERATOR;
    if ((isRead && to - from > MAX_TOKEN_BYTES) || this.#hidesName(byteClass, from, to)) this.isBounded = false;
    if (!this.isBounded) return;
    const token = isRead ? readToken(sql, from, to) : null;
    const text = token?.kind === 'word' ? token.text : String.fromCharCode(sql[from]!);
    this.#followStructure(text);
    const schema = this.#qualifier;
    this.#qualifier = text === '.' ? (this.#pending?.name ?? '?') : null;
    this.#recordPending(text === '(');
    if (isName) this.#pending = { schema, name: token!.text, followsAs: this.#previous === 'as' };
    if (token !== null) for (const name of getTokenOperators(token)) this.#recordOperator(name);
    this.#previous = text;
  };

  finish(): ScannedQuery | null {
    this.#recordPending(false);
    if (!this.isBounded || this.#previous === '') return null;
    const summary = toUtf8([SUMMARY_PREFIX, ...this.#operators, ...this.#mentions.keys()].join(' '));
    return { mentions: [...this.#mentions.values()], operators: [...this.#operators], summary };
  }

  /** U&"…" has escapes, and the tokenizer takes the dot of `$1.name` for part of a number. */
  #hidesName(byteClass: number, from: number, to: number): boolean {
    const before = this.#sql[from - 1];
    if (byteClass === BYTE_CLASS_DOUBLE_QUOTE) return before === AMPERSAND;
    return byteClass === BYTE_CLASS_DIGIT && before === DOLLAR && this.#sql.subarray(from, to).includes(DOT);
  }

  /** Rules out other commands, a second statement, and SELECT INTO, which creates a table. */
  #followStructure(text: string): void {
    if (this.#previous === '') this.isBounded &&= FIRST_TOKENS.has(text);
    if (this.#previous === ';') this.isBounded &&= text === ';';
    if (text === '(') this.#depth++;
    else if (text === ')') this.#depthsWithSelect.delete(this.#depth--);
    else if (text === 'select') this.isBounded &&= this.#depthsWithSelect.add(this.#depth).size <= MAX_NESTED_QUERIES;
    else if (text === 'into') this.isBounded &&= !this.#depthsWithSelect.has(this.#depth);
  }

  #recordPending(precedesParenthesis: boolean): void {
    if (this.#pending === null) return;
    const { schema, name, followsAs } = this.#pending;
    this.#pending = null;
    const isCall = precedesParenthesis && !followsAs;
    const key = `${schema === null ? '' : `${quote(schema)}.`}${quote(name)}${isCall ? '()' : ''}`;
    if (this.#mentions.has(key)) return;
    this.#mentions.set(key, { schema, name, isCall });
    this.isBounded &&= !NEEDS_PARSER.test(name);
    this.#reserve(key);
  }

  #recordOperator(name: string): void {
    if (!this.#operators.has(name)) this.#reserve(name);
    this.#operators.add(name);
  }

  #reserve(text: string): void {
    this.#summaryLength += text.length + 1;
    this.isBounded &&= this.#summaryLength <= MAX_SCRIPT_FINGERPRINT_BYTES;
  }
}

/** Returns all that the statement may refer to in this catalog. */
export function resolveScannedQuery({ mentions, operators }: ScannedQuery, facts: CatalogLookup): StatementReferences {
  const references = collectReferences(null);
  const { types: names, relations, writtenRelations, calls } = references;
  const isFunction = (schema: string | null, name: string): boolean =>
    getBuiltinCategory(name) !== null || facts.getFunctionEffects({ schema, name }) !== null;
  const addCall = (schema: string | null, name: string) => calls.push({ schema, name, constantArguments: [null] });
  for (const { name } of mentions) names.add(name);
  references.hasReturning = names.has('returning');
  const mayWrite = ['insert', 'update', 'delete', 'merge'].some(word => names.has(word));
  for (const { schema, name, isCall } of mentions) {
    const isRelation = facts.getRelationEffects(schema, name) !== null;
    if (isRelation) relations.push({ schema, name });
    if (isRelation && mayWrite) writtenRelations.push({ schema, name });
    if (isCall && (isFunction(schema, name) || !(isRelation || SYNTAX_WORDS.has(name)))) addCall(schema, name);
    if (isCall || schema === null) continue;
    references.fieldNames.add(name);
    references.indirectionNames.add(name);
    if (getBuiltinCategory(name) !== null) addCall(null, name);
  }
  for (const name of IMPLIED_FUNCTIONS) if (isFunction('pg_catalog', name)) addCall('pg_catalog', name);
  for (const [type, keywords] of KEYWORDS_BY_IMPLIED_TYPE) if (keywords.some(each => names.has(each))) names.add(type);
  // The constant N'…' has this type without any keyword.
  names.add('bpchar');
  for (const name of operators) references.operators.set(name, [ANY_ARGUMENTS]);
  return references;
}

/**
 * Any name of the statement may be a relation that the cached catalog still lacks. This one missing name stands for all
 * of them, because the catalog cache remembers only so many.
 */
export const toMissingName = ({ summary }: ScannedQuery): string =>
  `the names of statement ${hashKey(0, summary, 0, summary.length)}`;
