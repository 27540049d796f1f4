// Walks a statement's parse tree and collects the functions, relations, operators, types and locking clauses that
// affect routing.

import { getBuiltinCategory, getLocalRelationScope, isCommandIdColumn } from '../builtins/functions.ts';
import {
  ANY_ARGUMENTS,
  type ArgumentShape,
  getArgumentKind,
  getArgumentShape,
  toOperandShape,
} from '../statement/argument-shape.ts';
import type { FunctionCall } from '../statement/parsed-query.ts';
import { type ClassificationReason, toReason } from '../statement/reasons.ts';
import {
  getConstantText,
  getListField,
  getRecordField,
  getStringNodeValue,
  getTextField,
  isRecord,
  unwrapNode,
} from '../syntax/parse-tree.ts';
import type { ParseNode } from '../syntax/parser.ts';

/** A function call with the arguments that may affect its routing. */
export interface FunctionCallSite extends FunctionCall {
  /**
   * The constant arguments as text, in order. An entry is null if the argument is not a constant or is passed by name.
   */
  readonly constantArguments: readonly (string | null)[];
  /** The names of the arguments that are passed by name. */
  readonly argumentNames?: readonly string[];
  /** The number of the parameter that is the first argument, with or without a cast to text. */
  readonly firstParameter?: number | undefined;
  /** True if the first argument is a column or a subquery. */
  readonly hasStoredArgument?: boolean;
}

/** Everything that a statement refers to, including in its subqueries and WITH queries. */
export interface StatementReferences {
  /** The clauses that write, whatever functions the statement calls. */
  readonly writingClauses: Set<(typeof WRITING_CLAUSES)[number]>;
  /** The relations and system columns that are specific to the server or the session. */
  readonly unreplicated: ClassificationReason[];
  /** True if the statement has a TABLESAMPLE clause. */
  samplesTable: boolean;
  hasReturning: boolean;
  readonly calls: FunctionCallSite[];
  createsTemporaryTable: boolean;
  /** All names used as relations, including references to WITH queries. */
  readonly relations: RelationName[];
  /** The relations that the statement writes to. */
  readonly writtenRelations: RelationName[];
  /** The names of the WITH queries. */
  readonly cteNames: Set<string>;
  /** For each operator name, the operands of each use. */
  readonly operators: Map<string, ArgumentShape[]>;
  /** For each unqualified function name, the arguments of each call. */
  readonly argumentShapes: Map<string, ArgumentShape[]>;
  readonly types: Set<string>;
  /** The `name` of each `row.name` reference. It is either a column or a function called with field notation. */
  readonly fieldNames: Set<string>;
  /**
   * The `name` of each `(value).name` reference. It is either a field of a composite value or a function called with
   * field notation. Unlike `row` in `row.name`, the value can have any type.
   */
  readonly indirectionNames: Set<string>;
  /**
   * The aliases of functions in FROM. Such an alias can stand for a value of any type, so `alias.name` is treated like
   * `(value).name`.
   */
  readonly functionAliases: Set<string>;
  /** The two parts of each `qualifier.name` column reference, where the qualifier is a table name or an alias. */
  readonly qualifiedColumns: (readonly [qualifier: string, name: string])[];
}

export interface RelationName {
  readonly schema: string | null;
  readonly name: string;
}

/** If a statement has several, the earliest in this list is reported. */
export const WRITING_CLAUSES = ['select-into', 'writing-cte', 'row-lock'] as const;

/** A statement's node, and the references in its fields. */
export interface WalkedStatement {
  readonly node: unknown;
  readonly references: StatementReferences;
  /** Set for a query that was scanned instead of parsed; see `toMissingName`. */
  readonly missingName?: string;
}

/**
 * Collects the references in a parse tree. The walk uses an explicit stack rather than recursion, because a client
 * could send a statement nested deeply enough to overflow the call stack. Every node is visited, whatever its parent
 * is, so a function call or relation inside an unfamiliar construct is still found.
 */
