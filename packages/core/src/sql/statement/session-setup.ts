// Recognizes the statements with which drivers set up a session and pools clean it: SET, RESET, set_config() of
// constants, and commands that release cursors, channels and locks. In a session that holds none of those, these
// statements have the same outcome on a replica as on the primary.

import type { ParsedQuery, SessionEffect } from './parsed-query.ts';

/**
 * Settings that every role may change, and whose values PostgreSQL checks without the catalog (guc_parameters.dat).
 * Even a replica that lags accepts the same values as the primary.
 */
const CATALOG_INDEPENDENT_SETTINGS: ReadonlySet<string> = new Set([
  'application_name',
  'bytea_output',
  'client_encoding',
  'client_min_messages',
  'datestyle',
  'default_transaction_isolation',
  'default_transaction_read_only',
  'extra_float_digits',
  'idle_in_transaction_session_timeout',
  'intervalstyle',
  'jit',
  'lock_timeout',
  'search_path',
  'standard_conforming_strings',
  'statement_timeout',
  'synchronous_commit',
  'timezone',
  'work_mem',
]);

/**
 * The replicas that can run a session's setup. `fresh-replica` means that the outcome may depend on roles, privileges
 * or other objects, so the replica must have replayed every commit.
 */
export type SetupServer = 'any-replica' | 'fresh-replica';

/** Returns the replicas that can run these queries, or null unless all of them only set up or clean a session. */
export function findSetupServer(queries: readonly ParsedQuery[]): SetupServer | null {
  if (queries.length === 0 || !queries.every(hasOnlySessionEffects)) return null;
  const servers = new Set(queries.flatMap(({ effects }) => effects.map(findServerForEffect)));
  if (servers.has(null)) return null;
  return servers.has('fresh-replica') ? 'fresh-replica' : 'any-replica';
}

const hasOnlySessionEffects = ({
  onlySetsConstants,
  sideEffects,
  effects,
  effectsByStatement,
  hints,
}: ParsedQuery): boolean =>
  effects.length > 0 &&
  onlySetsConstants &&
  sideEffects === 'nothing' &&
  hints.route !== 'primary' &&
  effectsByStatement.every(({ length }) => length > 0);

function findServerForEffect(effect: SessionEffect): SetupServer | null {
  switch (effect.kind) {
    case 'set':
      return effect.scope === 'transaction' || /serializable/i.test(effect.value ?? '')
        ? null
        : findServerForSetting(effect.name);
    case 'set-config':
      return effect.scope === 'transaction' || effect.name === null ? null : findServerForSetting(effect.name);
    case 'reset':
      return findServerForSetting(effect.name);
    case 'set-characteristics':
      return effect.modes.isolation === 'serializable' ? null : 'any-replica';
    case 'reset-all':
    case 'close-cursor':
    case 'unlisten':
    case 'advisory-unlock':
      return 'any-replica';
    default:
      return null;
  }
}

function findServerForSetting(name: string): SetupServer | null {
  // A replica rejects some transaction modes, and the random seed stays with its backend.
  if (name.startsWith('transaction_') || name === 'seed') return null;
  return CATALOG_INDEPENDENT_SETTINGS.has(name) ? 'any-replica' : 'fresh-replica';
}
