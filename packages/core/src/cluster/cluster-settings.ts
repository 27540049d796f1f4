// The PostgreSQL settings that belong to the cluster. `understudy config set` and ALTER SYSTEM on the primary change
// them in the cluster state, and every agent copies them into its server's postgresql.auto.conf.

import { UnderstudyError } from './errors.ts';
import { type PostgresSettings, type SettingChanges, validatePostgresSetting } from './postgres-settings.ts';
import type { ClusterState, MemberReport } from './state.ts';

/** PostgreSQL has about 400 settings. */
export const MAX_CLUSTER_SETTINGS = 500;

/** Settings that change the result of a statement ("Client Connection Defaults" and "Compatibility" in the manual). */
export const RESULT_SETTINGS: readonly string[] = [
  'array_nulls',
  'backslash_quote',
  'bytea_output',
  'check_function_bodies',
  'datestyle',
  'default_table_access_method',
  'default_text_search_config',
  'default_transaction_deferrable',
  'default_transaction_isolation',
  'extra_float_digits',
  'gin_fuzzy_search_limit',
  'intervalstyle',
  'lc_monetary',
  'lc_numeric',
  'lc_time',
  'lo_compat_privileges',
  'quote_all_identifiers',
  'row_security',
  'search_path',
  'standard_conforming_strings',
  'timezone',
  'timezone_abbreviations',
  'track_commit_timestamp',
  'transform_null_equals',
  'xmlbinary',
  'xmloption',
];

/** PostgreSQL accepts these on the command line, but not in a file (GUC_DISALLOW_IN_FILE in guc_tables.c). */
const SESSION_ONLY_NAME = /^(role|seed|session_authorization|transaction_(deferrable|isolation|read_only))$/;

/** A replica needs Understudy's own values of these, which postgresql.auto.conf would override. */
const PRIMARY_ONLY_NAME =
  /^(wal_receiver_timeout|wal_retrieve_retry_interval|recovery_end_command|archive_cleanup_command)$/;

/** Returns why the cluster cannot hold this setting, as a phrase that follows its name, or null if it can. */
export function validateClusterSetting(name: string, value: string | null): string | null {
  if (name === 'cluster_name') return 'identifies one server';
  if (PRIMARY_ONLY_NAME.test(name)) return 'would disturb the replicas, and can only be set under `postgres:`';
  return SESSION_ONLY_NAME.test(name) ? 'can only be set in a session' : validatePostgresSetting(name, value ?? '');
}

/**
 * Returns the state with the changes, or the same object if it has them already. Throws `bad-setting` beyond
 * `MAX_CLUSTER_SETTINGS`.
 */
export function withSettingChanges(state: ClusterState, changes: SettingChanges): ClusterState {
  const { version = 0, values = {} } = state.postgres ?? {};
  if (listChangedSettings(values, { ...values, ...changes }).length === 0) return state;
  const entries = Object.entries({ ...values, ...changes });
  // The members have long since applied the oldest resets.
  const oldResets = entries.filter(([name, value]) => value === null && !Object.hasOwn(changes, name));
  const dropped = new Set(oldResets.slice(0, Math.max(0, entries.length - MAX_CLUSTER_SETTINGS)));
  if (entries.length - dropped.size > MAX_CLUSTER_SETTINGS)
    throw new UnderstudyError('bad-setting', { why: `a cluster holds at most ${MAX_CLUSTER_SETTINGS} settings` });
  const kept = Object.fromEntries(entries.filter(entry => !dropped.has(entry)));
  return { ...state, postgres: { ...state.postgres, version: version + 1, values: kept } };
}

/** Returns the settings that have a value. */
export function withoutResets(changes: SettingChanges): PostgresSettings {
  return Object.fromEntries(Object.entries(changes).filter((entry): entry is [string, string] => entry[1] !== null));
}

/** Returns the sorted names that have different values, or that only one of the arguments has. */
export function listChangedSettings(before: SettingChanges, after: SettingChanges): readonly string[] {
  const changed: string[] = [];
  for (const name in before) if (before[name] !== after[name]) changed.push(name);
  for (const name in after) if (!Object.hasOwn(before, name)) changed.push(name);
  return changed.sort();
}

/** Returns what ALTER SYSTEM did between two versions of postgresql.auto.conf, as far as the cluster can hold it. */
export function findAlterSystemChanges(before: PostgresSettings, after: PostgresSettings): SettingChanges {
  const values = new Map(Object.entries(after));
  const changes = listChangedSettings(before, after).map(name => [name, values.get(name) ?? null] as const);
  return Object.fromEntries(changes.filter(([name, value]) => validateClusterSetting(name, value) === null));
}

/**
 * Returns the settings that make a member answer queries differently from the primary, as far as both have reported.
 */
export function listSettingsThatChangeAnswers(
  member: Pick<MemberReport, 'resultSettings'> | undefined,
  primary: Pick<MemberReport, 'resultSettings'> | undefined,
): readonly string[] {
  const [own, other] = [member?.resultSettings, primary?.resultSettings];
  return own && other ? listChangedSettings(own, other).filter(name => own[name] !== '' && other[name] !== '') : [];
}

/** Removes the differences between common spellings of one value, such as `'iso, mdy'` and `ISO,MDY`. */
export function normalizeSettingValue(name: string, value: string): string {
  // Case matters in a quoted schema name, and in an application's own setting.
  const text = name === 'search_path' || name.includes('.') ? value : value.toLowerCase();
  if (name === 'timezone') return text.replace(/^etc\//, '').replace(/^gmt$/, 'utc');
  return text
    .replace(/\s*,\s*/g, ',')
    .replace(/^true$/, 'on')
    .replace(/^false$/, 'off');
}
