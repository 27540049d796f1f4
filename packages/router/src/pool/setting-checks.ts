// Looks up what decides whether PostgreSQL accepts a login's settings. A backend checks a setting once, when it is set
// (process_startup_options and process_settings in postinit.c), and keeps the value after a REVOKE or a DROP. Logins
// may therefore share backends only while these facts stay the same.

import type { BackendConnection } from '../backend/connection.ts';
import { PreparedInternalQuery } from '../backend/internal-query.ts';

const ROLE_SETTINGS = ['role', 'session_authorization'];
const TABLESPACE_SETTINGS = ['default_tablespace', 'temp_tablespaces'];
/** The settings that name an object. The last two name one in the database, whose catalog the router polls. */
export const OBJECT_SETTINGS: readonly string[] = [
  ...ROLE_SETTINGS,
  ...TABLESPACE_SETTINGS,
  'default_table_access_method',
  'default_text_search_config',
];

/** The settings that drivers commonly send, and every role may set. A login that has no others needs no lookup. */
export const UNCHECKED_SETTINGS: ReadonlySet<string> = new Set([
  'application_name',
  'client_encoding',
  'client_min_messages',
  'datestyle',
  'extra_float_digits',
  'geqo',
  'idle_in_transaction_session_timeout',
  'intervalstyle',
  'lock_timeout',
  'search_path',
  'standard_conforming_strings',
  'statement_timeout',
  'timezone',
]);

/** The parameters `$3` to `$5` of the query: the names that a client sets, separated by commas, and its two roles. */
export type ClientSettingsToCheck = readonly [names: string, role: string, sessionAuthorization: string];

/** Takes a client's startup settings by their normalized names. `names` is empty if none needs a check. */
export function selectSettingsToCheck(settings: ReadonlyMap<string, string>): ClientSettingsToCheck {
  const names = [...settings.keys()].filter(name => !UNCHECKED_SETTINGS.has(name) && /^[\w.$]+$/.test(name));
  return [names.sort().join(), settings.get('role') ?? '', settings.get('session_authorization') ?? ''];
}

const list = (names: readonly string[]): string => `'{${names}}'::pg_catalog.text[]`;

/** Only a granted privilege counts, so that most logins have no facts, and share the backends of plain ones. */
const MAY_SET_SQL = "pg_catalog.has_parameter_privilege(h.oid, c.name, 'SET')";

const buildQuery = (membership: 'MEMBER' | 'SET', maySetSql = 'false'): PreparedInternalQuery =>
  new PreparedInternalQuery(`WITH login AS (
      SELECT oid, rolname, rolsuper FROM pg_catalog.pg_roles WHERE rolname OPERATOR(pg_catalog.=) $1::pg_catalog.name
    ), from_client AS (
      SELECT pg_catalog.unnest(pg_catalog.string_to_array($3, ',')) AS name
    ), stored AS (
      SELECT name, entry FROM login, pg_catalog.pg_database AS d, pg_catalog.pg_db_role_setting AS s,
        pg_catalog.unnest(s.setconfig) AS entry, pg_catalog.unnest(${list([...ROLE_SETTINGS, ...TABLESPACE_SETTINGS])}) AS name
      WHERE d.datname OPERATOR(pg_catalog.=) $2::pg_catalog.name AND pg_catalog.starts_with(entry, pg_catalog.concat(name, '='))
        AND s.setdatabase OPERATOR(pg_catalog.=) ANY (ARRAY[0, d.oid]) AND s.setrole OPERATOR(pg_catalog.=) ANY (ARRAY[0, login.oid])
    ), named AS (
      SELECT oid, rolname, rolsuper FROM pg_catalog.pg_roles WHERE rolname OPERATOR(pg_catalog.=) ANY (ARRAY(
        SELECT pg_catalog.substr(entry, pg_catalog.length(name) OPERATOR(pg_catalog.+) 2)::pg_catalog.name FROM stored
          WHERE name OPERATOR(pg_catalog.=) ANY (${list(ROLE_SETTINGS)})
        UNION ALL VALUES ($4::pg_catalog.name), ($5::pg_catalog.name)))
    )
    SELECT pg_catalog.concat_ws(' ', 'role', g.oid, pg_catalog.hashname(g.rolname), g.rolsuper,
        pg_catalog.pg_has_role(login.oid, g.oid, '${membership}')) FROM login, named AS g
    UNION ALL SELECT pg_catalog.concat_ws(' ', 'tablespace', t.oid, pg_catalog.hashname(t.spcname), h.oid,
        pg_catalog.has_tablespace_privilege(h.oid, t.oid, 'CREATE'))
      FROM (TABLE login UNION TABLE named) AS h, pg_catalog.pg_tablespace AS t
      WHERE ARRAY(SELECT name FROM stored UNION ALL TABLE from_client) OPERATOR(pg_catalog.&&) ${list(TABLESPACE_SETTINGS)}
    UNION ALL SELECT pg_catalog.concat_ws(' ', 'may set', h.oid, c.name)
      FROM (TABLE login UNION TABLE named) AS h, from_client AS c WHERE NOT h.rolsuper AND ${maySetSql}`);

/** PostgreSQL 15 has added privileges on settings, and 16 the option SET of a membership. */
const QUERIES = {
  14: buildQuery('MEMBER'),
  15: buildQuery('MEMBER', MAY_SET_SQL),
  later: buildQuery('SET', MAY_SET_SQL),
} as const;

/**
 * Returns one row for each fact on which the client's settings depend, or those of ALTER ROLE and ALTER DATABASE, in no
 * particular order. The query needs no privileges. Rejects as `BackendConnection.run` does.
 */
export function querySettingChecks(
  connection: BackendConnection,
  parameters: readonly [role: string, database: string, ...ClientSettingsToCheck],
): Promise<(string | null)[][]> {
  const major = Number.parseInt(connection.parameters.get('server_version') ?? '', 10);
  return QUERIES[major === 14 || major === 15 ? major : 'later'].run(connection, parameters);
}
