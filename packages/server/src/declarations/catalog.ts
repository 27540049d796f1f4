// Reads what the planner needs from the primary. Every function throws the errors of `withConnection`.

import {
  type Catalog,
  type CatalogDatabase,
  type CatalogRole,
  type DatabaseContents,
  type Declarations,
  type Items,
} from '@understudy/core/declarations';
import type { Connection } from '@understudy/postgres/client';
import { forEachDatabase, type Primary } from './primary.ts';

const settingsSql = (condition: string): string => `(SELECT coalesce(json_object_agg(lower(split_part(entry, '=', 1)),
  substr(entry, strpos(entry, '=') + 1)), '{}') FROM pg_db_role_setting, unnest(setconfig) entry WHERE ${condition})`;

/**
 * The options of a membership exist since PostgreSQL 16. The creator of a role has one that only lets it manage that
 * role. A superuser's GRANT counts as that of the bootstrap superuser, whose OID is 10.
 */
const MEMBERSHIPS_SQL = `SELECT coalesce(json_agg(json_build_object('role', pg_get_userbyid(roleid),
    'inherits', coalesce((to_jsonb(m) ->> 'inherit_option')::bool, rolinherit), 'isRevocable', grantor = 10 OR NOT to_jsonb(m) ? 'set_option')), '[]')
  FROM pg_auth_members m WHERE member = r.oid
    AND NOT to_jsonb(m) @> '{"inherit_option": false, "set_option": false}'`;

/** Default privileges have an owner, but are nobody's data. */
const DEPENDENCIES_SQL = `SELECT coalesce(json_agg(d), '[]') FROM (
    SELECT datname AS database, bool_or(deptype = 'o' AND classid <> 'pg_default_acl'::regclass) AS "isOwner",
      bool_or(classid = 'pg_auth_members'::regclass) AS "isGrantor"
    FROM pg_shdepend LEFT JOIN pg_database ON pg_database.oid = dbid
    WHERE rolname = ANY ($1) AND refclassid = 'pg_authid'::regclass AND refobjid = r.oid GROUP BY 1 ORDER BY 1) d`;

const CLUSTER_SQL = `SELECT json_build_object('major', current_setting('server_version_num')::int / 10000,
  'roles', (SELECT json_agg(json_build_array(rolname, json_build_object('login', rolcanlogin, 'superuser', rolsuper,
    'createDatabase', rolcreatedb, 'createRole', rolcreaterole, 'replication', rolreplication, 'bypassRls', rolbypassrls,
    'inherit', rolinherit, 'isExpired', coalesce(rolvaliduntil < now(), false), 'connectionLimit', rolconnlimit, 'verifier', rolpassword,
    'settings', ${settingsSql('setdatabase = 0 AND setrole = r.oid')}, 'memberOf', (${MEMBERSHIPS_SQL}),
    'dependencies', (${DEPENDENCIES_SQL}))) ORDER BY rolname) FROM pg_authid r),
  'databases', (SELECT json_agg(json_build_array(datname, json_build_object('owner', pg_get_userbyid(datdba),
    'allowsConnections', datallowconn, 'admitsOwner', has_database_privilege(datdba, d.oid, 'CONNECT'),
    'settings', ${settingsSql('setdatabase = d.oid AND setrole = 0')})))
    FROM pg_database d)) AS catalog`;

const isOfExtensionSql = (alias: string): string =>
  `(${alias}.tableoid, ${alias}.oid) IN (SELECT classid, objid FROM pg_depend WHERE deptype = 'e')`;

/**
 * A superuser may be the owner, so the system's schemas are left out. An object in a schema that its own owner may not
 * use is out of reach for the statements, which run as that owner.
 */
