// The SQL that gives a new cluster on several machines its application role, which is not a superuser.

import pg from 'pg';
import type { Credentials } from '../client/credentials.ts';
import { createScramVerifier } from '../instance/managed-roles.ts';

/** For an empty cluster: creates the role and its database. */
export function createApplicationStatements({ initialOwner: owner }: Credentials): readonly string[] {
  if (owner === undefined) return [];
  const user = pg.escapeIdentifier(owner.user);
  return [
    `CREATE ROLE ${user} LOGIN PASSWORD '${createScramVerifier(owner.password)}'`,
    `CREATE DATABASE ${pg.escapeIdentifier(owner.database)} OWNER ${user}`,
  ];
}

/** For restored data: sets the password. It fails if the data has no such role. */
export function restoreApplicationStatements({ initialOwner: owner }: Credentials): readonly string[] {
  if (owner === undefined) return [];
  return [`ALTER ROLE ${pg.escapeIdentifier(owner.user)} PASSWORD '${createScramVerifier(owner.password)}'`];
}