export function collectReferences(root: unknown): StatementReferences {
  const references: StatementReferences = {
    writingClauses: new Set(),
    unreplicated: [],
    samplesTable: false,
    hasReturning: false,
    calls: [],
    createsTemporaryTable: false,
    relations: [],
    writtenRelations: [],
    cteNames: new Set(),
    // JOIN … USING, IN (SELECT …) and CASE use `=` without naming it. At least one of its operands then has a type.
    operators: new Map([['=', [...ONE_TYPED_OPERAND]]]),
    argumentShapes: new Map(),
    types: new Set(),
    fieldNames: new Set(),
    indirectionNames: new Set(),
    functionAliases: new Set(),
    qualifiedColumns: [],
  };
  const aliases = new Set<string>();
  const uses: (readonly [tag: string, node: ParseNode])[] = [];
  const stack: unknown[] = [root];
  while (stack.length > 0) {
    const node = stack.pop();
    if (Array.isArray(node)) {
      for (let i = node.length - 1; i >= 0; i--) stack.push(node[i]);
    } else if (isRecord(node)) {
      const firstChild = stack.length;
      for (const field in node) {
        const value = node[field];
        // The names in FOR UPDATE OF refer to entries of the FROM clause, and may be aliases.
        if (typeof value !== 'object' || value === null || field === 'lockedRels') continue;
        if (isRecord(value)) {
          visitNode(references, field, value);
          // Most nodes are of these two types, and contain no others.
          if (field === 'ColumnRef' || field === 'A_Const') continue;
          if (value['aliasname'] !== undefined) aliases.add(getTextField(value, 'aliasname'));
          if (CALLS_AND_OPERATORS.has(field)) uses.push([field, value]);
        }
        stack.push(value);
      }
      // The first child must be visited first.
      for (let i = firstChild, j = stack.length - 1; i < j; i++, j--) [stack[i], stack[j]] = [stack[j], stack[i]];
    }
  }
  // The empty alias stands for a function in FROM that has no alias. Such a function is referenced by its own name, so
  // treat the name of every called function as an alias.
  if (references.functionAliases.has('')) for (const { name } of references.calls) references.functionAliases.add(name);
  for (const [qualifier, name] of references.qualifiedColumns)
    if (references.functionAliases.has(qualifier)) recordIndirection(references, name);
  for (const name of [...references.cteNames, ...references.functionAliases]) aliases.add(name);
  for (const [tag, node] of uses) recordArguments(references, tag, node, aliases);
  return references;
}

const CALLS_AND_OPERATORS: ReadonlySet<string> = new Set(['FuncCall', 'funccall', 'A_Expr', 'SubLink', 'SortBy']);
const COMPARISONS: ReadonlySet<string> = new Set(['=', '<>', '<', '<=', '>', '>=']);
const ONE_TYPED_OPERAND = [toOperandShape('typed', 'untyped'), toOperandShape('untyped', 'typed')];

function recordArguments(
  { argumentShapes, operators }: StatementReferences,
  tag: string,
  node: ParseNode,
  aliases: ReadonlySet<string>,
): void {
  switch (tag) {
    case 'A_Expr': {
      const name = getLastNamePart(node, 'name');
      for (const each of name.includes('BETWEEN') ? ['<', '<=', '>', '>='] : [name])
        addShapes(operators, each, getOperandShapes(name, node, aliases));
      return;
    }
    case 'SubLink':
      return addShapes(operators, getLastNamePart(node, 'operName'), [toOperandShape('untyped', 'typed')]);
    case 'SortBy':
      return addShapes(operators, getLastNamePart(node, 'useOp'), [toOperandShape('typed', 'typed')]);
    default: {
      // The columns of WITHIN GROUP (ORDER BY …) are further arguments.
      const shape = node['agg_within_group'] ? ANY_ARGUMENTS : getArgumentShape(getListField(node, 'args'), aliases);
      return addShapes(argumentShapes, getLastNamePart(node, 'funcname'), [shape]);
    }
  }
}

