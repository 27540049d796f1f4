// Reads the rights and settings that let applications write to a server, for `listWriteBarriers`.

import type { WriteAccess } from '@understudy/core/import';
import type { Endpoint } from '../client/connection.ts';
import { queryColumn, runStatements, USER_DATABASES_SQL } from './logical/catalog.ts';

const DATABASES_SQL = `pg_database WHERE datname IN (${USER_DATABASES_SQL})`;

const RESTRICTIONS_SQL = `SELECT format('ALTER DATABASE %I ALLOW_CONNECTIONS true', datname) AS remedy, false AS ordinary
    FROM ${DATABASES_SQL} AND NOT datallowconn AND NOT datistemplate
  UNION ALL SELECT format('ALTER DATABASE %I CONNECTION LIMIT -1', datname), false FROM ${DATABASES_SQL} AND datconnlimit = 0
  UNION ALL SELECT format('ALTER ROLE %I CONNECTION LIMIT -1', rolname), false FROM pg_roles WHERE rolconnlimit = 0
  UNION ALL SELECT format('ALTER ROLE %I VALID UNTIL %L', rolname, 'infinity'), true FROM pg_roles WHERE rolvaliduntil < now()
  UNION ALL SELECT concat('ALTER ', CASE WHEN setrole <> 0 THEN concat('ROLE ', setrole::regrole, ' IN DATABASE ' || quote_ident(datname))
      ELSE coalesce('DATABASE ' || quote_ident(datname), 'ROLE ALL') END, ' RESET default_transaction_read_only'), setrole <> 0
    FROM pg_db_role_setting LEFT JOIN pg_database d ON d.oid = setdatabase
    WHERE EXISTS (SELECT FROM unnest(setconfig) s WHERE s ~* '^default_transaction_read_only=(on|[ty1])')`;

/** Selects the roles that have a privilege in any of the access control lists that `acls` selects. */
const holdersSql = (acls: string, privilege: string): string => `to_json(ARRAY(
  SELECT DISTINCT CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END
    FROM (${acls}) lists (acl), aclexplode(nullif(acl, '{}')) WHERE privilege_type = '${privilege}'))`;

const SERVER_RIGHTS_SQL = `SELECT 'ALTER ROLE %s LOGIN' AS remedy, to_json(ARRAY(SELECT oid::regrole::text FROM pg_roles WHERE rolcanlogin)) AS holders
  UNION ALL SELECT format('GRANT CONNECT ON DATABASE %I TO %%s', datname), ${holdersSql("SELECT coalesce(datacl, acldefault('d', datdba))", 'CONNECT')}
    FROM ${DATABASES_SQL}`;

const TABLE_RIGHTS_SQL = `SELECT format('/* in the database %I, GRANT the rights to write to its tables TO %%s */', current_database()) AS remedy,
  ${holdersSql("SELECT coalesce(relacl, acldefault('r', relowner)) FROM pg_class WHERE oid >= 16384 AND relkind IN ('r', 'p') AND relpersistence <> 't'", 'INSERT')} AS holders`;

/** Leaves out the tables of a database that refuses the connection. Throws the errors of withConnection. */
export async function readWriteAccess(server: Endpoint): Promise<WriteAccess> {
  const rights = [...(await runStatements<'remedy' | 'holders'>(server, [SERVER_RIGHTS_SQL]))];
  for (const database of await queryColumn(server, USER_DATABASES_SQL))
    rights.push(
      ...(await runStatements<'remedy' | 'holders'>({ ...server, database }, [TABLE_RIGHTS_SQL]).catch(() => [])),
    );
  const restrictions = await runStatements<'remedy'>(server, [RESTRICTIONS_SQL]);
  return {
    roles: ['PUBLIC', ...(await queryColumn(server, 'SELECT oid::regrole FROM pg_roles'))],
    rights: Object.fromEntries(rights.map(({ remedy, holders }) => [remedy, JSON.parse(holders) as string[]])),
    restrictions: restrictions.map(({ remedy, ordinary }) => ({ remedy, isOrdinary: ordinary === 't' })),
  };
}
