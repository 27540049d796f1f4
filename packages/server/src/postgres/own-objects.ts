import { randomBytes } from 'node:crypto';
import { formatVerifier, makeVerifier, parseVerifier } from '@understudy/wire';
import type { Connection, Row } from './connection.ts';
import { AGENT_ROLE, agentLogin, type Credentials, OWN_DATABASE, ROUTER_ROLE } from './credentials.ts';
import { REPLICATION_ROLE } from './settings.ts';

const SECRET_QUERY = 'SELECT a.rolpassword, a.rolvaliduntil, a.rolcanlogin FROM pg_catalog.pg_authid a WHERE a.rolname = user_name';

/** What is asked for each client that logs in. */
const ABOUT_LOGINS = ['pg_roles', 'pg_database', 'pg_db_role_setting'].map(name => `pg_catalog.${name}`);

/**
 * What the router's role needs, in whichever database it logs in to; may be made again. `understudy.user_secret(name)` gives the router a user's SCRAM verifier: pg_authid can be
 * read by superusers only, so the function runs with its owner's rights, with a fixed search_path, and nobody else may call it.
 */
const ROUTER_OBJECTS: readonly string[] = [
  `GRANT pg_monitor TO ${ROUTER_ROLE}`,
  'CREATE SCHEMA IF NOT EXISTS understudy',
  'REVOKE ALL ON SCHEMA understudy FROM PUBLIC',
  `CREATE OR REPLACE FUNCTION understudy.user_secret(user_name pg_catalog.name, OUT verifier pg_catalog.text, OUT valid_until pg_catalog.timestamptz, OUT can_login pg_catalog.bool)
     RETURNS SETOF pg_catalog.record LANGUAGE sql STABLE STRICT SECURITY DEFINER SET search_path = pg_catalog, pg_temp
     AS $$${SECRET_QUERY}$$`,
  'REVOKE ALL ON FUNCTION understudy.user_secret(pg_catalog.name) FROM PUBLIC',
  `GRANT USAGE ON SCHEMA understudy TO ${ROUTER_ROLE}`,
  `GRANT EXECUTE ON FUNCTION understudy.user_secret(pg_catalog.name) TO ${ROUTER_ROLE}`,
  // Everybody may read them, until somebody hardens the server.
  `GRANT USAGE ON SCHEMA pg_catalog TO ${ROUTER_ROLE}`,
  `GRANT SELECT ON ${ABOUT_LOGINS.join(', ')} TO ${ROUTER_ROLE}`,
];

/**
 * The same in Understudy's own database, where they belong to its agents, and the way back for these: `understudy.restore_agent()` makes their role a superuser again. It runs with the
 * rights of the role that initdb made (whose OID is 10), which PostgreSQL lets nobody take away. Who may call it has to know a password of Understudy's anyway.
 */
export function ownObjects(agentVerifier: string): readonly string[] {
  return [
    ...ROUTER_OBJECTS,
    `ALTER SCHEMA understudy OWNER TO ${AGENT_ROLE}`,
    `ALTER FUNCTION understudy.user_secret(pg_catalog.name) OWNER TO ${AGENT_ROLE}`,
    // What it looks at can then be seen even while it is no superuser.
    `GRANT pg_monitor TO ${AGENT_ROLE}`,
    `CREATE OR REPLACE FUNCTION understudy.restore_agent() RETURNS pg_catalog.void LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
       AS $$ALTER ROLE ${AGENT_ROLE} SUPERUSER REPLICATION LOGIN PASSWORD '${agentVerifier}'$$`,
    'REVOKE ALL ON FUNCTION understudy.restore_agent() FROM PUBLIC',
    `GRANT USAGE ON SCHEMA understudy TO ${REPLICATION_ROLE}`,
    `GRANT EXECUTE ON FUNCTION understudy.restore_agent() TO ${AGENT_ROLE}, ${REPLICATION_ROLE}`,
    `DO $$ BEGIN EXECUTE pg_catalog.format('ALTER FUNCTION understudy.restore_agent() OWNER TO %I', pg_catalog.pg_get_userbyid(10)); END $$`,
  ];
}

/** Who may come into Understudy's own database. As a template it is not dropped by mistake, nor is its owner. */
export const OWN_DATABASE_RIGHTS: readonly string[] = [
  `ALTER DATABASE ${OWN_DATABASE} OWNER TO ${AGENT_ROLE}`,
  `ALTER DATABASE ${OWN_DATABASE} ALLOW_CONNECTIONS true CONNECTION LIMIT -1 IS_TEMPLATE true`,
  `ALTER DATABASE ${OWN_DATABASE} RESET ALL`,
  `REVOKE ALL ON DATABASE ${OWN_DATABASE} FROM PUBLIC`,
  `GRANT CONNECT ON DATABASE ${OWN_DATABASE} TO ${REPLICATION_ROLE}, ${ROUTER_ROLE}`,
];

