// The proxy's admin console, similar to PgBouncer's SHOW commands.

import type { RouterTableName } from '@understudy/core/sql';
import type { LocalStatementResult } from '@understudy/router';
import type { WorkerContext } from '../workers/worker-context.ts';
import { type AdminRowProviders, collectAdminTableRows, formatAdminTable } from './tables.ts';

/**
 * Serves `SHOW understudy.clients`, `servers`, `pools` and `stats` by combining this worker's rows with those of the
 * other workers.
 */
export class AdminConsole {
  readonly #rowProviders: AdminRowProviders;
  readonly #worker: Pick<WorkerContext, 'workerCount' | 'request'>;

  constructor(rowProviders: AdminRowProviders, workerContext: Pick<WorkerContext, 'workerCount' | 'request'>) {
    this.#rowProviders = rowProviders;
    this.#worker = workerContext;
  }

  localRows(table: RouterTableName): ReturnType<typeof collectAdminTableRows> {
    return collectAdminTableRows(table, this.#rowProviders);
  }

  show(table: RouterTableName): LocalStatementResult | Promise<LocalStatementResult> {
    if (this.#worker.workerCount === 1) return formatAdminTable(table, [this.localRows(table)]);
    return this.#showForAllWorkers(table);
  }

  async #showForAllWorkers(table: RouterTableName): Promise<LocalStatementResult> {
    const responses = await this.#worker.request({ kind: 'table', table });
    return formatAdminTable(table, [
      this.localRows(table),
      ...responses.flatMap(response => (response.kind === 'table' ? [response.rows] : [])),
    ]);
  }
}
