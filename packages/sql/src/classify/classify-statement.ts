// Classifies the parse tree of one statement: whether the statement reads or writes, whether and why it needs the
// primary, and how it changes the session. Function calls and relations are looked up in the router's cached summary of
// the database's system catalog.

import { getBuiltinCategory, UNREPEATABLE_BUILTINS } from '../builtins/functions.ts';
import { isServerSpecificSetting } from '../builtins/server-settings.ts';
import { isTimeDependentFunction } from '../builtins/time-functions.ts';
import { type CatalogLookup, classifyFunction, type FunctionRoutingOverrides } from '../catalog/database-facts.ts';
import type { TransitiveEffects } from '../catalog/dependency-closure.ts';
import { analyzeFunctionSource } from '../catalog/function-source.ts';
import type { FunctionCall, SessionEffect, Statement, TransactionControl } from '../statement/parsed-query.ts';
import type { ClassificationReason, ClassificationReasonCode } from '../statement/reasons.ts';
import { parseRouterShow } from '../statement/router-commands.ts';
import {
  classifySetStatement,
  isTransactionModeSetting,
  parseBooleanSetting,
  parseTransactionModes,
  ROUTER_SETTING_PREFIX,
} from '../statement/set-statement.ts';
import { maxSideEffectLevel, type SideEffectLevel } from '../statement/side-effects.ts';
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
import {
  collectReferences,
  type FunctionCallSite,
  isTemporaryRelation,
  type StatementReferences,
} from './collect-references.ts';
import { definesHiddenState, getDdlSideEffects, involvesOnlyStatelessObjects } from './ddl-side-effects.ts';
import { getSessionEffectOfCall } from './function-effects.ts';
import { isPlainTableDdl, onlySwitchesTriggers } from './plain-table-ddl.ts';
import { type ReferencedObjectEffects, resolveReferencedObjectEffects } from './resolve-references.ts';
import { isCallOf, type TemporaryFunction } from './temporary-function.ts';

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

/**
 * What the classifier uses to look up the functions and relations that a statement names. `facts` is the cached summary
 * of the system catalog. `overrides` is the configured routing of individual functions.
 */
export interface ClassificationContext {
  readonly facts: CatalogLookup;
  readonly overrides: FunctionRoutingOverrides;
  /** The function that the previous statement of the same query has defined. */
  readonly temporaryFunction?: TemporaryFunction;
  /** See `ParsedQuery.helperCalls`. */
  readonly knowsHelperArguments?: boolean;
  /** See `ParsedQuery.knownSideEffects`. */
  readonly ignoresMissingNames?: boolean;
}

const getSideEffectsOfMissingName = (context: ClassificationContext): SideEffectLevel =>
  context.ignoresMissingNames ? 'nothing' : 'state';

const resolveReferences = (references: StatementReferences, context: ClassificationContext): ReferencedObjectEffects =>
  resolveReferencedObjectEffects(references, context.facts, getSideEffectsOfMissingName(context));

const reason = (code: ClassificationReasonCode, detail: string = ''): ClassificationReason => ({ code, detail });

/** Classifies one statement, given the `stmt` node of its parse tree and the references in that node's fields. */
export function classifyStatement(
  node: unknown,
  context: ClassificationContext,
  references: StatementReferences = collectReferences(unwrapNode(node)?.fields),
): ClassifiedStatement {
  const unwrapped = unwrapNode(node);
  if (!unwrapped)
    return { ...toClassifiedStatement({ kind: 'unknown', reason: reason('unparsable') }), sideEffects: 'unknown' };
  const { type, fields } = unwrapped;
  const classified = classifyByNodeType(type, fields, references, context);
  const { statement } = classified;
  if (statement.kind !== 'write' || statement.reason.code !== 'ddl') return classified;
  return {
    ...classified,
    statement: {
      ...statement,
      ...(isPlainTableDdl(type, fields) && { isPlainTableDdl: true }),
      ...(statement.isStatelessDdl &&
        onlySwitchesTriggers(type, fields) &&
        !context.facts.hasEventTriggers && { keepsCatalog: true }),
      ...(type === 'CreateFunctionStmt' &&
        !statement.isStatelessDdl &&
        definesHiddenState(fields, context.facts) && { definesHiddenState: true }),
      ...((type === 'DropStmt' || fields['replace'] === true) && { mayRemoveCode: true }),
    },
  };
}

