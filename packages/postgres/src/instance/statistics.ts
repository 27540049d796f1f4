// Reads a server's operational statistics, for status output and metrics.

import { type Endpoint, type QueryRow, queryOnce } from '../client/connection.ts';

/**
 * Statistics that warn an operator before a server runs into trouble: disk usage, blocked sessions and transaction ID
 * age.
 */
export interface ServerStatistics {
  readonly databases: readonly {
    readonly name: string;
    readonly bytes: number;
    /** The age of datfrozenxid. PostgreSQL stops accepting writes shortly before 2^31 (wraparound). */
    readonly transactionIdAge: number;
  }[];
  /** The total size of pg_wal. */
  readonly walBytes: number;
  /** The number of client sessions by state: active, idle, idle-in-transaction or other. */
  readonly sessions: Readonly<Record<string, number>>;
  /** max_connections. */
  readonly sessionsLimit: number;
  /** The number of sessions that are waiting for a lock. */
  readonly blockedSessions: number;
  /** The number of sessions that are waiting for a lock in a statement that started over a minute ago. */
  readonly longBlockedSessions: number;
  /** The PIDs of the backends that block the sessions counted in `longBlockedSessions`. */
  readonly blockerPids: readonly number[];
  /** The age of the oldest open client transaction, or 0 if there is none. */
  readonly longestTransactionMs: number;
  /** The WAL retained by each replication slot. */
  readonly slots: readonly { readonly name: string; readonly retainedWalBytes: number }[];
  /** On a primary, the replication origins of subscribers other than CREATE SUBSCRIPTION. Absent if there are none. */
  readonly otherSubscribers?: readonly string[];
  /** True if an archive_command or archive_library keeps the WAL. Absent otherwise. */
  readonly hasOwnArchiver?: true;
  /** The number of queries cancelled by recovery conflicts since the statistics were reset. */
  readonly recoveryConflicts: number;
  /**
   * Checkpoints since the statistics were reset. `timed` counts the scheduled ones. `requested` counts the others, such
   * as those caused by WAL volume or by a CHECKPOINT command.
   */
  readonly checkpoints: { readonly timed: number; readonly requested: number };
}

const TIMEOUT_MS = 3000;
const MAX_DATABASES = 50;

const DATABASES_SQL = `SELECT datname AS name, pg_catalog.pg_database_size(oid) AS bytes, pg_catalog.age(datfrozenxid) AS age
  FROM pg_catalog.pg_database WHERE datallowconn AND NOT datistemplate ORDER BY oid LIMIT ${MAX_DATABASES}`;
const SESSIONS_SQL = `SELECT CASE WHEN state IN ('active', 'idle') THEN state
      WHEN state LIKE 'idle in transaction%' THEN 'idle-in-transaction' ELSE 'other' END AS state,
    pg_catalog.count(*) AS sessions, pg_catalog.count(*) FILTER (WHERE wait_event_type = 'Lock') AS blocked,
    pg_catalog.max(extract(epoch FROM pg_catalog.clock_timestamp() - xact_start) * 1000) AS longest_ms
  FROM pg_catalog.pg_stat_activity WHERE backend_type = 'client backend' AND pid <> pg_catalog.pg_backend_pid() GROUP BY 1`;
/** Looks up blockers only for sessions that have waited long, because pg_blocking_pids locks the lock table. */
const LOCK_WAITS_SQL = `SELECT pg_catalog.count(DISTINCT pid) AS waiting, pg_catalog.string_agg(DISTINCT blocker::text, ' ') AS blockers
  FROM (SELECT pid, pg_catalog.unnest(pg_catalog.pg_blocking_pids(pid)) AS blocker FROM pg_catalog.pg_stat_activity
    WHERE wait_event_type = 'Lock' AND backend_type = 'client backend' AND query_start < pg_catalog.clock_timestamp() - interval '1 minute' LIMIT 100) AS waits`;
