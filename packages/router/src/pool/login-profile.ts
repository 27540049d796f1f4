// Queries the login profile: the server-side properties (role, database and their default settings) that determine what
// a new session looks like. Clients share a pool only if their profiles match.

import { OBJECT_SETTINGS } from './setting-checks.ts';

/** The server-side properties of a login, as opposed to the parameters that the client sends. */
export interface LoginProfile {
  /**
   * A text that stays the same as long as a login produces an equivalent session. It covers the role and database OIDs,
   * the ALTER ROLE … SET and ALTER DATABASE … SET entries, the preloaded libraries, the right to connect, and the
   * facts of setting-checks.ts. A connection opened before it changed must not serve a client that logged in later.
   */
  readonly signature: string;
  /** OID of the database, or '' if unknown. */
  readonly databaseOid: string;
  /** Whose CONNECTION LIMIT of 0 keeps the login out. Null also if the server would give another reason first. */
  readonly closedBy: 'role' | 'database' | null;
  /** True if the server has the settings of pgaudit, which any role can see. */
  readonly isAudited: boolean;
  /** True if the database has a login event trigger (PostgreSQL 17), which can make every session different. */
  readonly hasLoginTrigger: boolean;
  /** True if ALTER ROLE … SET or ALTER DATABASE … SET specifies a DateStyle. */
  readonly hasDateStyle: boolean;
  /** True if they specify a role. */
  readonly hasRole: boolean;
  /** True if the login has one of the `OBJECT_SETTINGS`. */
  readonly hasObjectSetting: boolean;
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
  /** The entries for session_preload_libraries and local_preload_libraries, as `name=value`, in the same order. */
  readonly preloadSettings: readonly string[];
}

/**
 * The profile used if the role or database does not exist, or if no server was queried. The server then reports a
 * missing role or database when the backend connection logs in.
 */
export const UNKNOWN_LOGIN_PROFILE: LoginProfile = {
  signature: '',
  databaseOid: '',
  closedBy: null,
  isAudited: false,
  hasLoginTrigger: false,
  hasDateStyle: false,
  hasRole: false,
  hasObjectSetting: false,
  configLoadTime: '',
  reservedSlots: 0,
  routerSettings: [],
  preloadSettings: [],
};

/** Number of columns in {@link LOGIN_PROFILE_COLUMNS}. */
const COLUMN_COUNT = 8;
const ROUTER_SETTING_PREFIX = 'understudy.';
const DATE_STYLE_PREFIX = 'DateStyle=';
const PRELOAD_PREFIXES = ['session_preload_libraries=', 'local_preload_libraries='];
const READ_PREFIXES = [ROUTER_SETTING_PREFIX, DATE_STYLE_PREFIX, ...PRELOAD_PREFIXES];

/**
 * The select list that {@link parseLoginProfile} parses. The columns need no special privileges. Every login runs it,
 * and most of the cost is the start of each plan node, so it reads each catalog once and neither sorts nor aggregates.
 *
 * The signature leaves out role membership, most role attributes and the configuration file. Changes to those also
 * reach running sessions, so they need no new connection. Of the `OBJECT_SETTINGS`, only names are selected.
 */
const LOGIN_PROFILE_COLUMNS = `
  pg_catalog.concat_ws(' ', r.oid, r.rolsuper, r.rolcanlogin, d.oid, d.datallowconn,
    pg_catalog.has_database_privilege(r.oid, d.oid, 'CONNECT'), pg_catalog.current_setting('local_preload_libraries'),
    CASE WHEN pg_catalog.pg_has_role('pg_read_all_settings', 'USAGE') THEN pg_catalog.current_setting('session_preload_libraries') END),
  d.oid,
  CASE WHEN r.rolsuper OR NOT r.rolcanlogin THEN NULL WHEN r.rolconnlimit OPERATOR(pg_catalog.=) 0 THEN 'role'
    WHEN d.datconnlimit OPERATOR(pg_catalog.=) 0 AND d.datallowconn AND pg_catalog.has_database_privilege(r.oid, d.oid, 'CONNECT') THEN 'database' END,
  pg_catalog.current_setting('pgaudit.log', true) IS NOT NULL,
  d.dathasloginevt,
  pg_catalog.pg_conf_load_time(),
  CASE WHEN r.rolsuper THEN pg_catalog.current_setting('superuser_reserved_connections')::pg_catalog.int4 ELSE 0 END
    OPERATOR(pg_catalog.+)
  CASE WHEN pg_catalog.pg_has_role(r.oid, pg_catalog.to_regrole('pg_use_reserved_connections')::pg_catalog.oid, 'USAGE')
    THEN pg_catalog.current_setting('reserved_connections', true)::pg_catalog.int4 ELSE 0 END,
  pg_catalog.to_json(ARRAY(
    SELECT pg_catalog.json_build_array(s.setrole, s.setdatabase, pg_catalog.hash_array_extended(s.setconfig, 0)::pg_catalog.text,
      ARRAY(SELECT CASE WHEN c OPERATOR(pg_catalog.^@) ANY ('{${READ_PREFIXES}}') THEN c
          ELSE pg_catalog.split_part(c COLLATE pg_catalog."C", '=', 1) END
        FROM pg_catalog.unnest(s.setconfig) AS c
        WHERE c OPERATOR(pg_catalog.^@) ANY ('{${READ_PREFIXES},${OBJECT_SETTINGS.map(name => `${name}=`)}}')))
    FROM pg_catalog.pg_db_role_setting AS s
    WHERE s.setdatabase OPERATOR(pg_catalog.=) ANY (ARRAY[0, d.oid]) AND s.setrole OPERATOR(pg_catalog.=) ANY (ARRAY[0, r.oid])))`;

