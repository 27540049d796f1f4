// Classifies the parse tree of one statement: whether it reads or writes, why it needs the primary, and what it does to the session. Function calls and relations are resolved against the database's catalog facts.

import { builtinRole } from './builtins.ts';
import { type Leftover, worse } from './leftover.ts';
import { readSource } from './evidence/source-code.ts';
import { functionEffect } from './function-effects.ts';
import { type DatabaseFacts, type FunctionOverrides, judgeFunction } from './functions.ts';
import { type Findings, type FoundCall, inspect, isTemporary } from './inspect.ts';
import type { ParseNode } from './parser.ts';
import { type Reached, reach } from './reached.ts';
import type { Reason, ReasonCode } from './reasons.ts';
import { routerShow } from './router-commands.ts';
import { isOfServer } from './server-settings.ts';
import { booleanSetting, classifySet, ROUTER_PREFIX, transactionModes } from './settings.ts';
import type { FunctionCall, SessionEffect, Statement, TransactionControl } from './statement.ts';
import { tellsTime } from './time.ts';
import { constantText, isRecord, listField, recordField, stringNode, tagged, textField } from './tree.ts';

/** One statement with everything that classification found out about it. */
export interface Classified {
  readonly statement: Statement;
  readonly effects: readonly SessionEffect[];
  readonly functions: readonly FunctionCall[];
  readonly unknownFunctions: readonly FunctionCall[];
  readonly unknownRelations: readonly string[];
  /** The session side effects it may have through code that its text does not show, such as functions and triggers. */
  readonly leaves: Leftover;
  /** True if the result of a read is known to depend on the current time. */
  readonly asksTime?: boolean;
  /** True if the statement calls only `plain` functions and neither locks nor changes anything. */
  readonly plain: boolean;
}

/** The catalog facts and configured overrides that give meaning to the names in a statement. */
export interface Knowledge {
  readonly facts: DatabaseFacts;
  readonly overrides: FunctionOverrides;
}

const reason = (code: ReasonCode, detail: string = ''): Reason => ({ code, detail });

/** Classifies one statement, given the `stmt` node of its parse tree. */
export function classifyStatement(node: unknown, knowledge: Knowledge): Classified {
  const top = tagged(node);
  if (!top) return { ...simple({ kind: 'unknown', reason: reason('unparsable') }), leaves: 'unknown' };
  const { type, fields } = top;
  switch (type) {
    case 'SelectStmt':
      return classifyQuery(fields, knowledge);
    case 'InsertStmt':
      return classifyChange('insert', fields, knowledge);
    case 'UpdateStmt':
      return classifyChange('update', fields, knowledge);
    case 'DeleteStmt':
      return classifyChange('delete', fields, knowledge);
    case 'MergeStmt':
      return classifyChange('merge', fields, knowledge);
    case 'CallStmt':
      return classifyChange('call', fields, knowledge);
    case 'ExplainStmt':
      return classifyExplain(fields, knowledge);
    case 'CopyStmt':
      return classifyCopy(fields, knowledge);
    case 'CreateTableAsStmt':
      return classifyChange('ddl', fields, knowledge, isTemporaryTarget(fields));
    case 'TransactionStmt':
      return simple(classifyTransaction(fields));
    case 'DeclareCursorStmt':
      return classifyCursor(fields, knowledge);
    default:
      return classifyOther(type, fields, knowledge);
  }
}

/** Classifies a utility statement. One that can run user-defined code without naming it is assumed to have the worst side effect of any code in the database. */
function classifyOther(type: string, fields: ParseNode, knowledge: Knowledge): Classified {
  const { facts } = knowledge;
  const one = simple(classifyCommand(type, fields));
  if (type === 'PrepareStmt') return { ...one, effects: [...one.effects, ...doneWhenExecuted(fields, knowledge)] };
  // Both evaluate expressions immediately: ALTER TABLE a default for the existing rows, EXECUTE its arguments.
  if (type === 'AlterTableStmt' || type === 'ExecuteStmt') {
    const { effects, functions, leaves } = judgeCalls(inspect(fields).calls, knowledge);
    return { ...one, effects: [...one.effects, ...effects], functions, leaves: worse(leaves, facts.worstLeftover) };
  }
  switch (one.statement.reason.code) {
    case 'do-block': {
      const source = blockSource(fields);
      // A DO block is not in the catalog, so the settings it changes must be read from its source.
      const { settings, resets } = readSource(source, 'plpgsql');
      const effects = [...settings].map(
        (name): SessionEffect => ({ kind: 'set-config', name, scope: 'session', ...(resets.has(name) && { resets: true }) }),
      );
      return { ...one, effects, leaves: facts.source(source).leaves };
    }
    case 'ddl':
    case 'maintenance':
    case 'prepared-in-session':
      return { ...one, leaves: facts.worstLeftover };
    default:
      return one;
  }
}

