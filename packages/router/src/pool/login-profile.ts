// Queries the login profile: the server-side properties (role, database and their default settings) that determine what
// a new session looks like. Clients share a pool only if their profiles match.

/** The server-side properties of a login, as opposed to the parameters that the client sends. */
export interface LoginProfile {
  /**
   * A hash that stays the same as long as a login produces an equivalent session. It covers the role and database OIDs,
   * the ALTER ROLE … SET and ALTER DATABASE … SET entries, the preloaded libraries and the right to connect. A
   * connection opened before the hash changed must not serve a client that logged in after the change.
   */
  readonly signature: string;
  /** OID of the role. The OID changes when a role is dropped and recreated. */
  readonly roleOid: string;
  /** OID of the database, or '' if unknown. */
  readonly databaseOid: string;
  /** True if the database has a login event trigger (PostgreSQL 17), which can make every session different. */
  readonly hasLoginTrigger: boolean;
  /** True if ALTER ROLE … SET or ALTER DATABASE … SET specifies a DateStyle. */
  readonly hasDateStyle: boolean;
  /**
   * The time at which the server last loaded its configuration, as text. A reload may change the values that the server
   * sends in ParameterStatus messages at login.
   */
  readonly configLoadTime: string;
  /**
   * Number of the server's reserved connection slots (superuser_reserved_connections and reserved_connections) that
   * this role may use.
   */
  readonly reservedSlots: number;
  /**
   * The `understudy.…` settings from ALTER ROLE … SET and ALTER DATABASE … SET, as `name=value` without the prefix.
   * Later entries take precedence.
   */
  readonly routerSettings: readonly string[];
}

/**
 * The profile used if the role or database does not exist, or if no server was queried. The server then reports a
 * missing role or database when the backend connection logs in.
 */
export const UNKNOWN_LOGIN_PROFILE: LoginProfile = {
  signature: '',
  roleOid: '',
  databaseOid: '',
  hasLoginTrigger: false,
  hasDateStyle: false,
  configLoadTime: '',
  reservedSlots: 0,
  routerSettings: [],
};

/** Number of columns in {@link LOGIN_PROFILE_COLUMNS}. */
const COLUMN_COUNT = 8;

/**
 * The select list that {@link parseLoginProfile} parses. In the enclosing query, `r` must be a pg_roles row and `d` a
 * pg_database row, possibly null. The columns need no special privileges.
 *
 * The hash leaves out role membership, most role attributes and the configuration file. Changes to those also reach
 * running sessions, so they need no new connection.
 */
export const LOGIN_PROFILE_COLUMNS = `
  pg_catalog.hashtextextended(pg_catalog.concat_ws(' ', r.oid, r.rolsuper, r.rolcanlogin, d.oid, d.datallowconn,
    pg_catalog.has_database_privilege(r.oid, d.oid, 'CONNECT'), pg_catalog.current_setting('local_preload_libraries'),
    CASE WHEN pg_catalog.pg_has_role('pg_read_all_settings', 'USAGE') THEN pg_catalog.current_setting('session_preload_libraries') END,
    (SELECT pg_catalog.json_agg(s ORDER BY s.setdatabase, s.setrole) FROM pg_catalog.pg_db_role_setting AS s
      WHERE s.setdatabase OPERATOR(pg_catalog.=) ANY (ARRAY[0, d.oid]) AND s.setrole OPERATOR(pg_catalog.=) ANY (ARRAY[0, r.oid]))), 0),
  r.oid,
  d.oid,
  COALESCE((pg_catalog.to_json(d) OPERATOR(pg_catalog.->>) 'dathasloginevt')::pg_catalog.bool, false),
  EXISTS (SELECT FROM pg_catalog.pg_db_role_setting AS s, pg_catalog.unnest(s.setconfig) AS c
    WHERE s.setdatabase OPERATOR(pg_catalog.=) ANY (ARRAY[0, d.oid]) AND s.setrole OPERATOR(pg_catalog.=) ANY (ARRAY[0, r.oid])
      AND pg_catalog.starts_with(c, 'DateStyle=')),
  pg_catalog.pg_conf_load_time(),
  CASE WHEN r.rolsuper THEN pg_catalog.current_setting('superuser_reserved_connections')::pg_catalog.int4 ELSE 0 END
    OPERATOR(pg_catalog.+)
  CASE WHEN r.rolsuper OR EXISTS (SELECT 1 FROM pg_catalog.pg_roles AS g
      WHERE g.rolname OPERATOR(pg_catalog.=) 'pg_use_reserved_connections' AND pg_catalog.pg_has_role(r.oid, g.oid, 'USAGE'))
    THEN COALESCE(pg_catalog.current_setting('reserved_connections', true), '0')::pg_catalog.int4 ELSE 0 END,
  (SELECT pg_catalog.json_agg(pg_catalog.substr(c, 12) ORDER BY s.setrole OPERATOR(pg_catalog.<>) 0, s.setdatabase OPERATOR(pg_catalog.<>) 0)
     FROM pg_catalog.pg_db_role_setting AS s, pg_catalog.unnest(s.setconfig) AS c
    WHERE s.setdatabase OPERATOR(pg_catalog.=) ANY (ARRAY[0, d.oid]) AND s.setrole OPERATOR(pg_catalog.=) ANY (ARRAY[0, r.oid])
      AND pg_catalog.starts_with(c, 'understudy.'))`;

/**
 * Parses the {@link LOGIN_PROFILE_COLUMNS}, which must be the last columns of the row. Returns {@link
 * UNKNOWN_LOGIN_PROFILE} if the row is missing or too short.
 */
export function parseLoginProfile(row: readonly (string | null)[] | undefined): LoginProfile {
  if (row === undefined || row.length < COLUMN_COUNT) return UNKNOWN_LOGIN_PROFILE;
  const [signature, role, database, trigger, dateStyle, configLoadTime, reserved, routerSettings] = row.slice(
    -COLUMN_COUNT,
  );
  return {
    signature: signature ?? '',
    roleOid: role ?? '',
    databaseOid: database ?? '',
    hasLoginTrigger: trigger === 't',
    hasDateStyle: dateStyle === 't',
    configLoadTime: configLoadTime ?? '',
    reservedSlots: Number(reserved ?? 0),
    routerSettings: routerSettings == null ? [] : (JSON.parse(routerSettings) as string[]),
  };
}
