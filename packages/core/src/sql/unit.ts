// Combines the classified statements of one query into a `ParsedQuery` and applies its routing hints.

import { type Classified, classifyStatement, type Knowledge, isReplicaRead } from './classify.ts';
import { type Leftover, worse } from './leftover.ts';
import { type Hints, NO_HINTS } from './hints.ts';
import type { ParseTree } from './parser.ts';
import type { Reason, ReasonCode } from './reasons.ts';
import type { Demand, FunctionCall, Statement, Unit } from './statement.ts';

/** Classifies all statements of one query. They run on the same server, so the strictest demand wins. */
export function unitOf(tree: ParseTree, hints: Hints, knowledge: Knowledge): Unit {
  const classified: Classified[] = [];
  for (const { stmt } of tree.stmts ?? []) if (stmt !== undefined) classified.push(classifyStatement(stmt, knowledge));
  const statements = classified.map(one => one.statement);
  const [demand, reason] = hinted(statements, hints);
  return {
    demand,
    reason,
    statements,
    effects: classified.flatMap(one => one.effects),
    effectsOf: classified.map(one => one.effects),
    functions: distinct(classified.flatMap(one => one.functions)),
    unknownFunctions: distinct(classified.flatMap(one => one.unknownFunctions)),
    unknownRelations: [...new Set(classified.flatMap(one => one.unknownRelations))],
    leaves: classified.reduce<Leftover>((leaves, one) => worse(leaves, one.leaves), 'nothing'),
    asksTime: classified.some(one => one.asksTime === true),
    hints,
    plainRead: demand === 'replica' && classified.length === 1 && classified[0]?.plain === true,
  };
}

/** Returns the classification of a query that could not be parsed: it goes to the primary and may leave session state. */
export function unknownUnit(code: ReasonCode, hints: Hints = NO_HINTS): Unit {
  const reason: Reason = { code, detail: '' };
  return {
    demand: 'primary',
    reason,
    statements: [{ kind: 'unknown', reason }],
    effects: [],
    effectsOf: [],
    functions: [],
    unknownFunctions: [],
    unknownRelations: [],
    leaves: 'state',
    asksTime: false,
    hints,
    plainRead: false,
  };
}

function combinedDemand(statements: readonly Statement[]): [Demand, Reason] {
  const first = statements[0];
  if (first === undefined) return ['session', { code: 'empty', detail: '' }];
  if (statements.length === 1) return [statementDemand(first), first.reason];
  for (const statement of statements) if (statementDemand(statement) === 'primary') return ['primary', statement.reason];
  if (statements.every(statement => statementDemand(statement) === 'replica')) return ['replica', first.reason];
  if (statements.every(statement => statement.kind === 'session')) return ['session', first.reason];
  return ['primary', { code: 'several-statements', detail: '' }];
}

function statementDemand(statement: Statement): Demand {
  switch (statement.kind) {
    case 'read':
    case 'copy':
      return isReplicaRead(statement.reason) ? 'replica' : 'primary';
    case 'transaction':
      return statement.reason.code === 'two-phase-commit' ? 'primary' : 'session';
    case 'session':
      return statement.reason.code === 'session-state' || statement.reason.code === 'cursor' ? 'session' : 'primary';
    case 'router':
      return 'router';
    case 'write':
    case 'utility':
    case 'unknown':
      return 'primary';
    default:
      return statement satisfies never;
  }
}

/** The reasons that are only cautious guesses about a read, which an `understudy:replica` hint may override. A statement that definitely writes stays on the primary. */
const OVERRULED: ReadonlySet<ReasonCode> = new Set<ReasonCode>([
  'function-unknown',
  'function-volatile',
  'function-leads',
  'relation-leads',
  'relation-unknown',
  'operator-leads',
  'type-leads',
  'cast-leads',
  'function-of-server',
  'relation-of-server',
  'show',
]);

const mayBeOverruled = (statement: Statement): boolean => statementDemand(statement) === 'replica' || OVERRULED.has(statement.reason.code);

function hinted(statements: readonly Statement[], hints: Hints): [Demand, Reason] {
  const [demand, reason] = combinedDemand(statements);
  if (hints.route === 'primary' && demand === 'replica') return ['primary', { code: 'hint-primary', detail: '' }];
  if (hints.route === 'replica' && demand === 'primary' && statements.every(mayBeOverruled))
    return ['replica', { code: 'hint-replica', detail: '' }];
  return [demand, reason];
}

function distinct(calls: readonly FunctionCall[]): readonly FunctionCall[] {
  if (calls.length < 2) return calls;
  return [...new Map(calls.map(call => [JSON.stringify([call.schema, call.name]), call])).values()];
}
