// Combines the classified statements of one query into a `ParsedQuery` and applies its routing hints.

import { NO_HINTS, type RoutingHints } from '../statement/hints.ts';
import type { FunctionCall, ParsedQuery, RouteDemand, Statement } from '../statement/parsed-query.ts';
import type { ClassificationReason, ReasonCode } from '../statement/reasons.ts';
import { type SessionSideEffect, worseSideEffect } from '../statement/side-effects.ts';
import type { ParseTree } from '../syntax/parser.ts';
import {
  type ClassificationContext,
  type ClassifiedStatement,
  classifyStatement,
  isReplicaRead,
} from './classify-statement.ts';

/** Classifies all statements of one query. They run on the same server, so the query goes to the primary if any of them needs it. */
export function buildParsedQuery(tree: ParseTree, hints: RoutingHints, context: ClassificationContext): ParsedQuery {
  const classified: ClassifiedStatement[] = [];
  for (const { stmt } of tree.stmts ?? []) if (stmt !== undefined) classified.push(classifyStatement(stmt, context));
  const statements = classified.map(item => item.statement);
  const [demand, reason] = applyHints(statements, hints);
  return {
    demand,
    reason,
    statements,
    effects: classified.flatMap(item => item.effects),
    effectsByStatement: classified.map(item => item.effects),
    functions: distinctCalls(classified.flatMap(item => item.functions)),
    unknownFunctions: distinctCalls(classified.flatMap(item => item.unknownFunctions)),
    unknownRelations: [...new Set(classified.flatMap(item => item.unknownRelations))],
    sideEffects: classified.reduce<SessionSideEffect>(
      (sideEffects, item) => worseSideEffect(sideEffects, item.sideEffects),
      'nothing',
    ),
    dependsOnTime: classified.some(item => item.dependsOnTime === true),
    hints,
    plainRead: demand === 'replica' && classified.length === 1 && classified[0]?.plain === true,
  };
}

/**
 * Returns the classification of a query that could not be parsed: it goes to the primary and may leave session state.
 */
export function buildUnparsedQuery(code: ReasonCode, hints: RoutingHints = NO_HINTS): ParsedQuery {
  const reason: ClassificationReason = { code, detail: '' };
  return {
    demand: 'primary',
    reason,
    statements: [{ kind: 'unknown', reason }],
    effects: [],
    effectsByStatement: [],
    functions: [],
    unknownFunctions: [],
    unknownRelations: [],
    sideEffects: 'state',
    dependsOnTime: false,
    hints,
    plainRead: false,
  };
}

function combinedDemand(statements: readonly Statement[]): [RouteDemand, ClassificationReason] {
  const first = statements[0];
  if (first === undefined) return ['session', { code: 'empty', detail: '' }];
  if (statements.length === 1) return [statementDemand(first), first.reason];
  for (const statement of statements)
    if (statementDemand(statement) === 'primary') return ['primary', statement.reason];
  if (statements.every(statement => statementDemand(statement) === 'replica')) return ['replica', first.reason];
  if (statements.every(statement => statement.kind === 'session')) return ['session', first.reason];
  return ['primary', { code: 'several-statements', detail: '' }];
}

function statementDemand(statement: Statement): RouteDemand {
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

/** The reasons for which a read goes to the primary only as a precaution. An `understudy:replica` hint may override them. A statement that definitely writes stays on the primary. */
const OVERRIDABLE_REASONS: ReadonlySet<ReasonCode> = new Set<ReasonCode>([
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

const allowsReplicaHint = (statement: Statement): boolean =>
  statementDemand(statement) === 'replica' || OVERRIDABLE_REASONS.has(statement.reason.code);

function applyHints(statements: readonly Statement[], hints: RoutingHints): [RouteDemand, ClassificationReason] {
  const [demand, reason] = combinedDemand(statements);
  if (hints.route === 'primary' && demand === 'replica') return ['primary', { code: 'hint-primary', detail: '' }];
  if (hints.route === 'replica' && demand === 'primary' && statements.every(allowsReplicaHint))
    return ['replica', { code: 'hint-replica', detail: '' }];
  return [demand, reason];
}

function distinctCalls(calls: readonly FunctionCall[]): readonly FunctionCall[] {
  if (calls.length < 2) return calls;
  return [...new Map(calls.map(call => [JSON.stringify([call.schema, call.name]), call])).values()];
}