function getOperandShapes(name: string, node: ParseNode, aliases: ReadonlySet<string>): readonly ArgumentShape[] {
  const operands = [node['lexpr'], node['rexpr']].filter(operand => operand !== undefined);
  const isConstant = (operand: unknown): boolean => ['A_Const', 'ParamRef'].includes(unwrapNode(operand)?.type ?? '');
  // PostgreSQL compares two untyped constants as text (func_select_candidate in parse_func.c).
  const isBuiltinComparison = COMPARISONS.has(name) && getListField(node, 'name').length === 1;
  if (isBuiltinComparison && operands.length === 2 && operands.every(isConstant)) return ONE_TYPED_OPERAND;
  return [toOperandShape(...operands.map(operand => getArgumentKind(operand, aliases)))];
}

/** A name with more distinct shapes than this is treated as if it had any arguments. */
const MAX_SHAPES = 16;

function addShapes(byName: Map<string, ArgumentShape[]>, name: string, added: readonly ArgumentShape[]): void {
  const shapes = byName.get(name) ?? [];
  const isSame = (a: ArgumentShape, b: ArgumentShape): boolean =>
    a.minCount === b.minCount && a.maxCount === b.maxCount && a.kinds.join() === b.kinds.join();
  for (const shape of added) if (!shapes.some(known => isSame(known, shape))) shapes.push(shape);
  byName.set(name, shapes.length > MAX_SHAPES ? [ANY_ARGUMENTS] : shapes);
}

function visitNode(references: StatementReferences, tag: string, node: ParseNode): void {
  switch (tag) {
    case 'FuncCall':
    case 'funccall':
      references.calls.push(toCallSite(node));
      return;
    case 'SQLValueFunction':
      references.calls.push({
        schema: 'pg_catalog',
        name: getEquivalentFunctionName(getTextField(node, 'op')),
        constantArguments: [],
      });
      return;
    case 'LockingClause':
      return void references.writingClauses.add('row-lock');
    case 'InsertStmt':
    case 'UpdateStmt':
    case 'DeleteStmt':
    case 'MergeStmt':
      return void references.writingClauses.add('writing-cte');
    case 'intoClause':
      references.createsTemporaryTable ||= isTemporaryRelation(getRecordField(node, 'rel'));
      return void references.writingClauses.add('select-into');
    case 'returningClause':
      references.hasReturning = true;
      return;
    case 'RangeVar':
      return recordRelation(references, node);
    case 'relation':
      if (node['relname'] !== undefined) references.writtenRelations.push(toRelationName(node));
      return;
    case 'CommonTableExpr':
      references.cteNames.add(getTextField(node, 'ctename'));
      return;
    case 'TypeName':
    case 'typeName':
      references.types.add(getLastNamePart(node, 'names'));
      return;
    case 'ColumnRef':
      return recordColumn(references, node);
    case 'A_Indirection':
      for (const step of getListField(node, 'indirection')) recordIndirection(references, getStringNodeValue(step));
      return;
    case 'RangeFunction':
      references.functionAliases.add(getTextField(getRecordField(node, 'alias') ?? {}, 'aliasname'));
      return;
    case 'RangeTableSample':
      references.samplesTable = true;
      return recordSamplingMethod(references, getLastNamePart(node, 'method'));
    default:
  }
}

/**
 * Maps CURRENT_TIMESTAMP and the other functions without parentheses (SQLValueFunctionOp in primnodes.h) to a function
 * that routes the same way.
 */
function getEquivalentFunctionName(op: string): string {
  if (/(?:DATE|TIME|TIMESTAMP)(?:_N)?$/.test(op)) return 'now';
  return /_(CATALOG|SCHEMA)$/.test(op) ? 'current_schema' : 'current_user';
}

