// Copies the data of one database for a logical import. pg_dump's script would load the rows as a superuser, so it is
// used only for the schema and the large objects.

import { isDeepStrictEqual } from 'node:util';
import { PostgresError } from '@understudy/core/cluster';
import pg from 'pg';
import type { Endpoint } from '../../client/connection.ts';
import { copyRelations, listRelations, type Relation, withSnapshot } from '../copy-relations.ts';
import { allowOwnersToLoad, OWNER_SQL, withLoginFor } from '../owner-rights.ts';
import { runStatements } from './catalog.ts';

/** Keeps pg_dump from dumping what `loadRows` copies. */
export const WITHOUT_ROWS_ARG = '--exclude-table-data=*.*';

/**
 * Calls `use` with pg_dump's options for a snapshot of the source, and with a function that copies the sequences and
 * the tables of that snapshot, except `skippedOids`. Throws `clone-failed`, and the errors of withConnection.
 */
export async function withSourceData(
  source: Endpoint,
  target: Endpoint,
  skippedOids: ReadonlySet<string>,
  signal: AbortSignal,
  use: (snapshotArgs: readonly string[], loadRows: () => Promise<void>) => Promise<void>,
): Promise<void> {
  const list = async () => (await listRelations(source, 'logical', signal)).filter(({ oid }) => !skippedOids.has(oid));
  const relations = await list();
  await withSnapshot(source, signal, async from => {
    // A table that is truncated or rewritten after the snapshot would look empty.
    const tables = relations.filter(({ destination }) => destination !== null).map(({ name }) => `ONLY ${name}`);
    if (tables.length > 0) await from.query(`LOCK ${tables.join()} IN ACCESS SHARE MODE`);
    const snapshot = await from.queryRow<'id'>('SELECT pg_export_snapshot() AS id');
    if (!isDeepStrictEqual(await list(), relations))
      throw new PostgresError(
        'clone-failed',
        `the tables of ${source.database} changed as the copy began. Start again`,
      );
    // pg_dump could wait for ever behind a migration that waits for this session's locks.
    await use([`--snapshot=${snapshot.id}`, '--lock-wait-timeout=60000'], async () => {
      const restore = await allowOwnersToLoad(target, 'true', signal);
      await emptyTables(target, relations, signal);
      await copyRelations(from, target, relations, signal, ({ name }, error) => {
        if (error !== null) throw new PostgresError('clone-failed', `${source.database}.${name}: ${error.message}`);
      });
      await restore();
    });
  });
}

/**
 * Removes the rows that replication or an interrupted cutover has left in these tables. TRUNCATE is refused for a table
 * that a foreign key refers to, and would also remove an extension's own rows.
 */
async function emptyTables(target: Endpoint, relations: readonly Relation[], signal: AbortSignal): Promise<void> {
  const sql = `SELECT ${OWNER_SQL} AS owner, string_agg(format(CASE WHEN filter <> '' OR EXISTS (SELECT FROM pg_constraint WHERE confrelid = c.oid)
      THEN 'DELETE FROM ONLY %s %s' ELSE 'TRUNCATE ONLY %s' END, c.oid::regclass, filter), '; COMMIT; ') AS statements
    FROM pg_class c LEFT JOIN (SELECT unnest(extconfig), unnest(extcondition) FROM pg_extension) e (id, filter) ON id = c.oid
    WHERE c.oid = ANY (ARRAY[${relations.map(({ name }) => pg.escapeLiteral(name)).join()}]::regclass[])
      AND relkind = 'r' AND pg_relation_size(c.oid) > 0 GROUP BY 1`;
  for (const { owner, statements } of await runStatements<'owner' | 'statements'>(target, [sql], signal))
    await withLoginFor(target, owner, async login => {
      await runStatements(login, [`SET ROLE ${owner}`, statements], signal);
    });
}
