// The statements that adjust the roles and subscriptions of restored data.

import { ROUTER_ROLE } from '@understudy/core/cluster';
import { type Credentials, deriveAgentLogin } from '../client/credentials.ts';
import { REPLICATION_ROLE } from '../config/settings.ts';
import { quotePasswordLiteral } from '../instance/single-user.ts';

/**
 * Returns the statements that turn a copy of another cluster's data into an independent cluster. The first statement
 * sets the superuser's password, and the rest come from `postRestoreStatements`.
 */
export function restoreAsNewClusterStatements(credentials: Credentials): readonly string[] {
  const { superuser, superuserRole } = credentials;
  return [passwordStatement({ user: superuserRole, password: superuser }), ...postRestoreStatements(credentials)];
}

/**
 * Returns the statements to run after restoring earlier data. The statements set the current password on each of
 * Understudy's roles that exists. (The agent later recreates a role that was dropped or renamed.) They also disable
 * logical subscriptions, which would otherwise fetch changes that were already consumed, or that are meant for the
 * original server.
 */
export function postRestoreStatements(credentials: Credentials): readonly string[] {
  const { replication, router } = credentials;
  const logins = [
    deriveAgentLogin(credentials),
    { user: REPLICATION_ROLE, password: replication },
    { user: ROUTER_ROLE, password: router },
  ];
  return [
    ...logins.map(passwordStatement),
    'UPDATE pg_catalog.pg_subscription SET subenabled = false WHERE subenabled',
  ];
}

function passwordStatement({ user, password }: { readonly user: string; readonly password: string }): string {
  return `DO $$ BEGIN IF EXISTS (SELECT FROM pg_catalog.pg_authid WHERE rolname = '${user}') THEN ALTER ROLE "${user}" PASSWORD ${quotePasswordLiteral(password)}; END IF; END $$`;
}
