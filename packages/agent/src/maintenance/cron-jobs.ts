// Keeps pg_cron's jobs on the primary. postgres/src/instance/pg-cron.ts explains how they reach it.

import type { ClusterState } from '@understudy/core/cluster';
import {
  linkCronPorts,
  type PostgresServer,
  readCronDatabase,
  redirectCronJobs,
  type StrayCronJobs,
} from '@understudy/postgres/instance';
import { PeriodicTask } from './periodic-task.ts';

/** A job that a user has inserted or changed without pg_cron's functions may fail for this long. */
const INTERVAL_MS = 5000;
const QUERY_TIMEOUT_MS = 5000;

export class CronJobs {
  readonly #server: PostgresServer;
  readonly #task: PeriodicTask;
  /** Only a restart changes pg_cron's database, so each postmaster is asked once. */
  #postmaster: { readonly pid: number | null; readonly database: string | null; strays: StrayCronJobs } | null = null;
  #last: { readonly pid: number | null; readonly acceptsWrites: boolean } | null = null;

  constructor(server: PostgresServer, now: () => number) {
    this.#server = server;
    this.#task = new PeriodicTask(INTERVAL_MS, now);
  }

  /** Resolves to undefined if the run was not due. No job is changed while the cluster is paused. */
  runIfDue({ members, paused }: ClusterState, acceptsWrites: boolean): Promise<null | undefined> {
    const server = this.#server;
    // A start removes the links of the other ports, and a rolling restart promotes the server soon afterwards.
    if (this.#last?.pid !== server.pid || this.#last.acceptsWrites !== acceptsWrites) this.#task.markDue();
    this.#last = { pid: server.pid, acceptsWrites };
    return this.#task.runIfDue(async () => {
      const { pid } = server;
      if (this.#postmaster?.pid !== pid) {
        const database = await server.withMaintenanceConnection(QUERY_TIMEOUT_MS, readCronDatabase);
        // A replica may be promoted much later, when users have given jobs to other servers.
        const isUpgrade = this.#postmaster === null && acceptsWrites && server.spec.hadForcedCronWorkers;
        this.#postmaster = { pid, database, strays: isUpgrade ? 'local' : 'unnamed' };
      }
      const postmaster = this.#postmaster;
      if (postmaster.database === null) return null;
      const all = Object.values(members);
      const ports = all.map(({ port }) => port);
      await linkCronPorts(server.spec, ports);
      if (!acceptsWrites || paused !== null) return null;
      const endpoint = { ...server.endpoint, database: postmaster.database, protocol: 'sql' } as const;
      await redirectCronJobs(endpoint, all, postmaster.strays, QUERY_TIMEOUT_MS);
      postmaster.strays = 'none';
      return null;
    });
  }
}