/**
 * Returns the query for the profile of the role `$1` in the database `$2`. Before PostgreSQL 17, pg_database has no
 * `dathasloginevt`, and the name refers to the outer column.
 *
 * @param firstColumns Further columns, which may refer to the role as `r`.
 * @param roles FROM items that end with pg_roles or pg_authid.
 */
export const buildLoginProfileQuery = (firstColumns = 'true', roles = 'pg_catalog.pg_roles'): string =>
  `SELECT ${firstColumns}, ${LOGIN_PROFILE_COLUMNS}
   FROM ${roles} AS r CROSS JOIN (SELECT false AS dathasloginevt) AS absent
     LEFT JOIN LATERAL (SELECT oid, datallowconn, datconnlimit, dathasloginevt FROM pg_catalog.pg_database
       WHERE datname OPERATOR(pg_catalog.=) $2::pg_catalog.name) AS d ON true
   WHERE r.rolname OPERATOR(pg_catalog.=) $1::pg_catalog.name`;

/** Returns the part of the signature that is the same in all databases: the role's OID, SUPERUSER and LOGIN. */
export const getRoleAttributes = ({ signature }: LoginProfile): string => signature.split(' ', 3).join(' ');

/** A row of pg_db_role_setting. An OID of '0' stands for all. Other entries may be secret, or in another encoding. */
type StoredSettings = readonly [roleOid: string, databaseOid: string, hash: string, entries: readonly string[]];

const getPrecedence = ([role, database]: StoredSettings): number => 2 * Number(role !== '0') + Number(database !== '0');

/**
 * Parses the {@link LOGIN_PROFILE_COLUMNS}, which must be the last columns of the row. Returns {@link
 * UNKNOWN_LOGIN_PROFILE} if the row is missing or too short.
 */
export function parseLoginProfile(row: readonly (string | null)[] | undefined): LoginProfile {
  if (row === undefined || row.length < COLUMN_COUNT) return UNKNOWN_LOGIN_PROFILE;
  const [attributes, database, closedBy, audited, trigger, configLoadTime, reserved, settings] = row.slice(
    -COLUMN_COUNT,
  );
  const stored = (JSON.parse(settings ?? '[]') as StoredSettings[]).sort((a, b) => getPrecedence(a) - getPrecedence(b));
  const entries = stored.flatMap(each => each[3]);
  return {
    signature: `${attributes} ${stored.map(each => `${getPrecedence(each)}:${each[2]}`)}`,
    databaseOid: database ?? '',
    closedBy: closedBy === 'role' || closedBy === 'database' ? closedBy : null,
    isAudited: audited === 't',
    hasLoginTrigger: trigger === 't',
    hasDateStyle: entries.some(entry => entry.startsWith(DATE_STYLE_PREFIX)),
    hasRole: entries.includes('role'),
    hasObjectSetting: entries.some(entry => OBJECT_SETTINGS.includes(entry)),
    configLoadTime: configLoadTime ?? '',
    reservedSlots: Number(reserved ?? 0),
    routerSettings: entries
      .filter(entry => entry.startsWith(ROUTER_SETTING_PREFIX))
      .map(entry => entry.slice(ROUTER_SETTING_PREFIX.length)),
    preloadSettings: entries.filter(entry => PRELOAD_PREFIXES.some(prefix => entry.startsWith(prefix))),
  };
}
