// Handles data that is not replicated, for a planned change of primary. Small unlogged tables are preserved by making
// them logged temporarily, and the operator is warned about everything else.

import { isMaintainedOnEveryMember } from '@understudy/core/failover';
import { formatNameList } from '@understudy/core/import';
import { succeeds } from '@understudy/os';
import { type Connection, type Endpoint, queryOnce, withConnection } from '../client/connection.ts';

/**
 * The maximum size of the unlogged relations to preserve, for all databases together. Preserved data goes through the
 * WAL to every replica, and each table is rewritten twice.
 */
const MAX_PRESERVED_BYTES = 256 * 1024 ** 2;
const QUERY_TIMEOUT_MS = 3000;
const ALTER_TIMEOUT_MS = 60_000;

const CONNECTABLE_DATABASES_SQL =
  'SELECT datname AS name FROM pg_catalog.pg_database WHERE datallowconn AND NOT datistemplate ORDER BY 1 LIMIT 200';
/**
 * Lists the databases that have an initialization fork, as each unlogged relation does, so that the others need no
 * connection. A database that allows none is listed only if such a relation has grown beyond that fork.
 */
const UNLOGGED_DATABASES_SQL = `SELECT datname AS name, datallowconn::text AS is_open FROM pg_database d
  WHERE datconnlimit <> -2 AND EXISTS (
    SELECT FROM (SELECT 'base' UNION ALL SELECT format('pg_tblspc/%s/%s', space, version)
        FROM pg_ls_dir('pg_tblspc') space, pg_ls_dir('pg_tblspc/' || space, true, false) version) roots (path),
      format('%s/%s/', path, d.oid) directory, pg_ls_dir(directory, true, false) file
    WHERE CASE WHEN file !~ '_init$' THEN false ELSE datallowconn
      OR (pg_stat_file(directory || left(file, -5), true)).size > (pg_stat_file(directory || file, true)).size END)
  ORDER BY 1`;
/**
 * Lists the unlogged tables and sequences, also the empty ones, which may get rows at any moment. The sequence of an
 * unlogged table's column is omitted, because setting the table to LOGGED or UNLOGGED also changes the sequence.
 */
const UNLOGGED_RELATIONS_SQL = `SELECT pg_catalog.format('%I.%I', n.nspname, c.relname) AS name, c.relkind AS kind, pg_catalog.pg_total_relation_size(c.oid) AS bytes
  FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
  WHERE c.relpersistence = 'u' AND (c.relkind = 'r' OR c.relkind = 'S' AND NOT EXISTS (
    SELECT FROM pg_catalog.pg_depend d JOIN pg_catalog.pg_class t ON t.oid = d.refobjid
    WHERE d.classid = 'pg_catalog.pg_class'::pg_catalog.regclass AND d.objid = c.oid AND d.deptype IN ('a', 'i')
      AND t.relpersistence = 'u' AND t.relkind = 'r'))
  ORDER BY 3, 1`;
/**
 * Session settings for ALTER … SET LOGGED or UNLOGGED. The lock timeout keeps clients from queueing behind a blocked
 * ALTER. Event triggers are disabled, because the change is only temporary. The commits need not wait for replicas: any
 * later synchronous commit also replicates the WAL before it, and the primary sends all its WAL before it exits.
 */
const ALTER_SESSION_SQL =
  "SET lock_timeout = '1s'; SET session_replication_role = replica; SET synchronous_commit = local";

/** An unlogged table or sequence, whose contents are not replicated. */
export interface UnloggedRelation {
  readonly database: string;
  /** The schema-qualified name, quoted for SQL. */
  readonly name: string;
  readonly kind: 'TABLE' | 'SEQUENCE';
}

/** Formats relation names for a message. */
export function formatRelationNames(relations: readonly UnloggedRelation[]): string {
  return formatNameList(relations.map(({ database, name }) => `${name} (database ${database})`));
}

/**
 * Lists a server's unlogged relations in two groups: those that a planned change of primary preserves, and those that
 * it cannot. The smallest relations are preserved, up to MAX_PRESERVED_BYTES in total, but none of a database that
 * allows no connections. Throws connection errors.
 */
export async function listUnloggedRelations(
  endpoint: Endpoint,
): Promise<{ readonly preserved: readonly UnloggedRelation[]; readonly lost: readonly UnloggedRelation[] }> {
  const runQuery = (target: Endpoint, sql: string) => queryOnce<'name'>(target, { timeoutMs: QUERY_TIMEOUT_MS }, sql);
  const relations: (UnloggedRelation & { readonly bytes: number })[] = [];
  for (const { name: database, is_open: isOpen } of (await runQuery(endpoint, UNLOGGED_DATABASES_SQL))[0] ?? []) {
    const [rows = []] =
      isOpen === 'true'
        ? await runQuery({ ...endpoint, database }, UNLOGGED_RELATIONS_SQL)
        : [[{ name: 'all tables', kind: 'r', bytes: Number.MAX_SAFE_INTEGER }]];
    for (const { name, kind, bytes } of rows)
      relations.push({ database, name, kind: kind === 'S' ? 'SEQUENCE' : 'TABLE', bytes: Number(bytes) });
  }
  let totalBytes = 0;
  const sorted = relations
    .toSorted((a, b) => a.bytes - b.bytes)
    .map(({ bytes, ...relation }) => ({ relation, isPreserved: (totalBytes += bytes) <= MAX_PRESERVED_BYTES }));
  const select = (isPreserved: boolean): readonly UnloggedRelation[] =>
    sorted.filter(relation => relation.isPreserved === isPreserved).map(({ relation }) => relation);
  return { preserved: select(true), lost: select(false) };
}

