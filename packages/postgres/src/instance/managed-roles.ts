// Creates and repairs the roles, database and functions that Understudy needs inside PostgreSQL. The primary's agent
// reconciles these objects periodically, so that an administrator's changes cannot lock out agents, replicas or
// routers.

import { randomBytes } from 'node:crypto';
import { ROUTER_ROLE } from '@understudy/core/cluster';
import { deriveScramVerifier, formatScramVerifier, parseScramVerifier } from '@understudy/wire';
import type { Connection, QueryRow } from '../client/connection.ts';
import { AGENT_DATABASE, AGENT_ROLE, type Credentials, deriveAgentLogin } from '../client/credentials.ts';
import { queryPrepared } from '../client/prepared.ts';
import { REPLICATION_ROLE } from '../config/settings.ts';
import { LAST_RECORD_END_SQL } from './last-record-end.ts';
import { RouterAccessReconciler } from './router-access.ts';

const LAST_RECORD_END = 'last_record_end(pg_catalog.int4, pg_catalog.pg_lsn)';

/** The catalogs that the router reads for each client login. */
const LOGIN_CATALOGS = ['pg_authid', 'pg_roles', 'pg_database', 'pg_db_role_setting'].map(name => `pg_catalog.${name}`);

/** Idempotent statements that grant the router's role its privileges. */
const ROUTER_SETUP_STATEMENTS: readonly string[] = [
  `GRANT pg_monitor TO ${ROUTER_ROLE}`,
  'CREATE SCHEMA IF NOT EXISTS understudy',
  'REVOKE ALL ON SCHEMA understudy FROM PUBLIC',
  `GRANT USAGE ON SCHEMA understudy TO ${ROUTER_ROLE}`,
  // PUBLIC can read all but pg_authid by default, but a hardening script may revoke that privilege.
  `GRANT USAGE ON SCHEMA pg_catalog TO ${ROUTER_ROLE}`,
  `GRANT SELECT ON ${LOGIN_CATALOGS.join(', ')} TO ${ROUTER_ROLE}`,
];

/**
 * Returns the statements that create the `understudy` schema in the agent database, with two functions:
 *
 * 1. `restore_agent()`, which makes the agent role a superuser again. It runs as the bootstrap superuser (OID 10),
 *    because PostgreSQL does not allow that role to lose its privileges. Only the agent role and the replication role
 *    may call it.
 * 2. `last_record_end(timeline, flushed)`, which the router calls on replicas. The agent role owns it.
 */
export function managedSchemaStatements(agentVerifier: string): readonly string[] {
  return [
    ...ROUTER_SETUP_STATEMENTS,
    `ALTER SCHEMA understudy OWNER TO ${AGENT_ROLE}`,
    `CREATE OR REPLACE FUNCTION understudy.last_record_end(timeline pg_catalog.int4, flushed pg_catalog.pg_lsn) RETURNS pg_catalog.pg_lsn
       LANGUAGE plpgsql STRICT SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$${LAST_RECORD_END_SQL}$$`,
    `REVOKE ALL ON FUNCTION understudy.${LAST_RECORD_END} FROM PUBLIC`,
    `GRANT EXECUTE ON FUNCTION understudy.${LAST_RECORD_END} TO ${ROUTER_ROLE}`,
    `ALTER FUNCTION understudy.${LAST_RECORD_END} OWNER TO ${AGENT_ROLE}`,
    // This lets the agent observe the server even while its role is not a superuser.
    `GRANT pg_monitor TO ${AGENT_ROLE}`,
    `CREATE OR REPLACE FUNCTION understudy.restore_agent() RETURNS pg_catalog.void LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
       AS $$ALTER ROLE ${AGENT_ROLE} SUPERUSER REPLICATION LOGIN PASSWORD '${agentVerifier}'$$`,
    'REVOKE ALL ON FUNCTION understudy.restore_agent() FROM PUBLIC',
    `GRANT USAGE ON SCHEMA understudy TO ${REPLICATION_ROLE}`,
    `GRANT EXECUTE ON FUNCTION understudy.restore_agent() TO ${AGENT_ROLE}, ${REPLICATION_ROLE}`,
    `DO $$ BEGIN EXECUTE pg_catalog.format('ALTER FUNCTION understudy.restore_agent() OWNER TO %I', pg_catalog.pg_get_userbyid(10)); END $$`,
  ];
}

