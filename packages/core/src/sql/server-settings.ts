/**
 * Settings that tell of the server that answers rather than of the session: what recovery decides, and what each server has for itself. Only the primary's
 * answer is right.
 */
export const OF_SERVER: ReadonlySet<string> = new Set([
  'all',
  'cluster_name',
  'config_file',
  'data_directory',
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

/** Whether a replica may have another value of the setting; null: its name is made at run time. */
export const isOfServer = (name: string | null): boolean => name === null || OF_SERVER.has(name.toLowerCase());