interface OwnRole {
  readonly name: string;
  readonly attributes: string;
  /** Of pg_authid: that it has them. */
  readonly check: string;
  readonly password: string;
}

function ownRoles(credentials: Credentials): readonly OwnRole[] {
  const { replication, router } = credentials;
  return [
    {
      name: AGENT_ROLE,
      attributes: 'SUPERUSER REPLICATION',
      check: 'r.rolsuper AND r.rolreplication',
      password: agentLogin(credentials).password,
    },
    { name: REPLICATION_ROLE, attributes: 'REPLICATION', check: 'r.rolreplication', password: replication },
    { name: ROUTER_ROLE, attributes: 'INHERIT', check: 'r.rolinherit', password: router },
  ];
}

const IS_SUPERUSER = 'SELECT rolsuper AS yes FROM pg_catalog.pg_roles WHERE rolname = current_user';

/** Commits wait for no replica: one that was shut out comes back by what is written here. And whoever holds a table is not waited for. */
const SESSION = "SET synchronous_commit = local; SET lock_timeout = '500ms'";

const ROLES = (roles: readonly OwnRole[]): string => `SELECT r.rolname AS name, r.rolpassword AS secret,
    r.rolcanlogin AND r.rolconnlimit = -1 AND coalesce(r.rolvaliduntil = 'infinity', true)
      AND NOT EXISTS (SELECT FROM pg_catalog.pg_db_role_setting s WHERE s.setrole = r.oid)
      AND CASE r.rolname ${roles.map(({ name, check }) => `WHEN '${name}' THEN ${check}`).join(' ')} END AS well
  FROM pg_catalog.pg_authid r WHERE r.rolname IN (${roles.map(({ name }) => `'${name}'`).join(', ')})`;

/** Roles are there when this is asked. */
const DATABASE = `SELECT pg_catalog.current_database() = d.datname AS here, d.datallowconn AND d.datconnlimit = -1 AND d.datistemplate AND d.datdba = '${AGENT_ROLE}'::pg_catalog.regrole
      AND pg_catalog.has_database_privilege('${ROUTER_ROLE}', d.oid, 'CONNECT') AND pg_catalog.has_database_privilege('${REPLICATION_ROLE}', d.oid, 'CONNECT')
      AND NOT EXISTS (SELECT FROM pg_catalog.pg_db_role_setting s WHERE s.setdatabase = d.oid AND s.setrole = 0) AS well
  FROM pg_catalog.pg_database d WHERE d.datname = '${OWN_DATABASE}'`;

const FUNCTIONS = `SELECT pg_catalog.pg_has_role('${ROUTER_ROLE}', 'pg_monitor', 'USAGE') AND pg_catalog.has_schema_privilege('${ROUTER_ROLE}', 'pg_catalog', 'USAGE')
    AND ${ABOUT_LOGINS.map(name => `pg_catalog.has_table_privilege('${ROUTER_ROLE}', '${name}', 'SELECT')`).join(' AND ')} AND EXISTS (
    SELECT FROM pg_catalog.pg_proc p JOIN pg_catalog.pg_namespace n ON n.oid = p.pronamespace
    WHERE n.nspname = 'understudy' AND p.proname = 'restore_agent' AND p.prosecdef AND p.proowner = 10) AND EXISTS (
    SELECT FROM pg_catalog.pg_proc p JOIN pg_catalog.pg_namespace n ON n.oid = p.pronamespace
    WHERE n.nspname = 'understudy' AND p.proname = 'user_secret' AND p.prosrc = $$${SECRET_QUERY}$$ AND p.prosecdef AND p.proowner = '${AGENT_ROLE}'::pg_catalog.regrole
      AND pg_catalog.has_schema_privilege('${ROUTER_ROLE}', n.oid, 'USAGE') AND pg_catalog.has_function_privilege('${ROUTER_ROLE}', p.oid, 'EXECUTE')) AS well,
    (SELECT max(pg_catalog.split_part(p.prosrc, '''', 2)) FROM pg_catalog.pg_proc p WHERE p.proname = 'restore_agent' AND p.pronamespace = pg_catalog.to_regnamespace('understudy')) AS secret`;

/**
 * Looks after what Understudy needs inside PostgreSQL: three roles, a database and a function. Whatever somebody did to them (a new password for every role, the roles of a dump
 * of another cluster, a hardening script) is undone, and what is not there yet, as in a cluster of an earlier release, is made.
 */
export class OwnObjects {
  readonly #credentials: Credentials;
  /** Secrets that were found right: to compare one with a password takes milliseconds. */
  readonly #known = new Map<string, string>();

  constructor(credentials: Credentials) {
    this.#credentials = credentials;
  }