function classifyByNodeType(
  type: string,
  fields: ParseNode,
  references: StatementReferences,
  context: ClassificationContext,
): ClassifiedStatement {
  switch (type) {
    case 'SelectStmt':
      return classifySelect(references, context);
    case 'InsertStmt':
      return classifyWrite('insert', references, context);
    case 'UpdateStmt':
      return classifyWrite('update', references, context);
    case 'DeleteStmt':
      return classifyWrite('delete', references, context);
    case 'MergeStmt':
      return classifyWrite('merge', references, context);
    case 'CallStmt':
      return classifyWrite('call', references, context);
    case 'ExplainStmt':
      return classifyExplain(fields, context);
    case 'CopyStmt':
      return classifyCopy(fields, context);
    case 'CreateTableAsStmt':
      return classifyWrite('ddl', references, context, findTemporaryRelation(fields));
    case 'TransactionStmt':
      return toClassifiedStatement(classifyTransaction(fields));
    case 'DeclareCursorStmt':
      return classifyDeclareCursor(fields, context);
    default:
      return classifyUtility(type, fields, references, context);
  }
}

/**
 * Classifies a utility statement. EXECUTE does not show the code that it runs, so it is assumed to have the worst side
 * effect of any code in the database.
 */
function classifyUtility(
  type: string,
  fields: ParseNode,
  references: StatementReferences,
  context: ClassificationContext,
): ClassifiedStatement {
  const { facts } = context;
  const classified = toClassifiedStatement(classifyUtilityByNodeType(type, fields));
  if (type === 'DeallocateStmt') return classified;
  if (type === 'PrepareStmt')
    return { ...classified, effects: [...classified.effects, ...getPrepareStatementEffects(fields, context)] };
  const { statement } = classified;
  if (
    statement.kind === 'write' &&
    statement.reason.code === 'ddl' &&
    isStatelessCommand(type, fields, references, context)
  )
    return {
      ...classified,
      statement: { ...statement, isStatelessDdl: true },
      functions: type === 'AlterTableStmt' ? classifyCalls(references, context).functions : [],
    };
  if (statement.kind === 'utility' && isStatelessCommand(type, fields, references, context)) return classified;
  if (type === 'CreateStmt' && statement.kind === 'session' && statement.effect.kind === 'temporary-object') {
    // With IF NOT EXISTS, or with LIKE and another temporary table, the text does not show the definition.
    const isShown = !fields['if_not_exists'] && knowsRelations(collectReferences({ ...fields, relation: null }), facts);
    if (!isShown || !isStatelessCommand(type, fields, references, context)) return classified;
    const statelessTable = getTextField(getRecordField(fields, 'relation') ?? {}, 'relname');
    return toClassifiedStatement({ ...statement, effect: { ...statement.effect, statelessTable } });
  }
  // ALTER TABLE and EXECUTE both evaluate expressions, which may call functions. ALTER TABLE evaluates a new default
  // for the existing rows, and EXECUTE evaluates its arguments.
  if (type === 'AlterTableStmt' || type === 'ExecuteStmt') {
    const { effects, functions, sideEffects } = classifyCalls(references, context);
    return {
      ...classified,
      effects: [...classified.effects, ...effects],
      functions,
      sideEffects: maxSideEffectLevel(
        sideEffects,
        type === 'ExecuteStmt' ? facts.worstSideEffect : getDdlSideEffects(type, fields, facts),
      ),
    };
  }
  switch (statement.reason.code) {
    case 'do-block': {
      const source = getDoBlockSource(fields);
      // A DO block is not in the catalog, so its body is analyzed here to find the settings that the block changes.
      const { settingNames, customSettingNames, settingArguments, resetSettingNames } = analyzeFunctionSource(
        source,
        'plpgsql',
      );
      const throughHelpers = [...settingArguments].flatMap(([name, settings]) =>
        facts.getSideEffectsOfHelperCall({ schema: null, name }) === null ? [] : settings,
      );
      const effects = [...settingNames, ...throughHelpers]
        .filter(name => name.includes('.') || name === 'synchronous_commit')
        .map(
          (name): SessionEffect => ({
            kind: 'set-config',
            name,
            scope: customSettingNames.has(name) || throughHelpers.includes(name) ? 'session' : 'transaction',
          }),
        );
      const sideEffects = resetSettingNames.size > 0 ? 'unknown' : facts.getCodeBlockEffects(source).sideEffects;
      return { ...classified, effects, sideEffects };
    }
    case 'ddl':
    case 'maintenance':
      return { ...classified, sideEffects: getDdlSideEffects(type, fields, facts) };
    case 'prepared-in-session':
      return { ...classified, sideEffects: facts.worstSideEffect };
    default:
      return classified;
  }
}