const SLOTS_SQL = `SELECT slot_name AS name, pg_catalog.pg_wal_lsn_diff(CASE WHEN pg_catalog.pg_is_in_recovery() THEN pg_catalog.pg_last_wal_receive_lsn()
    ELSE pg_catalog.pg_current_wal_lsn() END, restart_lsn) AS held
  FROM pg_catalog.pg_replication_slots WHERE restart_lsn IS NOT NULL ORDER BY 1 LIMIT 100`;
/** An origin without a remote position only labels changes. */
const ORIGINS_SQL = `SELECT external_id AS name FROM pg_catalog.pg_show_replication_origin_status()
  WHERE remote_lsn > '0/0' AND external_id !~ '^pg_[0-9_]+$' AND NOT pg_catalog.pg_is_in_recovery() ORDER BY 1 LIMIT 10`;
/** Selects the name of the setting with which PostgreSQL archives its WAL, unless that discards it. */
export const OWN_ARCHIVER_SQL: string = `SELECT name FROM pg_catalog.pg_settings WHERE name IN ('archive_command', 'archive_library')
  AND setting !~ '^(|:|(/usr)?(/bin/)?true)$' AND pg_catalog.current_setting('archive_mode') <> 'off'`;
const serverStatsSql = (major: number): string => {
  const [timed, requested, view] =
    major >= 17
      ? ['num_timed', 'num_requested', 'pg_stat_checkpointer']
      : ['checkpoints_timed', 'checkpoints_req', 'pg_stat_bgwriter'];
  return `SELECT (SELECT pg_catalog.sum(size) FROM pg_catalog.pg_ls_waldir()) AS wal, pg_catalog.current_setting('max_connections') AS sessions_limit,
      (SELECT pg_catalog.sum(conflicts) FROM pg_catalog.pg_stat_database) AS conflicts, ${timed} AS timed, ${requested} AS requested,
      EXISTS (${OWN_ARCHIVER_SQL}) AS archives
    FROM pg_catalog.${view}`;
};

/**
 * Reads the statistics of a running server. Needs a superuser, and throws connection errors.
 */
export async function readServerStatistics(endpoint: Endpoint, major: number): Promise<ServerStatistics> {
  const sql = [serverStatsSql(major), DATABASES_SQL, SESSIONS_SQL, SLOTS_SQL, LOCK_WAITS_SQL, ORIGINS_SQL].join(';');
  const results = await queryOnce(endpoint, { timeoutMs: TIMEOUT_MS }, sql);
  const [server, databases = [], sessions = [], slots = [], waiting, origins = []] = results;
  const readNumber = (row: QueryRow | undefined, column: string): number => Math.max(0, Number(row?.[column] ?? 0));
  const row = server?.[0];
  return {
    databases: databases.map(entry => ({
      name: entry['name'] ?? '',
      bytes: readNumber(entry, 'bytes'),
      transactionIdAge: readNumber(entry, 'age'),
    })),
    walBytes: readNumber(row, 'wal'),
    sessions: Object.fromEntries(sessions.map(entry => [entry['state'] ?? 'other', readNumber(entry, 'sessions')])),
    sessionsLimit: readNumber(row, 'sessions_limit'),
    blockedSessions: sessions.reduce((sum, entry) => sum + readNumber(entry, 'blocked'), 0),
    longBlockedSessions: readNumber(waiting?.[0], 'waiting'),
    blockerPids: (waiting?.[0]?.['blockers'] ?? '').split(' ').filter(Boolean).map(Number),
    longestTransactionMs: Math.max(0, ...sessions.map(entry => readNumber(entry, 'longest_ms'))),
    slots: slots.map(entry => ({ name: entry['name'] ?? '', retainedWalBytes: readNumber(entry, 'held') })),
    ...(origins.length > 0 && { otherSubscribers: origins.map(({ name }) => name!) }),
    ...(row?.['archives'] === 't' && { hasOwnArchiver: true }),
    recoveryConflicts: readNumber(row, 'conflicts'),
    checkpoints: { timed: readNumber(row, 'timed'), requested: readNumber(row, 'requested') },
  };
}
