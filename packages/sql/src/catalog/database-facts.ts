// The interface through which the classifier looks up a database's objects, and the classification of a single function
// call.

import { getBuiltinCategory } from '../builtins/functions.ts';
import type { FunctionCall } from '../statement/parsed-query.ts';
import type { ClassificationReasonCode } from '../statement/reasons.ts';
import type { SideEffectLevel } from '../statement/side-effects.ts';
import { NO_EFFECTS, type TransitiveEffects } from './dependency-closure.ts';
import type { OverloadContext } from './overloads.ts';

/**
 * Looks up how using an object of a database affects a statement: whether the statement then needs the primary, and
 * whether it may change session state. An unqualified name is looked up in every schema, and the most restrictive match
 * wins. With a `statement`, the overloads that the statement cannot call are left out. Lookups run for every new
 * statement, so they must be fast and must not throw.
 */
export interface CatalogLookup {
  /** Returns the effects of a user-defined function, or null if no function of that name is known. */
  getFunctionEffects(call: FunctionCall, statement?: OverloadContext): TransitiveEffects | null;
  /**
   * Returns the side effects of a call whose first argument names a custom setting, or null unless all functions with
   * this name are setting helpers; see setting-helpers.ts.
   */
  getSideEffectsOfHelperCall(call: FunctionCall): SideEffectLevel | null;
  /** Returns the effects of reading and writing a relation, or null if the relation is unknown. */
  getRelationEffects(schema: string | null, name: string): RelationEffects | null;
  getOperatorEffects(name: string, statement?: OverloadContext): TransitiveEffects;
  /** Returns the effects of casting a value to the type. */
  getTypeEffects(name: string): TransitiveEffects;
  /** Returns the effects of `row.name`, which PostgreSQL may resolve as the function call `name(row)`. */
  getFieldEffects(name: string): TransitiveEffects;
  /** Returns the effects of a PL/pgSQL block. */
  getCodeBlockEffects(source: string): TransitiveEffects;
  /** Returns true if a rewrite rule (CREATE RULE) may apply to a write to the relation. */
  mayRewriteWrite(schema: string | null, name: string): boolean;
  /** Returns the columns of each unique key that all tables with this name have; see `LOOKUP_KEYS`. */
  getLookupKeys(schema: string | null, name: string): readonly (readonly string[])[];
  /** Returns a lookup that finds only the functions on this search path, or null if the path cannot be interpreted. */
  withSearchPath(value: string): CatalogLookup | null;
  /** Returns a lookup that finds the objects of all schemas, whichever role can use them. */
  forAnyRole(): CatalogLookup;
  /** The effects that any statement may have through implicit casts. */
  readonly implicitCastEffects: TransitiveEffects;
  /**
   * The worst session side effect of any object in the database. The classifier assumes this side effect for commands
   * that may run arbitrary user-defined code.
   */
  readonly worstSideEffect: SideEffectLevel;
  /** The session side effects that any DDL may have through event triggers. */
  readonly ddlSideEffects: SideEffectLevel;
  /** True if DDL may fire event triggers, which may run further DDL. */
  readonly hasEventTriggers: boolean;
}

/** The effects of reading a relation, and the side effects of writing to it. */
export interface RelationEffects extends TransitiveEffects {
  /**
   * True if the relation needs the primary only because of its kind, such as a sequence, an unlogged table or a foreign
   * table.
   */
  readonly isPrimaryOnlyByKind: boolean;
  /** The session side effects that a write may have through triggers, defaults and check constraints. */
  readonly writeSideEffects: SideEffectLevel;
  /** True if a write may use an unlogged relation through triggers, rules or foreign keys. */
  readonly writeUsesUnloggedData?: boolean;
  readonly writeRunsDynamicSql?: boolean;
}

/**
 * Configured overrides of function classification. Entries are `name` or `schema.name`, in lower case unless the name
 * was quoted when it was created. Functions in `allow` may run on a replica whatever their volatility; functions in
 * `deny` always run on the primary. `deny` takes precedence.
 */
export interface FunctionRoutingOverrides {
  readonly allow: ReadonlySet<string>;
  readonly deny: ReadonlySet<string>;
}

/** The effects of an ordinary table: it can be read on a replica, and using it changes no session state. */
export const ORDINARY_TABLE_EFFECTS: RelationEffects = {
  ...NO_EFFECTS,
  isPrimaryOnlyByKind: false,
  writeSideEffects: 'nothing',
};
/**
 * A lookup for classifying statements by their text alone. It knows no user-defined functions, and treats every
 * relation as an ordinary table.
 */