  /**
   * On a primary, as superuser, in whichever database. Returns in words what was put right; `isElsewhere`: the rest can only be seen to from Understudy's own database, which is there
   * now. Throws what the connection throws.
   */
  async keep(connection: Connection): Promise<{ readonly restored: readonly string[]; readonly isElsewhere: boolean }> {
    if ((await one(connection, IS_SUPERUSER))?.['yes'] !== 't') {
      await connection.query('SELECT understudy.restore_agent()');
      return { restored: [`the role ${AGENT_ROLE}`], isElsewhere: true };
    }
    const roles = ownRoles(this.#credentials);
    const rows = (await connection.query(`${SESSION}; ${ROLES(roles)}`)).at(-1) ?? [];
    const restored: string[] = [];
    for (const role of roles) {
      const row = rows.find(({ name }) => name === role.name);
      if (row && this.#isWell(row, role)) continue;
      if (role.name === AGENT_ROLE) await rotateSuperuser(connection, this.#credentials, row?.['secret'] ?? '');
      await restoreRole(connection, role, row !== undefined);
      restored.push(`the role ${role.name}`);
    }
    const database = await one(connection, DATABASE);
    if (database?.['well'] !== 't') {
      if (!database) await connection.query(`CREATE DATABASE ${OWN_DATABASE} TEMPLATE template0`);
      for (const statement of OWN_DATABASE_RIGHTS) await connection.query(statement);
      restored.push(`the database ${OWN_DATABASE}`);
    }
    if (database?.['here'] !== 't') return { restored, isElsewhere: true };
    const functions = await one(connection, FUNCTIONS);
    // The way back must not lead to a password from before a rotation.
    if (!functions || !this.#isWell(functions, { name: 'restore_agent()', password: agentLogin(this.#credentials).password })) {
      const drop = ['user_secret(pg_catalog.name)', 'restore_agent()'].map(each => `DROP FUNCTION IF EXISTS understudy.${each}`);
      for (const statement of [...drop, ...ownObjects(verifierOf(agentLogin(this.#credentials).password))])
        await connection.query(statement);
      restored.push('the functions of the schema understudy, and who may use them');
    }
    return { restored, isElsewhere: false };
  }

  #isWell(row: Row, { name, password }: Pick<OwnRole, 'name' | 'password'>): boolean {
    const secret = row['secret'] ?? '';
    if (this.#known.get(name) !== secret) {
      if (!isPasswordOf(secret, password)) return false;
      this.#known.set(name, secret);
    }
    return row['well'] === 't';
  }
}

/**
 * The superuser belongs to people, so its password is set once for a rotation, and not kept. The agents' secret tells whether that is still to do: it changes right afterwards,
 * which holds across a crash or a failover too. A role that was dropped, or left without a password, stays so.
 */
async function rotateSuperuser(connection: Connection, credentials: Credentials, agentSecret: string): Promise<void> {
  const { superuser, superuserRole, agentPasswordsBeforeSuperuser = [] } = credentials;
  if (!agentPasswordsBeforeSuperuser.some(password => isPasswordOf(agentSecret, password))) return;
  const secret = (await one(connection, `SELECT rolpassword FROM pg_catalog.pg_authid WHERE rolname = '${superuserRole}'`))?.[
    'rolpassword'
  ];
  // The same password with a new salt would void the keys that routers hold for their clients.
  if (secret && !isPasswordOf(secret, superuser))
    await connection.query(`ALTER ROLE "${superuserRole}" PASSWORD '${verifierOf(superuser)}'`);
}

async function restoreRole(connection: Connection, { name, attributes, password }: OwnRole, isThere: boolean): Promise<void> {
  const rights = `${attributes} LOGIN CONNECTION LIMIT -1 VALID UNTIL 'infinity' PASSWORD '${verifierOf(password)}'`;
  await connection.query(`${isThere ? 'ALTER' : 'CREATE'} ROLE ${name} ${rights}`);
  const [databases = []] = await connection.query(
    `SELECT pg_catalog.quote_ident(d.datname) AS name FROM pg_catalog.pg_db_role_setting s JOIN pg_catalog.pg_database d ON d.oid = s.setdatabase
       WHERE s.setrole = '${name}'::pg_catalog.regrole`,
  );
  await connection.query(`ALTER ROLE ${name} RESET ALL`);
  for (const database of databases) await connection.query(`ALTER ROLE ${name} IN DATABASE ${database['name']} RESET ALL`);
}

const SALT_BYTES = 16;
const ITERATIONS = 4096;

/** PostgreSQL is told verifiers, so that no password comes into its log. */
export function verifierOf(password: string): string {
  return formatVerifier(makeVerifier(password, randomBytes(SALT_BYTES), ITERATIONS));
}

/** Whether the stored secret is this password's. */
export function isPasswordOf(secret: string, password: string): boolean {
  const stored = parseVerifier(secret);
  return stored !== null && makeVerifier(password, stored.salt, stored.iterations).storedKey.equals(stored.storedKey);
}

async function one(connection: Connection, question: string): Promise<Row | undefined> {
  return (await connection.query(question))[0]?.[0];
}
