// Reads the roles, rights and objects of a server in a form that can be compared across major versions. Any role can
// read the catalogs that are used here.

import { ROUTER_ROLE } from '@understudy/core/cluster';
import { OBJECT_EXISTS, type ObjectFacts } from '@understudy/core/import';
import type { Endpoint } from '../../client/connection.ts';
import { describeObjects, runStatements, USER_DATABASES_SQL } from './catalog.ts';
import { MANAGED_ROLES_PATTERN } from './roles.ts';

const roleName = (oid: string): string => `CASE ${oid} WHEN 0 THEN 'PUBLIC' ELSE pg_get_userbyid(${oid})::text END`;

/**
 * Selects a fact for each privilege in `acl`. An owner can give itself any privilege, so it gains nothing by MAINTAIN,
 * which PostgreSQL 17 has added.
 */
const privilegesSql = (acl: string, owner: string): string => `SELECT concat(privilege_type, ' for ',
    CASE grantee WHEN ${owner} THEN 'the owner' ELSE ${roleName('grantee')} END, CASE WHEN is_grantable THEN ' with grant option' END)
  FROM aclexplode(nullif(${acl}, '{}')) WHERE (grantee, privilege_type) <> (${owner}, 'MAINTAIN')`;

interface Catalog {
  readonly name: string;
  /** The SQL expressions for the owner and the privileges. */
  readonly owner?: string;
  readonly acl?: string;
  /** The object type for acldefault(), as an SQL expression. */
  readonly aclType?: string;
  /** SQL expressions for further facts, each null if it does not apply. */
  readonly facts?: readonly string[];
  readonly condition?: string;
}

const factIf = (condition: string, fact: string): string => `CASE WHEN ${condition} THEN '${fact}' END`;
const owned = (name: string, owner: string): Catalog => ({ name, owner });

/** Excludes what PostgreSQL creates as part of another object, such as array types and the constructors of ranges. */
const isIndependent = (catalog: string): string =>
  `NOT EXISTS (SELECT FROM pg_depend WHERE classid = '${catalog}'::regclass AND objid = ${catalog}.oid AND deptype = 'i')`;

