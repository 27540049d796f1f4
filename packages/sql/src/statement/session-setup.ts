// Recognizes the statements with which drivers set up a session and pools clean it: SET, RESET, set_config() of
// constants, SHOW of a few settings, and commands that release cursors, channels and locks. In a session that holds
// none of those, these statements have the same outcome on a replica as on the primary.

import type { ParsedQuery, SessionEffect, Statement } from './parsed-query.ts';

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
 * Settings that drivers read at connect. Every read on a replica already relies on that replica's values of them. Other
 * settings may differ between the servers on purpose.
 */
const SETTINGS_SHOWN_BY_REPLICAS: ReadonlySet<string> = new Set([
  'client_encoding',
  'datestyle',
  'intervalstyle',
  'max_identifier_length',
  'search_path',
  'server_encoding',
  'standard_conforming_strings',
  'timezone',
  'transaction_isolation',
]);

/**
 * The replicas that can run a session's setup. `fresh-replica` means that the outcome may depend on roles, privileges
 * or other objects, so the replica must have replayed every commit.
 */
export type SetupServer = 'any-replica' | 'fresh-replica';

/** Returns the replicas that can run these queries, or null unless all of them only set up or clean a session. */
export function findSetupServer(queries: readonly ParsedQuery[]): SetupServer | null {
  if (queries.length === 0 || !queries.every(isOnlySetup)) return null;
  const servers = new Set(queries.flatMap(({ effects }) => effects.map(findServerForEffect)));
  if (servers.has(null)) return null;
  return servers.has('fresh-replica') ? 'fresh-replica' : 'any-replica';
}

const isOnlySetup = ({ onlySetsConstants, sideEffects, statements, effectsByStatement, hints }: ParsedQuery): boolean =>
  statements.length > 0 &&
  onlySetsConstants &&
  sideEffects === 'nothing' &&
  hints.route !== 'primary' &&
  statements.every((statement, i) => effectsByStatement[i]!.length > 0 || isShownByReplicas(statement));

const isShownByReplicas = ({ type, subject }: Statement): boolean =>
  type === 'show' && SETTINGS_SHOWN_BY_REPLICAS.has(subject);

function findServerForEffect(effect: SessionEffect): SetupServer | null {
  switch (effect.kind) {
    case 'set':
      return effect.scope === 'transaction' ||
        (effect.name === 'default_transaction_isolation' && /serializable/i.test(effect.value ?? ''))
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