const toRelationName = (relation: ParseNode): RelationName => ({
  schema: getTextField(relation, 'schemaname') || null,
  name: getTextField(relation, 'relname'),
});

/** Returns the last part of a qualified name. */
const getLastNamePart = (node: ParseNode, field: string): string =>
  getStringNodeValue(getListField(node, field).at(-1));

function recordColumn(references: StatementReferences, column: ParseNode): void {
  const name = getLastNamePart(column, 'fields');
  if (isCommandIdColumn(name)) references.unreplicated.push(toReason('relation-of-primary', name));
  const qualifier = getListField(column, 'fields').at(-2);
  if (qualifier === undefined) return;
  references.fieldNames.add(name);
  references.qualifiedColumns.push([getStringNodeValue(qualifier), name]);
}

/**
 * Records a `(value).name` reference. If `name` is a built-in function that cannot run on a connection shared between
 * clients, also records a call to that function.
 */
function recordIndirection(references: StatementReferences, name: string): void {
  references.indirectionNames.add(name);
  if ((getBuiltinCategory(name) ?? 'multiplexable') !== 'multiplexable')
    references.calls.push({ schema: null, name, constantArguments: [] });
  addShapes(references.argumentShapes, name, [toOperandShape('untyped')]);
}

/**
 * Records a TABLESAMPLE method as a function call, because each method is implemented by a function. The two built-in
 * methods are skipped.
 */
function recordSamplingMethod(references: StatementReferences, method: string): void {
  if (method === 'system' || method === 'bernoulli') return;
  references.calls.push({ schema: null, name: method, constantArguments: [] });
  addShapes(references.argumentShapes, method, [ANY_ARGUMENTS]);
}

function recordRelation(references: StatementReferences, relation: ParseNode): void {
  const reference = toRelationName(relation);
  const { schema, name } = reference;
  references.relations.push(reference);
  const scope = getLocalRelationScope(schema, name);
  if (scope) references.unreplicated.push(toReason(`relation-of-${scope}`, name));
}

/** Returns true if a relation is being created with TEMP or in the pg_temp schema. */
export function isTemporaryRelation(relation: ParseNode | null): boolean {
  return (
    relation !== null && (relation['relpersistence'] === 't' || getTextField(relation, 'schemaname') === 'pg_temp')
  );
}

function toCallSite(node: ParseNode): FunctionCallSite {
  const path = getListField(node, 'funcname').map(getStringNodeValue);
  const args = getListField(node, 'args');
  return {
    schema: path.length > 1 ? (path[path.length - 2] as string) : null,
    name: path[path.length - 1] ?? '',
    constantArguments: args.map(each => getConstantText(withoutHarmlessCast(each))),
    argumentNames: args
      .map(unwrapNode)
      .flatMap(arg => (arg?.type === 'NamedArgExpr' ? getTextField(arg.fields, 'name') : [])),
    firstParameter: getParameterNumber(args[0]),
    hasStoredArgument: ['ColumnRef', 'SubLink'].includes(unwrapNode(withoutHarmlessCast(args[0]))?.type ?? ''),
  };
}

/** Removes a cast that keeps the value of a name or a flag. One with a length, or to a domain, may not. */
function withoutHarmlessCast(argument: unknown): unknown {
  const node = unwrapNode(argument);
  const type = node?.type === 'TypeCast' ? getRecordField(node.fields, 'typeName') : null;
  const isHarmless =
    type !== null && !type['typmods'] && ['text', 'varchar', 'bool'].includes(getLastNamePart(type, 'names'));
  return node && isHarmless ? node.fields['arg'] : argument;
}

function getParameterNumber(argument: unknown): number | undefined {
  const node = unwrapNode(withoutHarmlessCast(argument));
  return node?.type === 'ParamRef' ? Number(node.fields['number']) : undefined;
}
