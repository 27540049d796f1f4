// Walks a statement's parse tree and collects the functions, relations, operators, types and locking clauses that affect routing.

import { builtinRole, isCommandNumber, relationOwner } from './builtins.ts';
import type { ParseNode } from './parser.ts';
import type { Reason, ReasonCode } from './reasons.ts';
import type { FunctionCall } from './statement.ts';
import { constantText, isNull, isRecord, listField, recordField, stringNode, textField } from './tree.ts';

/** A function call with the arguments that may affect its routing. */
export interface FoundCall extends FunctionCall {
  /** The constant arguments as text, in order. An entry is null if the argument is not a constant or is passed by name. */
  readonly constants: readonly (string | null)[];
  /** For each argument, whether it is the constant NULL. */
  readonly nulls?: readonly boolean[];
}

/** Everything that a statement refers to, including in its subqueries and WITH queries. */
export interface Findings {
  /** The highest-priority construct that needs the primary regardless of the functions called, or null if there is none. */
  strong: Reason | null;
  /** Set if the statement reads a relation or system column that is specific to the server or the session. */
  owned: Reason | null;
  readonly calls: FoundCall[];
  makesTemporary: boolean;
  /** All names used as relations, including references to WITH queries. */
  readonly relations: RelationName[];
  /** The relations that the statement writes to. */
  readonly written: RelationName[];
  /** The names of the WITH queries. */
  readonly withQueries: Set<string>;
  readonly operators: Set<string>;
  readonly types: Set<string>;
  /** The names used as `row.name`: a column, or a function called with field notation. */
  readonly fields: Set<string>;
  /** The names used as `(value).name`: a field, or a function applied to a value of any type. */
  readonly parts: Set<string>;
  /** The aliases of functions in FROM, which can stand for values of any type. */
  readonly valueRanges: Set<string>;
  /** Both parts of each `range.name` reference. */
  readonly qualified: (readonly [range: string, name: string])[];
}

export interface RelationName {
  readonly schema: string | null;
  readonly name: string;
}

/** If a statement has several of these constructs, the earliest in this list is reported as the reason. */
const STRENGTH: readonly ReasonCode[] = ['select-into', 'writing-cte', 'row-lock'];

/** Collects the references in a parse tree. It uses an explicit stack because the client controls the depth of the tree. Nodes are matched by tag at any position, so an unfamiliar construct cannot hide a known one. */
export function inspect(root: unknown): Findings {
  const findings: Findings = {
    strong: null,
    owned: null,
    calls: [],
    makesTemporary: false,
    relations: [],
    written: [],
    withQueries: new Set(),
    // JOIN … USING, IN and CASE use `=` without naming it.
    operators: new Set(['=']),
    types: new Set(),
    fields: new Set(),
    parts: new Set(),
    valueRanges: new Set(),
    qualified: [],
  };
  const pending: unknown[] = [root];
  while (pending.length > 0) {
    const node = pending.pop();
    if (Array.isArray(node)) {
      for (let i = node.length - 1; i >= 0; i--) pending.push(node[i]);
    } else if (isRecord(node)) {
      const below: unknown[] = [];
      for (const field in node) {
        const value = node[field];
        if (typeof value !== 'object' || value === null) continue;
        if (isRecord(value)) note(findings, field, value);
        below.push(value);
      }
      for (let i = below.length - 1; i >= 0; i--) pending.push(below[i]);
    }
  }
  // A function in FROM without an alias is referenced by its own name.
  if (findings.valueRanges.has('')) for (const { name } of findings.calls) findings.valueRanges.add(name);
  for (const [range, name] of findings.qualified) if (findings.valueRanges.has(range)) notePart(findings, name);
  return findings;
}