/** Returns the names of a server's unlogged relations for a message, or null if it is known to have none. */
export function findUnloggedRelations(endpoint: Endpoint): Promise<string | null> {
  return listUnloggedRelations(endpoint).then(
    ({ preserved, lost }) =>
      preserved.length + lost.length === 0 ? null : formatRelationNames([...preserved, ...lost]),
    (error: Error) => `any that exist, which cannot be listed (${error.message})`,
  );
}

/**
 * Sets relations to LOGGED or UNLOGGED, and returns the relations that were changed. Foreign keys may require a certain
 * order, so failed relations are retried until a round makes no progress. Relations that still fail, usually because
 * they are locked, stay as they are.
 */
export async function setRelationPersistence(
  endpoint: Endpoint,
  relations: readonly UnloggedRelation[],
  persistence: 'LOGGED' | 'UNLOGGED',
): Promise<readonly UnloggedRelation[]> {
  const changed: UnloggedRelation[] = [];
  for (const database of new Set(relations.map(relation => relation.database))) {
    const alterRelations = async (connection: Connection): Promise<void> => {
      await connection.query(ALTER_SESSION_SQL);
      let remaining = relations.filter(relation => relation.database === database);
      for (let previousCount = remaining.length + 1; remaining.length < previousCount && remaining.length > 0;) {
        previousCount = remaining.length;
        const failed: UnloggedRelation[] = [];
        for (const relation of remaining) {
          const isDone = await succeeds(connection.query(`ALTER ${relation.kind} ${relation.name} SET ${persistence}`));
          (isDone ? changed : failed).push(relation);
        }
        remaining = failed;
      }
    };
    await withConnection({ ...endpoint, database }, { timeoutMs: ALTER_TIMEOUT_MS }, alterRelations).catch(
      () => undefined,
    );
  }
  return changed;
}

const WARNING_QUERY_TIMEOUT_MS = 3000;
const TEMP_TABLE_SESSION_COUNT_SQL = `SELECT count(DISTINCT relnamespace) AS sessions FROM pg_catalog.pg_class WHERE relpersistence = 't' AND relkind = 'r'`;
const PHYSICAL_SLOTS_SQL = `SELECT slot_name AS name FROM pg_catalog.pg_replication_slots WHERE slot_type = 'physical' AND NOT temporary ORDER BY 1`;
const PREPARED_TRANSACTIONS_SQL = 'SELECT gid AS name FROM pg_catalog.pg_prepared_xacts ORDER BY prepared LIMIT 100';

/**
 * Returns warnings, as sentences, about what a switchover from this primary would affect: unlogged tables, temporary
 * tables and other programs' physical slots, which are lost, and prepared transactions, which stay open on the new
 * primary. `otherwise` is a clause that says what follows if an unlogged table cannot be kept. Needs superuser access,
 * and throws connection errors.
 */
export async function listSwitchoverWarnings(endpoint: Endpoint, otherwise: string): Promise<readonly string[]> {
  const queryValues = async (database: string | null, sql: string): Promise<readonly string[]> => {
    const target = database === null ? endpoint : { ...endpoint, database };
    const [rows = []] = await queryOnce(target, { timeoutMs: WARNING_QUERY_TIMEOUT_MS }, sql);
    return rows.map(row => row['name'] ?? row['sessions'] ?? '');
  };
  const { preserved, lost } = await listUnloggedRelations(endpoint);
  const databases = await queryValues(null, CONNECTABLE_DATABASES_SQL);
  const tempTableWarnings = await Promise.all(
    databases.map(async database => {
      const sessions = Number((await queryValues(database, TEMP_TABLE_SESSION_COUNT_SQL))[0]);
      return (
        sessions !== 0 &&
        `${sessions} session${sessions === 1 ? '' : 's'} of database ${database} with temporary tables will LOSE them.`
      );
    }),
  );
  const physicalSlots = (await queryValues(null, PHYSICAL_SLOTS_SQL)).filter(name => !isMaintainedOnEveryMember(name));
  const prepared = await queryValues(null, PREPARED_TRANSACTIONS_SQL);
  return [
    lost.length > 0 &&
      `Unlogged tables are too large to keep, or their database allows no connections, so ${otherwise}: ${formatRelationNames(lost)}.`,
    preserved.length > 0 &&
      `Unlogged tables are kept: ${formatRelationNames(preserved)}. They are written to the WAL for this. If one is in use then, ${otherwise}.`,
    ...tempTableWarnings,
    physicalSlots.length > 0 &&
      `Physical slots of other programs do not move to the new primary: ${formatNameList(physicalSlots)}. The old primary drops those that stay unused for a minute.`,
    prepared.length > 0 && `Prepared transactions stay open, with all their locks: ${formatNameList(prepared)}.`,
  ].filter(warning => warning !== false);
}