/**
 * Sets the owner and privileges of the agent database. The database is marked as a template, because PostgreSQL refuses
 * to drop templates. That also protects the agent role, because a role that owns a database cannot be dropped.
 */
export const AGENT_DATABASE_SETUP_STATEMENTS: readonly string[] = [
  `ALTER DATABASE ${AGENT_DATABASE} OWNER TO ${AGENT_ROLE}`,
  `ALTER DATABASE ${AGENT_DATABASE} ALLOW_CONNECTIONS true CONNECTION LIMIT -1 IS_TEMPLATE true`,
  `ALTER DATABASE ${AGENT_DATABASE} RESET ALL`,
  `REVOKE ALL ON DATABASE ${AGENT_DATABASE} FROM PUBLIC`,
  `GRANT CONNECT ON DATABASE ${AGENT_DATABASE} TO ${REPLICATION_ROLE}, ${ROUTER_ROLE}`,
];

interface ManagedRole {
  readonly name: string;
  readonly attributes: string;
  /** An SQL condition on pg_authid (alias `r`) that is true if the role has `attributes`. */
  readonly attributesCondition: string;
  readonly password: string;
}

function managedRoles(credentials: Credentials): readonly ManagedRole[] {
  const { replication, router } = credentials;
  return [
    {
      name: AGENT_ROLE,
      attributes: 'SUPERUSER REPLICATION',
      attributesCondition: 'r.rolsuper AND r.rolreplication',
      password: deriveAgentLogin(credentials).password,
    },
    {
      name: REPLICATION_ROLE,
      attributes: 'REPLICATION',
      attributesCondition: 'r.rolreplication',
      password: replication,
    },
    { name: ROUTER_ROLE, attributes: 'INHERIT', attributesCondition: 'r.rolinherit', password: router },
  ];
}

const IS_SUPERUSER_SQL = 'SELECT rolsuper AS yes FROM pg_catalog.pg_roles WHERE rolname = current_user';

/**
 * Session settings for repairs. A repair must not wait for a synchronous standby, because the change that is being
 * undone may have locked that standby out. A repair also waits only briefly for locks.
 */
const REPAIR_SESSION_SQL =
  "SELECT pg_catalog.set_config('synchronous_commit', 'local', false), pg_catalog.set_config('lock_timeout', '500ms', false)";

/**
 * Returns a query with one row for each of the roles that exists. `secret` is the role's SCRAM verifier. `well` is true
 * if the role can log in without limits, has its attributes, and has no settings of its own.
 */
const rolesCheckSql = (roles: readonly ManagedRole[]): string => `SELECT r.rolname AS name, r.rolpassword AS secret,
    r.rolcanlogin AND r.rolconnlimit = -1 AND coalesce(r.rolvaliduntil = 'infinity', true)
      AND NOT EXISTS (SELECT FROM pg_catalog.pg_db_role_setting s WHERE s.setrole = r.oid)
      AND CASE r.rolname ${roles.map(({ name, attributesCondition }) => `WHEN '${name}' THEN ${attributesCondition}`).join(' ')} END AS well
  FROM pg_catalog.pg_authid r WHERE r.rolname IN (${roles.map(({ name }) => `'${name}'`).join(', ')})`;

/**
 * Checks the agent database. `well` is true if its owner, settings and privileges are intact. `here` is true if the
 * session is connected to that database. The managed roles must exist before this query runs.
 */
const DATABASE_CHECK_SQL = `SELECT pg_catalog.current_database() = d.datname AS here, d.datallowconn AND d.datconnlimit = -1 AND d.datistemplate AND d.datdba = pg_catalog.to_regrole('${AGENT_ROLE}')
      AND pg_catalog.has_database_privilege('${ROUTER_ROLE}', d.oid, 'CONNECT') AND pg_catalog.has_database_privilege('${REPLICATION_ROLE}', d.oid, 'CONNECT')
      AND NOT EXISTS (SELECT FROM pg_catalog.pg_db_role_setting s WHERE s.setdatabase = d.oid AND s.setrole = 0) AS well
  FROM pg_catalog.pg_database d WHERE d.datname = '${AGENT_DATABASE}'`;

