import { builtinRole, isCommandNumber, relationOwner } from './builtins.ts';
import type { ParseNode } from './parser.ts';
import type { Reason, ReasonCode } from './reasons.ts';
import type { FunctionCall } from './statement.ts';
import { constantText, isNull, isRecord, listField, recordField, stringNode, textField } from './tree.ts';

/** A call as found, with what its routing may depend on. */
export interface FoundCall extends FunctionCall {
  /** Constant arguments as text, in order; null where an argument is no constant or is named. */
  readonly constants: readonly (string | null)[];
  /** Which of them are NULL. */
  readonly nulls?: readonly boolean[];
}

/** What is found anywhere below a statement, subqueries and WITH queries included. */
export interface Findings {
  /** The strongest construct that needs the primary whatever the functions do; null when there is none. */
  strong: Reason | null;
  /** A relation that tells of the server or the session. */
  owned: Reason | null;
  readonly calls: FoundCall[];
  makesTemporary: boolean;
  /** Names in the place of a relation, of WITH queries too. */
  readonly relations: RelationName[];
  /** Relations that are written to. */
  readonly written: RelationName[];
  /** Names of WITH queries. */
  readonly withQueries: Set<string>;
  readonly operators: Set<string>;
  readonly types: Set<string>;
  /** `row.name`: a column, or a function that is called like one. */
  readonly fields: Set<string>;
  /** `(value).name`: a part of it, or a function of a value of any type. */
  readonly parts: Set<string>;
  /** What functions in FROM are called there: their rows may be values of any type. */
  readonly valueRanges: Set<string>;
  /** `range.name`, both. */
  readonly qualified: (readonly [range: string, name: string])[];
}

export interface RelationName {
  readonly schema: string | null;
  readonly name: string;
}

/** The stronger a construct, the earlier: what is told to the user when there are several. */
const STRENGTH: readonly ReasonCode[] = ['select-into', 'writing-cte', 'row-lock'];

/**
 * Finds what matters for routing in a tree. Goes by its own stack, since the depth of a tree is the client's choice, and by the tags of
 * nodes wherever they stand, so that a construct new to us cannot hide one that we know.
 */
export function inspect(root: unknown): Findings {
  const findings: Findings = {
    strong: null,
    owned: null,
    calls: [],
    makesTemporary: false,
    relations: [],
    written: [],
    withQueries: new Set(),
    // JOIN … USING, IN and CASE compare without a word of it.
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
  // Without an alias, a function in FROM goes by its own name.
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

/** CURRENT_TIMESTAMP and the like are functions without brackets (SQLValueFunctionOp in primnodes.h). */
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

/** The last part of a qualified name. */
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

/** TABLESAMPLE names a function. */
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

/** Whether the relation to be made is written with TEMP, or lies in the schema of temporary objects. */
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
