// Finds the roles and databases whose default synchronous_commit waits for no standby's disk.

import type { Connection, QueryRow } from '../client/connection.ts';
import { queryPrepared } from '../client/prepared.ts';
import { SAFE_COMMIT_LEVELS } from './settings.ts';

/** Selects the first few of them. */
export const UNSAFE_COMMIT_DEFAULTS_SQL: string = `SELECT rolname, datname, level, pg_catalog.count(*) OVER () AS total
  FROM pg_catalog.pg_db_role_setting LEFT JOIN pg_catalog.pg_roles r ON r.oid = setrole LEFT JOIN pg_catalog.pg_database d ON d.oid = setdatabase,
    pg_catalog.unnest(setconfig) entry, pg_catalog.lower(pg_catalog.split_part(entry, '=', 2)) level
  WHERE entry ~* '^synchronous_commit=' AND level <> ALL ('{${SAFE_COMMIT_LEVELS.join()}}')
  ORDER BY rolname NULLS FIRST, datname NULLS FIRST LIMIT 10`;

/** Returns `MemberReport.unsafeCommitDefaults`, or '' if there are none. Throws connection errors. */
export async function readUnsafeCommitDefaults(connection: Connection): Promise<string> {
  const [rows = []] = await queryPrepared(connection, UNSAFE_COMMIT_DEFAULTS_SQL);
  const more = Number(rows[0]?.['total'] ?? 0) - rows.length;
  return [...rows.map(formatDefault), ...(more > 0 ? [`and ${more} more`] : [])].join(', ');
}

function formatDefault({ rolname, datname, level }: QueryRow): string {
  const scope = [rolname && `role ${rolname}`, datname && `database ${datname}`].filter(Boolean).join(' in ');
  return `${scope || 'all roles'} (${level})`;
}