const CATALOGS: readonly Catalog[] = [
  { name: 'pg_namespace', owner: 'nspowner', acl: 'nspacl', aclType: "'n'" },
  {
    name: 'pg_class',
    owner: 'relowner',
    acl: 'relacl',
    aclType: "CASE relkind WHEN 'S' THEN 's' ELSE 'r' END",
    facts: [
      factIf('relrowsecurity', 'row-level security'),
      factIf('relforcerowsecurity', 'forced row-level security'),
      "(SELECT string_agg(o, ' ' ORDER BY o) FROM unnest(reloptions) o WHERE o ~ '^security_')",
      // A restore puts inherited columns first, which changes the meaning of an INSERT without a column list.
      `(SELECT 'the column order ' || string_agg(attname, ' ' ORDER BY attnum) FROM pg_attribute
        WHERE attrelid = pg_class.oid AND attnum > 0 AND NOT attisdropped AND NOT relispartition
          AND EXISTS (SELECT FROM pg_inherits WHERE inhrelid = pg_class.oid))`,
      // pg_dump leaves these out. Those of pg_ivm keep its views up to date. Their names have OIDs in them.
      `(SELECT 'the internal triggers that call ' || string_agg(DISTINCT tgfoid::regproc::text COLLATE "C", ' and ') FROM pg_trigger
        WHERE tgrelid = pg_class.oid AND tgisinternal AND tgconstraint = 0 AND tgparentid = 0)`,
    ],
    // The indexes of constraints are compared as constraints.
    condition: "relkind <> 'c' AND NOT EXISTS (SELECT FROM pg_constraint WHERE conindid = pg_class.oid)",
  },
  {
    name: 'pg_proc',
    owner: 'proowner',
    acl: 'proacl',
    aclType: "'f'",
    facts: [factIf('prosecdef', 'SECURITY DEFINER'), factIf('proleakproof', 'LEAKPROOF')],
    condition: isIndependent('pg_proc'),
  },
  {
    name: 'pg_type',
    owner: 'typowner',
    acl: 'typacl',
    aclType: "'T'",
    condition: isIndependent('pg_type'),
  },
  { name: 'pg_language', owner: 'lanowner', acl: 'lanacl', aclType: "'l'" },
  { name: 'pg_foreign_data_wrapper', owner: 'fdwowner', acl: 'fdwacl', aclType: "'F'" },
  { name: 'pg_foreign_server', owner: 'srvowner', acl: 'srvacl', aclType: "'S'" },
  {
    name: 'pg_policy',
    facts: [
      "concat('command ', polcmd)",
      factIf('NOT polpermissive', 'AS RESTRICTIVE'),
      `(SELECT 'roles ' || string_agg(name, ' and ' ORDER BY name COLLATE "C") FROM unnest(polroles) r, concat(${roleName('r')}) name)`,
    ],
  },
  { name: 'pg_trigger', facts: ["concat('firing mode ', tgenabled)"], condition: 'NOT tgisinternal' },
  { name: 'pg_event_trigger', owner: 'evtowner', facts: ["concat('firing mode ', evtenabled)"] },
  { name: 'pg_rewrite', facts: ["concat('firing mode ', ev_enabled)"], condition: "rulename <> '_RETURN'" },
  // NOT NULL is a constraint only from PostgreSQL 18 on, and the names of the partitions' constraints vary.
  {
    name: 'pg_constraint',
    facts: [
      factIf('NOT convalidated', 'NOT VALID'),
      // pg_dump does not repeat DISABLE TRIGGER ALL for these, so the copy enforces the constraint.
      factIf(
        "EXISTS (SELECT FROM pg_trigger WHERE tgconstraint = pg_constraint.oid AND tgisinternal AND tgenabled = 'D')",
        'disabled triggers',
      ),
    ],
    condition: "contype <> 'n' AND conparentid = 0",
  },
  // Every installation has other collations, and a superuser can import more of them into pg_catalog.
  { ...owned('pg_collation', 'collowner'), condition: "collnamespace <> 'pg_catalog'::regnamespace" },
  { ...owned('pg_publication', 'pubowner'), condition: "pubname !~ '^understudy_copy_'" },
  { name: 'pg_extension', facts: ["'version ' || extversion", ownerUnlessSuperuser('extowner')] },
  owned('pg_conversion', 'conowner'),
  owned('pg_operator', 'oprowner'),
  owned('pg_opclass', 'opcowner'),
  owned('pg_statistic_ext', 'stxowner'),
  owned('pg_ts_config', 'cfgowner'),
  owned('pg_ts_dict', 'dictowner'),
  { name: 'pg_cast' },
];

/** The copy's superuser creates extensions, and it makes no difference which superuser owns one. */
function ownerUnlessSuperuser(owner: string): string {
  return `(SELECT 'owner ' || rolname FROM pg_roles r WHERE r.oid = ${owner} AND NOT rolsuper)`;
}

const catalogSql = ({ name, owner = '0', acl, aclType, facts = [], condition = 'true' }: Catalog): string =>
  `SELECT '${name}'::regclass::oid, oid, 0, ${owner}::oid, ${acl ?? 'NULL'}::aclitem[],
    ${aclType ? `acldefault((${aclType})::"char", ${owner})` : 'NULL::aclitem[]'}, ARRAY[${facts.join()}]::text[]
  FROM ${name} WHERE ${condition}`;

/**
 * The objects of PostgreSQL and of extensions differ between versions, so their facts are only the changes to their
 * initial privileges. The schema `public` is built in too, but belongs to the user.
 */
