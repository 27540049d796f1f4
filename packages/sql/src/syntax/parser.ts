// The interface to PostgreSQL's parser. The implementation is injected, so that this package does no I/O.

import type { Node } from '@pgsql/types';

/**
 * A node of the raw parse tree in libpg_query's JSON format: either an object whose only key is the node type, or a
 * plain record of fields. Fields with a zero value (false, 0, '', an empty list) are omitted.
 */
export type ParseNode = { readonly [field: string]: unknown };

/** The parser's fields for each type of node. */
export type NodeFields = { [Each in Node as keyof Each]: Each[keyof Each] & ParseNode };

/** The parser's result, with one entry per statement in order. */
export interface ParseTree {
  readonly stmts?: readonly { readonly stmt?: ParseNode }[];
}

/** PostgreSQL's parser, in practice libpg-query. */
export interface SqlParser {
  /** Returns null if the grammar rejects the text. Throws if the parser itself fails. */
  parse(sql: string): ParseTree | null;
}

/** The major version of PostgreSQL whose grammar the parser has. */
export const GRAMMAR_MAJOR = 18;