function note(findings: Findings, tag: string, node: ParseNode): void {
  switch (tag) {
    case 'FuncCall':
    case 'funccall':
      findings.calls.push(functionCall(node));
      return;
    case 'SQLValueFunction':
      findings.calls.push({ schema: 'pg_catalog', name: valueFunction(textField(node, 'op')), constants: [] });
      return;
    case 'LockingClause':
      return strengthen(findings, { code: 'row-lock', detail: '' });
    case 'InsertStmt':
    case 'UpdateStmt':
    case 'DeleteStmt':
    case 'MergeStmt':
      return strengthen(findings, { code: 'writing-cte', detail: '' });
    case 'intoClause':
      findings.makesTemporary ||= isTemporary(recordField(node, 'rel'));
      return strengthen(findings, { code: 'select-into', detail: '' });
    case 'RangeVar':
      return noteRelation(findings, node);
    case 'relation':
      if (node['relname'] !== undefined) findings.written.push(relationName(node));
      return;
    case 'CommonTableExpr':
      findings.withQueries.add(textField(node, 'ctename'));
      return;
    case 'A_Expr':
      return noteOperator(findings, lastName(node, 'name'));
    case 'SubLink':
      return noteOperator(findings, lastName(node, 'operName'));
    case 'SortBy':
      return noteOperator(findings, lastName(node, 'useOp'));
    case 'TypeName':
    case 'typeName':
      findings.types.add(lastName(node, 'names'));
      return;
    case 'ColumnRef':
      return noteColumn(findings, node);
    case 'A_Indirection':
      for (const step of listField(node, 'indirection')) notePart(findings, stringNode(step));
      return;
    case 'RangeFunction':
      findings.valueRanges.add(textField(recordField(node, 'alias') ?? {}, 'aliasname'));
      return;
    case 'RangeTableSample':
      return noteSampling(findings, lastName(node, 'method'));
    default:
  }
}

/** Maps CURRENT_TIMESTAMP and the other functions without parentheses (SQLValueFunctionOp in primnodes.h) to a function that routes the same way. */
function valueFunction(op: string): string {
  if (/(?:DATE|TIME|TIMESTAMP)(?:_N)?$/.test(op)) return 'now';
  return /_(CATALOG|SCHEMA)$/.test(op) ? 'current_schema' : 'current_user';
}

function strengthen(findings: Findings, reason: Reason): void {
  if (findings.strong === null || STRENGTH.indexOf(reason.code) < STRENGTH.indexOf(findings.strong.code)) findings.strong = reason;
}

const relationName = (relation: ParseNode): RelationName => ({
  schema: textField(relation, 'schemaname') || null,
  name: textField(relation, 'relname'),
});

/** Returns the last part of a qualified name. */
const lastName = (node: ParseNode, field: string): string => stringNode(listField(node, field).at(-1));

function noteOperator(findings: Findings, name: string): void {
  if (name.includes('BETWEEN')) for (const bound of ['<', '<=', '>', '>=']) findings.operators.add(bound);
  else findings.operators.add(name);
}

function noteColumn(findings: Findings, column: ParseNode): void {
  const name = lastName(column, 'fields');
  if (isCommandNumber(name)) findings.owned ??= { code: 'relation-of-primary', detail: name };
  const range = listField(column, 'fields').at(-2);
  if (range === undefined) return;
  findings.fields.add(name);
  findings.qualified.push([stringNode(range), name]);
}

function notePart(findings: Findings, name: string): void {
  findings.parts.add(name);
  if ((builtinRole(name) ?? 'plain') !== 'plain') findings.calls.push({ schema: null, name, constants: [] });
}

/** A TABLESAMPLE method is a function. */
function noteSampling(findings: Findings, method: string): void {
  if (method !== 'system' && method !== 'bernoulli') findings.calls.push({ schema: null, name: method, constants: [] });
}

function noteRelation(findings: Findings, relation: ParseNode): void {
  const found = relationName(relation);
  const { schema, name } = found;
  findings.relations.push(found);
  const owner = relationOwner(schema, name);
  if (owner) findings.owned ??= { code: owner === 'server' ? 'relation-of-server' : 'relation-of-session', detail: name };
}

/** Returns true if a relation is being created with TEMP or in the pg_temp schema. */
export function isTemporary(relation: ParseNode | null): boolean {
  return relation !== null && (relation['relpersistence'] === 't' || textField(relation, 'schemaname') === 'pg_temp');
}

function functionCall(node: ParseNode): FoundCall {
  const path = listField(node, 'funcname').map(stringNode);
  return {
    schema: path.length > 1 ? (path[path.length - 2] as string) : null,
    name: path[path.length - 1] ?? '',
    constants: listField(node, 'args').map(constantText),
    nulls: listField(node, 'args').map(isNull),
  };
}