/** Returns the effects to attribute to a PREPARE. EXECUTE does not show what it runs, so the prepared statement's effects count from the PREPARE on, and any setting it changes is treated as unknown. */
function doneWhenExecuted(fields: ParseNode, knowledge: Knowledge): readonly SessionEffect[] {
  const { effects } = classifyStatement(fields['query'], knowledge);
  const sets = effects.some(effect => effect.kind === 'set-config' && effect.scope !== 'transaction');
  const others = effects.filter(({ kind }) => kind === 'read-sequence-state' || kind === 'random-seed' || kind === 'bind');
  return sets ? [...others, { kind: 'set-config', name: null, scope: 'session' }] : others;
}

/** Returns the body of a PL/pgSQL DO block. For other languages it returns `DO`, which the source analysis treats as unknown code. */
function blockSource(fields: ParseNode): string {
  const options = listField(fields, 'args').map(option => (isRecord(option) ? recordField(option, 'DefElem') : null));
  const valueOf = (name: string): string | null => {
    const option = options.find(each => each !== null && textField(each, 'defname') === name);
    return option ? stringNode(option['arg']) : null;
  };
  return (valueOf('language') ?? 'plpgsql') === 'plpgsql' ? (valueOf('as') ?? '') : 'DO';
}

function simple(statement: Statement): Classified {
  const effects = statement.kind === 'session' ? [statement.effect] : [];
  return { statement, effects, functions: [], unknownFunctions: [], unknownRelations: [], leaves: 'nothing', plain: false };
}

/** Classifies a SELECT, VALUES or TABLE statement. */
function classifyQuery(fields: ParseNode, knowledge: Knowledge): Classified {
  const findings = inspect(fields);
  const judged = judgeCalls(findings.calls, knowledge);
  const reached = reach(findings, knowledge.facts);
  const effects = findings.makesTemporary ? [...judged.effects, { kind: 'temporary-object' } as const] : judged.effects;
  const statement = queryStatement(findings, judged.reason, reached);
  const plain = judged.plain && isReplicaRead(statement.reason) && effects.length === 0;
  const { unknownRelations } = reached;
  const made = findings.strong?.code === 'select-into' ? knowledge.facts.leftByDefining : 'nothing';
  const leaves = worse(made, worse(judged.leaves, reached.leaves));
  const asksTime = judged.asksTime || reached.asksTime;
  return { statement, effects, functions: judged.functions, unknownFunctions: judged.unknown, unknownRelations, leaves, asksTime, plain };
}

function queryStatement(findings: Findings, functions: Reason | null, reached: Reached): Statement {
  if (findings.strong) return { kind: 'write', reason: findings.strong };
  if (functions?.code === 'function-writes') return { kind: 'write', reason: functions };
  const mayWrite = reached.reason?.code === 'relation-of-primary' ? null : reached.reason;
  const because = functions ?? mayWrite ?? findings.owned ?? reached.reason ?? reason(isCatalogRead(findings) ? 'read-catalog' : 'read');
  return { kind: 'read', reason: because };
}

const REPLICA_READS: ReadonlySet<ReasonCode> = new Set<ReasonCode>(['read', 'read-catalog', 'explain-read', 'copy-out']);

/** Returns true if the reason describes a read that a replica can serve. */
export function isReplicaRead(because: Reason): boolean {
  return REPLICA_READS.has(because.code);
}

