// Lets an import load each table with its owner's rights. Loading a row runs the table's constraints, generated columns
// and index expressions, and the owner decides what those do.

import { randomBytes } from 'node:crypto';
import type { Endpoint } from '../client/connection.ts';
import { createScramVerifier } from '../instance/managed-roles.ts';
import { queryColumn, runStatements } from './logical/catalog.ts';

/** Keeps the imported event triggers from firing on the import's own DDL. */
export const DISABLE_TRIGGERS_SQL = 'SET session_replication_role = replica';

/** The name of the login of {@link withLoginFor}. An import uses one at a time. */
export const LOAD_ROLE = 'understudy_load_000000000000';

/** The role that loads the pg_class row `c`. Nobody can be made a member of pg_database_owner. */
export const OWNER_SQL = `CASE WHEN c.relowner = to_regrole('pg_database_owner')
  THEN (SELECT datdba FROM pg_database WHERE datname = current_database()) ELSE c.relowner END::regrole`;

/**
 * Lists what would keep an owner from loading the rows as they are, with the statements that `lift` and `restore` it.
 * ALWAYS and REPLICA triggers fire even with session_replication_role = replica, but have fired on the source.
 */
const obstaclesSql = (condition: string): string => `WITH t AS (
    SELECT c.*, ${OWNER_SQL} AS owner FROM pg_class c WHERE c.oid >= 16384 AND relkind IN ('r', 'p') AND ${condition}
  ), missing (privilege, owner) AS (
    SELECT format('CONNECT ON DATABASE %I', current_database()), owner FROM t WHERE NOT has_database_privilege(owner, current_database(), 'CONNECT')
    UNION SELECT format('USAGE ON SCHEMA %s', relnamespace::regnamespace), owner FROM t WHERE NOT has_schema_privilege(owner, relnamespace, 'USAGE')
  ), changes (catalog, oid, name, lifted, value) AS (
    SELECT 'pg_class', oid, 'relforcerowsecurity', 'false', 'true' FROM t WHERE relforcerowsecurity
    UNION ALL SELECT 'pg_class', oid, 'relacl', NULL, relacl::text FROM t
      WHERE EXISTS (
        SELECT FROM unnest('{SELECT,INSERT,UPDATE,DELETE,TRUNCATE}'::text[]) p WHERE NOT has_table_privilege(relowner, t.oid, p))
    UNION ALL SELECT 'pg_trigger', g.oid, 'tgenabled', 'D', tgenabled::text FROM pg_trigger g JOIN t ON t.oid = tgrelid WHERE tgenabled IN ('A', 'R')
    UNION ALL SELECT 'pg_database', oid, 'datconnlimit', '-1', datconnlimit::text FROM pg_database WHERE datname = current_database() AND datconnlimit >= 0
  )
  SELECT format('GRANT %s TO %s', privilege, owner) AS lift, format('REVOKE %s FROM %s', privilege, owner) AS restore FROM missing
  UNION ALL SELECT format(statement, catalog, name, lifted, oid), format(statement, catalog, name, value, oid)
    FROM changes, concat('UPDATE %s SET %s = %L WHERE oid = %s') statement`;

/**
 * Lets the owners write to the tables whose pg_class row `c` meets `condition`, until the returned function is called.
 * `target` is a superuser's endpoint on a server without other clients. `remember` gets the statements of that
 * function before anything is changed. Throws the errors of withConnection.
 */
export async function allowOwnersToLoad(
  target: Endpoint,
  condition: string,
  signal: AbortSignal,
  remember?: (restore: readonly string[]) => Promise<void>,
): Promise<() => Promise<unknown>> {
  const obstacles = await runStatements<'lift' | 'restore'>(target, [obstaclesSql(condition)], signal);
  const run = (step: 'lift' | 'restore') =>
    runStatements(target, [DISABLE_TRIGGERS_SQL, ...obstacles.map(each => each[step])], signal);
  if (obstacles.length > 0) await remember?.([DISABLE_TRIGGERS_SQL, ...obstacles.map(each => each.restore)]);
  await run('lift');
  return () => run('restore');
}

/** Drops the logins that an interrupted {@link withLoginFor} has left. Throws the errors of withConnection. */
export async function dropLeftoverLogins(target: Endpoint): Promise<void> {
  for (const user of await queryColumn(
    target,
    "SELECT rolname FROM pg_roles WHERE rolname ~ '^understudy_load_[0-9a-f]{12}$'",
  ))
    await runStatements(target, [DISABLE_TRIGGERS_SQL, `DROP OWNED BY ${user}`, `DROP ROLE ${user}`]);
}

/**
 * Calls `use` with a temporary login that has the rights of `owner`, a quoted name, and fires no triggers. SET ROLE in
 * the superuser's session would not do, because the owner's code could undo it.
 */
export async function withLoginFor(
  target: Endpoint,
  owner: string,
  use: (login: Endpoint) => Promise<void>,
): Promise<void> {
  const user = LOAD_ROLE;
  const password = randomBytes(24).toString('hex');
  await dropLeftoverLogins(target);
  await runStatements(target, [
    `CREATE ROLE ${user} LOGIN PASSWORD '${createScramVerifier(password)}' IN ROLE ${owner}`,
    `ALTER ROLE ${user} ${DISABLE_TRIGGERS_SQL}`,
  ]);
  try {
    await use({ ...target, user, password });
  } finally {
    await runStatements(target, [DISABLE_TRIGGERS_SQL, `DROP OWNED BY ${user}`, `DROP ROLE ${user}`]);
  }
}