const CONTENTS_SQL = `WITH schemas AS (
    SELECT *, ${isOfExtensionSql('n')} AS is_of_extension FROM pg_namespace n
    WHERE nspname !~ '^pg_' AND nspname <> 'information_schema'
  ), relations AS (
    SELECT c.oid, format('%I.%I', nspname, relname) AS name, relowner, relacl, ${isOfExtensionSql('c')} AS is_of_extension,
      CASE WHEN NOT has_schema_privilege(relowner, n.oid, 'USAGE') THEN 'OTHER' WHEN relkind = 'S' THEN 'SEQUENCE' ELSE 'TABLE' END AS kind
    FROM pg_class c JOIN schemas n ON n.oid = relnamespace WHERE relkind IN ('r', 'p', 'v', 'm', 'f', 'S')
  ), objects (kind, name, owner, acl, is_of_extension) AS (
    SELECT 'DATABASE', quote_ident(datname), datdba, coalesce(datacl, acldefault('d', datdba)), false
      FROM pg_database WHERE datname = current_database()
    UNION ALL SELECT 'SCHEMA', quote_ident(nspname), nspowner, nspacl, is_of_extension FROM schemas
    UNION ALL SELECT kind, name, relowner, relacl, is_of_extension FROM relations
    UNION ALL SELECT 'OTHER', name || '.' || quote_ident(attname), relowner, attacl, is_of_extension
      FROM relations JOIN pg_attribute ON attrelid = relations.oid WHERE attacl IS NOT NULL
    UNION ALL SELECT CASE WHEN defaclnamespace <> 0 THEN 'OTHER'
        ELSE 'FUTURE ' || CASE defaclobjtype WHEN 'r' THEN 'TABLES' WHEN 'S' THEN 'SEQUENCES' ELSE 'SCHEMAS' END END,
      'the future objects in ' || defaclnamespace::regnamespace, defaclrole, defaclacl, false
      FROM pg_default_acl WHERE defaclobjtype IN ('r', 'S', 'n')
  ), groups AS (
    SELECT kind, pg_get_userbyid(owner) AS owner, json_agg(name) AS names, is_of_extension AS "isOfExtension",
      (SELECT coalesce(json_agg(json_build_object('role', CASE WHEN grantee <> 0 THEN pg_get_userbyid(grantee) END,
          'privilege', privilege_type, 'isByOwner', grantor = objects.owner)), '[]')
        FROM aclexplode(CASE WHEN cardinality(acl) > 0 THEN acl END) WHERE grantee <> objects.owner) AS grants
    FROM objects GROUP BY kind, objects.owner, acl, is_of_extension
  )
  SELECT json_build_object('extensions', ARRAY(SELECT extname FROM pg_extension), 'objects', ARRAY(SELECT g FROM groups g)) AS contents`;

type Entries<Value> = readonly (readonly [string, Value])[];

/** Reads all roles and databases, and the contents of the declared databases. */
export async function readCatalog(
  primary: Primary,
  connection: Connection,
  declarations: Declarations,
  applied: Items,
): Promise<Catalog> {
  const absent = [...declarations.roles].flatMap(([name, role]) => (role.absent ? [name] : []));
  const { rows } = await connection.client.query<{ catalog: string }>(CLUSTER_SQL, [absent]);
  const cluster: { major: number; roles: Entries<CatalogRole>; databases: Entries<CatalogDatabase> } = JSON.parse(
    rows[0]!.catalog,
  );
  const contents = new Map<string, DatabaseContents>();
  const readable = cluster.databases.filter(
    ([name, each]) => each.allowsConnections && declarations.databases.has(name),
  );
  await forEachDatabase(
    readable.map(([name]) => name),
    async name => {
      const row = await primary.connect(name, each => each.queryRow<'contents'>(CONTENTS_SQL));
      contents.set(name, JSON.parse(row.contents));
    },
  );
  return {
    major: cluster.major,
    roles: new Map(cluster.roles),
    databases: new Map(
      cluster.databases.map(([name, each]) => [name, { ...each, contents: contents.get(name) ?? null }]),
    ),
    applied,
  };
}
