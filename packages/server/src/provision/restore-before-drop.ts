// Implements `restore --before 'drop table …'`: searches the archived WAL for the transaction that dropped a table, and
// restores the data from just before that transaction into a staging directory.
//
// The WAL records which relation files a transaction removed, but not the names of their tables. Every transaction that
// removed files is therefore a candidate. The data from just before each candidate is restored in turn, newest first,
// and the restored catalog shows whether the files belonged to the table.

import { findTableDropsNewestFirst, queryRestoredData } from '@understudy/archive';
import { UnderstudyError } from '@understudy/core/cluster';
import type { TransactionRecord } from '@understudy/core/wal';
import { superuserLoginWithFallbacks, withConnection } from '@understudy/postgres/client';
import type { ServerSpec } from '@understudy/postgres/config';
import {
  planRestore,
  primaryOrFirstMember,
  type RestorePlan,
  removeStagedRestore,
  type StagedRestore,
  type StageRestoreOptions,
  stageRestore,
} from './restore.ts';

/** Maximum number of candidate transactions to examine. Each candidate needs a full restore. */
const MAX_CANDIDATES = 5;
const QUERY_TIMEOUT_MS = 5000;

export interface DroppedTableName {
  readonly schema: string | null;
  readonly name: string;
}

const DROP_TABLE_PATTERN =
  /^\s*drop\s+table\s+(?:if\s+exists\s+)?(?:("(?:[^"]|"")+"|\w+)\s*\.\s*)?("(?:[^"]|"")+"|\w+)\s*(?:cascade|restrict)?\s*;?\s*$/i;

/** Parses a statement such as `drop table orders`. Returns null for any other statement. */
export function parseDropTable(text: string): DroppedTableName | null {
  const [, schema, table] = DROP_TABLE_PATTERN.exec(text) ?? [];
  if (table === undefined) return null;
  const unquote = (name: string): string =>
    name.startsWith('"') ? name.slice(1, -1).replaceAll('""', '"') : name.toLowerCase();
  return { schema: schema === undefined ? null : unquote(schema), name: unquote(table) };
}

/** The plan and the staged data for the point just before a table was dropped. */
export interface StagedRestoreBeforeDrop {
  readonly plan: RestorePlan;
  readonly staged: StagedRestore;
  readonly relationDrop: TransactionRecord;
}

/**
 * Finds the most recent drop of the table in the archived WAL, and stages the data from just before that drop. Throws
 * `drop-not-found`, and the errors of `stageRestore`.
 */
export async function stageRestoreBeforeDrop(
  basePlan: RestorePlan,
  table: DroppedTableName,
  options: StageRestoreOptions,
): Promise<StagedRestoreBeforeDrop> {
  const { archive, plan: recovery } = basePlan.origin;
  const backupId = recovery.isBackupFixed ? recovery.backup.id : undefined;
  const rejectedDropTimes: string[] = [];
  for await (const relationDrop of findTableDropsNewestFirst(archive, await archive.readListing())) {
    if (rejectedDropTimes.length === MAX_CANDIDATES) break;
    const plan = await planRestore(basePlan.paths, basePlan.keyFile, { kind: 'lsn', lsn: relationDrop.lsn }, backupId);
    const staged = await stageRestore(plan, options);
    const found = await findDroppedTable(staged.spec, relationDrop, table);
    if (found !== null && !(await tableStillExists(plan, staged.spec, found))) {
      if (relationDrop.kind === 'commit-prepared') await rollBackPreparedDrop(staged.spec, found);
      return { plan, staged, relationDrop };
    }
    await removeStagedRestore(plan.paths);
    rejectedDropTimes.push(new Date(relationDrop.atMs).toISOString());
  }
  const reason =
    rejectedDropTimes.length === 0
      ? 'no table was dropped since the first base backup'
      : `other tables were dropped or rewritten at ${rejectedDropTimes.join(', ')}`;
  throw new UnderstudyError('drop-not-found', { table: table.name, why: reason });
}

interface FoundTable {
  readonly database: string;
  readonly oid: number;
}

/**
 * Returns the named table if the candidate transaction removed one of the table's files, and null otherwise. The files
 * of a partition count as files of the partitioned table.
 */
async function findDroppedTable(
  spec: ServerSpec,
  { removedFiles: files }: TransactionRecord,
  { schema, name }: DroppedTableName,
): Promise<FoundTable | null> {
  const query = (database: string | null, statement: string): Promise<readonly string[]> =>
    queryRestoredData(spec, spec.paths.dataDirectory, { database, statements: [statement] });
  const [database] = await query(null, `SELECT datname FROM pg_database WHERE oid = ${files[0]?.database ?? 0}`);
  if (database === undefined) return null;
  const tables = await query(
    database,
    `SELECT t.oid || ' ' || nspname || '.' || t.relname AS name
       FROM pg_class c CROSS JOIN LATERAL (SELECT c.oid AS relid UNION SELECT relid FROM pg_partition_ancestors(c.oid)) a
       JOIN pg_class t ON t.oid = a.relid JOIN pg_namespace n ON n.oid = t.relnamespace
      WHERE c.relkind = 'r' AND pg_relation_filenode(c.oid) IN (${files.map(({ relfilenode }) => relfilenode).join(', ')})`,
  );
  const found = tables.find(row => (schema === null ? row.endsWith(`.${name}`) : row.endsWith(` ${schema}.${name}`)));
  return found === undefined ? null : { database, oid: Number.parseInt(found, 10) };
}

/**
 * Rolls back the prepared transaction that was about to drop the table. Just before its COMMIT PREPARED, that
 * transaction still has an exclusive lock on the table, so nobody could read the table in the restored data.
 */
async function rollBackPreparedDrop(spec: ServerSpec, { database, oid }: FoundTable): Promise<void> {
  const query = (statements: readonly string[]): Promise<readonly string[]> =>
    queryRestoredData(spec, spec.paths.dataDirectory, { database, statements });
  // The identifier is passed in hexadecimal, because it may contain any character.
  const hexIds = await query([
    `SELECT encode(convert_to(gid, 'SQL_ASCII'), 'hex') AS id
       FROM pg_prepared_xacts p JOIN pg_locks own ON own.transactionid = p.transaction
       JOIN pg_locks held USING (virtualtransaction)
      WHERE p.database = current_database() AND held.relation = ${oid} AND held.mode = 'AccessExclusiveLock'`,
  ]);
  await query(hexIds.map(id => `ROLLBACK PREPARED E'${id.replaceAll(/../g, '\\x$&')}'`));
}

/**
 * Returns true if the running cluster still has a table with this OID. In that case the candidate transaction only
 * replaced the table's files (by TRUNCATE or a rewrite) and did not drop the table.
 *
 * If the table is gone, this candidate dropped it: candidates are examined newest first, so the search would already
 * have stopped at a later drop. Also returns false if the cluster is unreachable, so that the candidate counts as the
 * drop.
 */
async function tableStillExists(
  { state }: RestorePlan,
  { credentials }: ServerSpec,
  { database, oid }: FoundTable,
): Promise<boolean> {
  const { host, port } = primaryOrFirstMember(state);
  const endpoint = { host, port, ...superuserLoginWithFallbacks(credentials), database };
  return await withConnection(endpoint, { timeoutMs: QUERY_TIMEOUT_MS }, async connection => {
    const [rows] = await connection.query(`SELECT FROM pg_catalog.pg_class WHERE oid = ${oid}`);
    return (rows?.length ?? 0) > 0;
  }).catch(() => false);
}
