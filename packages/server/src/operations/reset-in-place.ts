// Returns a copy of the snapshot to the snapshot's rows and sequences, without copying it again.
//
// CREATE DATABASE copies pages, so each row of a copy keeps its `xmin`. A row that is newer than the snapshot was
// inserted or updated, and a missing older one was updated or deleted. The system catalogs are tables too, so the same
// two counts reveal every change of a definition, whichever client has made it.

import type { Connection } from '@understudy/postgres/client';
import pg from 'pg';
import { planReset, type RelationState, type ResetPlan, type SavedRelation } from './reset-plan.ts';

/** The limits of the rows that are kept in memory: for one table, and for all. */
const MAX_KEPT_ROWS = 5000;
const MAX_KEPT_TABLE_BYTES = 1024 ** 2;
const MAX_KEPT_BYTES = 32 * 1024 ** 2;
/** A statement locks each of its relations and their indexes, and the lock table is limited. */
const RELATIONS_PER_STATEMENT = 200;

/**
 * These settings make rows read and written as text keep their values and their order, and silence triggers. A lock may
 * belong to a transaction that has begun during the reset, and that only a copy ends.
 */
const SETTINGS_SQL = `SET session_replication_role = replica; SET synchronous_commit = on; SET row_security = off;
  SET jit = off; SET max_parallel_workers_per_gather = 0; SET synchronize_seqscans = off; SET extra_float_digits = 3;
  SET datestyle = iso; SET intervalstyle = postgres; SET timezone = utc; SET xmloption = content; SET array_nulls = on;
  SET lock_timeout = '1s'`;

/**
 * Lists the relations with the catalogs first. ANALYZE changes pg_statistic, but no result. An extension may cache its
 * tables in each backend. `runs_user_code` is true if an INSERT could run, as the superuser, a function that is written
 * in SQL or a procedural language.
 */
const RELATIONS_SQL = `SELECT format('%I.%I', nspname, relname) AS name, relkind = 'S' AS is_sequence,
    pg_table_size(c.oid) AS bytes,
    CASE relkind WHEN 'S' THEN (SELECT seqcache = 1 FROM pg_sequence WHERE seqrelid = c.oid)
      ELSE relkind = 'r' AND c.oid >= 16384
        AND NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = c.oid AND tgenabled IN ('A', 'R'))
        AND NOT EXISTS (SELECT FROM pg_rewrite WHERE ev_class = c.oid AND ev_enabled IN ('A', 'R'))
        AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = c.tableoid AND objid = c.oid AND deptype = 'e')
      END AS is_writable,
    (SELECT string_agg(quote_ident(attname), ',') FROM pg_attribute
      WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped AND attgenerated = '') AS columns,
    EXISTS (SELECT FROM pg_depend JOIN pg_proc p ON refclassid = p.tableoid AND refobjid = p.oid
        JOIN pg_language l ON l.oid = prolang AND lanname NOT IN ('c', 'internal')
      WHERE classid = ANY ('{pg_constraint,pg_class,pg_operator,pg_amproc}'::regclass[])
        OR classid = 'pg_attrdef'::regclass AND objid IN (
        SELECT d.oid FROM pg_attrdef d JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum) WHERE attgenerated <> '')
    ) AS runs_user_code
  FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
  WHERE relkind IN ('r', 'm', 'S') AND relispopulated AND relpersistence <> 't' AND NOT relisshared
    AND c.oid NOT IN ('pg_statistic'::regclass, 'pg_statistic_ext_data'::regclass)
  ORDER BY c.oid`;

/** A database that CREATE DATABASE has made. */
export interface CreatedDatabase {
  readonly name: string;
  readonly oid: string;
  /** The ID of the transaction that created it. All its rows are older, and all later changes of its template newer. */
  readonly xid: string;
}

/** The contents of a snapshot, as far as a reset in place needs them. */
export interface SnapshotContents extends Omit<CreatedDatabase, 'name'> {
  readonly relations: readonly SavedRelation[];
}

type Relation = Pick<SavedRelation, 'kind' | 'name'>;

const isNewSql = (xid: string): string => `age(xmin) < (SELECT age('${xid}'::xid))`;
/**
 * Selects the table's rows as text, or nothing if that text does not give the same bytes again. The output of `xml`,
 * for example, omits the declaration.
 */
const selectRowsSql = (table: string): string => `SELECT coalesce(array_agg(t.*)::text, '{}') AS rows
  FROM ONLY ${table} t HAVING bool_and(t.* *= (t.*)::text::${table}) IS NOT FALSE`;

const preparedConnections = new WeakSet<Connection>();

async function prepare(connection: Connection): Promise<void> {
  if (!preparedConnections.has(connection)) await connection.query(SETTINGS_SQL);
  preparedConnections.add(connection);
}

