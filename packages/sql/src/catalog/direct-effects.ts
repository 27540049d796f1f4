// The effects that a function, a relation or a built-in function has itself, apart from the objects that it uses.

import { type FunctionBehavior } from '../builtins/extensions.ts';
import { getLocalRelationScope, UNREPEATABLE_BUILTINS } from '../builtins/functions.ts';
import type { SideEffectLevel } from '../statement/side-effects.ts';
import type { CatalogFunction, CatalogRelation } from './catalog-index.ts';
import { TRACED_FLAG } from './dependency-closure.ts';
import {
  type FunctionSourceAnalysis,
  getBuiltinPrimaryOnlyReason,
  getBuiltinSideEffectLevel,
} from './function-source.ts';
import {
  CURRENT_TIME_CALL_MARKER,
  CURRVAL_CALL_MARKER,
  type RelationKind,
  STATEMENT_TIMESTAMP_CALL_MARKER,
  UNREPEATABLE_CALL_MARKER,
  WRITE_TIME_CALL_MARKER,
} from './queries.ts';

/** The bits of a mask of effects. `CatalogSnapshot` explains those that it has a property for. */
export const EffectFlag = {
  needsPrimary: TRACED_FLAG as number,
  transactionState: 0x2,
  sessionState: 0x4,
  unknownState: 0x8,
  dependsOnTime: 0x10,
  readsSettings: 0x20,
  resetsSettings: 0x40,
  readsSequenceState: 0x80,
  readsStatementTime: 0x100,
  sessionDependentPlans: 0x200,
  unshareablePlans: 0x400,
  ambiguousDeclarations: 0x800,
  foreignTable: 0x1000,
  unloggedData: 0x2000,
  sessionLocks: 0x4000,
  /** A function whose source the router cannot analyze. It may run any SQL. */
  unreadSource: 0x8000,
  permanentState: 0x10000,
  rewriteRule: 0x20000,
  /** See `TransitiveEffects.isUnrepeatable`. */
  unrepeatable: 0x40000,
  customSettings: 0x80000,
  writes: 0x100000,
  statementStatistics: 0x200000,
  dynamicSql: 0x400000,
} as const;

export interface DirectEffects {
  /** Why the object needs the primary, or null if it can be used on a replica. */
  readonly primaryReason: string | null;
  readonly flags: number;
}

const FLAG_BY_SIDE_EFFECT: Readonly<Record<SideEffectLevel, number>> = {
  nothing: 0,
  transaction: EffectFlag.transactionState,
  settings: EffectFlag.customSettings,
  state: EffectFlag.sessionState,
  unknown: EffectFlag.unknownState,
  permanent: EffectFlag.permanentState,
};

/** Returns the most severe side effect whose flag passes the test. */
export const findWorstSideEffect = (has: (flag: number) => boolean): SideEffectLevel =>
  (['permanent', 'unknown', 'state', 'settings', 'transaction'] as const).find(level =>
    has(FLAG_BY_SIDE_EFFECT[level]),
  ) ?? 'nothing';

const WRITING_STEP = /^(?:INSERT|UPDATE|DELETE|MERGE|TRUNCATE|NOTIFY|FOR SHARE|(?:nextval|setval|pg_notify)\(\))$/;

/** `step` is the command, call or property that needs the primary. */
function effects(step: string | null, sideEffects: SideEffectLevel = 'nothing', flags = 0): DirectEffects {
  const ofStep = step === null ? 0 : EffectFlag.needsPrimary | (WRITING_STEP.test(step) ? EffectFlag.writes : 0);
  return { primaryReason: step, flags: flags | FLAG_BY_SIDE_EFFECT[sideEffects] | ofStep };
}

const UNREAD = EffectFlag.unreadSource | EffectFlag.sessionLocks;
const SESSION_LOCK_FUNCTIONS: readonly string[] = [
  'pg_advisory_lock',
  'pg_advisory_lock_shared',
  'pg_try_advisory_lock',
  'pg_try_advisory_lock_shared',
];

export const NO_DIRECT_EFFECTS: DirectEffects = effects(null);
const UNREPEATABLE_EFFECTS = effects(null, 'nothing', EffectFlag.unrepeatable);

/** Returns the effects of a built-in function or marker, as named in a `BuiltinCallRow`. */
export function getBuiltinEffects(name: string): DirectEffects {
  switch (name) {
    case 'current_setting':
      return effects(null, 'nothing', EffectFlag.readsSettings);
    case CURRVAL_CALL_MARKER:
      return effects(null, 'nothing', EffectFlag.readsSequenceState);
    case STATEMENT_TIMESTAMP_CALL_MARKER:
      return effects(null, 'nothing', EffectFlag.readsStatementTime);
    case CURRENT_TIME_CALL_MARKER:
      return effects(null, 'nothing', EffectFlag.dependsOnTime);
    case WRITE_TIME_CALL_MARKER:
      return NO_DIRECT_EFFECTS;
    case UNREPEATABLE_CALL_MARKER:
      return UNREPEATABLE_EFFECTS;
    default:
      return effects(
        getBuiltinPrimaryOnlyReason(name) ?? name,
        getBuiltinSideEffectLevel(name),
        SESSION_LOCK_FUNCTIONS.includes(name) ? EffectFlag.sessionLocks : 0,
      );
  }
}