/** Returns true if a command neither runs nor defines code with session side effects. */
function isStatelessCommand(
  type: string,
  fields: ParseNode,
  references: StatementReferences,
  context: ClassificationContext,
): boolean {
  if (!involvesOnlyStatelessObjects(type, fields, context.facts)) return false;
  if (RUNS_CODE_OF_RELATIONS.has(type) && !knowsRelations(references, context.facts)) return false;
  // A migration may use a function that it has just created, just as it may use a new table.
  const { effects, sideEffects } = classifyCalls(references, {
    ...context,
    ignoresMissingNames: ONLY_STORES_CALLS.has(type),
  });
  return effects.length === 0 && sideEffects === 'nothing';
}

const knowsRelations = ({ relations, writtenRelations }: StatementReferences, facts: CatalogLookup): boolean =>
  [...relations, ...writtenRelations].every(({ schema, name }) => facts.getRelationEffects(schema, name) !== null);

const RUNS_CODE_OF_RELATIONS: ReadonlySet<string> = new Set(['TruncateStmt', 'RefreshMatViewStmt']);
const ONLY_STORES_CALLS: ReadonlySet<string> = new Set(['ViewStmt', 'CreatePolicyStmt', 'CreateFunctionStmt']);

/**
 * Returns the session effects to attribute to a PREPARE. A later EXECUTE names the prepared statement but does not
 * contain its text, so the prepared statement's effects are recorded at the PREPARE instead. A change of a session
 * setting is recorded without the setting's name.
 */
function getPrepareStatementEffects(fields: ParseNode, context: ClassificationContext): readonly SessionEffect[] {
  const { effects } = classifyStatement(fields['query'], context);
  const changesSessionSetting = effects.some(effect => effect.kind === 'set-config' && effect.scope !== 'transaction');
  const otherEffects = effects.filter(
    ({ kind }) => kind === 'read-sequence-state' || kind === 'random-seed' || kind === 'pin-backend',
  );
  return changesSessionSetting ? [...otherEffects, { kind: 'set-config', name: null, scope: 'session' }] : otherEffects;
}

/**
 * Returns the body of a PL/pgSQL DO block. For other languages, returns the placeholder text `DO`, which
 * `analyzeFunctionSource` treats as unknown code.
 */
export function getDoBlockSource(fields: ParseNode): string {
  const options = getListField(fields, 'args').map(option =>
    isRecord(option) ? getRecordField(option, 'DefElem') : null,
  );
  const getOption = (name: string): string | null => {
    const option = options.find(candidate => candidate !== null && getTextField(candidate, 'defname') === name);
    return option ? getStringNodeValue(option['arg']) : null;
  };
  return (getOption('language') ?? 'plpgsql') === 'plpgsql' ? (getOption('as') ?? '') : 'DO';
}

