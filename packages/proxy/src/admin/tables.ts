// Row types and formatting of the admin tables `SHOW understudy.servers`, `pools`, `stats` and `reads`.

import {
  describeRouteReason,
  getRouteAdvice,
  type ReadRouteStats,
  routeReason,
  sortReadCounts,
  summarizeReads,
  sumReadRoutes,
} from '@understudy/core/routing';
import type { LocalStatementResult, PoolStatsRow } from '@understudy/router';

/** One row of `SHOW understudy.servers`. */
export interface ServerTableRow {
  readonly member: string;
  readonly role: 'primary' | 'replica';
  readonly address: string;
  readonly timeline: number;
  readonly reads: number;
}

/** The row type of each table, before formatting. */
export interface AdminRowByTable {
  readonly servers: ServerTableRow;
  readonly pools: PoolStatsRow;
  readonly stats: readonly [name: string, value: number];
  readonly reads: ReadRouteStats;
}

/** The tables that have the rows of one proxy. */
export type WorkerTableName = keyof AdminRowByTable;

export const ADMIN_COLUMNS: Readonly<Record<WorkerTableName, readonly string[]>> = {
  pools: ['member', 'role', 'user', 'database', 'connections', 'idle', 'waiting'],
  servers: ['member', 'role', 'address', 'timeline', 'reads'],
  stats: ['name', 'value'],
  reads: [
    'role',
    'reason',
    'last_minute',
    'percent',
    'total',
    'description',
    'advice',
    'example',
    'detail',
    'database',
    'user',
  ],
};

/** Functions that produce one worker's rows for each table on demand. */
export type AdminRowProviders = { readonly [T in WorkerTableName]: () => Iterable<AdminRowByTable[T]> };

/**
 * Combines the rows from all workers into the result of `SHOW understudy.<table>`.
 *
 * @param maySee The details of a row are null unless this accepts the row's role.
 */
export function formatAdminTable(
  table: WorkerTableName,
  rowsByWorker: readonly (readonly AdminRowByTable[WorkerTableName][])[],
  maySee: (role: string) => boolean,
): LocalStatementResult {
  const detailsOf = (user: string, values: readonly string[]): readonly (string | null)[] =>
    maySee(user) ? values : values.map(() => null);
  switch (table) {
    case 'servers':
      return toShowResult(
        ADMIN_COLUMNS.servers,
        mergeByKey(
          (rowsByWorker as readonly ServerTableRow[][]).flat(),
          s => `${s.role} ${s.member}`,
          (a, b) => ({ ...a, reads: a.reads + b.reads }),
        ).map(s => [s.member, s.role, s.address, String(s.timeline), String(s.reads)]),
      );
    case 'pools':
      return toShowResult(
        ADMIN_COLUMNS.pools,
        mergeByKey((rowsByWorker as readonly PoolStatsRow[][]).flat(), poolKey, (a, b) => ({
          ...a,
          connections: a.connections + b.connections,
          idle: a.idle + b.idle,
          waiting: a.waiting + b.waiting,
        })).map(p => [
          p.server,
          p.role,
          p.user,
          p.database,
          String(p.connections),
          ...detailsOf(p.user, [String(p.idle), String(p.waiting)]),
        ]),
      );
    case 'stats':
      return toShowResult(
        ADMIN_COLUMNS.stats,
        mergeByKey(
          (rowsByWorker as readonly AdminRowByTable['stats'][][]).flat(),
          ([name]) => name,
          ([name, a], [, b]) => [name, a + b] as const,
        ).map(([name, value]) => [name, String(value)]),
      );
    case 'reads':
      return formatReadsTable((rowsByWorker as readonly ReadRouteStats[][]).flat().reduce(sumReadRoutes), detailsOf);
    default:
      return table satisfies never;
  }
}

/** One row for each reason, the most frequent first. Reads in write transactions are not part of the shares. */
function formatReadsTable(
  stats: ReadRouteStats,
  detailsOf: (user: string, values: readonly string[]) => readonly (string | null)[],
): LocalStatementResult {
  const { onReplicas, onPrimary } = summarizeReads(stats);
  const rows = sortReadCounts(stats.total)
    .map(([code, total]) => ({ code, total, recent: stats.recent[code] ?? 0, example: stats.examples?.[code] }))
    .toSorted((a, b) => b.recent - a.recent)
    .map(({ code, total, recent, example }) => [
      code === 'fresh-replica' ? 'replica' : 'primary',
      code,
      String(recent),
      code === 'write-transaction' || recent === 0 ? null : ((100 * recent) / (onReplicas + onPrimary)).toFixed(1),
      String(total),
      describeRouteReason(routeReason(code)),
      getRouteAdvice(code),
      ...(example === undefined
        ? [null, null, null, null]
        : detailsOf(example.user, [example.statement, example.detail, example.database, example.user])),
    ]);
  return toShowResult(ADMIN_COLUMNS.reads, rows);
}

const poolKey = ({ server, role, user, database }: PoolStatsRow): string =>
  JSON.stringify([server, role, user, database]);

/** Merges items that have the same key using `combine`. The result is in order of first appearance. */
function mergeByKey<T>(items: readonly T[], key: (item: T) => string, combine: (a: T, b: T) => T): readonly T[] {
  const merged = new Map<string, T>();
  for (const item of items) {
    const existing = merged.get(key(item));
    merged.set(key(item), existing === undefined ? item : combine(existing, item));
  }
  return [...merged.values()];
}

function toShowResult(columns: readonly string[], rows: LocalStatementResult['rows']): LocalStatementResult {
  return { columns, rows, tag: 'SHOW' };
}
