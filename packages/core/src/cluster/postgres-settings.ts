// Validates the PostgreSQL settings that an operator supplies, and lists the settings that Understudy manages itself.

import { parseBytes } from './bytes.ts';

/**
 * PostgreSQL settings from the `postgres:` section of a configuration file. Names are lower case and values are
 * strings.
 */
export type PostgresSettings = Readonly<Record<string, string>>;

/** Values by lower-case name. Null means that the setting was reset, so that no member's ALTER SYSTEM sets it. */
export type SettingChanges = Readonly<Record<string, string | null>>;

/** The settings that belong to the cluster; see cluster-settings.ts. */
export interface ClusterSettings {
  /** Increases with each change. A member reports the version that its server has loaded. */
  readonly version: number;
  readonly values: SettingChanges;
}

/** The explanations shown to an operator who tries to set a managed setting. */
const MANAGED_SETTING_REASONS = {
  address: 'the address of each member comes from `host` and `memberPort`',
  files: 'Understudy manages these files in the data directory',
  login: 'members and routers log in with SCRAM and with certificates of the cluster',
  log: 'the agent reads the log of its server and limits its size',
  durability: 'acknowledged writes must survive a crash',
  replication: 'failover depends on how members stream from each other',
  keepalive: "a router must notice a lost link before the server frees its clients' locks",
  recovery: 'Understudy decides what a server recovers, and until when',
  restart: 'the agent must notice at once when a server stops',
  directive: 'it is not a setting: put the content of that file here',
} as const;

type ManagedSettingReason = keyof typeof MANAGED_SETTING_REASONS;

/** Every setting that understudy.conf sets, plus the settings that would conflict with that file. */
const MANAGED_SETTINGS: Readonly<Record<string, ManagedSettingReason>> = {
  listen_addresses: 'address',
  port: 'address',
  unix_socket_directories: 'address',
  data_directory: 'files',
  config_file: 'files',
  hba_file: 'files',
  ident_file: 'files',
  external_pid_file: 'files',
  password_encryption: 'login',
  ssl: 'login',
  ssl_ca_file: 'login',
  ssl_cert_file: 'login',
  ssl_key_file: 'login',
  ssl_min_protocol_version: 'login',
  lc_messages: 'log',
  logging_collector: 'log',
  log_destination: 'log',
  fsync: 'durability',
  full_page_writes: 'durability',
  synchronous_commit: 'durability',
  wal_level: 'replication',
  wal_log_hints: 'replication',
  hot_standby: 'replication',
  max_wal_senders: 'replication',
  max_replication_slots: 'replication',
  wal_keep_size: 'replication',
  idle_replication_slot_timeout: 'replication',
  wal_receiver_status_interval: 'replication',
  tcp_keepalives_idle: 'keepalive',
  tcp_keepalives_interval: 'keepalive',
  tcp_keepalives_count: 'keepalive',
  synchronous_standby_names: 'replication',
  primary_conninfo: 'replication',
  primary_slot_name: 'replication',
  sync_replication_slots: 'replication',
  synchronized_standby_slots: 'replication',
  restore_command: 'recovery',
  recovery_min_apply_delay: 'recovery',
  promote_trigger_file: 'recovery',
  restart_after_crash: 'restart',
  include: 'directive',
  include_if_exists: 'directive',
  include_dir: 'directive',
};

/** The managed settings that have the same value on every server. A file may repeat these. */
export const FIXED_SETTINGS = {
  password_encryption: 'scram-sha-256',
  lc_messages: 'C',
  fsync: 'on',
  full_page_writes: 'on',
  synchronous_commit: 'on',
  wal_level: 'logical',
  wal_log_hints: 'on',
  hot_standby: 'on',
  max_wal_senders: '32',
  max_replication_slots: '32',
  wal_receiver_status_interval: '1s',
  recovery_target_timeline: 'latest',
  restore_command: '',
  restart_after_crash: 'off',
  idle_replication_slot_timeout: '0',
} as const;

