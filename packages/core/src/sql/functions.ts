// The interface through which the classifier looks up a database's objects, and the classification of a single function call.

import { builtinRole } from './builtins.ts';
import { HARMLESS, type Outcome } from './evidence/closure.ts';
import { HARMLESS_EXTENSIONS } from './evidence/extensions.ts';
import type { Leftover } from './leftover.ts';
import type { ReasonCode } from './reasons.ts';
import type { FunctionCall } from './statement.ts';

/** Facts from a database's catalog. An unqualified name is looked up in every schema, and the worst match wins. Lookups run for every new statement, so they must be fast and must not throw. */
export interface DatabaseFacts {
  /** Returns the effects of a user-defined function, or null if no function of that name is known. */
  function(call: FunctionCall): Outcome | null;
  /** Returns the facts of a relation, or null if it is unknown. */
  relation(schema: string | null, name: string): RelationFacts | null;
  operator(name: string): Outcome;
  /** Returns the effects of casting a value to the type. */
  type(name: string): Outcome;
  /** Returns the effects of `row.name`, which may call a function. */
  field(name: string): Outcome;
  /** Returns the effects of a PL/pgSQL block. */
  source(source: string): Outcome;
  /** The effects that any statement may have through implicit casts. */
  readonly everywhere: Outcome;
  /** The worst session side effect of any object in the database. It applies to commands that may run arbitrary user-defined code. */
  readonly worstLeftover: Leftover;
  /** The session side effects that any DDL may have through event triggers. */
  readonly leftByDefining: Leftover;
}

/** The effects of reading a relation, and the side effects of writing to it. */
export interface RelationFacts extends Outcome {
  /** True if the relation needs the primary only because of its kind, such as a sequence, an unlogged table or a foreign table. */
  readonly ofPrimary: boolean;
  /** The session side effects that a write may have through triggers, defaults and check constraints. */
  readonly leavesWhenWritten: Leftover;
}

/** Configured overrides of function classification. Entries are `name` or `schema.name`, in lower case unless the name was quoted when it was created. Functions in `allow` may run on a replica whatever their volatility; functions in `deny` always run on the primary. `deny` takes precedence. */
export interface FunctionOverrides {
  readonly allow: ReadonlySet<string>;
  readonly deny: ReadonlySet<string>;
}

/** The facts of an ordinary table. */
export const PLAIN_RELATION: RelationFacts = { ...HARMLESS, ofPrimary: false, leavesWhenWritten: 'nothing' };
/** Facts for classifying statements by their text alone, without a catalog. */
export const NO_FACTS: DatabaseFacts = {
  function: () => null,
  relation: () => PLAIN_RELATION,
  operator: () => HARMLESS,
  type: () => HARMLESS,
  field: () => HARMLESS,
  source: () => ({ harm: 'DO', leaves: 'state' }),
  everywhere: HARMLESS,
  worstLeftover: 'nothing',
  leftByDefining: 'nothing',
};
export const NO_OVERRIDES: FunctionOverrides = { allow: new Set(), deny: new Set() };

/** How a function call restricts its statement. A `plain` read can be multiplexed with other clients' reads; a `harmless` one can run on a replica but needs the backend to itself. */
export type FunctionJudgement =
  | { readonly kind: 'plain' }
  | { readonly kind: 'harmless' }
  | { readonly kind: 'primary'; readonly code: ReasonCode; readonly detail?: string }
  | { readonly kind: 'unknown' };

const PLAIN: FunctionJudgement = { kind: 'plain' };
const ANYWHERE: FunctionJudgement = { kind: 'harmless' };
const UNKNOWN: FunctionJudgement = { kind: 'unknown' };
const primary = (code: ReasonCode): FunctionJudgement => ({ kind: 'primary', code });

/** Classifies a function by the configured overrides first, then the table of built-ins, then the catalog facts. */
export function judgeFunction(call: FunctionCall, facts: DatabaseFacts, overrides: FunctionOverrides): FunctionJudgement {
  const full = call.schema === null ? call.name : `${call.schema}.${call.name}`;
  if (overrides.deny.has(full) || overrides.deny.has(call.name)) return primary('function-denied');
  if (overrides.allow.has(full) || overrides.allow.has(call.name)) return ANYWHERE;
  // Tools call the qualified name and act on the result. For example, pg_dump omits the rows of unlogged tables if it is on a replica.
  if (full === 'pg_catalog.pg_is_in_recovery') return primary('function-of-server');
  const own = facts.function(call);
  if (call.schema === null || call.schema === 'pg_catalog') {
    const builtin = judgeBuiltin(call.name);
    // The call may resolve to a user-defined overload with different argument types.
    if (builtin !== null && (builtin.kind === 'primary' || own === null || own.harm === null)) return builtin;
  }
  if (call.schema !== null && /^pg_temp(_\d+)?$/.test(call.schema)) return primary('function-of-session');
  if (own === null) return HARMLESS_EXTENSIONS.has(call.name) ? ANYWHERE : UNKNOWN;
  return own.harm === null ? PLAIN : { kind: 'primary', code: 'function-leads', detail: own.harm };
}

function judgeBuiltin(name: string): FunctionJudgement | null {
  const role = builtinRole(name);
  switch (role) {
    case null:
      return null;
    case 'plain':
      return PLAIN;
    case 'harmless':
      return ANYWHERE;
    case 'writes':
      return primary('function-writes');
    case 'session':
      return primary('function-of-session');
    case 'server':
      return primary('function-of-server');
    case 'primary':
      return primary('function-of-primary');
    case 'volatile':
      return primary('function-volatile');
    default:
      return role satisfies never;
  }
}