function isCatalogRead(findings: Findings): boolean {
  const isOfCatalog = ({ schema, name }: Findings['relations'][number]): boolean =>
    schema === 'pg_catalog' || schema === 'information_schema' || (schema === null && name.startsWith('pg_'));
  return findings.relations.length > 0 && findings.relations.every(isOfCatalog);
}

/** Classifies a statement that writes regardless of the functions it calls. The calls are still collected for their session effects. */
function classifyChange(code: ReasonCode, fields: ParseNode, knowledge: Knowledge, temporary: boolean = false): Classified {
  const findings = inspect(fields);
  const judged = judgeCalls(findings.calls, knowledge);
  const effects: SessionEffect[] = temporary ? [...judged.effects, { kind: 'temporary-object' }] : judged.effects;
  const made = code === 'ddl' ? knowledge.facts.leftByDefining : 'nothing';
  const leaves = worse(made, worse(judged.leaves, reach(findings, knowledge.facts).leaves));
  const statement: Statement = { kind: 'write', reason: reason(code) };
  return { statement, effects, functions: judged.functions, unknownFunctions: [], unknownRelations: [], leaves, plain: false };
}

interface JudgedCalls {
  readonly reason: Reason | null;
  readonly effects: SessionEffect[];
  readonly functions: readonly FunctionCall[];
  readonly unknown: readonly FunctionCall[];
  readonly leaves: Leftover;
  readonly asksTime: boolean;
  readonly plain: boolean;
}

/** Classifies a statement's function calls. A definite reason takes precedence over an unknown function, because reloading the catalog cannot change it. */
function judgeCalls(calls: readonly FoundCall[], knowledge: Knowledge): JudgedCalls {
  const effects: SessionEffect[] = [];
  const functions = new Map<string, FunctionCall>();
  const unknown: FunctionCall[] = [];
  let known: Reason | null = null;
  let leaves: Leftover = 'nothing';
  let asksTime = false;
  let plain = true;
  for (const call of calls) {
    const effect = functionEffect(call);
    if (effect) effects.push(effect);
    const key = call.schema === null ? call.name : `${call.schema}.${call.name}`;
    if (asksServer(call)) known ??= reason('function-of-server', `${key}(${call.constants[0] ?? '…'})`);
    if (functions.has(key)) continue;
    const named = { schema: call.schema, name: call.name };
    functions.set(key, named);
    const judgement = judgeFunction(named, knowledge.facts, knowledge.overrides);
    plain &&= judgement.kind === 'plain';
    if (judgement.kind === 'primary') known ??= reason(judgement.code, judgement.detail ?? key);
    if (judgement.kind === 'unknown') unknown.push(named);
    const own = knowledge.facts.function(named);
    asksTime ||= tellsTime(call.name) || own?.asksTime === true;
    // The side effects of built-in functions are already in `effects`, except for those that run SQL passed as text.
    leaves = worse(leaves, judgement.kind === 'unknown' ? 'state' : (own?.leaves ?? 'nothing'));
    if (builtinRole(call.name) === 'volatile' && !call.name.startsWith('pg_input_')) leaves = worse(leaves, 'unknown');
  }
  const first = unknown[0];
  const because =
    known ?? (first ? reason('function-unknown', first.schema === null ? first.name : `${first.schema}.${first.name}`) : null);
  return { reason: because, effects, functions: [...functions.values()], unknown, leaves, asksTime, plain };
}

const asksServer = ({ schema, name, constants }: FoundCall): boolean =>
  name === 'current_setting' && (schema ?? 'pg_catalog') === 'pg_catalog' && isOfServer(constants[0] ?? null);

function classifyExplain(fields: ParseNode, knowledge: Knowledge): Classified {
  const inner = classifyStatement(fields['query'], knowledge);
  if (isReplicaRead(inner.statement.reason)) return { ...inner, statement: { kind: 'read', reason: reason('explain-read') }, plain: false };
  const because = reason('explain-write');
  if (explainRuns(fields)) return { ...inner, statement: { kind: 'write', reason: because }, plain: false };
  return { ...inner, statement: { kind: 'utility', reason: because }, effects: [], plain: false };
}

