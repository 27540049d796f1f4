// Dumps the roles of the external server (the "source") for a logical import.

import { ROUTER_ROLE } from '@understudy/core/cluster';
import type { Endpoint } from '../../client/connection.ts';
import { AGENT_ROLE } from '../../client/credentials.ts';
import { REPLICATION_ROLE } from '../../config/settings.ts';
import { queryColumn, runStatements } from './catalog.ts';
import type { DumpProgramRunner } from './dump-programs.ts';

export const MANAGED_ROLES_PATTERN: string = [AGENT_ROLE, ROUTER_ROLE, REPLICATION_ROLE].join('|');

/** True if the role that logs in to the source can read pg_authid. Managed services usually do not allow that. */
export async function canReadRolePasswords(source: Endpoint, signal?: AbortSignal): Promise<boolean> {
  return (await queryColumn(source, "SELECT has_table_privilege('pg_authid', 'SELECT')", signal))[0] === 't';
}

/**
 * Returns a script that creates the source's roles in a new cluster. `superuserRole` and Understudy's roles already
 * exist there, and keep their passwords and attributes. GRANTED BY is removed, so that the superuser grants all
 * memberships. From PostgreSQL 16 on, any other grantor must hold the ADMIN option, and a grantor recorded by an
 * earlier version may lack it.
 */
export async function dumpRoles(programs: DumpProgramRunner, source: Endpoint, superuserRole: string): Promise<string> {
  const passwordArgs = (await canReadRolePasswords(source, programs.signal)) ? [] : ['--no-role-passwords'];
  const script = await programs.dump('pg_dumpall', source, [
    '--roles-only',
    `--database=${source.database ?? 'postgres'}`,
    ...passwordArgs,
  ]);
  return script
    .replaceAll(
      new RegExp(`^(?:CREATE|ALTER) ROLE (?:${superuserRole}|${MANAGED_ROLES_PATTERN})(?: WITH .*)?;$`, 'gm'),
      '',
    )
    .replaceAll(/^(GRANT .*) GRANTED BY (?:\w+|(?:"[^"]*")+);$/gm, '$1;');
}

/**
 * Gives the target's roles the source's current passwords, if those are readable. The operator could not undo a change
 * of a password, because each verifier has its own salt.
 */
export async function copyPasswords(source: Endpoint, target: Endpoint, signal: AbortSignal): Promise<void> {
  if (!(await canReadRolePasswords(source, signal))) return;
  const sql = `SELECT format('ALTER ROLE "%s" PASSWORD %L', replace(rolname, '"', '""'), rolpassword) FROM pg_authid
    WHERE rolname !~ '^(pg_.*|${target.user}|${MANAGED_ROLES_PATTERN})$'`;
  await runStatements(target, await queryColumn(source, sql, signal), signal);
}
