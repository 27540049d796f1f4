// The methods of a test's cluster that change it, as calls of the HTTP API. `TestCluster` in index.ts documents them.

import { UnderstudyError } from '@understudy/core/cluster';
import { PAUSED_LAG_MS } from '@understudy/core/failover';
import type { OperationResult, TestAction } from '../api/facade.ts';
import type { ApiClient } from '../cli/client/api-client.ts';

const TIMEOUT_MS = 120_000;

export const performTestAction = (api: ApiClient, action: TestAction): Promise<OperationResult> =>
  api.performOperation('POST', '/test', { ...action }, TIMEOUT_MS);

export class ClusterControls {
  readonly #getApi: () => ApiClient;
  readonly #database: string | undefined;

  /**
   * @param getApi Called for each request. Throws if the cluster is not running.
   * @param database The test's own database, if it shares the cluster.
   */
  constructor(getApi: () => ApiClient, database?: string) {
    this.#getApi = getApi;
    this.#database = database;
  }

  readonly setLag = async (delayMs: number, member?: string): Promise<void> => {
    if (!Number.isInteger(delayMs) || delayMs < 0 || delayMs > PAUSED_LAG_MS)
      throw new UnderstudyError('bad-request', {
        why: `the lag must be a whole number of milliseconds from 0 to ${PAUSED_LAG_MS}, not ${delayMs}`,
      });
    await this.#perform({ kind: 'lag', delayMs, member, database: this.#database });
  };
  readonly pauseReplication = (replica?: string): Promise<void> => this.setLag(PAUSED_LAG_MS, replica);
  readonly resumeReplication = (replica?: string): Promise<void> => this.setLag(0, replica);
  readonly killPrimary = async (): Promise<string> => (await this.#perform({ kind: 'kill-primary' })).member!;
  readonly switchover = async (member?: string): Promise<string> =>
    (await this.#perform({ kind: 'switchover', member })).member!;
  readonly addReplica = async (): Promise<string> =>
    (await this.#getApi().performOperation('POST', '/replicas', {}, TIMEOUT_MS)).member!;
  readonly reset = async (): Promise<void> =>
    void (await this.#perform({ kind: 'reset', database: this.#database, orEmpty: true }));

  #perform(action: TestAction): Promise<OperationResult> {
    return performTestAction(this.#getApi(), action);
  }
}
