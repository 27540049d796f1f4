// The proxy's admin console, similar to PgBouncer's SHOW commands.

import type { RouterTable } from '@understudy/core/sql';
import type { LocalResult } from '@understudy/router';
import type { WorkerContext } from '../workers/worker-context.ts';
import { type AdminTableSources, collectTableRows, formatAdminTable } from './tables.ts';

/**
 * Serves `SHOW understudy.clients`, `servers`, `pools` and `stats` by combining this worker's rows with those of the
 * other workers.
 */
export class AdminConsole {
  readonly #sources: AdminTableSources;
  readonly #worker: Pick<WorkerContext, 'slots' | 'request'>;

  constructor(sources: AdminTableSources, workerContext: Pick<WorkerContext, 'slots' | 'request'>) {
    this.#sources = sources;
    this.#worker = workerContext;
  }

  localRows(table: RouterTable): ReturnType<typeof collectTableRows> {
    return collectTableRows(table, this.#sources);
  }

  show(table: RouterTable): LocalResult | Promise<LocalResult> {
    if (this.#worker.slots === 1) return formatAdminTable(table, [this.localRows(table)]);
    return this.#showAll(table);
  }

  async #showAll(table: RouterTable): Promise<LocalResult> {
    const responses = await this.#worker.request({ kind: 'table', table });
    return formatAdminTable(table, [
      this.localRows(table),
      ...responses.flatMap(response => (response.kind === 'table' ? [response.rows] : [])),
    ]);
  }
}