/** Returns true for EXPLAIN ANALYZE, which executes its statement. If the option is repeated, the last value wins. */
function explainRuns(fields: ParseNode): boolean {
  let runs = false;
  for (const option of listField(fields, 'options')) {
    const element = isRecord(option) ? recordField(option, 'DefElem') : null;
    if (!element || textField(element, 'defname') !== 'analyze') continue;
    runs = element['arg'] === undefined ? true : (booleanSetting(argumentText(element['arg'])) ?? true);
  }
  return runs;
}

function argumentText(node: unknown): string {
  const text = stringNode(node) || constantText(node);
  if (text !== null && text !== '') return text;
  const integer = isRecord(node) ? recordField(node, 'Integer') : null;
  return integer ? String(integer['ival'] ?? 0) : '';
}

function classifyCopy(fields: ParseNode, knowledge: Knowledge): Classified {
  const direction = fields['is_from'] === true ? 'in' : 'out';
  const through = fields['filename'] !== undefined || fields['is_program'] === true ? 'server-file' : 'client';
  const copy = (because: Reason): Statement => ({ kind: 'copy', reason: because, direction, through });
  const query = fields['query'] === undefined ? null : classifyStatement(fields['query'], knowledge);
  if (direction === 'in') {
    const { relation, whereClause } = fields;
    return { ...classifyChange('copy-in', { relation, whereClause }, knowledge), statement: copy(reason('copy-in')) };
  }
  const reached = reach(inspect({ RangeVar: fields['relation'] }), knowledge.facts);
  const { unknownRelations, leaves, asksTime = false } = query ?? reached;
  const source = { effects: [], functions: [], unknownFunctions: [], ...query, unknownRelations, leaves, asksTime };
  if (through === 'server-file') return { ...source, statement: copy(reason('copy-server-file')), plain: false };
  const owned = query ? null : inspect({ RangeVar: fields['relation'] }).owned;
  const ofQuery = query && !isReplicaRead(query.statement.reason) ? query.statement.reason : null;
  const because = ofQuery ?? owned ?? (query ? null : reached.reason) ?? reason('copy-out');
  return { ...source, statement: copy(because), plain: false };
}

function classifyTransaction(fields: ParseNode): Statement {
  const kind = textField(fields, 'kind');
  const name = textField(fields, 'savepoint_name') || textField(fields, 'gid');
  const chain = fields['chain'] === true;
  const control = transactionControl(kind, name, chain, listField(fields, 'options'));
  if (!control) return { kind: 'unknown', reason: reason('unparsable', kind) };
  const twoPhase = control.kind === 'prepare-transaction' || control.kind === 'commit-prepared' || control.kind === 'rollback-prepared';
  return { kind: 'transaction', reason: reason(twoPhase ? 'two-phase-commit' : 'transaction-control'), control };
}

