// Row types and formatting of the admin tables `SHOW understudy.clients`, `servers`, `pools` and `stats`.

import type { RouterTable } from '@understudy/core/sql';
import type { ClientActivity, LocalResult, PoolReport } from '@understudy/router';

/** One row of `SHOW understudy.clients`. */
export interface ClientTableRow {
  readonly user: string;
  readonly database: string;
  readonly applicationName: string;
  /** `address:port`. */
  readonly from: string;
  readonly tls: boolean;
  readonly connectedMs: number;
  readonly state: ClientActivity | 'replication';
  /** The server that ran the last statement, and the routing reason. '' before the first statement. */
  readonly lastRoute: string;
  /** The worker that serves the client, numbered from 1. */
  readonly worker: number;
}

/** One row of `SHOW understudy.servers`. */
export interface ServerTableRow {
  readonly member: string;
  readonly role: 'primary' | 'replica';
  readonly address: string;
  readonly timeline: number;
  readonly reads: number;
}

/** The row type of each table, before formatting. */
export interface AdminTableRows {
  readonly clients: ClientTableRow;
  readonly servers: ServerTableRow;
  readonly pools: PoolReport;
  readonly stats: readonly [name: string, value: number];
}

/** Functions that produce one worker's rows for each table on demand. */
export type AdminTableSources = { readonly [T in RouterTable]: () => Iterable<AdminTableRows[T]> };

/** Maximum number of rows in a table. Further rows are dropped, because the result is built in memory. */
const MAX_ROWS = 10_000;

/** Returns one worker's rows for a table. */
export function collectTableRows(table: RouterTable, sources: AdminTableSources): AdminTableRows[RouterTable][] {
  const collected: AdminTableRows[RouterTable][] = [];
  for (const row of sources[table]()) if (collected.push(row) >= MAX_ROWS) break;
  return collected;
}

/** Combines the rows from all workers into the result of `SHOW understudy.<table>`. */
export function formatAdminTable(
  table: RouterTable,
  rowsByWorker: readonly (readonly AdminTableRows[RouterTable][])[],
): LocalResult {
  switch (table) {
    case 'clients':
      return rows(
        ['user', 'database', 'application_name', 'from', 'tls', 'connected_s', 'state', 'last_route', 'worker'],
        (rowsByWorker as readonly ClientTableRow[][])
          .flat()
          .map(c => [
            c.user,
            c.database,
            c.applicationName,
            c.from,
            c.tls ? 'on' : 'off',
            seconds(c.connectedMs),
            c.state,
            c.lastRoute,
            String(c.worker),
          ]),
      );
    case 'servers':
      return rows(
        ['member', 'role', 'address', 'timeline', 'reads'],
        mergeByKey(
          (rowsByWorker as readonly ServerTableRow[][]).flat(),
          s => `${s.role} ${s.member}`,
          (a, b) => ({ ...a, reads: a.reads + b.reads }),
        ).map(s => [s.member, s.role, s.address, String(s.timeline), String(s.reads)]),
      );
    case 'pools':
      return rows(
        ['member', 'role', 'user', 'database', 'connections', 'idle', 'waiting'],
        mergeByKey((rowsByWorker as readonly PoolReport[][]).flat(), poolKey, (a, b) => ({
          ...a,
          connections: a.connections + b.connections,
          idle: a.idle + b.idle,
          waiting: a.waiting + b.waiting,
        })).map(p => [p.server, p.role, p.user, p.database, String(p.connections), String(p.idle), String(p.waiting)]),
      );
    case 'stats':
      return rows(
        ['name', 'value'],
        mergeByKey(
          (rowsByWorker as readonly AdminTableRows['stats'][][]).flat(),
          ([name]) => name,
          ([name, a], [, b]) => [name, a + b] as const,
        ).map(([name, value]) => [name, String(value)]),
      );
    default:
      return table satisfies never;
  }
}

const poolKey = ({ server, role, user, database }: PoolReport): string =>
  JSON.stringify([server, role, user, database]);

/** Merges items that have the same key using `combine`. The result is in order of first appearance. */
function mergeByKey<T>(all: readonly T[], key: (item: T) => string, add: (a: T, b: T) => T): readonly T[] {
  const found = new Map<string, T>();
  for (const item of all) {
    const before = found.get(key(item));
    found.set(key(item), before === undefined ? item : add(before, item));
  }
  return [...found.values()];
}

const seconds = (ms: number): string => (ms / 1000).toFixed(1);

function rows(columns: readonly string[], collected: readonly (readonly string[])[]): LocalResult {
  return { columns, rows: collected.slice(0, MAX_ROWS), tag: 'SHOW' };
}
