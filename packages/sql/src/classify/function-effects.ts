// Maps calls of built-in functions, such as set_config() and the advisory lock functions, to their effects on the
// session.

import { getBuiltinCategory } from '../builtins/functions.ts';
import type { SessionEffect, SettingScope } from '../statement/parsed-query.ts';
import { normalizeSettingName, parseBooleanSetting } from '../statement/set-statement.ts';
import type { FunctionCallSite } from './collect-references.ts';

/** Returns the session effect of a call to a built-in function, or null if it has none. */
export function getSessionEffectOfCall(call: FunctionCallSite): SessionEffect | null {
  if (call.schema !== null && call.schema !== 'pg_catalog') return null;
  switch (call.name) {
    case 'set_config':
      return getSetConfigEffect(call);
    case 'pg_advisory_lock':
    case 'pg_advisory_lock_shared':
    case 'pg_try_advisory_lock':
    case 'pg_try_advisory_lock_shared':
      return { kind: 'advisory-lock', scope: 'session' };
    case 'pg_advisory_xact_lock':
    case 'pg_advisory_xact_lock_shared':
    case 'pg_try_advisory_xact_lock':
    case 'pg_try_advisory_xact_lock_shared':
      return { kind: 'advisory-lock', scope: 'transaction' };
    case 'pg_advisory_unlock':
    case 'pg_advisory_unlock_shared':
      return { kind: 'advisory-unlock', all: false };
    case 'pg_advisory_unlock_all':
      return { kind: 'advisory-unlock', all: true };
    case 'currval':
    case 'lastval':
      return { kind: 'read-sequence-state' };
    case 'setseed':
      return { kind: 'random-seed' };
    case 'pg_replication_origin_session_setup':
    case 'pg_backup_start':
    case 'pg_start_backup':
      return { kind: 'pin-backend' };
    case 'pg_create_physical_replication_slot':
    case 'pg_create_logical_replication_slot':
    case 'pg_copy_physical_replication_slot':
    case 'pg_copy_logical_replication_slot':
      return mayCreateTemporarySlot(call) ? { kind: 'pin-backend' } : null;
    case 'pg_export_snapshot':
      return { kind: 'export-snapshot' };
    default:
      // A built-in function of the category `volatile`, such as query_to_xml(), may run arbitrary SQL, and that SQL may
      // call currval() or lastval().
      return getBuiltinCategory(call.name) === 'volatile' ? { kind: 'read-sequence-state' } : null;
  }
}

/** `temporary` is the third parameter of all four functions. */
function mayCreateTemporarySlot({ constantArguments, argumentNames = [] }: FunctionCallSite): boolean {
  const positionalCount = constantArguments.length - argumentNames.length;
  return positionalCount > 2 ? constantArguments[2] !== 'false' : argumentNames.includes('temporary');
}

function getSetConfigEffect(call: FunctionCallSite): SessionEffect {
  const [name = null] = call.constantArguments;
  // The random seed is not an ordinary setting: the router cannot restore the seed on another connection, and the seed
  // outlasts the transaction.
  if (name !== null && normalizeSettingName(name) === 'seed') return { kind: 'random-seed' };
  return {
    kind: 'set-config',
    name: name === null ? null : normalizeSettingName(name),
    scope: getSetConfigScope(call),
    ...(call.firstParameter && { nameParameter: call.firstParameter }),
  };
}

function getSetConfigScope(call: FunctionCallSite): SettingScope {
  const isLocalArgument = call.constantArguments[2];
  const isLocal = typeof isLocalArgument === 'string' ? parseBooleanSetting(isLocalArgument) : null;
  return isLocal === null ? 'unknown' : isLocal ? 'transaction' : 'session';
}