/** Selects `last_record_end` if it is intact, and the router may call it. */
const ROUTER_FUNCTION_SQL = `SELECT FROM pg_catalog.pg_proc p JOIN pg_catalog.pg_namespace n ON n.oid = p.pronamespace
    WHERE n.nspname = 'understudy' AND p.proname = 'last_record_end' AND p.prosrc = $$${LAST_RECORD_END_SQL}$$ AND p.prosecdef AND p.proowner = pg_catalog.to_regrole('${AGENT_ROLE}')
      AND pg_catalog.has_schema_privilege('${ROUTER_ROLE}', n.oid, 'USAGE') AND pg_catalog.has_function_privilege('${ROUTER_ROLE}', p.oid, 'EXECUTE')`;

/**
 * Checks the functions in the `understudy` schema. `well` is true if the functions and the router's privileges are
 * intact. `secret` is the SCRAM verifier in the body of `restore_agent()`.
 */
const FUNCTIONS_CHECK_SQL = `SELECT pg_catalog.pg_has_role('${ROUTER_ROLE}', 'pg_monitor', 'USAGE') AND pg_catalog.has_schema_privilege('${ROUTER_ROLE}', 'pg_catalog', 'USAGE')
    AND ${LOGIN_CATALOGS.map(name => `pg_catalog.has_table_privilege('${ROUTER_ROLE}', '${name}', 'SELECT')`).join(' AND ')} AND EXISTS (
    SELECT FROM pg_catalog.pg_proc p JOIN pg_catalog.pg_namespace n ON n.oid = p.pronamespace
    WHERE n.nspname = 'understudy' AND p.proname = 'restore_agent' AND p.prosecdef AND p.proowner = 10) AND EXISTS (
    ${ROUTER_FUNCTION_SQL}) AS well,
    (SELECT max(pg_catalog.split_part(p.prosrc, '''', 2)) FROM pg_catalog.pg_proc p WHERE p.proname = 'restore_agent' AND p.pronamespace = pg_catalog.to_regnamespace('understudy')) AS secret`;

/**
 * Reconciles Understudy's three roles, its database and its functions. It undoes external changes, such as resetting
 * every role's password, restoring another cluster's roles or running a hardening script. It also creates objects that
 * are missing.
 */
export class ManagedObjectReconciler {
  readonly #credentials: Credentials;
  /**
   * For each role, and for `restore_agent()`, the last SCRAM verifier that matched the expected password. Matches are
   * cached because checking a verifier takes milliseconds.
   */
  readonly #correctVerifiers = new Map<string, string>();
  readonly #routerAccess = new RouterAccessReconciler();

  constructor(credentials: Credentials) {
    this.#credentials = credentials;
  }

