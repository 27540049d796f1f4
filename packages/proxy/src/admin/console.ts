// The proxy's admin console, similar to PgBouncer's SHOW commands.

import type { RouterTableName } from '@understudy/core/sql';
import type { LocalStatementResult } from '@understudy/router';
import type { WorkerContext } from '../workers/worker-context.ts';
import { type AdminRowByTable, type AdminRowProviders, formatAdminTable } from './tables.ts';

/**
 * Serves `SHOW understudy.clients`, `servers`, `pools`, `stats` and `reads` by combining this worker's rows with those
 * of the other workers.
 */
export class AdminConsole {
  readonly #rowProviders: AdminRowProviders;
  readonly #worker: Pick<WorkerContext, 'workerCount' | 'request'>;
  readonly #lookupInheritedRoles: (role: string) => Promise<readonly string[]>;

  constructor(
    rowProviders: AdminRowProviders,
    workerContext: Pick<WorkerContext, 'workerCount' | 'request'>,
    lookupInheritedRoles: (role: string) => Promise<readonly string[]>,
  ) {
    this.#rowProviders = rowProviders;
    this.#worker = workerContext;
    this.#lookupInheritedRoles = lookupInheritedRoles;
  }

  localRows(table: RouterTableName): AdminRowByTable[RouterTableName][] {
    return [...this.#rowProviders[table]()];
  }

  /** Returns the table as `role` may see it. If no server answers, the role sees details of its own clients only. */
  async show(table: RouterTableName, role: string): Promise<LocalStatementResult> {
    const hasRowsOfRoles = table === 'clients' || table === 'pools' || table === 'reads';
    const [responses, inheritedRoles] = await Promise.all([
      this.#worker.workerCount === 1 ? [] : this.#worker.request({ kind: 'table', table }),
      hasRowsOfRoles ? this.#lookupInheritedRoles(role).catch(() => []) : [],
    ]);
    return formatAdminTable(
      table,
      [this.localRows(table), ...responses.flatMap(response => (response.kind === 'table' ? [response.rows] : []))],
      new Set([role, ...inheritedRoles]),
    );
  }
}
