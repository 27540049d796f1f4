// Prepares restored data: the statements that adjust roles and subscriptions, and the rewriting of a backup's WAL for
// in-place tablespaces.

import { readdir, readFile, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { ROUTER_ROLE } from '@understudy/core/cluster';
import { clearTablespaceLocations, isWalSegmentName } from '@understudy/core/wal';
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

/**
 * Rewrites the WAL included in a backup so that a tablespace created during the backup is replayed as an in-place
 * tablespace (a directory inside pg_tblspc) instead of at its original path.
 */
export async function rewriteWalForInPlaceTablespaces(directory: string): Promise<void> {
  const walDirectory = join(directory, 'pg_wal');
  const names = (await readdir(walDirectory)).filter(isWalSegmentName).sort();
  let previous: Buffer | null = null;
  for (const [i, name] of names.entries()) {
    const next = names[i + 1];
    const segment = await readFile(join(walDirectory, name));
    const original = Buffer.from(segment);
    const previousSegment = previous;
    const patchedSegment = await clearTablespaceLocations(
      segment,
      async () => previousSegment,
      async () => (next === undefined ? null : await readFile(join(walDirectory, next))),
    );
    if (!original.equals(patchedSegment)) await writeFile(join(walDirectory, name), patchedSegment);
    previous = original;
  }
}