  /**
   * Repairs the objects. Call this only on a primary. Returns descriptions of what was restored. `needsReconnect` is
   * true if the remaining checks need a new connection to the agent database. Throws connection errors.
   */
  async reconcile(
    connection: Connection,
  ): Promise<{ readonly restored: readonly string[]; readonly needsReconnect: boolean }> {
    if ((await queryOne(connection, IS_SUPERUSER_SQL))?.['yes'] !== 't') {
      await connection.query('SELECT understudy.restore_agent()');
      return { restored: [`the role ${AGENT_ROLE}`], needsReconnect: true };
    }
    const roles = managedRoles(this.#credentials);
    const [, rows = []] = await queryPrepared(connection, REPAIR_SESSION_SQL, rolesCheckSql(roles));
    const restored: string[] = [];
    for (const role of roles) {
      const row = rows.find(({ name }) => name === role.name);
      if (row && this.#isIntactAndHasPassword(row, role)) continue;
      if (role.name === AGENT_ROLE)
        await applySuperuserPasswordRotation(connection, this.#credentials, row?.['secret'] ?? '');
      await restoreRole(connection, role, row !== undefined);
      restored.push(`the role ${role.name}`);
    }
    const database = await queryOne(connection, DATABASE_CHECK_SQL);
    if (database?.['well'] !== 't') {
      if (!database) await connection.query(`CREATE DATABASE ${AGENT_DATABASE} TEMPLATE template0`);
      for (const statement of AGENT_DATABASE_SETUP_STATEMENTS) await connection.query(statement);
      restored.push(`the database ${AGENT_DATABASE}`);
    }
    if (database?.['here'] !== 't') return { restored, needsReconnect: true };
    const { password } = deriveAgentLogin(this.#credentials);
    const functions = await queryOne(connection, FUNCTIONS_CHECK_SQL);
    // restore_agent() has the agent role's verifier in its body. Recreate the function if that verifier is outdated.
    // Otherwise a call would reset the role to a password from before a rotation.
    if (!functions || !this.#isIntactAndHasPassword(functions, { name: 'restore_agent()', password })) {
      const dropStatements = ['restore_agent()', LAST_RECORD_END].map(
        signature => `DROP FUNCTION IF EXISTS understudy.${signature}`,
      );
      for (const statement of [...dropStatements, ...managedSchemaStatements(createScramVerifier(password))])
        await connection.query(statement);
      restored.push('the functions of the schema understudy, and who may use them');
    }
    // Closing a database to PUBLIC is routine, so this is not reported as a repair.
    await this.#routerAccess.reconcile(connection);
    return { restored, needsReconnect: false };
  }

  #isIntactAndHasPassword(row: QueryRow, { name, password }: Pick<ManagedRole, 'name' | 'password'>): boolean {
    const secret = row['secret'] ?? '';
    if (this.#correctVerifiers.get(name) !== secret) {
      if (!passwordMatchesVerifier(secret, password)) return false;
      this.#correctVerifiers.set(name, secret);
    }
    return row['well'] === 't';
  }
}

/**
 * Sets the superuser's new password after a password rotation. Administrators may change that password themselves, so
 * it is set once per rotation and not restored afterwards.
 *
 * This step is due as long as `agentVerifier`, the agent role's stored verifier, matches an agent password from before
 * the rotation. The caller updates the agent role only after this function, so an interrupted rotation is resumed after
 * a crash or failover. A superuser role that was dropped or has no password is left alone.
 */
async function applySuperuserPasswordRotation(
  connection: Connection,
  credentials: Credentials,
  agentVerifier: string,
): Promise<void> {
  const { superuser, superuserRole, agentPasswordsBeforeSuperuserRotation = [] } = credentials;
  if (!agentPasswordsBeforeSuperuserRotation.some(password => passwordMatchesVerifier(agentVerifier, password))) return;
  const [rows] = await connection.query(
    `SELECT rolpassword FROM pg_catalog.pg_authid WHERE rolname = '${superuserRole}'`,
  );
  const superuserVerifier = rows?.[0]?.['rolpassword'];
  // Skip the change if the password is already set. Setting it again would pick a new salt, which invalidates the SCRAM
  // client keys that routers hold for this role.
  if (superuserVerifier && !passwordMatchesVerifier(superuserVerifier, superuser))
    await connection.query(`ALTER ROLE "${superuserRole}" PASSWORD '${createScramVerifier(superuser)}'`);
}

async function restoreRole(
  connection: Connection,
  { name, attributes, password }: ManagedRole,
  isPresent: boolean,
): Promise<void> {
  const options = `${attributes} LOGIN CONNECTION LIMIT -1 VALID UNTIL 'infinity' PASSWORD '${createScramVerifier(password)}'`;
  await connection.query(`${isPresent ? 'ALTER' : 'CREATE'} ROLE ${name} ${options}`);
  const [databases = []] = await connection.query(
    `SELECT pg_catalog.quote_ident(d.datname) AS name FROM pg_catalog.pg_db_role_setting s JOIN pg_catalog.pg_database d ON d.oid = s.setdatabase
       WHERE s.setrole = '${name}'::pg_catalog.regrole`,
  );
  await connection.query(`ALTER ROLE ${name} RESET ALL`);
  for (const database of databases)
    await connection.query(`ALTER ROLE ${name} IN DATABASE ${database['name']} RESET ALL`);
}

const SALT_BYTES = 16;
const ITERATIONS = 4096;

/**
 * Returns a SCRAM verifier with a random salt. Putting a verifier in a statement, instead of the password, keeps the
 * password out of the server log.
 */
export function createScramVerifier(password: string, iterations: number = ITERATIONS): string {
  return formatScramVerifier(deriveScramVerifier(password, randomBytes(SALT_BYTES), iterations));
}

/** True if the stored SCRAM verifier belongs to this password. */
export function passwordMatchesVerifier(verifier: string, password: string): boolean {
  const stored = parseScramVerifier(verifier);
  return (
    stored !== null && deriveScramVerifier(password, stored.salt, stored.iterations).storedKey.equals(stored.storedKey)
  );
}

async function queryOne(connection: Connection, sql: string): Promise<QueryRow | undefined> {
  return (await queryPrepared(connection, sql))[0]?.[0];
}
