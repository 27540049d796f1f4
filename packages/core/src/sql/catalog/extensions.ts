// Lists functions from popular extensions that cannot be routed by their declared volatility alone.

/** Volatile functions that neither write nor keep state (uuid-ossp and pgcrypto). */
export const REPLICA_SAFE_EXTENSION_FUNCTIONS: ReadonlySet<string> = new Set([
  'uuid_generate_v1',
  'uuid_generate_v1mc',
  'uuid_generate_v4',
  'gen_random_bytes',
  'gen_salt',
  'pgp_sym_encrypt',
  'pgp_sym_encrypt_bytea',
  'pgp_pub_encrypt',
  'pgp_pub_encrypt_bytea',
]);

/** Functions that are declared stable but run SQL passed as text (tablefunc and xml2). */
export const DYNAMIC_SQL_EXTENSION_FUNCTIONS: ReadonlySet<string> = new Set([
  'crosstab',
  'crosstab2',
  'crosstab3',
  'crosstab4',
  'crosstab_hash',
  'connectby',
  'connectby_text',
  'connectby_text_serial',
  'xpath_table',
]);

/** Functions that create session state that no system view shows (dblink). */
export const EXTENSION_FUNCTIONS_WITH_HIDDEN_SESSION_STATE: ReadonlySet<string> = new Set([
  'dblink_connect',
  'dblink_connect_u',
]);

/**
 * Functions that are treated as immutable although they are declared stable, because their result is the same for every
 * client (unaccent).
 */
export const EFFECTIVELY_IMMUTABLE_FUNCTIONS: ReadonlySet<string> = new Set(['unaccent']);
