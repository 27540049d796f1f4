// Creates Understudy's roles, database and functions on the physical copy of another server.

import { type Connection, type ConnectionOptions, type Endpoint, withConnection } from '../client/connection.ts';
import { AGENT_DATABASE, type Credentials } from '../client/credentials.ts';
import { createScramVerifier, ManagedObjectReconciler } from '../instance/managed-roles.ts';

/**
 * Creates or repairs the roles, the database and the functions that agents and routers need. Also creates the superuser
 * role for administrators if it is missing. If that role exists without a password, it gets the password and the
 * attributes SUPERUSER and LOGIN. `primary` must be a superuser's endpoint. Throws connection errors.
 */
export async function ensureManagedObjects(
  primary: Endpoint,
  options: ConnectionOptions,
  credentials: Credentials,
): Promise<void> {
  const reconciler = new ManagedObjectReconciler(credentials);
  const { needsReconnect } = await withConnection(primary, options, async connection => {
    await ensureSuperuser(connection, credentials);
    return await reconciler.reconcile(connection);
  });
  if (needsReconnect)
    await withConnection({ ...primary, database: AGENT_DATABASE }, options, each => reconciler.reconcile(each));
}

async function ensureSuperuser(connection: Connection, credentials: Credentials): Promise<void> {
  const { superuserRole: name, superuser: password } = credentials;
  const [rows] = await connection.query(`SELECT rolpassword FROM pg_catalog.pg_authid WHERE rolname = '${name}'`);
  const role = rows?.[0];
  if (role?.['rolpassword'] == null)
    await connection.query(
      `${role ? 'ALTER' : 'CREATE'} ROLE ${name} SUPERUSER LOGIN PASSWORD '${createScramVerifier(password)}'`,
    );
}
