/** What the servers give to whoever logs in now, beside what the client itself asks for. */
export interface LoginFacts {
  /**
   * Equal as long as a login leads to the same session: the same role and database (not others of the same name), the same ALTER ROLE … SET and ALTER DATABASE
   * … SET, the same libraries, the same right to connect. A connection from before a change is no connection for a client from after it.
   */
  readonly signature: string;
  /** OID of the role: one that was dropped and made again is another. */
  readonly role: string;
  /** The same of the database; '' when it is not known. */
  readonly database: string;
  /** A login event trigger (PostgreSQL 17) may make of each login another session. */
  readonly hasLoginTrigger: boolean;
  /** ALTER ROLE … SET or ALTER DATABASE … SET gives a DateStyle. */
  readonly hasDateStyle: boolean;
  /** When the server last read its configuration, as text: what it reports of its settings may have changed with it. */
  readonly configurationLoaded: string;
  /** Connections that the server keeps for such roles when all others are in use. */
  readonly reservedPlaces: number;
  /** What ALTER ROLE … SET and ALTER DATABASE … SET say to the router (`understudy.…`), as `name=value` without the prefix; what stands later counts more. */
  readonly wishes: readonly string[];
}

/** A role or a database that the server does not know, or a server that was not asked: it will say itself what is wrong. */
export const UNKNOWN_LOGIN: LoginFacts = {
  signature: '',
  role: '',
  database: '',
  hasLoginTrigger: false,
  hasDateStyle: false,
  configurationLoaded: '',
  reservedPlaces: 0,
  wishes: [],
};

/** Number of columns in {@link LOGIN_FACTS}. */
const COLUMNS = 8;

/**
 * Columns that {@link readLoginFacts} reads, where `r` is the row of pg_roles and `d` that of pg_database (or nothing). Any role may ask for them. What running
 * sessions feel as well (membership in roles, attributes of the role, the configuration file) needs no new connection and is left out.
 */
export const LOGIN_FACTS = `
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

/** Reads the last columns of a row. */
export function readLoginFacts(row: readonly (string | null)[] | undefined): LoginFacts {
  if (row === undefined || row.length < COLUMNS) return UNKNOWN_LOGIN;
  const [signature, role, database, trigger, dateStyle, loaded, reserved, wishes] = row.slice(-COLUMNS);
  return {
    signature: signature ?? '',
    role: role ?? '',
    database: database ?? '',
    hasLoginTrigger: trigger === 't',
    hasDateStyle: dateStyle === 't',
    configurationLoaded: loaded ?? '',
    reservedPlaces: Number(reserved ?? 0),
    wishes: wishes == null ? [] : (JSON.parse(wishes) as string[]),
  };
}