const BOOLEAN_SPELLINGS: Readonly<Record<string, readonly string[]>> = {
  on: ['true', 'yes', '1'],
  off: ['false', 'no', '0'],
};

function isFixedValue(name: string, value: unknown): boolean {
  if (!Object.hasOwn(FIXED_SETTINGS, name) || typeof value !== 'string') return false;
  const fixed = FIXED_SETTINGS[name as keyof typeof FIXED_SETTINGS].toLowerCase();
  return [fixed, ...(BOOLEAN_SPELLINGS[fixed] ?? [])].includes(value.toLowerCase());
}

/** Returns true if Understudy manages this setting itself. `name` must be lower case. */
export function isManagedSetting(name: string): boolean {
  return Object.hasOwn(MANAGED_SETTINGS, name);
}

/**
 * Matches the names that a configuration file can hold (guc-file.l), which are fewer than SET accepts. The optional
 * part after the dot is for the settings of extensions.
 */
const SETTING_NAME_PATTERN = /^[a-z_][a-z0-9_]{0,62}(\.[a-z_][a-z0-9_]{0,62})?$/;
/** The maximum number of entries in the `postgres:` section. */
export const MAX_POSTGRES_SETTING_COUNT = 200;
const MAX_VALUE_LENGTH = 1000;

/**
 * Limits the bytes per second at which each clone, import or base backup reads the server that has this setting. It is
 * a setting of the server, so that it holds for every process that copies, and changes without a restart.
 */
export const MAX_COPY_RATE_SETTING = 'understudy.max_copy_rate';

/** Returns the rate in KiB per second, 0 for no limit, or null if BASE_BACKUP's MAX_RATE would not accept it. */
export function parseMaxCopyRateKb(text: string): number | null {
  const rateKb = (parseBytes(text) ?? -1) / 1024;
  return rateKb === 0 || (rateKb >= 32 && rateKb <= 1024 ** 2) ? Math.round(rateKb) : null;
}

/**
 * Checks one setting as far as is possible without a server. Returns null if it is valid. Otherwise returns a phrase to
 * append to the setting's name, such as "must be one line".
 */
export function validatePostgresSetting(name: string, value: string): string | null {
  if (!SETTING_NAME_PATTERN.test(name)) return 'is not the name of a PostgreSQL setting';
  const managedReason = MANAGED_SETTINGS[name] ?? (name.startsWith('recovery_target') ? 'recovery' : null);
  if (managedReason !== null) return `is set by Understudy itself: ${MANAGED_SETTING_REASONS[managedReason]}`;
  if (name === MAX_COPY_RATE_SETTING && value !== '' && parseMaxCopyRateKb(value) === null)
    return 'must be a size per second from 32kB to 1GB, or 0 for no limit';
  if (value.length > MAX_VALUE_LENGTH) return `is longer than ${MAX_VALUE_LENGTH} characters`;
  return /[\n\r\0]/.test(value) ? 'must be one line' : null;
}

/**
 * Converts names to lower case, and booleans and numbers to strings. Values of other types are left for the schema to
 * reject. A managed setting that has Understudy's own value is left out.
 */
export function normalizePostgresSettings(settings: Readonly<Record<string, unknown>>): Record<string, unknown> {
  return Object.fromEntries(
    Object.entries(settings)
      .map(([name, value]) => [name.toLowerCase(), toSettingText(value)] as const)
      .filter(([name, value]) => !isFixedValue(name, value)),
  );
}

function toSettingText(value: unknown): unknown {
  if (typeof value === 'boolean') return value ? 'on' : 'off';
  return typeof value === 'number' ? String(value) : value;
}

/**
 * Settings that must be at least as high on a replica as on its primary. Otherwise the replica refuses to start, or
 * pauses replay if it is running (CheckRequiredParameterValues in xlogrecovery.c). The order is that of pg_control.
 */
export const HOT_STANDBY_SETTINGS = [
  'max_connections',
  'max_worker_processes',
  'max_wal_senders',
  'max_prepared_transactions',
  'max_locks_per_transaction',
] as const;
