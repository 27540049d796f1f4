// Classifies the statements that are planned as queries: SELECT and the writes.

import { describeStatement, type StatementType } from '../statement/facts.ts';
import type { FunctionCall, SessionEffect, Statement } from '../statement/parsed-query.ts';
import { type ClassificationReason, type ClassificationReasonCode, toReason } from '../statement/reasons.ts';
import { isTransactionModeSetting } from '../statement/set-statement.ts';
import { maxSideEffectLevel, type SideEffectLevel } from '../statement/side-effects.ts';
import { type FunctionCallSite, type StatementReferences, WRITING_CLAUSES } from './collect-references.ts';
import { getSessionEffectOfCall } from './function-effects.ts';
import { type ClassificationContext, ResolvedReferences } from './resolve-references.ts';

/** One statement with all the results of its classification. */
export interface ClassifiedStatement {
  readonly statement: Statement;
  /** The changes and uses of session state that are visible in the statement's text. */
  readonly effects: readonly SessionEffect[];
  readonly functions: readonly FunctionCall[];
  readonly unknownFunctions: readonly FunctionCall[];
  readonly unknownRelations: readonly string[];
  /**
   * The session side effects that the statement may have through code not visible in its text, such as function bodies
   * and triggers.
   */
  readonly sideEffects: SideEffectLevel;
  /** True if the result of a read is known to depend on the current time. */
  readonly dependsOnTime?: boolean;
  /** True for a SELECT that calls set_config() with arguments that depend neither on a table nor on the server. */
  readonly onlyCallsSetConfig?: boolean;
  /** See `ParsedQuery`. */
  readonly mayBeRewritten?: boolean;
  /**
   * True if the statement can share a backend with other clients' reads. Such a statement calls only functions of the
   * category `multiplexable`, and neither locks nor changes anything.
   */
  readonly isMultiplexable: boolean;
  /** True for a SELECT whose result is known to be the same in two executions with the same data, role and settings. */
  readonly isRepeatable?: boolean;
}

/** Returns the classification of a statement that runs no code. */
export function toClassifiedStatement(statement: Statement): ClassifiedStatement {
  const effects = statement.kind === 'session' ? [statement.effect] : [];
  return {
    statement,
    effects,
    functions: [],
    unknownFunctions: [],
    unknownRelations: [],
    sideEffects: 'nothing',
    isMultiplexable: false,
  };
}

/** Classifies a SELECT, VALUES or TABLE statement. */
export function classifySelect(references: StatementReferences, context: ClassificationContext): ClassifiedStatement {
  const resolved = new ResolvedReferences(references, context, 'all');
  const { effects, functions, unknownFunctions, unknownRelations, dependsOnTime } = resolved;
  if (references.createsTemporaryTable) effects.push({ kind: 'temporary-object' });
  const statement = toSelectStatement(references, resolved);
  const ofEventTriggers = statement.type === 'select-into' ? context.facts.ddlSideEffects : 'nothing';
  const sideEffects = maxSideEffectLevel(ofEventTriggers, resolved.sideEffects);
  const readsNoData = resolved.codeCauses.length === 0 && sideEffects === 'nothing' && !dependsOnTime;
  return {
    statement,
    effects,
    functions,
    unknownFunctions,
    unknownRelations,
    sideEffects,
    dependsOnTime,
    onlyCallsSetConfig: readsNoData && onlyCallsSetConfig(references, effects, context),
    mayBeRewritten: mayBeRewritten(references, context),
    isMultiplexable: resolved.isMultiplexable && !statement.facts.has('needs-primary') && effects.length === 0,
    isRepeatable: sideEffects === 'nothing' && !resolved.isUnrepeatable,
  };
}

