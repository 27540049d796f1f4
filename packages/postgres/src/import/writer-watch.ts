// Finds what commits on the external server (the "source") during a cutover, and what still can. It reads only what
// every role may read, and is the same for physical and logical copies.
//
// The status of the transaction IDs shows exactly whether anything has committed. But ANALYZE, temporary tables and a
// hosting service's own databases commit too, so the statistics must then show which tables were written. A session
// reports its statistics late, so the watch waits for those that may have made a commit that nothing else explains.

import {
  type DatabaseVersions,
  isIgnoredWriter,
  listWrittenTables,
  type SourceOpenness,
  type SourceVersions,
  type SourceWriter,
} from '@understudy/core/import';
import { monotonicMs, pollUntil, sleep } from '@understudy/os';
import pg from 'pg';
import { ADMIN_APPLICATION_NAME, type Endpoint, getFirstRow, type QueryRow } from '../client/connection.ts';
import { USER_DATABASES_SQL } from './logical/catalog.ts';
import { querySource } from './logical/obstacles.ts';
import { isReadOnlyByDefault } from './read-only-default.ts';

const POLL_MS = 100;
/** A transaction that ends within this time is judged by what it has written. */
const OPEN_TRANSACTION_WAIT_MS = 2000;
/** A session reports when it becomes idle, but at most this often (PGSTAT_MIN_INTERVAL in pgstat.c), plus a margin. */
const REPORT_INTERVAL_MS = 1100;
/** A session that stays idle reports the rest after this time (PGSTAT_IDLE_INTERVAL), plus a margin. */
const IDLE_REPORT_MS = 10_500;
/** Limits the transactions whose status is read. The newest are read, and so many never count as explained. */
const MAX_TRANSACTIONS = 10_000;

/** Autovacuum has no user. `backend_type` is null for other roles' processes, except with pg_read_all_stats. */
const PROCESSES_SQL = `SELECT * FROM pg_stat_activity WHERE datname IN (${USER_DATABASES_SQL}) AND usesysid IS NOT NULL
  AND backend_type IS DISTINCT FROM 'walsender' AND usename !~ '^understudy_' AND application_name !~ '^Patroni'
  AND application_name NOT IN ('understudy_copy', '${ADMIN_APPLICATION_NAME}')`;

/** A statement holds its table's lock before its first write gives it a transaction ID. */
const OPEN_TRANSACTIONS_SQL = `SELECT DISTINCT 'open-transaction' AS kind, datname AS database, pid AS name, virtualtransaction AS id
  FROM (${PROCESSES_SQL}) p JOIN pg_locks USING (pid) WHERE backend_xid IS NOT NULL OR mode = 'RowExclusiveLock'`;

/** Temporary tables, ANALYZE and the import itself write to these catalogs. */
const NOISY_CATALOGS =
  '^pg_(statistic.*|class|attribute|attrdef|type|(sh)?depend|namespace|index|constraint|sequence|publication.*|subscription.*)$';

/** DDL and TRUNCATE give a table's row in pg_class another xmin, whereas VACUUM and ANALYZE update it in place. */
const tablesSql = (includesShared: boolean): string => `SELECT nspname || '.' || relname AS name,
    concat(c.xmin, ' ', pg_stat_get_tuples_inserted(c.oid) + pg_stat_get_tuples_updated(c.oid) + pg_stat_get_tuples_deleted(c.oid)) AS version,
    c.oid, pg_stat_get_autoanalyze_count(c.oid) AS analyses, reltuples > 0 AND NOT relisshared AS has_rows,
    (relisshared AND NOT ${includesShared}) OR (nspname = 'pg_catalog' AND relname ~ '${NOISY_CATALOGS}') AS is_noisy
  FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE relkind IN ('r', 'm', 'p') AND relpersistence <> 't'`;

/**
 * How often autovacuum has analyzed a table, which commits one transaction if the table has rows. A session's ANALYZE
 * explains nothing, because its transaction may also write.
 */
interface Analyses {
  readonly count: number;
  readonly hasRows: boolean;
}

interface Statistics {
  readonly versions: SourceVersions;
  readonly analyses: ReadonlyMap<string, Analyses>;
}

interface Start extends Statistics {
  /** A pg_snapshot. */
  readonly snapshot: string;
  /** Seconds since 1970, by the source's clock. */
  readonly at: string;
}

/** Watches a source from one moment on. All methods throw the errors of withConnection. */
export class WriterWatch {
  readonly #source: Endpoint;
  readonly #ignored: readonly string[];
  readonly #start: Start;

  private constructor(source: Endpoint, ignored: readonly string[], start: Start) {
    this.#source = source;
    this.#ignored = ignored;
    this.#start = start;
  }

