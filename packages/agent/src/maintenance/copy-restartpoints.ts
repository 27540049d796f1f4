// Keeps a replica from repeating the copy of a database after a crash (`findWrongDatabaseCopy`).

import type { Lsn, ServerReport } from '@understudy/core/cluster';
import type { PostgresServer } from '@understudy/postgres/instance';
import { PeriodicTask } from './periodic-task.ts';

const INTERVAL_MS = 500;
const QUERY_TIMEOUT_MS = 5_000;
const RESTARTPOINT_TIMEOUT_MS = 300_000;

/**
 * Requests a restartpoint when a replica has replayed a change of pg_database. The primary makes a checkpoint between a
 * file copy and its commit, so that restartpoint is past the copy. Without a new checkpoint, the request does nothing.
 */
export class CopyRestartpoints {
  readonly #server: PostgresServer;
  readonly #task: PeriodicTask;
  #checked: { readonly replayLsn: Lsn | null; readonly version: string } | null = null;

  constructor(server: PostgresServer, now: () => number) {
    this.#server = server;
    this.#task = new PeriodicTask(INTERVAL_MS, now);
  }

  /** Resolves to true if it has run. A replica without an upstream may still need its old WAL for a rewind. */
  async runIfDue(report: ServerReport): Promise<true | undefined> {
    if (report.kind !== 'replica' || report.followsAs === null || report.replayLsn === this.#checked?.replayLsn)
      return undefined;
    return await this.#task.runIfDue(async () => {
      const version = await this.#server.readDatabasesVersion(QUERY_TIMEOUT_MS);
      if (version !== this.#checked?.version) await this.#server.checkpoint(RESTARTPOINT_TIMEOUT_MS);
      this.#checked = { replayLsn: report.replayLsn, version };
      return true as const;
    });
  }
}
