// The settings whose values differ between the primary and its replicas.

/**
 * Settings that describe the server rather than the session: its recovery state and its per-server configuration. A
 * client must see the primary's values. `all` stands for SHOW ALL.
 */
export const SERVER_SPECIFIC_SETTINGS: ReadonlySet<string> = new Set([
  'all',
  'cluster_name',
  'config_file',
  'data_directory',
  // A lane on the primary turns it on.
  'default_transaction_read_only',
  'external_pid_file',
  'hba_file',
  'hot_standby_feedback',
  'ident_file',
  'in_hot_standby',
  'listen_addresses',
  'port',
  'primary_conninfo',
  'primary_slot_name',
  'synchronous_standby_names',
  'transaction_read_only',
  'unix_socket_directories',
]);

/**
 * Returns true if the setting is in `SERVER_SPECIFIC_SETTINGS`. Pass null for a name that is computed at run time; such
 * a name counts as server-specific.
 */
export const isServerSpecificSetting = (name: string | null): boolean =>
  name === null || SERVER_SPECIFIC_SETTINGS.has(name.toLowerCase());