export const EMPTY_CATALOG_LOOKUP: CatalogLookup = {
  getFunctionEffects: () => null,
  getSideEffectsOfHelperCall: () => null,
  getRelationEffects: () => ORDINARY_TABLE_EFFECTS,
  getOperatorEffects: () => NO_EFFECTS,
  getTypeEffects: () => NO_EFFECTS,
  getFieldEffects: () => NO_EFFECTS,
  getCodeBlockEffects: () => ({ primaryReason: 'DO', sideEffects: 'state' }),
  mayRewriteWrite: () => false,
  getLookupKeys: () => [],
  withSearchPath: () => null,
  forAnyRole: () => EMPTY_CATALOG_LOOKUP,
  implicitCastEffects: NO_EFFECTS,
  worstSideEffect: 'nothing',
  ddlSideEffects: 'nothing',
  hasEventTriggers: false,
};
export const NO_FUNCTION_OVERRIDES: FunctionRoutingOverrides = { allow: new Set(), deny: new Set() };

/**
 * How a function call restricts its statement.
 *
 * - `multiplexable`: the read can share a backend with other clients' reads.
 * - `replicaSafe`: the read can run on a replica, but needs a backend of its own.
 * - `primary`: the statement needs the primary, for the reason in `code`.
 * - `unknown`: no function of that name is known.
 */
export type FunctionClassification =
  | { readonly kind: 'multiplexable' }
  | { readonly kind: 'replicaSafe' }
  | { readonly kind: 'primary'; readonly code: ClassificationReasonCode; readonly detail?: string }
  | { readonly kind: 'unknown' };

const MULTIPLEXABLE_FUNCTION: FunctionClassification = { kind: 'multiplexable' };
const REPLICA_SAFE_FUNCTION: FunctionClassification = { kind: 'replicaSafe' };
const UNKNOWN_FUNCTION: FunctionClassification = { kind: 'unknown' };
const primaryOnly = (code: ClassificationReasonCode): FunctionClassification => ({ kind: 'primary', code });

/**
 * Classifies a function call. Consults the configured overrides first, then the table of built-ins, then the database's
 * user-defined functions, whose effects are `userFunction`.
 */
export function classifyFunction(
  call: FunctionCall,
  userFunction: TransitiveEffects | null,
  overrides: FunctionRoutingOverrides,
): FunctionClassification {
  const qualifiedName = call.schema === null ? call.name : `${call.schema}.${call.name}`;
  if (overrides.deny.has(qualifiedName) || overrides.deny.has(call.name)) return primaryOnly('function-denied');
  if (overrides.allow.has(qualifiedName) || overrides.allow.has(call.name)) return REPLICA_SAFE_FUNCTION;
  // A schema-qualified call of pg_is_in_recovery() goes to the primary, because tools use that form and act on the
  // result. For example, pg_dump omits the rows of unlogged tables if the function returns true.
  if (qualifiedName === 'pg_catalog.pg_is_in_recovery') return primaryOnly('function-of-server');
  if (call.schema === null || call.schema === 'pg_catalog') {
    const builtin = classifyBuiltin(call.name);
    // A user-defined function may have the same name as the built-in, and the argument types decide which function is
    // called. The stricter of the two classifications therefore applies.
    if (
      builtin !== null &&
      (builtin.kind === 'primary' || userFunction === null || userFunction.primaryReason === null)
    )
      return builtin;
  }
  if (call.schema !== null && /^pg_temp(_\d+)?$/.test(call.schema)) return primaryOnly('function-of-session');
  if (userFunction === null) return UNKNOWN_FUNCTION;
  return userFunction.primaryReason === null
    ? MULTIPLEXABLE_FUNCTION
    : { kind: 'primary', code: 'function-leads', detail: userFunction.primaryReason };
}

function classifyBuiltin(name: string): FunctionClassification | null {
  const category = getBuiltinCategory(name);
  switch (category) {
    case null:
      return null;
    case 'multiplexable':
      return MULTIPLEXABLE_FUNCTION;
    case 'replicaSafe':
      return REPLICA_SAFE_FUNCTION;
    case 'writes':
      return primaryOnly('function-writes');
    case 'session':
      return primaryOnly('function-of-session');
    case 'server':
      return primaryOnly('function-of-server');
    case 'primary':
      return primaryOnly('function-of-primary');
    case 'volatile':
      return primaryOnly('function-volatile');
    default:
      return category satisfies never;
  }
}
