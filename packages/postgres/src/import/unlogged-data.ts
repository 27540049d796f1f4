// Copies the contents of unlogged tables and sequences from the external server (the "source") into its physical copy
// (the "target"). Neither a base backup nor the WAL includes them.

import type { Endpoint } from '../client/connection.ts';
import { copyRelations, listRelations, type Relation, withSnapshot } from './copy-relations.ts';
import { queryColumn } from './logical/catalog.ts';
import { allowOwnersToLoad } from './owner-rights.ts';

const DATABASES_SQL = 'SELECT datname FROM pg_database WHERE datallowconn AND datconnlimit <> -2';
/** Only its files show whether such a database has unlogged relations. Each has an initialization fork. */
const CLOSED_DATABASES_SQL = `SELECT datname FROM pg_database d WHERE NOT datallowconn AND EXISTS (
  SELECT FROM (SELECT 'base' UNION ALL SELECT format('pg_tblspc/%s/%s', space, version)
      FROM pg_ls_dir('pg_tblspc') space, pg_ls_dir('pg_tblspc/' || space) version) roots (path),
    pg_ls_dir(path || '/' || d.oid, true, false) file WHERE file ~ '_init$')`;

/** An unlogged table or sequence that is empty in the copy, although it may not be on the source. */
export interface UncopiedRelation {
  /** The name for messages, which includes the database. */
  readonly name: string;
  readonly reason: string;
}

/**
 * Fills the unlogged relations of all databases, each database from one snapshot. `target` must be a superuser's
 * endpoint. Returns the relations that could not be copied, for example because the source is a replica or has been
 * shut down. Throws the target's connection errors, and the signal's reason.
 */
export async function copyUnloggedData(
  source: Endpoint,
  target: Endpoint,
  signal: AbortSignal,
): Promise<readonly UncopiedRelation[]> {
  const uncopied: UncopiedRelation[] = (await queryColumn(target, CLOSED_DATABASES_SQL)).map(database => ({
    name: `any in the database ${database}`,
    reason: 'that database does not allow connections',
  }));
  for (const database of await queryColumn(target, DATABASES_SQL)) {
    const to = { ...target, database };
    const relations = await listRelations(to, 'physical');
    if (relations.length === 0) continue;
    const remaining = new Set(relations);
    const onResult = (relation: Relation, error: Error | null): void => {
      signal.throwIfAborted();
      remaining.delete(relation);
      if (error !== null) uncopied.push({ name: `${relation.name} (database ${database})`, reason: error.message });
    };
    const restore = await allowOwnersToLoad(to, "c.relpersistence = 'u'", signal);
    await withSnapshot({ ...source, database }, signal, from =>
      copyRelations(from, to, relations, signal, onResult),
    ).catch((error: Error) => {
      if (remaining.size === 0) throw error;
      for (const relation of remaining) onResult(relation, error);
    });
    await restore();
  }
  return uncopied;
}

/** Names the unlogged relations that the role cannot read in full, in the databases that admit it. */
export async function listUnreadableUnloggedData(source: Endpoint): Promise<readonly string[]> {
  const sql = `SELECT format('%s (database %s)', oid::regclass, current_database()) FROM pg_class
    WHERE relpersistence = 'u' AND relkind IN ('r', 'S') AND (pg_is_in_recovery() OR row_security_active(oid)
      OR NOT (has_table_privilege(oid, 'SELECT') AND has_schema_privilege(relnamespace, 'USAGE')))`;
  const names: string[] = [];
  for (const database of await queryColumn(source, DATABASES_SQL).catch(() => []))
    names.push(...(await queryColumn({ ...source, database }, sql).catch(() => [])));
  return names;
}
