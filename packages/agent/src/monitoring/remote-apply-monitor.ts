// Notices on the primary that a commit waits for replay, while a reader holds replay back on a synchronous standby.

import { type Lsn, type MemberReport, parseLsn, type ServerReport } from '@understudy/core/cluster';
import { type AgentView, countMembersFlushedTo } from '@understudy/core/failover';
import { monotonicMs } from '@understudy/os';
import { STAT_ACTIVITY_SQL } from '@understudy/postgres/client';
import type { PostgresServer } from '@understudy/postgres/instance';

const CHECK_INTERVAL_MS = 1000;
const WAITING_COMMITS_SQL = `SELECT pg_catalog.concat_ws(' ', pid, backend_xid, query_start) AS id, pg_catalog.pg_current_wal_flush_lsn() AS lsn
  FROM ${STAT_ACTIVITY_SQL} WHERE wait_event = 'SyncRep'`;

/**
 * PostgreSQL does not show a session's synchronous_commit. But a commit that still waits after enough standbys have
 * flushed it can only be waiting for replay.
 */
export class RemoteApplyMonitor {
  readonly #server: PostgresServer;
  /** The commits that waited at the last check, each with a position at or after its end. */
  #commits = new Map<string, Lsn>();
  #dueAtMs = 0;
  #awaitedLsn: Lsn | null = null;

  constructor(server: PostgresServer) {
    this.#server = server;
  }

  get reportFields(): Pick<MemberReport, 'awaitedReplayLsn'> {
    return this.#awaitedLsn === null ? {} : { awaitedReplayLsn: this.#awaitedLsn };
  }

  /** Call this in every iteration of the agent's loop. Never rejects. */
  async update({ state: { rule }, members }: AgentView, server: ServerReport): Promise<void> {
    if (server.kind !== 'primary' || !rule?.cohort.some(id => members[id]?.report.replayBlocker)) {
      this.#awaitedLsn = null;
      return;
    }
    if (monotonicMs() < this.#dueAtMs) return;
    this.#dueAtMs = Number.POSITIVE_INFINITY;
    const [rows = []] = await this.#server
      .withMaintenanceConnection(5 * CHECK_INTERVAL_MS, connection =>
        connection.query<'id' | 'lsn'>(WAITING_COMMITS_SQL),
      )
      .catch(() => []);
    const lsn = rows.map(row => this.#commits.get(row.id)).find(each => each !== undefined);
    this.#awaitedLsn =
      lsn !== undefined && countMembersFlushedTo(server, rule, rule.cohort, lsn) >= rule.acks ? lsn : null;
    this.#commits = new Map(rows.map(row => [row.id, parseLsn(row.lsn)]));
    this.#dueAtMs = monotonicMs() + CHECK_INTERVAL_MS;
  }
}
