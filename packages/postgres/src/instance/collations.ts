// Detects collation version mismatches, which silently corrupt indexes on text.

import type { Connection } from '../client/connection.ts';
import { queryPrepared } from '../client/prepared.ts';

/**
 * Finds the databases whose indexes were built with a different version of the default collation than this machine has.
 * Returns a message that names them, or null if there are none. Another operating system release may sort text
 * differently, and an index then misses rows without any error. PostgreSQL 15 and later record the version per database
 * (see pg_database_collation_actual_version).
 */
export async function describeCollationMismatches(connection: Connection, major: number): Promise<string | null> {
  if (major < 15) return null;
  const [rows] = await queryPrepared(
    connection,
    `SELECT d.datname AS name, d.datcollversion AS built, v.version AS here
      FROM pg_catalog.pg_database d, LATERAL pg_catalog.pg_database_collation_actual_version(d.oid) v(version)
      WHERE d.datallowconn AND d.datcollversion <> v.version ORDER BY d.datname LIMIT 10`,
  );
  if (!rows?.[0]) return null;
  const { built, here } = rows[0];
  return `The indexes of ${rows.map(row => row['name']).join(', ')} were built with collation version ${built}, and this machine has ${here}`;
}