function toClassifiedStatement(statement: Statement): ClassifiedStatement {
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
function classifySelect(references: StatementReferences, context: ClassificationContext): ClassifiedStatement {
  const classifiedCalls = classifyCalls(references, context);
  const resolved = resolveReferences(references, context);
  const effects = references.createsTemporaryTable
    ? [...classifiedCalls.effects, { kind: 'temporary-object' } as const]
    : classifiedCalls.effects;
  const statement = toSelectStatement(references, classifiedCalls.reason, resolved);
  const isMultiplexable =
    classifiedCalls.isMultiplexable && isReplicaReadReason(statement.reason) && effects.length === 0;
  const { unknownRelations } = resolved;
  const eventTriggerSideEffects =
    references.writeReason?.code === 'select-into' ? context.facts.ddlSideEffects : 'nothing';
  const sideEffects = maxSideEffectLevel(
    eventTriggerSideEffects,
    maxSideEffectLevel(classifiedCalls.sideEffects, resolved.sideEffects),
  );
  const dependsOnTime = classifiedCalls.dependsOnTime || resolved.dependsOnTime;
  return {
    statement,
    effects,
    functions: classifiedCalls.functions,
    unknownFunctions: classifiedCalls.unknownFunctions,
    unknownRelations,
    sideEffects,
    dependsOnTime,
    onlyCallsSetConfig:
      resolved.reason === null &&
      sideEffects === 'nothing' &&
      !dependsOnTime &&
      onlyCallsSetConfig(references, effects, context),
    mayBeRewritten: mayBeRewritten(references, context),
    isMultiplexable,
    isRepeatable: sideEffects === 'nothing' && !classifiedCalls.isUnrepeatable && !resolved.isUnrepeatable,
  };
}

function onlyCallsSetConfig(
  references: StatementReferences,
  effects: readonly SessionEffect[],
  context: ClassificationContext,
): boolean {
  const { writeReason, relations, calls } = references;
  // The router reads a session's setting back by its name, so only a local setting may have a computed name.
  const isTracked = (effect: SessionEffect): boolean =>
    effect.kind === 'set-config' &&
    (effect.name === null ? effect.scope === 'transaction' : !isTransactionModeSetting(effect.name));
  if (writeReason !== null || relations.length > 0 || effects.length === 0 || !effects.every(isTracked)) return false;
  const others = calls.filter(call => getSessionEffectOfCall(call) === null);
  const { reason, isMultiplexable } = classifyCalls({ ...references, calls: others }, context);
  // A user-defined function may read a table, and each connection has its own address.
  const isSameOnAllServers = (call: FunctionCallSite): boolean =>
    context.facts.getFunctionEffects(call) === null && !call.name.startsWith('inet_client_');
  return reason === null && isMultiplexable && others.every(isSameOnAllServers);
}

const mayBeRewritten = ({ writtenRelations }: StatementReferences, { facts }: ClassificationContext): boolean =>
  writtenRelations.some(({ schema, name }) => facts.mayRewriteWrite(schema, name));

function toSelectStatement(
  references: StatementReferences,
  functionReason: ClassificationReason | null,
  resolved: ReferencedObjectEffects,
): Statement {
  if (references.writeReason) return { kind: 'write', reason: references.writeReason };
  if (functionReason?.code === 'function-writes') return { kind: 'write', reason: functionReason };
  const mayWriteReason = resolved.reason?.code === 'relation-of-primary' ? null : resolved.reason;
  const statementReason =
    functionReason ??
    mayWriteReason ??
    references.nonReplicatedReason ??
    findQuestionAboutRecovery(references) ??
    resolved.reason ??
    reason(isCatalogRead(references) ? 'read-catalog' : 'read');
  return { kind: 'read', reason: statementReason };
}

const RECOVERY_FUNCTIONS = /^pg_(?:is_in_recovery|last_wal_(?:receive|replay)_lsn|last_xact_replay_timestamp)$/;

/**
 * Drivers and health checks ask whether the address is a primary, as pgx does for `target_session_attrs`. A statement
 * that also reads a table instead shows where that read has run.
 */
function findQuestionAboutRecovery({ relations, cteNames, calls }: StatementReferences): ClassificationReason | null {
  const call = calls.find(({ name }) => RECOVERY_FUNCTIONS.test(name));
  return call && relations.every(({ name }) => cteNames.has(name)) ? reason('function-of-server', call.name) : null;
}

const REPLICA_READ_REASONS: ReadonlySet<ClassificationReasonCode> = new Set<ClassificationReasonCode>([
  'read',
  'read-catalog',
  'explain-read',
  'copy-out',
]);

/** Returns true if the reason describes a read that a replica can serve. */
export function isReplicaReadReason(statementReason: ClassificationReason): boolean {
  return REPLICA_READ_REASONS.has(statementReason.code);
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
function classifyWrite(
  code: ClassificationReasonCode,
  references: StatementReferences,
  context: ClassificationContext,
  effect: SessionEffect | null = null,
): ClassifiedStatement {
  const classifiedCalls = classifyCalls(references, context);
  const effects = effect === null ? classifiedCalls.effects : [...classifiedCalls.effects, effect];
  const eventTriggerSideEffects = code === 'ddl' ? context.facts.ddlSideEffects : 'nothing';
  const sideEffects = maxSideEffectLevel(
    eventTriggerSideEffects,
    maxSideEffectLevel(classifiedCalls.sideEffects, resolveReferences(references, context).sideEffects),
  );
  const statement: Statement = { kind: 'write', reason: reason(code) };
  return {
    statement,
    effects,
    functions: classifiedCalls.functions,
    unknownFunctions: [],
    unknownRelations: [],
    sideEffects,
    mayBeRewritten: mayBeRewritten(references, context),
    isMultiplexable: false,
  };
}

/**
 * Classifies a query that is known only by its names (scanned-query.ts). It may write, and it may use a relation that
 * the catalog lacks, so its backend is always audited.
 */
export function classifyScannedQuery(
  code: ClassificationReasonCode,
  references: StatementReferences,
  context: ClassificationContext,
): ClassifiedStatement {
  const write = classifyWrite(code, references, context);
  return { ...write, sideEffects: maxSideEffectLevel(write.sideEffects, 'state'), mayBeRewritten: true };
}

interface ClassifiedCalls {
  /** Why the calls need the primary, or null if they can run on a replica. */
  readonly reason: ClassificationReason | null;
  readonly effects: SessionEffect[];
  readonly functions: readonly FunctionCall[];
  readonly unknownFunctions: readonly FunctionCall[];
  readonly sideEffects: SideEffectLevel;
  readonly dependsOnTime: boolean;
  readonly isUnrepeatable: boolean;
  readonly isMultiplexable: boolean;
}

/**
 * Classifies a statement's function calls. If one call is known to need the primary and another call is to an unknown
 * function, the known call is reported as the reason. The statement would still need the primary after a catalog reload
 * had identified the unknown function.
 */
function classifyCalls(references: StatementReferences, context: ClassificationContext): ClassifiedCalls {
  const effects: SessionEffect[] = [];
  const functions = new Map<string, FunctionCall>();
  const unknownFunctions: FunctionCall[] = [];
  let definiteReason: ClassificationReason | null = null;
  let sideEffects: SideEffectLevel = 'nothing';
  let dependsOnTime = false;
  let isUnrepeatable = false;
  let isMultiplexable = true;
  for (const call of references.calls) {
    const effect = getSessionEffectOfCall(call);
    if (effect) effects.push(effect);
    const qualifiedName = call.schema === null ? call.name : `${call.schema}.${call.name}`;
    if (readsServerSetting(call))
      definiteReason ??= reason('function-of-server', `${qualifiedName}(${call.constantArguments[0] ?? '…'})`);
    if (functions.has(qualifiedName)) continue;
    const functionCall = { schema: call.schema, name: call.name };
    functions.set(qualifiedName, functionCall);
    const userFunction = getUserFunctionEffects(functionCall, references, context);
    const classification = classifyFunction(functionCall, userFunction, context.overrides);
    isMultiplexable &&= classification.kind === 'multiplexable';
    if (classification.kind === 'primary')
      definiteReason ??= reason(classification.code, classification.detail ?? qualifiedName);
    if (classification.kind === 'unknown') unknownFunctions.push(functionCall);
    dependsOnTime ||= isTimeDependentFunction(call.name) || userFunction?.dependsOnTime === true;
    isUnrepeatable ||= UNREPEATABLE_BUILTINS.includes(call.name) || userFunction?.isUnrepeatable === true;
    // The side effects of built-in functions are already in `effects`. The exception is the built-ins that run SQL
    // passed as text (category `volatile`), which are handled below.
    sideEffects = maxSideEffectLevel(
      sideEffects,
      classification.kind === 'unknown'
        ? getSideEffectsOfMissingName(context)
        : (userFunction?.sideEffects ?? 'nothing'),
    );
    if (getBuiltinCategory(call.name) === 'volatile' && !call.name.startsWith('pg_input_'))
      sideEffects = maxSideEffectLevel(sideEffects, 'unknown');
  }
  const firstUnknownFunction = unknownFunctions[0];
  const statementReason =
    definiteReason ??
    (firstUnknownFunction
      ? reason(
          'function-unknown',
          firstUnknownFunction.schema === null
            ? firstUnknownFunction.name
            : `${firstUnknownFunction.schema}.${firstUnknownFunction.name}`,
        )
      : null);
  return {
    reason: statementReason,
    effects,
    functions: [...functions.values()],
    unknownFunctions,
    sideEffects,
    dependsOnTime,
    isUnrepeatable,
    isMultiplexable,
  };
}

function getUserFunctionEffects(
  { schema, name }: FunctionCall,
  references: StatementReferences,
  { facts, temporaryFunction, knowsHelperArguments }: ClassificationContext,
): TransitiveEffects | null {
  const effects = facts.getFunctionEffects({ schema, name }, references);
  const ofHelper = knowsHelperArguments ? facts.getSideEffectsOfHelperCall({ schema, name }) : null;
  if (effects !== null && ofHelper !== null) return { ...effects, sideEffects: ofHelper };
  if (effects === null || temporaryFunction === undefined) return effects;
  const calls = references.calls.filter(call => call.schema === schema && call.name === name);
  return calls.every(call => isCallOf(temporaryFunction, call))
    ? { ...effects, sideEffects: temporaryFunction.sideEffects }
    : effects;
}

const readsServerSetting = ({ schema, name, constantArguments }: FunctionCallSite): boolean =>
  name === 'current_setting' &&
  (schema ?? 'pg_catalog') === 'pg_catalog' &&
  isServerSpecificSetting(constantArguments[0] ?? null);

function classifyExplain(fields: ParseNode, context: ClassificationContext): ClassifiedStatement {
  const inner = classifyStatement(fields['query'], context);
  if (isReplicaReadReason(inner.statement.reason))
    return { ...inner, statement: { kind: 'read', reason: reason('explain-read') }, isMultiplexable: false };
  const statementReason = reason('explain-write');
  if (isExplainAnalyze(fields))
    return { ...inner, statement: { kind: 'write', reason: statementReason }, isMultiplexable: false };
  return { ...inner, statement: { kind: 'utility', reason: statementReason }, effects: [], isMultiplexable: false };
}

/** Returns true for EXPLAIN ANALYZE, which executes its statement. If the option is repeated, the last value wins. */
function isExplainAnalyze(fields: ParseNode): boolean {
  let isAnalyze = false;
  for (const option of getListField(fields, 'options')) {
    const element = isRecord(option) ? getRecordField(option, 'DefElem') : null;
    if (!element || getTextField(element, 'defname') !== 'analyze') continue;
    isAnalyze = element['arg'] === undefined ? true : (parseBooleanSetting(getArgumentText(element['arg'])) ?? true);
  }
  return isAnalyze;
}

function getArgumentText(node: unknown): string {
  const text = getStringNodeValue(node) || getConstantText(node);
  if (text !== null && text !== '') return text;
  const integer = isRecord(node) ? getRecordField(node, 'Integer') : null;
  return integer ? String(integer['ival'] ?? 0) : '';
}

function classifyCopy(fields: ParseNode, context: ClassificationContext): ClassifiedStatement {
  const direction = fields['is_from'] === true ? 'in' : 'out';
  const via = fields['filename'] !== undefined || fields['is_program'] === true ? 'server-file' : 'client';
  const toCopyStatement = (statementReason: ClassificationReason): Statement => ({
    kind: 'copy',
    reason: statementReason,
    direction,
    via,
  });
  const query = fields['query'] === undefined ? null : classifyStatement(fields['query'], context);
  if (direction === 'in') {
    const { relation, whereClause } = fields;
    return {
      ...classifyWrite('copy-in', collectReferences({ relation, whereClause }), context),
      statement: toCopyStatement(reason('copy-in')),
    };
  }
  const resolved = resolveReferences(collectReferences({ RangeVar: fields['relation'] }), context);
  const { unknownRelations, sideEffects, dependsOnTime = false } = query ?? resolved;
  const copiedDataClassification = {
    effects: [],
    functions: [],
    unknownFunctions: [],
    ...query,
    unknownRelations,
    sideEffects,
    dependsOnTime,
  };
  if (via === 'server-file')
    return {
      ...copiedDataClassification,
      statement: toCopyStatement(reason('copy-server-file')),
      isMultiplexable: false,
    };
  const nonReplicatedReason = query ? null : collectReferences({ RangeVar: fields['relation'] }).nonReplicatedReason;
  const queryReason = query && !isReplicaReadReason(query.statement.reason) ? query.statement.reason : null;
  const statementReason = queryReason ?? nonReplicatedReason ?? (query ? null : resolved.reason) ?? reason('copy-out');
  return { ...copiedDataClassification, statement: toCopyStatement(statementReason), isMultiplexable: false };
}

function classifyTransaction(fields: ParseNode): Statement {
  const kind = getTextField(fields, 'kind');
  const name = getTextField(fields, 'savepoint_name') || getTextField(fields, 'gid');
  const chain = fields['chain'] === true;
  const control = parseTransactionControl(kind, name, chain, getListField(fields, 'options'));
  if (!control) return { kind: 'unknown', reason: reason('unparsable', kind) };
  const isTwoPhase =
    control.kind === 'prepare-transaction' ||
    control.kind === 'commit-prepared' ||
    control.kind === 'rollback-prepared';
  return { kind: 'transaction', reason: reason(isTwoPhase ? 'two-phase-commit' : 'transaction-control'), control };
}

function parseTransactionControl(
  kind: string,
  name: string,
  chain: boolean,
  options: readonly unknown[],
): TransactionControl | null {
  switch (kind) {
    case 'TRANS_STMT_BEGIN':
      return { kind: 'begin', modes: parseTransactionModes(options), tag: 'BEGIN' };
    case 'TRANS_STMT_START':
      return { kind: 'begin', modes: parseTransactionModes(options), tag: 'START TRANSACTION' };
    case 'TRANS_STMT_COMMIT':
      return { kind: 'commit', chain };
    case 'TRANS_STMT_ROLLBACK':
      return { kind: 'rollback', chain };
    case 'TRANS_STMT_SAVEPOINT':
      return { kind: 'savepoint', name };
    case 'TRANS_STMT_RELEASE':
      return { kind: 'release', name };
    case 'TRANS_STMT_ROLLBACK_TO':
      return { kind: 'rollback-to', name };
    case 'TRANS_STMT_PREPARE':
      return { kind: 'prepare-transaction', name };
    case 'TRANS_STMT_COMMIT_PREPARED':
      return { kind: 'commit-prepared', name };
    case 'TRANS_STMT_ROLLBACK_PREPARED':
      return { kind: 'rollback-prepared' };
    default:
      return null;
  }
}

/** Classifies a utility statement by its node type. Types not listed here are treated as DDL. */
function classifyUtilityByNodeType(type: string, fields: ParseNode): Statement {
  switch (type) {
    case 'VariableSetStmt':
      return classifySetStatement(fields);
    case 'VariableShowStmt':
      return classifyShow(getTextField(fields, 'name').toLowerCase());
    case 'DoStmt':
      return { kind: 'write', reason: reason('do-block') };
    case 'NotifyStmt':
      return { kind: 'write', reason: reason('notify', getTextField(fields, 'conditionname')) };
    case 'LockStmt':
      // Mode 1 is AccessShareLock in lockdefs.h.
      return { kind: 'utility', reason: reason('lock-table', fields['mode'] === 1 ? 'access share' : '') };
    case 'ConstraintsSetStmt':
      return { kind: 'utility', reason: reason('session-state', 'constraints') };
    case 'CreatedbStmt':
      return { kind: 'write', reason: reason('whole-database', getTemplateName(fields)) };
    case 'DropdbStmt':
      return { kind: 'write', reason: reason('whole-database', getTextField(fields, 'dbname')) };
    case 'AlterDatabaseStmt': {
      const changesTablespace = getListField(fields, 'options').some(
        option => isRecord(option) && getRecordField(option, 'DefElem')?.['defname'] === 'tablespace',
      );
      return {
        kind: 'write',
        reason: changesTablespace ? reason('whole-database', getTextField(fields, 'dbname')) : reason('ddl'),
      };
    }
    case 'RenameStmt':
      if (fields['renameType'] === 'OBJECT_DATABASE')
        return { kind: 'write', reason: reason('whole-database', getTextField(fields, 'subname')) };
      return { kind: 'write', reason: reason('ddl') };
    case 'VacuumStmt':
    case 'ClusterStmt':
    case 'RepackStmt': {
      const maintenance = { kind: 'utility', reason: reason('maintenance') } as const;
      if (type === 'VacuumStmt' && fields['is_vacuumcmd'] !== true) return maintenance;
      const steps = getListField(fields, type === 'VacuumStmt' ? 'options' : 'params')
        .map(option => isRecord(option) && getRecordField(option, 'DefElem')?.['defname'])
        .filter(name => name === 'full' || name === 'analyze');
      const rewrites = type !== 'VacuumStmt' || steps.includes('full');
      return { ...maintenance, vacuum: { rewrites, xidsPerTable: steps.length + (type === 'VacuumStmt' ? 0 : 1) } };
    }
    case 'RefreshMatViewStmt':
      return { kind: 'utility', reason: reason('maintenance'), writesRows: true };
    case 'ReindexStmt':
    case 'CheckPointStmt':
    case 'AlterSystemStmt':
      return { kind: 'utility', reason: reason('maintenance') };
    default: {
      const effect = getSessionEffectOfStatement(type, fields);
      if (effect) return { kind: 'session', reason: reason(getEffectReasonCode(effect)), effect };
      const temporary = findTemporaryRelation(fields);
      if (temporary) return { kind: 'session', reason: reason('temporary-object'), effect: temporary };
      return { kind: 'write', reason: reason('ddl', fields['concurrent'] === true ? 'concurrently' : '') };
    }
  }
}

/** Returns the database that CREATE DATABASE copies. */
function getTemplateName(fields: ParseNode): string {
  const option = getListField(fields, 'options')
    .map(each => (isRecord(each) ? getRecordField(each, 'DefElem') : null))
    .find(each => each?.['defname'] === 'template');
  return option?.['arg'] === undefined ? 'template1' : getArgumentText(option['arg']);
}

function classifyShow(name: string): Statement {
  if (!name.startsWith(ROUTER_SETTING_PREFIX)) return { kind: 'utility', reason: reason('show', name) };
  return {
    kind: 'router',
    reason: reason('router-command', name),
    command: parseRouterShow(name.slice(ROUTER_SETTING_PREFIX.length)),
  };
}

/**
 * Returns the effect of a statement that uses or changes session state in the backend, or null for other statements.
 */
function getSessionEffectOfStatement(type: string, fields: ParseNode): SessionEffect | null {
  const getNameOrNull = (field: string): string | null => getTextField(fields, field) || null;
  switch (type) {
    case 'ListenStmt':
      return { kind: 'listen', channel: getTextField(fields, 'conditionname') };
    case 'UnlistenStmt':
      return { kind: 'unlisten', channel: getNameOrNull('conditionname') };
    case 'PrepareStmt':
      return { kind: 'prepare', name: getTextField(fields, 'name') };
    case 'ExecuteStmt':
      return { kind: 'execute', name: getTextField(fields, 'name') };
    case 'DeallocateStmt':
      return { kind: 'deallocate', name: getNameOrNull('name') };
    case 'FetchStmt':
      return { kind: 'fetch-cursor', name: getTextField(fields, 'portalname') };
    case 'ClosePortalStmt':
      return { kind: 'close-cursor', name: getNameOrNull('portalname') };
    case 'DiscardStmt':
      return { kind: 'discard', target: parseDiscardTarget(getTextField(fields, 'target')) };
    case 'LoadStmt':
      return { kind: 'load', library: getTextField(fields, 'filename') };
    default:
      return null;
  }
}

/**
 * Classifies DECLARE CURSOR as a session statement. The result includes the function calls and effects of the cursor's
 * query.
 */
function classifyDeclareCursor(fields: ParseNode, context: ClassificationContext): ClassifiedStatement {
  const query = classifyStatement(fields['query'], context);
  const source = isReplicaReadReason(query.statement.reason) ? 'replica' : 'primary';
  const options = typeof fields['options'] === 'number' ? fields['options'] : 0;
  const withHold = (options & CURSOR_OPT_HOLD) !== 0;
  const effect: SessionEffect = {
    kind: 'declare-cursor',
    name: getTextField(fields, 'portalname'),
    withHold,
    source,
  };
  const statement: Statement = { kind: 'session', reason: reason('cursor'), effect };
  return { ...query, statement, effects: [...query.effects, effect], isMultiplexable: false };
}

/** From src/include/nodes/parsenodes.h. */
const CURSOR_OPT_HOLD = 0x20;

function parseDiscardTarget(target: string): 'all' | 'plans' | 'sequences' | 'temp' {
  switch (target) {
    case 'DISCARD_PLANS':
      return 'plans';
    case 'DISCARD_SEQUENCES':
      return 'sequences';
    case 'DISCARD_TEMP':
      return 'temp';
    default:
      return 'all';
  }
}

function getEffectReasonCode(effect: SessionEffect): ClassificationReasonCode {
  switch (effect.kind) {
    case 'listen':
    case 'unlisten':
      return 'listen';
    case 'prepare':
    case 'execute':
    case 'deallocate':
      return 'prepared-in-session';
    case 'declare-cursor':
    case 'fetch-cursor':
    case 'close-cursor':
      return 'cursor';
    default:
      return 'session-state';
  }
}

/**
 * Returns the effect of CREATE TEMP TABLE, VIEW or SEQUENCE, of CREATE TEMP TABLE AS, and of creating any relation in
 * pg_temp. Returns null for other statements.
 */
function findTemporaryRelation(fields: ParseNode): SessionEffect | null {
  const into = getRecordField(fields, 'into');
  const targets = [
    into && getRecordField(into, 'rel'),
    getRecordField(fields, 'relation'),
    getRecordField(fields, 'view'),
    getRecordField(fields, 'sequence'),
  ];
  if (!targets.some(isTemporaryRelation)) return null;
  const isDroppedOnCommit = (into?.['onCommit'] ?? fields['oncommit']) === 'ONCOMMIT_DROP';
  return { kind: 'temporary-object', ...(isDroppedOnCommit && { isDroppedOnCommit }) };
}