/** Yields the relations with their states, one statement's share at a time. The catalogs are the first share. */
async function* readStates<R extends Relation>(
  connection: Connection,
  relations: readonly R[],
  xid: string,
): AsyncIterable<(readonly [R, RelationState])[]> {
  let end = relations.filter(({ name }) => name.startsWith('pg_catalog.')).length;
  for (let start = 0; start < relations.length; [start, end] = [end, end + RELATIONS_PER_STATEMENT]) {
    const share = relations.slice(start, end);
    const selects = share.map(({ kind, name }, index) =>
      kind === 'sequence'
        ? `SELECT ${index}, 0, 0, last_value || ',' || is_called FROM ${name}`
        : `SELECT ${index}, total, coalesce(cardinality(new), 0), new[1]::text
          FROM (SELECT count(*), array_agg(ctid) FILTER (WHERE ${isNewSql(xid)}) FROM ONLY ${name}) AS scan (total, new)`,
    );
    const { rows } = await connection.client.query<[string, string, string, string | null]>({
      name: `states_${xid}_${start}`,
      text: `SELECT 0, 0::int8, 0::int8, '' WHERE false UNION ALL ${selects.join(' UNION ALL ')}`,
      rowMode: 'array',
    });
    yield rows.map(([index, total, newRows, position]) => [
      share[Number(index)]!,
      { oldRows: Number(total) - Number(newRows), newRows: Number(newRows), position },
    ]);
  }
}

/** Reads a database that CREATE DATABASE has just made. Rejects if its changes could not be recognized. */
export async function readSnapshotContents(
  connection: Connection,
  { oid, xid }: CreatedDatabase,
): Promise<SnapshotContents> {
  await prepare(connection);
  const listed = (await connection.queryRows<'name' | 'bytes'>(RELATIONS_SQL)).map(row => ({
    kind: row['is_sequence'] === 't' ? ('sequence' as const) : ('table' as const),
    name: row.name,
    row,
  }));
  const relations: SavedRelation[] = [];
  let keptBytes = 0;
  for await (const share of readStates(connection, listed, xid))
    for (const [{ kind, name, row }, { oldRows: rowCount, newRows, position }] of share) {
      if (newRows > 0) throw new Error(`${name} has rows from before a wraparound of transaction IDs`);
      const isWritable = row['is_writable'] === 't';
      if (kind === 'sequence') {
        relations.push({ kind, name, isWritable, position: position! });
        continue;
      }
      const isSmall =
        rowCount <= MAX_KEPT_ROWS && Number(row.bytes) <= MAX_KEPT_TABLE_BYTES && keptBytes < MAX_KEPT_BYTES;
      const { columns } = row;
      const rows =
        isWritable && isSmall && rowCount > 0 && row['runs_user_code'] === 'f'
          ? await readRows(connection, name)
          : null;
      keptBytes += rows?.length ?? 0;
      relations.push({ kind, name, isWritable, rowCount, ...(rows && columns && { contents: { columns, rows } }) });
    }
  return { oid, xid, relations };
}

/** Returns null if the table's compressed values are too large, or if their text is lossy or rejected as input. */
async function readRows(connection: Connection, table: string): Promise<string | null> {
  const sql = `SELECT rows FROM (${selectRowsSql(table)}) AS r WHERE octet_length(rows) <= ${MAX_KEPT_TABLE_BYTES}`;
  return (await connection.queryRows(sql).catch(() => []))[0]?.['rows'] ?? null;
}

/**
 * Returns null once the database has the snapshot's rows and sequences, or why it must be copied. No other session may
 * have a transaction open in it. After a rejection, the connection may be in a failed transaction.
 */
export async function resetInPlace(
  connection: Connection,
  { xid, relations }: SnapshotContents,
): Promise<string | null> {
  await prepare(connection);
  const states: (readonly [SavedRelation, RelationState])[] = [];
  for await (const share of readStates(connection, relations, xid)) {
    const refusal = planReset(share);
    if (typeof refusal === 'string') return refusal;
    states.push(...share);
  }
  const plan = planReset(states);
  return typeof plan === 'string' ? plan : await execute(connection, plan, xid);
}

async function execute(connection: Connection, plan: ResetPlan, xid: string): Promise<string | null> {
  const differing = await selectDiffering(connection, plan.rewritten);
  const statements = [
    ...plan.grown.map(
      ({ name, firstNewRow }) => `DELETE FROM ONLY ${name} WHERE ctid >= '${firstNewRow}' AND ${isNewSql(xid)}`,
    ),
    ...differing.flatMap(({ name, contents: { columns, rows } }) => [
      `DELETE FROM ONLY ${name}`,
      `INSERT INTO ${name} (${columns}) OVERRIDING SYSTEM VALUE SELECT ${columns} FROM unnest(${pg.escapeLiteral(rows)}::${name}[])`,
    ]),
    ...plan.sequences.map(({ name, position }) => `SELECT setval(${pg.escapeLiteral(name)}, ${position})`),
    // This commit flushes the asynchronous ones of the test, because replicas get only flushed WAL.
    "SELECT pg_logical_emit_message(true, 'understudy', '')",
  ];
  await connection.query(statements.join(';'));
  // The rows may have filled free space in another order, which a query without ORDER BY would show.
  const [disordered] = await selectDiffering(connection, differing);
  return disordered === undefined ? null : `the rows of ${disordered.name} came back in another order`;
}

async function selectDiffering(
  connection: Connection,
  tables: ResetPlan['rewritten'],
): Promise<ResetPlan['rewritten']> {
  if (tables.length === 0) return [];
  const results = await connection.query(tables.map(({ name }) => selectRowsSql(name)).join(';'));
  return tables.filter(({ contents }, index) => results[index]?.[0]?.['rows'] !== contents.rows);
}
