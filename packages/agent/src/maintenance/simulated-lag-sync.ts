// Applies the replication lag that a test has asked for, as recovery_min_apply_delay of the local replica.

import type { ClusterState, MemberReport } from '@understudy/core/cluster';
import { getAppliedLagMs } from '@understudy/core/failover';
import { replaceApplyDelay } from '@understudy/postgres/config';
import type { PostgresServer } from '@understudy/postgres/instance';

export class SimulatedLagSync {
  readonly #server: PostgresServer;
  readonly #onError: (error: Error) => void;
  /** The lag in the server's file, or null if unknown, because a previous agent may have left one. */
  #lagMs: number | null = null;
  #lastErrorMessage: string | null = null;
  #isSyncing = false;

  constructor(server: PostgresServer, onError: (error: Error) => void) {
    this.#server = server;
    this.#onError = onError;
  }

  /** Call this in every iteration of the agent's loop. Any other write of understudy.conf removes the lag. */
  async sync(state: ClusterState, { id, server, operation }: MemberReport): Promise<void> {
    if (this.#isSyncing || server.kind !== 'replica' || operation !== null) return;
    const lagMs = getAppliedLagMs(state, id, server.receiver?.streaming === true);
    if ((lagMs === 0 && this.#lagMs === 0) || this.#server.pid === null) return;
    const { account, paths, settings } = this.#server.spec;
    this.#isSyncing = true;
    try {
      if (await replaceApplyDelay(account, paths.dataDirectory, lagMs || settings.applyDelayMs)) this.#server.reload();
      this.#lagMs = lagMs;
      this.#lastErrorMessage = null;
    } catch (error) {
      if ((error as Error).message !== this.#lastErrorMessage) this.#onError(error as Error);
      this.#lastErrorMessage = (error as Error).message;
    } finally {
      this.#isSyncing = false;
    }
  }
}
