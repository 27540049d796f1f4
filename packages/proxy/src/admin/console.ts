// The proxy's admin console, similar to PgBouncer's SHOW commands.

import { SerialQueue } from '@understudy/os';
import type { LocalStatementResult } from '@understudy/router';
import type { RouterTableName } from '@understudy/sql';
import type { ActivityService } from '../activity/service.ts';
import type { WorkerContext } from '../workers/worker-context.ts';
import { formatClientsTable } from './clients-table.ts';
import { type AdminRowByTable, type AdminRowProviders, formatAdminTable, type WorkerTableName } from './tables.ts';

/**
 * Serves `SHOW understudy.clients`, `servers`, `pools`, `stats` and `reads` by combining this worker's rows with those
 * of the other workers.
 */
export class AdminConsole {
  readonly #rowProviders: AdminRowProviders;
  readonly #activity: ActivityService;
  /** Many viewers can share one list, and must not all sort it in the same turn of the event loop. */
  readonly #formatting = new SerialQueue();
  readonly #worker: Pick<WorkerContext, 'workerCount' | 'request'>;
  readonly #lookupInheritedRoles: (role: string) => Promise<readonly string[]>;

  constructor(
    rowProviders: AdminRowProviders,
    activity: ActivityService,
    workerContext: Pick<WorkerContext, 'workerCount' | 'request'>,
    lookupInheritedRoles: (role: string) => Promise<readonly string[]>,
  ) {
    this.#rowProviders = rowProviders;
    this.#activity = activity;
    this.#worker = workerContext;
    this.#lookupInheritedRoles = lookupInheritedRoles;
  }

  localRows(table: WorkerTableName): AdminRowByTable[WorkerTableName][] {
    return [...this.#rowProviders[table]()];
  }

  /**
   * Returns the table as `viewer` may see it. As in pg_stat_activity, the viewer needs the privileges of a row's role
   * or of pg_read_all_stats (HAS_PGSTAT_PERMISSIONS in pgstatfuncs.c). If no server answers, it has only its own.
   */
  async show(table: RouterTableName, viewer: string): Promise<LocalStatementResult> {
    const hasRowsOfRoles = table === 'clients' || table === 'pools' || table === 'reads';
    const roles = new Set(hasRowsOfRoles ? await this.#lookupInheritedRoles(viewer).catch(() => []) : []).add(viewer);
    const maySee = (role: string): boolean => roles.has(role) || roles.has('pg_read_all_stats');
    if (table === 'clients') {
      const snapshot = await this.#activity.takeSnapshot();
      return await this.#formatting.run(() => formatClientsTable(snapshot, maySee));
    }
    const responses = this.#worker.workerCount === 1 ? [] : await this.#worker.request({ kind: 'table', table });
    return formatAdminTable(
      table,
      [this.localRows(table), ...responses.flatMap(response => (response.kind === 'table' ? [response.rows] : []))],
      maySee,
    );
  }
}