function onlyCallsSetConfig(
  references: StatementReferences,
  effects: readonly SessionEffect[],
  context: ClassificationContext,
): boolean {
  const { writingClauses, relations, calls } = references;
  // The router reads a session's setting back by its name, so only a local setting may have a computed name.
  const isTracked = (effect: SessionEffect): boolean =>
    effect.kind === 'set-config' &&
    (effect.name === null ? effect.scope === 'transaction' : !isTransactionModeSetting(effect.name));
  if (writingClauses.size > 0 || relations.length > 0 || effects.length === 0 || !effects.every(isTracked))
    return false;
  const others = calls.filter(call => getSessionEffectOfCall(call) === null);
  const { callCauses, isMultiplexable } = new ResolvedReferences({ ...references, calls: others }, context, 'calls');
  // A user-defined function may read a table, and each connection has its own address.
  const isSameOnAllServers = (call: FunctionCallSite): boolean =>
    context.facts.getFunctionEffects(call) === null && !call.name.startsWith('inet_client_');
  return callCauses.length === 0 && isMultiplexable && others.every(isSameOnAllServers);
}

const mayBeRewritten = ({ writtenRelations }: StatementReferences, { facts }: ClassificationContext): boolean =>
  writtenRelations.some(({ schema, name }) => facts.mayRewriteWrite(schema, name));

function toSelectStatement(references: StatementReferences, resolved: ResolvedReferences): Statement {
  if (references.writingClauses.has('select-into'))
    return { kind: 'write', ...describeStatement('select-into', 'select-into') };
  const writes = [
    ...WRITING_CLAUSES.filter(clause => references.writingClauses.has(clause)).map(clause => toReason(clause)),
    ...resolved.callCauses.filter(({ code }) => code === 'function-writes'),
  ];
  const causes = writes.concat(
    resolved.callCauses,
    resolved.codeCauses,
    references.unreplicated,
    findQuestionAboutRecovery(references) ?? [],
    resolved.dataCauses,
  );
  if (causes.length === 0)
    return { kind: 'read', ...describeStatement('select', isCatalogRead(references) ? 'read-catalog' : 'read') };
  return { kind: writes.length > 0 ? 'write' : 'read', ...describeStatement('select', causes, resolved.facts) };
}

const RECOVERY_FUNCTIONS = /^pg_(?:is_in_recovery|last_wal_(?:receive|replay)_lsn|last_xact_replay_timestamp)$/;

/**
 * Drivers and health checks ask whether the address is a primary, as pgx does for `target_session_attrs`. A statement
 * that also reads a table instead shows where that read has run.
 */
function findQuestionAboutRecovery({ relations, cteNames, calls }: StatementReferences): ClassificationReason | null {
  const call = calls.find(({ name }) => RECOVERY_FUNCTIONS.test(name));
  return call && relations.every(({ name }) => cteNames.has(name)) ? toReason('function-of-server', call.name) : null;
}

function isCatalogRead(references: StatementReferences): boolean {
  const isCatalogRelation = ({ schema, name }: StatementReferences['relations'][number]): boolean =>
    schema === 'pg_catalog' || schema === 'information_schema' || (schema === null && name.startsWith('pg_'));
  return references.relations.length > 0 && references.relations.every(isCatalogRelation);
}

/**
 * Classifies a statement that writes regardless of the functions it calls. The calls are still collected for their
 * session effects.
 */
export function classifyWrite(
  type: StatementType & ClassificationReasonCode,
  references: StatementReferences,
  context: ClassificationContext,
): ClassifiedStatement {
  const { effects, functions, sideEffects } = new ResolvedReferences(references, context, 'all');
  return {
    statement: { kind: 'write', ...describeStatement(type, type, ['writes']) },
    effects,
    functions,
    unknownFunctions: [],
    unknownRelations: [],
    sideEffects: maxSideEffectLevel(sideEffects, type === 'ddl' ? context.facts.ddlSideEffects : 'nothing'),
    mayBeRewritten: mayBeRewritten(references, context),
    isMultiplexable: false,
  };
}

/**
 * Classifies a query that is known only by its names (scanned-query.ts). It may write, and it may use a relation that
 * the catalog lacks, so its backend is always audited.
 */
export function classifyScannedQuery(
  type: 'too-long' | 'unparsable',
  references: StatementReferences,
  context: ClassificationContext,
): ClassifiedStatement {
  const write = classifyWrite(type, references, context);
  return { ...write, sideEffects: maxSideEffectLevel(write.sideEffects, 'state'), mayBeRewritten: true };
}