const OBJECTS_SQL = `WITH objects (class, id, sub, owner, acl, default_acl, facts) AS (
    ${CATALOGS.map(catalogSql).join('\nUNION ALL ')}
    UNION ALL SELECT 'pg_class'::regclass, attrelid, attnum, relowner, attacl, NULL, '{}'
      FROM pg_attribute JOIN pg_class c ON c.oid = attrelid WHERE attacl IS NOT NULL AND NOT attisdropped
  ), classified AS (
    SELECT o.*, initprivs, member.objid IS NOT NULL AS is_member,
      member.objid IS NULL AND (id >= 16384 OR (class, id) = ('pg_namespace'::regclass, 2200)) AS is_users
    FROM objects o LEFT JOIN pg_init_privs i ON (i.classoid, i.objoid, i.objsubid) = (class, id, sub)
      LEFT JOIN pg_depend member ON (member.classid, member.objid, member.deptype) = (class, id, 'e')
  ) SELECT type || ' ' || identity AS object, array_to_json(CASE WHEN is_users
      THEN facts || ARRAY[${factIf('sub = 0', OBJECT_EXISTS)}, CASE WHEN sub = 0 AND owner <> 0 THEN 'owner ' || pg_get_userbyid(owner) END] || present
      ELSE ARRAY(SELECT unnest(present) EXCEPT SELECT unnest(initial))
        || ARRAY(SELECT 'the revocation of ' || p FROM unnest(initial) p WHERE p <> ALL (present))
        || ${ownerUnlessSuperuser('owner')} END) AS facts
  FROM classified, pg_identify_object(class, id, sub),
    LATERAL (SELECT ARRAY(${privilegesSql('coalesce(acl, default_acl)', 'owner')}),
      ARRAY(${privilegesSql('coalesce(initprivs, default_acl)', 'owner')})) privileges (present, initial)
  WHERE (is_users OR is_member OR acl IS NOT NULL) AND coalesce(schema, '') !~ '^"?(information_schema"?$|pg_toast|pg_temp)'
    AND identity !~ '^"?(information_schema"?$|pg_toast|pg_temp)| on "?pg_temp'
  UNION ALL SELECT 'default privileges ' || (pg_identify_object(tableoid, oid, 0)).identity,
    to_json(ARRAY(${privilegesSql('defaclacl', 'defaclrole')}) || '${OBJECT_EXISTS}'::text) FROM pg_default_acl
  UNION ALL SELECT format('user mapping for %s on server %s', usename, srvname), json_build_array('${OBJECT_EXISTS}',
    ${factIf(
      `umoptions IS NULL AND current_setting('is_superuser') = 'off' AND NOT CASE umuser
        WHEN 0 THEN pg_has_role((SELECT srvowner FROM pg_foreign_server WHERE oid = srvid), 'USAGE')
        ELSE usename = current_user AND has_server_privilege(srvid, 'USAGE') END`,
      'its options (hidden from the role that copies)',
    )}) FROM pg_user_mappings`;

/** There may be millions, so only the combinations of owner and privileges are compared. */
const LARGE_OBJECTS_SQL = `SELECT 'large objects of ' || pg_get_userbyid(lomowner) AS object,
    to_json(ARRAY(${privilegesSql("coalesce(acl::aclitem[], acldefault('L', lomowner))", 'lomowner')}) || '${OBJECT_EXISTS}'::text) AS facts
  FROM (SELECT DISTINCT lomowner, lomacl::text AS acl FROM pg_largeobject_metadata) combinations`;

/**
 * Before PostgreSQL 16, a membership has no options of its own: the member's INHERIT applies, and SET ROLE is allowed.
 * CREATEROLE then also gave the right to manage every role that is no superuser. The values of settings may be secret.
 * The router's privileges on databases are left out, because the copy's agent grants them.
 */
