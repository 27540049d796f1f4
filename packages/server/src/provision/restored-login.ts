// Gives a cluster that `up` makes from an archive the login of its settings `user`, `password` and `database`. The
// archive has no secrets, so the superuser's password is otherwise a new one.

import { queryRestoredData } from '@understudy/archive';
import type { ServerSpec } from '@understudy/postgres/config';
import { createScramVerifier } from '@understudy/postgres/instance';
import pg from 'pg';
import type { ProgressListener } from '../cluster-dir/progress.ts';
import type { ApplicationLogin } from '../cluster-dir/secrets.ts';

/**
 * Sets the role's password in the restored data, on which no server may run. Returns the login that works there, or
 * undefined if the data lacks the role. Reports what the data lacks.
 */
export async function restoreApplicationLogin(
  spec: ServerSpec,
  login: ApplicationLogin,
  progress: ProgressListener,
): Promise<ApplicationLogin | undefined> {
  const query = (...statements: string[]): Promise<readonly string[]> =>
    queryRestoredData(spec, spec.paths.dataDirectory, { database: null, statements });
  const warn = (message: string): void => progress({ kind: 'step', step: 'restore', state: 'warning', message });
  const { user, password, database } = login;
  const found = await query(
    `SELECT 'role' AS kind FROM pg_roles WHERE rolname = ${pg.escapeLiteral(user)}`,
    `SELECT 'database' AS kind FROM pg_database WHERE datname = ${pg.escapeLiteral(database)}`,
  );
  if (!found.includes('role')) {
    warn(`the restored data has no role ${user}, so the settings user, password and database are not used`);
    return undefined;
  }
  await query(`ALTER ROLE ${pg.escapeIdentifier(user)} PASSWORD '${createScramVerifier(password)}'`);
  if (found.includes('database')) return login;
  warn(`the restored data has no database ${database}, so \`understudy url\` names the database postgres`);
  return { ...login, database: 'postgres' };
}
