// Periodic check of PostgreSQL's own archiving, which the operator configures for a tool such as pgBackRest.

import { describeStuckArchiver, type TrackedArchiverBacklog, trackArchiverBacklog } from '@understudy/core/archive';
import { queryPrepared } from '@understudy/postgres/client';
import type { PostgresServer } from '@understudy/postgres/instance';
import { PeriodicTask } from './periodic-task.ts';

const INTERVAL_MS = 5000;
const QUERY_TIMEOUT_MS = 5000;

/** Returns a row only if the server archives. A former primary may keep .ready files that nothing will archive. */
const BACKLOG_SQL = `SELECT files, oldest, last_archived_wal, CASE WHEN has_failed THEN last_failed_time::timestamptz(0) END AS last_failure
  FROM pg_catalog.pg_stat_archiver, LATERAL (
    SELECT pg_catalog.count(*), pg_catalog.min(pg_catalog.left(name, -6) COLLATE "C"), pg_catalog.bool_or(name = last_failed_wal || '.ready')
    FROM pg_catalog.pg_ls_dir('pg_wal/archive_status') AS name WHERE name LIKE '%.ready'
  ) AS waiting(files, oldest, has_failed)
  WHERE pg_catalog.current_setting('archive_mode') = 'always'
    OR pg_catalog.current_setting('archive_mode') = 'on' AND NOT pg_catalog.pg_is_in_recovery()`;

/** Watches the files that wait for the local server's archive_command or archive_library. */
export class ArchiveCommandCheck {
  readonly #server: PostgresServer;
  readonly #now: () => number;
  readonly #task: PeriodicTask;
  #isArchiving = false;
  #backlog: TrackedArchiverBacklog | null = null;

  /** `maintenanceClock` slows the checks of an idle server down, unless that server archives. */
  constructor(server: PostgresServer, now: () => number, maintenanceClock: () => number) {
    this.#server = server;
    this.#now = now;
    this.#task = new PeriodicTask(INTERVAL_MS, () => (this.#isArchiving ? now() : maintenanceClock()));
  }

  /** Call this while the server is not running, because that time does not count against its archiver. */
  reset(): void {
    this.#backlog = null;
  }

  /** Returns why archiving is stuck, null if it is not, or undefined if no check was due. Throws connection errors. */
  async runIfDue(): Promise<string | null | undefined> {
    return await this.#task.runIfDue(async () => {
      const [[row] = []] = await this.#server.withMaintenanceConnection(QUERY_TIMEOUT_MS, connection =>
        queryPrepared(connection, BACKLOG_SQL),
      );
      this.#isArchiving = row !== undefined;
      const {
        files,
        oldest: oldestFile,
        last_archived_wal: lastArchived = null,
        last_failure: lastFailure = null,
      } = row ?? {};
      this.#backlog = oldestFile
        ? trackArchiverBacklog(
            this.#backlog,
            { files: Number(files), oldestFile, lastArchived, lastFailure },
            this.#now(),
          )
        : null;
      return this.#backlog && describeStuckArchiver(this.#backlog, this.#now());
    });
  }
}
