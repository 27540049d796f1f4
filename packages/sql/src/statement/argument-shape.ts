// Describes the arguments of a call or an operator as far as the statement's text shows them. The catalog uses that
// description to rule out overloads.

import { getListField, getRecordField, getStringNodeValue, getTextField, unwrapNode } from '../syntax/parse-tree.ts';

/**
 * - `typed`: the argument has a type of its own, and can be converted only by a cast.
 * - `row`: the same, or an anonymous row, which PostgreSQL converts to any composite type (can_coerce_type in
 *   parse_coerce.c).
 * - `untyped`: the argument may take any type, as a string constant, NULL or a parameter does.
 */
export type ArgumentKind = 'typed' | 'row' | 'untyped';

export interface ArgumentShape {
  /** The kinds of the leading arguments. Any further argument is `untyped`. */
  readonly kinds: readonly ArgumentKind[];
  readonly minCount: number;
  readonly maxCount: number;
}

export const ANY_ARGUMENTS: ArgumentShape = { kinds: [], minCount: 0, maxCount: Number.POSITIVE_INFINITY };

export const toOperandShape = (...kinds: readonly ArgumentKind[]): ArgumentShape => ({
  kinds,
  minCount: kinds.length,
  maxCount: kinds.length,
});

/**
 * Returns the shape of a function's arguments. The parse tree comes from a fingerprint, in which `x, 1, 2` has become
 * `x, 1` (list-folding.ts). Arguments may therefore be missing after any argument that ends with a constant.
 *
 * @param aliases The names that may stand for a whole row of a subquery.
 */
export function getArgumentShape(nodes: readonly unknown[], aliases: ReadonlySet<string>): ArgumentShape {
  const last = nodes.findIndex(mayEndWithConstant);
  return {
    kinds: (last === -1 ? nodes : nodes.slice(0, last + 1)).map(node => getArgumentKind(node, aliases)),
    minCount: nodes.length,
    maxCount: last === -1 ? nodes.length : Number.POSITIVE_INFINITY,
  };
}

/** Returns the kind of one expression. A number or an operator's result counts as `row`, the more permissive kind. */
export function getArgumentKind(node: unknown, aliases: ReadonlySet<string>): ArgumentKind {
  const { type, fields } = unwrapNode(node) ?? { type: '', fields: {} };
  switch (type) {
    case 'ColumnRef': {
      const name = getStringNodeValue(getListField(fields, 'fields').at(-1));
      return name === '' || aliases.has(name) ? 'row' : 'typed';
    }
    case 'TypeCast': {
      const name = getStringNodeValue(getListField(getRecordField(fields, 'typeName') ?? {}, 'names').at(-1));
      if (PSEUDO_TYPES.test(name)) return 'untyped';
      return mayEndWithConstant(node) ? 'row' : 'typed';
    }
    case 'A_Const':
      return fields['ival'] === undefined && fields['fval'] === undefined ? 'untyped' : 'row';
    case 'A_Expr':
      return 'row';
    default:
      return mayEndWithConstant(node) ? 'untyped' : 'typed';
  }
}

/** A cast to one of these types leaves the value as it is. */
const PSEUDO_TYPES = /^(?:unknown$|record$|any)/;

/** The expressions that end with a name, a keyword or a bracket. */
const CLOSED_EXPRESSIONS: ReadonlySet<string> = new Set([
  'ColumnRef',
  'A_ArrayExpr',
  'A_Indirection',
  'CaseExpr',
  'CoalesceExpr',
  'SubLink',
]);

function mayEndWithConstant(node: unknown): boolean {
  const { type, fields } = unwrapNode(node) ?? { type: '', fields: {} };
  // `x AT TIME ZONE 'UTC'` is a call too.
  if (type === 'FuncCall') return getTextField(fields, 'funcformat') === 'COERCE_SQL_SYNTAX';
  if (type !== 'TypeCast') return !CLOSED_EXPRESSIONS.has(type);
  // Only `date 'today'` has its type before its value.
  const constant = getRecordField(getRecordField(fields, 'arg') ?? {}, 'A_Const');
  return constant !== null && Number(constant['location']) > Number(getRecordField(fields, 'typeName')?.['location']);
}