const SERVER_SQL = `SELECT 'role ' || rolname AS object, to_json(ARRAY[${[
  factIf("rolname !~ '^pg_'", OBJECT_EXISTS),
  factIf('rolsuper', 'SUPERUSER'),
  factIf('rolcanlogin', 'LOGIN'),
  ...['CREATEROLE', 'CREATEDB', 'REPLICATION', 'BYPASSRLS'].map(name => factIf(`rol${name} AND NOT rolsuper`, name)),
  factIf(
    "rolcreaterole AND NOT rolsuper AND current_setting('server_version_num')::int < 160000",
    'the right to alter and grant roles without ADMIN OPTION',
  ),
  factIf('NOT rolinherit', 'NOINHERIT'),
  "'CONNECTION LIMIT ' || nullif(rolconnlimit, -1)",
  "'VALID UNTIL ' || to_char(rolvaliduntil AT TIME ZONE 'UTC', 'YYYY-MM-DD HH24:MI:SS')",
].join()}]) AS facts FROM pg_roles
  UNION ALL SELECT 'role ' || rolname, json_build_array('membership in ' || name,
      CASE WHEN admin_option THEN 'ADMIN OPTION for ' || name END,
      CASE WHEN coalesce((j->>'inherit_option')::bool, rolinherit) THEN 'the privileges of ' || name END,
      CASE WHEN coalesce((j->>'set_option')::bool, true) THEN 'SET ROLE ' || name END)
    FROM pg_auth_members m JOIN pg_roles r ON r.oid = member, to_jsonb(m) j, pg_get_userbyid(roleid) name
    WHERE rolname !~ '^pg_' OR name !~ '^pg_'
  UNION ALL SELECT 'database ' || datname, to_json(ARRAY(${privilegesSql("coalesce(datacl, acldefault('d', datdba))", 'datdba')}
        AND pg_get_userbyid(grantee) <> '${ROUTER_ROLE}')
      || ARRAY['${OBJECT_EXISTS}', ${ownerUnlessSuperuser('datdba')}, 'CONNECTION LIMIT ' || nullif(datconnlimit, -1), ${factIf('datistemplate', 'IS_TEMPLATE')}])
    FROM pg_database WHERE datname IN (${USER_DATABASES_SQL}) OR datname = 'template1'
  UNION ALL SELECT 'replication origin ' || roname, '["${OBJECT_EXISTS}"]' FROM pg_replication_origin WHERE roname !~ '^pg_'
  UNION ALL SELECT 'tablespace ' || spcname, '["${OBJECT_EXISTS}"]' FROM pg_tablespace WHERE oid >= 16384
  UNION ALL SELECT CASE setrole WHEN 0 THEN coalesce('database ' || datname, 'all roles') ELSE 'role ' || pg_get_userbyid(setrole) END,
      json_build_array(concat('the setting ', lower(split_part(setting, '=', 1)), CASE WHEN setrole <> 0 THEN ' in ' || datname END))
    FROM pg_db_role_setting LEFT JOIN pg_database d ON d.oid = setdatabase, unnest(setconfig) setting
    WHERE setdatabase = 0 OR datname IN (${USER_DATABASES_SQL}) OR datname = 'template1'`;

const PARAMETERS_SQL = `SELECT 'parameter ' || parname AS object, to_json(ARRAY(${privilegesSql('paracl', '10')})) AS facts
  FROM pg_parameter_acl`;

/** Reads the roles, databases and tablespaces, except Understudy's own. Throws the errors of withConnection. */
export async function readServerFacts(endpoint: Endpoint, signal: AbortSignal): Promise<ObjectFacts> {
  const [row] = await runStatements(endpoint, ["SELECT to_regclass('pg_parameter_acl') AS parameters"], signal);
  const sql = `SELECT * FROM (${SERVER_SQL}) facts WHERE object !~ '^role (${MANAGED_ROLES_PATTERN})$'`;
  return await readFacts(endpoint, row?.['parameters'] ? `${sql} UNION ALL ${PARAMETERS_SQL}` : sql, undefined, signal);
}

/** Reads the objects of the endpoint's database. Throws the errors of withConnection. */
export function readDatabaseFacts(
  endpoint: Endpoint,
  includesLargeObjects: boolean,
  signal: AbortSignal,
): Promise<ObjectFacts> {
  const sql = includesLargeObjects ? `${OBJECTS_SQL} UNION ALL ${LARGE_OBJECTS_SQL}` : OBJECTS_SQL;
  return readFacts(endpoint, sql, endpoint.database, signal);
}

/** A newer version quotes more names, because it has more keywords. */
export const formatObjectName = (identity: string, database: string | undefined): string =>
  identity.replaceAll(/"([a-z_][a-z0-9_]*)"/g, '$1') + (database === undefined ? '' : ` (database ${database})`);

async function readFacts(
  endpoint: Endpoint,
  sql: string,
  database: string | undefined,
  signal: AbortSignal,
): Promise<ObjectFacts> {
  const factsByObject = new Map<string, readonly string[]>();
  for (const { object, facts } of await describeObjects<'object' | 'facts'>(endpoint, sql, signal)) {
    const name = formatObjectName(object, database);
    const present = (JSON.parse(facts) as (string | null)[]).filter(fact => fact !== null);
    if (present.length > 0) factsByObject.set(name, [...(factsByObject.get(name) ?? []), ...present]);
  }
  return factsByObject;
}