  /** Returns null if the source is a replica, on which nothing commits. For `ignored`, see `isIgnoredWriter`. */
  static async begin(source: Endpoint, ignored: readonly string[]): Promise<WriterWatch | null> {
    const sql =
      'SELECT pg_current_snapshot() AS snapshot, extract(epoch FROM now()) AS at, pg_is_in_recovery() AS replica';
    const { snapshot, at, replica } = getFirstRow(await querySource<'snapshot' | 'at' | 'replica'>(source, sql));
    if (replica === 't') return null;
    return new WriterWatch(source, ignored, { ...(await readStatistics(source)), snapshot, at });
  }

  /**
   * Lists what has committed since the start, and what still can.
   *
   * @param markers The 32-bit IDs of the import's own transactions.
   * @param isDryRun If true, leaves out the subscriptions that a cutover would disable.
   */
  async listWriters(markers: readonly number[], isDryRun: boolean): Promise<readonly SourceWriter[]> {
    // In this order, a transaction that commits between the two is not missed.
    const pending = await this.#listPending(isDryRun);
    return [...(await this.listCommits(markers, pending.length === 0 && !isDryRun)), ...pending];
  }

  /** Lists the tables that were written since the start. Only with `awaitsReports`, the list is complete. */
  async listCommits(markers: readonly number[], awaitsReports: boolean): Promise<readonly SourceWriter[]> {
    const { xids: first, at, hasStatistics } = await this.#readCommits(markers);
    if (first.length === 0) return [];
    const deadlineAtMs = monotonicMs() + IDLE_REPORT_MS + REPORT_INTERVAL_MS;
    for (; ; await sleep(POLL_MS)) {
      const busy = await this.#listUnreportedSessions(at);
      const { versions, analyses } = await readStatistics(this.#source);
      const analyzed = [...analyses].filter(
        ([key, { count, hasRows }]) => hasRows && count > (this.#start.analyses.get(key)?.count ?? 0),
      ).length;
      // These are read after the statistics, so that a later analysis cannot explain an earlier commit.
      const { xids } = await this.#readCommits(markers);
      // If only autovacuum has committed, any writes that a session has reported are from before the start.
      if (xids.length <= analyzed) return [];
      const changed = listWrittenTables(this.#start.versions, versions);
      const written = this.#withoutIgnored(changed);
      if (written.length > 0 || !awaitsReports) return written;
      if ((await this.#countOutside(changed, xids)) <= analyzed) return [];
      if (!hasStatistics) return [{ kind: 'commit', database: null, name: 'track_counts is off' }];
      if (busy.length === 0 || monotonicMs() > deadlineAtMs) return busy;
    }
  }

  async #listPending(isDryRun: boolean): Promise<readonly SourceWriter[]> {
    let open = await this.#queryWriters(OPEN_TRANSACTIONS_SQL);
    const haveEnded = async (): Promise<true | null> => {
      const ids = new Set((await this.#queryWriters(OPEN_TRANSACTIONS_SQL)).map(({ id }) => id));
      open = open.filter(({ id }) => ids.has(id));
      return open.length === 0 || null;
    };
    if (open.length > 0) await pollUntil(haveEnded, { intervalMs: POLL_MS, timeoutMs: OPEN_TRANSACTION_WAIT_MS });
    const lasting = await this.#queryWriters(
      `SELECT 'prepared-transaction' AS kind, database, quote_literal(gid) AS name FROM pg_prepared_xacts
        UNION ALL SELECT 'subscription', datname, subname FROM pg_subscription JOIN pg_database d ON d.oid = subdbid
          WHERE subenabled AND NOT (${isDryRun} AND pg_has_role(subowner, 'USAGE'))`,
    );
    return [...open, ...lasting];
  }

  /** Reads the transactions that have committed since the start: those that ran then, and those that began later. */
  async #readCommits(markers: readonly number[]): Promise<{ xids: string[]; at: string; hasStatistics: boolean }> {
    const sql = `SELECT extract(epoch FROM clock_timestamp()) AS at, current_setting('track_counts') AS counts, array_to_string(ARRAY(
        SELECT id::xid FROM (SELECT pg_snapshot_xip(old) UNION ALL
            SELECT generate_series(greatest(first, next - ${MAX_TRANSACTIONS}), next - 1)::text::xid8) ids (id)
          WHERE pg_xact_status(id) = 'committed'), ' ') AS xids
      FROM (SELECT old, pg_snapshot_xmax(old)::text::bigint AS first, pg_snapshot_xmax(pg_current_snapshot())::text::bigint AS next
        FROM CAST('${this.#start.snapshot}' AS pg_snapshot) old) bounds`;
    const { xids, at, counts } = getFirstRow(await querySource<'xids' | 'at' | 'counts'>(this.#source, sql));
    const foreign = xids.split(' ').filter(xid => xid !== '' && !markers.includes(Number(xid)));
    return { xids: foreign, at, hasStatistics: counts === 'on' };
  }

  /**
   * Counts the transactions that have left no row in these ignored tables. Pass only tables whose writes are reported:
   * the same report shows what else their writer has written.
   */
  async #countOutside(tables: readonly SourceWriter[], xids: readonly string[]): Promise<number> {
    const rest = new Set(xids);
    for (const { database, name } of tables) {
      if (database === null || name === null || !this.#ignored.includes(`${database}.${name}`)) continue;
      const table = name.split('.').map(pg.escapeIdentifier).join('.');
      const sql = `SELECT xmin::text FROM ${table} WHERE xmin = ANY ('{${xids.join()}}') GROUP BY 1`;
      // If the table cannot be read, the statistics decide.
      for (const { xmin } of await querySource<'xmin'>({ ...this.#source, database }, sql).catch(() => []))
        rest.delete(xmin);
    }
    return rest.size;
  }

  /**
   * Lists the sessions that may have committed between the start and `at` without having reported it yet.
   * Without pg_read_all_stats, the times of other roles' sessions are null.
   */
  #listUnreportedSessions(at: string): Promise<readonly SourceWriter[]> {
    const due = `to_timestamp(${at}) + interval '${REPORT_INTERVAL_MS} ms'`;
    return this.#queryWriters(
      `SELECT 'busy-session' AS kind, datname AS database, pid AS name FROM (${PROCESSES_SQL}) p
        WHERE CASE WHEN state_change IS NULL THEN now() < to_timestamp(${at}) + interval '${IDLE_REPORT_MS} ms'
          WHEN backend_start > to_timestamp(${at}) THEN false
          WHEN xact_start < to_timestamp(${this.#start.at}) THEN false
          WHEN state = 'active' THEN query_start < ${due}
          WHEN state_change < to_timestamp(${this.#start.at}) THEN false
          WHEN state = 'idle' THEN state_change < ${due} AND state_change > now() - interval '${IDLE_REPORT_MS} ms'
          ELSE xact_start < ${due} END`,
    );
  }

  async #queryWriters(sql: string): Promise<readonly (SourceWriter & QueryRow)[]> {
    return this.#withoutIgnored((await querySource(this.#source, sql)) as readonly (SourceWriter & QueryRow)[]);
  }

  #withoutIgnored<T extends SourceWriter>(writers: readonly T[]): readonly T[] {
    return writers.filter(writer => !isIgnoredWriter(writer, this.#ignored));
  }
}

async function readStatistics(source: Endpoint): Promise<Statistics> {
  const databases = await querySource<'datname' | 'version'>(
    source,
    `SELECT datname, tup_inserted + tup_updated + tup_deleted AS version FROM pg_stat_database
      WHERE datname IN (${USER_DATABASES_SQL}) ORDER BY datid`,
  );
  const versions = new Map<string, DatabaseVersions>();
  const analyses = new Map<string, Analyses>();
  let includesShared = true;
  for (const { datname: database, version } of databases) {
    const rows: readonly QueryRow<'name' | 'version'>[] | null = await querySource<'name' | 'version'>(
      { ...source, database },
      tablesSql(includesShared),
    ).catch((error: Error) => {
      // The server has answered, so the role is not admitted to this database.
      if (error.cause instanceof pg.DatabaseError) return null;
      throw error;
    });
    includesShared &&= rows === null;
    for (const row of rows ?? [])
      analyses.set(`${row['oid']} ${database}`, { count: Number(row['analyses']), hasRows: row['has_rows'] === 't' });
    const tables = rows?.filter(row => row['is_noisy'] !== 't').map(row => [row.name, row.version] as const);
    versions.set(database, { version, tables: tables ? new Map(tables) : null });
  }
  return { versions, analyses };
}

/** Reads whether the source would let a new session write. Throws the errors of withConnection. */
export async function readSourceOpenness(source: Endpoint): Promise<SourceOpenness> {
  const setting = 'default_transaction_read_only';
  const readOnly = await isReadOnlyByDefault(source);
  const databases = await querySource<'datname'>(
    source,
    `SELECT datname FROM pg_database d WHERE datname IN (${USER_DATABASES_SQL}) AND datallowconn AND NOT coalesce(
      (SELECT split_part(s, '=', 2) FROM pg_db_role_setting, unnest(setconfig) s
        WHERE setrole = 0 AND setdatabase IN (0, d.oid) AND s ^@ '${setting}=' ORDER BY setdatabase DESC LIMIT 1), '${readOnly}')::boolean ORDER BY 1`,
  );
  const processes = await querySource<'type'>(
    source,
    `SELECT coalesce(backend_type, 'client backend') AS type FROM (${PROCESSES_SQL}) p`,
  );
  const workers = processes.map(({ type }) => type).filter(type => type !== 'client backend');
  return {
    writableDatabases: databases.map(({ datname }) => datname),
    sessions: processes.length - workers.length,
    workers: [...new Set(workers)],
  };
}