function transactionControl(kind: string, name: string, chain: boolean, options: readonly unknown[]): TransactionControl | null {
  switch (kind) {
    case 'TRANS_STMT_BEGIN':
      return { kind: 'begin', modes: transactionModes(options), tag: 'BEGIN' };
    case 'TRANS_STMT_START':
      return { kind: 'begin', modes: transactionModes(options), tag: 'START TRANSACTION' };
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
function classifyCommand(type: string, fields: ParseNode): Statement {
  switch (type) {
    case 'VariableSetStmt':
      return classifySet(fields);
    case 'VariableShowStmt':
      return classifyShow(textField(fields, 'name').toLowerCase());
    case 'DoStmt':
      return { kind: 'write', reason: reason('do-block') };
    case 'NotifyStmt':
      return { kind: 'write', reason: reason('notify', textField(fields, 'conditionname')) };
    case 'LockStmt':
      return { kind: 'utility', reason: reason('lock-table') };
    case 'ConstraintsSetStmt':
      return { kind: 'utility', reason: reason('session-state', 'constraints') };
    case 'CreatedbStmt':
    case 'DropdbStmt':
      return { kind: 'write', reason: reason('whole-database', textField(fields, 'dbname')) };
    case 'AlterDatabaseStmt': {
      const moves = listField(fields, 'options').some(
        option => isRecord(option) && recordField(option, 'DefElem')?.['defname'] === 'tablespace',
      );
      return { kind: 'write', reason: moves ? reason('whole-database', textField(fields, 'dbname')) : reason('ddl') };
    }
    case 'RenameStmt':
      if (fields['renameType'] === 'OBJECT_DATABASE')
        return { kind: 'write', reason: reason('whole-database', textField(fields, 'subname')) };
      return { kind: 'write', reason: reason('ddl') };
    case 'VacuumStmt':
    case 'ClusterStmt':
    case 'ReindexStmt':
    case 'CheckPointStmt':
    case 'RefreshMatViewStmt':
    case 'AlterSystemStmt':
    case 'RepackStmt':
      return { kind: 'utility', reason: reason('maintenance') };
    default: {
      const effect = backendEffect(type, fields);
      if (effect) return { kind: 'session', reason: reason(effectReason(effect)), effect };
      if (isTemporaryTarget(fields)) return { kind: 'session', reason: reason('temporary-object'), effect: { kind: 'temporary-object' } };
      return { kind: 'write', reason: reason('ddl', fields['concurrent'] === true ? 'concurrently' : '') };
    }
  }
}

function classifyShow(name: string): Statement {
  if (!name.startsWith(ROUTER_PREFIX)) return { kind: 'utility', reason: reason('show', name) };
  return { kind: 'router', reason: reason('router-command', name), command: routerShow(name.slice(ROUTER_PREFIX.length)) };
}

/** Returns the effect of a statement that uses or changes session state in the backend, or null for other statements. */
function backendEffect(type: string, fields: ParseNode): SessionEffect | null {
  const name = (field: string): string | null => textField(fields, field) || null;
  switch (type) {
    case 'ListenStmt':
      return { kind: 'listen', channel: textField(fields, 'conditionname') };
    case 'UnlistenStmt':
      return { kind: 'unlisten', channel: name('conditionname') };
    case 'PrepareStmt':
      return { kind: 'prepare', name: textField(fields, 'name') };
    case 'ExecuteStmt':
      return { kind: 'execute', name: textField(fields, 'name') };
    case 'DeallocateStmt':
      return { kind: 'deallocate', name: name('name') };
    case 'FetchStmt':
      return { kind: 'fetch-cursor', name: textField(fields, 'portalname') };
    case 'ClosePortalStmt':
      return { kind: 'close-cursor', name: name('portalname') };
    case 'DiscardStmt':
      return { kind: 'discard', target: discardTarget(textField(fields, 'target')) };
    case 'LoadStmt':
      return { kind: 'load', library: textField(fields, 'filename') };
    default:
      return null;
  }
}

/** Classifies DECLARE CURSOR as a session statement, keeping the calls and effects of its query. */
function classifyCursor(fields: ParseNode, knowledge: Knowledge): Classified {
  const query = classifyStatement(fields['query'], knowledge);
  const source = isReplicaRead(query.statement.reason) ? 'replica' : 'primary';
  const effect: SessionEffect = { kind: 'declare-cursor', name: textField(fields, 'portalname'), hold: isHeld(fields['options']), source };
  const statement: Statement = { kind: 'session', reason: reason('cursor'), effect };
  return { ...query, statement, effects: [...query.effects, effect], plain: false };
}

/** From src/include/nodes/parsenodes.h. */
const CURSOR_HOLD = 0x20;

function isHeld(options: unknown): boolean {
  return typeof options === 'number' && (options & CURSOR_HOLD) !== 0;
}

function discardTarget(target: string): 'all' | 'plans' | 'sequences' | 'temp' {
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

function effectReason(effect: SessionEffect): ReasonCode {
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

/** Returns true for CREATE TEMP TABLE, VIEW or SEQUENCE, for CREATE TEMP TABLE AS, and for any relation created in pg_temp. */
function isTemporaryTarget(fields: ParseNode): boolean {
  const into = recordField(fields, 'into');
  const targets = [
    into && recordField(into, 'rel'),
    recordField(fields, 'relation'),
    recordField(fields, 'view'),
    recordField(fields, 'sequence'),
  ];
  return targets.some(isTemporary);
}
