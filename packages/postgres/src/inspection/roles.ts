// Creates Understudy's roles and database on the physical copy of another server.

import type { Connection } from '../client/connection.ts';
import type { Credentials } from '../client/credentials.ts';
import { createScramVerifier, ManagedObjectReconciler } from '../instance/managed-roles.ts';

/**
 * Creates or repairs the roles and the database that agents and routers need. Also creates the superuser role for
 * administrators if it is missing. If that role exists without a password, it gets the password and the attributes
 * SUPERUSER and LOGIN. Needs a superuser connection to a primary.
 */
export async function ensureManagedRoles(connection: Connection, credentials: Credentials): Promise<void> {
  const { superuserRole: name, superuser: password } = credentials;
  const [rows] = await connection.query(`SELECT rolpassword FROM pg_catalog.pg_authid WHERE rolname = '${name}'`);
  const role = rows?.[0];
  if (role?.['rolpassword'] == null)
    await connection.query(
      `${role ? 'ALTER' : 'CREATE'} ROLE ${name} SUPERUSER LOGIN PASSWORD '${createScramVerifier(password)}'`,
    );
  await new ManagedObjectReconciler(credentials).reconcile(connection);
}
