// Lists what the declarations of popular extensions do not tell. The general rules are in `FunctionKind` (queries.ts).

/** Volatile functions that neither write nor keep state (uuid-ossp, pgcrypto, tablefunc, xml2 and PostGIS). */
export const REPLICA_SAFE_EXTENSION_FUNCTIONS: ReadonlySet<string> = new Set([
  'uuid_generate_v1',
  'uuid_generate_v1mc',
  'uuid_generate_v4',
  'gen_random_bytes',
  'gen_random_uuid',
  'gen_salt',
  'pgp_sym_encrypt',
  'pgp_sym_encrypt_bytea',
  'pgp_pub_encrypt',
  'pgp_pub_encrypt_bytea',
  'normal_rand',
  'xslt_process',
  'st_clusterkmeans',
  'st_generatepoints',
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

/**
 * Extensions whose C functions keep no state for the session, although some are not declared parallel safe. pg_trgm's
 * set_limit() changes an ordinary setting, which the router reads back.
 */
export const STATELESS_EXTENSIONS: readonly string[] = `adminpack amcheck dblink old_snapshot pageinspect pg_buffercache
  pg_cron pg_prewarm pg_surgery pg_trgm pg_visibility postgis postgis_topology postgres_fdw sslinfo tablefunc`.split(
  /\s+/,
);

/** The exceptions in {@link STATELESS_EXTENSIONS}. dblink's other functions only use the connections of these two. */
export const STATEFUL_EXTENSION_FUNCTIONS: readonly string[] = ['dblink_connect', 'dblink_connect_u'];

/**
 * Functions that are treated as immutable although they are declared stable, because their result is the same for every
 * client (unaccent).
 */
export const EFFECTIVELY_IMMUTABLE_FUNCTIONS: ReadonlySet<string> = new Set(['unaccent']);
