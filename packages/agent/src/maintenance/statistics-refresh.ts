// Analyzes tables after a promotion, a crash or a restore. PostgreSQL neither replicates nor recovers the counts of
// dead rows, so autovacuum would otherwise forget the work that was pending. ANALYZE estimates the counts again.

import { setTimeout as sleep } from 'node:timers/promises';
import type { ClusterState } from '@understudy/core/cluster';
import { type Endpoint, type QueryRow, withConnection } from '@understudy/postgres/client';
import type { PostgresServer } from '@understudy/postgres/instance';

/** A new primary first serves the clients that have waited for it. */
const START_DELAY_MS = 10_000;
/** Unlike autovacuum, ANALYZE does not give way to DDL, so it may not hold its lock for long. */
const STATEMENT_TIMEOUT_MS = 60_000;
const TABLES_PER_BATCH = 1000;

const DATABASES_SQL = `SELECT datname AS name FROM pg_catalog.pg_database
  WHERE datallowconn AND NOT datistemplate AND datconnlimit <> -2 AND pg_catalog.current_setting('autovacuum') = 'on'`;

const ANALYZED_AT_SQL =
  'greatest(pg_catalog.pg_stat_get_last_analyze_time(c.oid), pg_catalog.pg_stat_get_last_autoanalyze_time(c.oid))';
/** After a crash or a restore, a table has planner statistics, but no record of the ANALYZE that made them. */
const HAS_LOST_RECORD_SQL = `${ANALYZED_AT_SQL} IS NULL
  AND EXISTS (SELECT FROM pg_catalog.pg_statistic WHERE starelid = c.oid)`;
const notAnalyzedSinceSql = (atMs: number): string =>
  `coalesce(${ANALYZED_AT_SQL} < pg_catalog.to_timestamp(${atMs / 1000}), true)`;

/** Lists the users' tables whose counts of dead rows this server has lost, or never had. */
const buildTablesQuery = (promotedAtMs: number | null, afterOid: string): string =>
  `SELECT c.oid, c.oid::pg_catalog.regclass AS name FROM pg_catalog.pg_class c
    WHERE c.oid > ${afterOid} AND relkind IN ('r', 'm') AND relpersistence = 'p'
      AND ${promotedAtMs === null ? HAS_LOST_RECORD_SQL : notAnalyzedSinceSql(promotedAtMs)}
      AND coalesce((SELECT option_value::pg_catalog.bool FROM pg_catalog.pg_options_to_table(reloptions)
        WHERE option_name = 'autovacuum_enabled'), true)
    ORDER BY c.oid LIMIT ${TABLES_PER_BATCH}`;
/** FirstNormalObjectId in transam.h, less one. */
const LAST_SYSTEM_OID = '16383';

/** Makes one pass each time the member begins to accept writes. A pass skips what an interrupted one has done. */
export class StatisticsRefresh {
  readonly #server: PostgresServer;
  readonly #log: (line: string) => void;
  #pass: AbortController | null = null;

  constructor(server: PostgresServer, log: (line: string) => void) {
    this.#server = server;
    this.#log = log;
  }

  /** Call this in every iteration of the agent's loop. */
  update({ history, paused }: ClusterState, acceptsWrites: boolean): void {
    if (!acceptsWrites || paused !== null) {
      this.#pass?.abort();
      this.#pass = null;
    } else if (this.#pass === null) {
      this.#pass = new AbortController();
      const { signal } = this.#pass;
      const promotion = history.findLast((term, i) => i > 0 && term.primary !== history[i - 1]!.primary);
      const onError = (error: Error): unknown => signal.aborted || this.#log(`analyzing tables: ${error.message}`);
      sleep(START_DELAY_MS, null, { signal, ref: false })
        .then(() => analyzeForgottenTables(this.#server.endpoint, promotion?.electedAtMs ?? null, signal, onError))
        .catch(onError);
    }
  }
}

/**
 * Analyzes one table at a time, with autovacuum's default cost delay, and for at most half of the time. Each table gets
 * its own connection, because an open one would make DROP DATABASE fail. A failed query is skipped.
 */
export async function analyzeForgottenTables(
  endpoint: Endpoint,
  promotedAtMs: number | null,
  signal: AbortSignal,
  onError: (error: Error) => unknown,
): Promise<void> {
  const query = (target: Endpoint, sql: string): Promise<readonly QueryRow<'name'>[]> =>
    withConnection(target, { timeoutMs: 2 * STATEMENT_TIMEOUT_MS, signal }, async connection => {
      await connection.query(`SET statement_timeout = ${STATEMENT_TIMEOUT_MS}; SET vacuum_cost_delay = 2`);
      return await connection.queryRows<'name'>(sql);
    }).catch((error: Error) => {
      signal.throwIfAborted();
      onError(error);
      return [];
    });
  for (const { name: database } of await query(endpoint, DATABASES_SQL)) {
    const target = { ...endpoint, database };
    for (let afterOid: string | null = LAST_SYSTEM_OID; afterOid !== null;) {
      const tables = await query(target, buildTablesQuery(promotedAtMs, afterOid));
      for (const { name } of tables) {
        const startMs = performance.now();
        await query(target, `ANALYZE (SKIP_LOCKED) ${name}`);
        await sleep(performance.now() - startMs, null, { signal });
      }
      afterOid = tables[TABLES_PER_BATCH - 1]?.['oid'] ?? null;
    }
  }
}