/** Why a relation of each kind cannot be read on a replica. */
const PRIMARY_REASON_BY_KIND: Readonly<Record<RelationKind, string | null>> = {
  '': null,
  composite: null,
  sequence: 'a sequence, of which replicas are told ahead',
  foreign: 'a foreign table',
  unlogged: 'an unlogged table, which replicas do not have',
  storage: 'a table of an access method of its own',
};

const UNLOGGED_EFFECTS = effects(PRIMARY_REASON_BY_KIND.unlogged, 'nothing', EffectFlag.unloggedData);

export function getReadEffects({ name, kind }: CatalogRelation, schemaName: string | null): DirectEffects {
  const scope = schemaName === 'pg_catalog' ? getLocalRelationScope(schemaName, name) : null;
  if (scope !== null) return effects(`tells of the ${scope}`);
  if (kind === 'unlogged') return UNLOGGED_EFFECTS;
  return effects(PRIMARY_REASON_BY_KIND[kind], 'nothing', kind === 'foreign' ? EffectFlag.foreignTable : 0);
}

export function getWriteEffects({ name, kind }: CatalogRelation, schemaName: string | null): DirectEffects {
  // A built-in rewrite rule turns an UPDATE of pg_settings into a SET, even through a view.
  if (schemaName === 'pg_catalog' && name === 'pg_settings') return effects('UPDATE', 'state');
  if (kind === 'unlogged') return UNLOGGED_EFFECTS;
  // The remote server may commit a write to a foreign table even if the local transaction is lost. Marking the write as
  // a side effect prevents the router from replaying the write after a failover.
  return kind === 'foreign'
    ? effects(PRIMARY_REASON_BY_KIND[kind], 'state', EffectFlag.foreignTable)
    : NO_DIRECT_EFFECTS;
}

/** The effects of a STABLE function that may read what a preloaded library keeps in one server's memory. */
export const UNKNOWN_LIBRARY_EFFECTS: DirectEffects = effects('of a preloaded library that is not known');

export function getDirectFunctionEffects(
  { name, kind: declaredKind, analysis }: Pick<CatalogFunction, 'name' | 'kind' | 'analysis'>,
  behavior: FunctionBehavior | null,
): DirectEffects {
  const kindWithoutState = declaredKind === 'stateful' ? 'volatile' : declaredKind;
  const kind = behavior === 'stateless' ? kindWithoutState : (behavior ?? declaredKind);
  switch (kind) {
    case 'trusted':
    case 'immutable':
      return NO_DIRECT_EFFECTS;
    case 'read':
      return UNREPEATABLE_EFFECTS;
    case 'primary':
      return effects('may run any SQL', 'state');
    case 'source':
      return analysis === null ? effects('too long to be read', 'unknown', UNREAD) : getSourceEffects(analysis);
    case 'volatile':
      return effects('volatile', 'state', name.startsWith('pg_stat_statements') ? EffectFlag.statementStatistics : 0);
    case 'stateful':
    case 'session':
      return effects('may keep state for the session', 'permanent');
    case 'trigger':
      return effects('volatile');
    case 'opaque':
      return effects('in a language that is not read', 'state', UNREAD);
    case 'session-variables':
      return effects('keeps variables for the session', 'permanent', UNREAD);
    default:
      return kind satisfies never;
  }
}

function getSourceEffects(source: FunctionSourceAnalysis): DirectEffects {
  const { calledNames } = source;
  const mayTakeSessionLocks = source.mayCallAnyFunction || SESSION_LOCK_FUNCTIONS.some(name => calledNames.has(name));
  const isUnrepeatable =
    source.mayCallAnyFunction ||
    source.identifiers.has('tablesample') ||
    UNREPEATABLE_BUILTINS.some(name => calledNames.has(name));
  const flags =
    (isUnrepeatable ? EffectFlag.unrepeatable : 0) |
    (mayTakeSessionLocks ? EffectFlag.sessionLocks : 0) |
    (source.dependsOnTime || source.hasTimeLiteral ? EffectFlag.dependsOnTime : 0) |
    (calledNames.has('current_setting') ? EffectFlag.readsSettings : 0) |
    (source.mayRunAnyCommand || source.mayCallAnyFunction ? EffectFlag.dynamicSql : 0) |
    (source.resetSettingNames.size > 0 ? EffectFlag.resetsSettings : 0) |
    (calledNames.has('currval') || calledNames.has('lastval') ? EffectFlag.readsSequenceState : 0) |
    (calledNames.has('statement_timestamp') ? EffectFlag.readsStatementTime : 0) |
    (source.hasTimeLiteral || source.changesParseContext ? EffectFlag.sessionDependentPlans : 0) |
    (source.mayCacheUnshareablePlans ? EffectFlag.unshareablePlans : 0);
  return effects(source.primaryReason, source.sideEffects, flags);
}
