// Row types and formatting of the admin tables `SHOW understudy.clients`, `servers`, `pools` and `stats`.

import type { RouterTable } from '@understudy/core/sql';
import type { Activity } from '@understudy/router/session/limits';
import type { LocalResult } from '@understudy/router/session/local-answer';
import type { PoolReport } from '@understudy/router/servers/pools';

/** One row of `SHOW understudy.clients`. */
export interface ClientFacts {
  readonly user: string;
  readonly database: string;
  readonly applicationName: string;
  /** `address:port`. */
  readonly from: string;
  readonly tls: boolean;
  readonly connectedMs: number;
  readonly state: Activity | 'replication';
  /** The server that ran the last statement, and the routing reason. '' before the first statement. */
  readonly lastRoute: string;
  /** The worker that serves the client, numbered from 1. */
  readonly worker: number;
}

/** One row of `SHOW understudy.servers`. */
export interface ServerFacts {
  readonly member: string;
  readonly role: 'primary' | 'replica';
  readonly address: string;
  readonly timeline: number;
  readonly reads: number;
}

/** The row type of each table, before formatting. */
export interface TableFacts {
  readonly clients: ClientFacts;
  readonly servers: ServerFacts;
  readonly pools: PoolReport;
  readonly stats: readonly [name: string, value: number];
}

/** Functions that produce one worker's rows for each table on demand. */
export type TableSources = { readonly [T in RouterTable]: () => Iterable<TableFacts[T]> };

/** Results are built in memory, so further rows are dropped. */
const MAX_ROWS = 10_000;

/** Returns one worker's rows for a table. */
export function factsFor(table: RouterTable, sources: TableSources): TableFacts[RouterTable][] {
  const made: TableFacts[RouterTable][] = [];
  for (const fact of sources[table]()) if (made.push(fact) >= MAX_ROWS) break;
  return made;
}

/** Combines the rows from all workers into the result of `SHOW understudy.<table>`. */
export function showTable(table: RouterTable, ofWorkers: readonly (readonly TableFacts[RouterTable][])[]): LocalResult {
  switch (table) {
    case 'clients':
      return rows(
        ['user', 'database', 'application_name', 'from', 'tls', 'connected_s', 'state', 'last_route', 'worker'],
        (ofWorkers as readonly ClientFacts[][])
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
        added(
          (ofWorkers as readonly ServerFacts[][]).flat(),
          s => `${s.role} ${s.member}`,
          (a, b) => ({ ...a, reads: a.reads + b.reads }),
        ).map(s => [s.member, s.role, s.address, String(s.timeline), String(s.reads)]),
      );
    case 'pools':
      return rows(
        ['member', 'role', 'user', 'database', 'connections', 'idle', 'waiting'],
        added((ofWorkers as readonly PoolReport[][]).flat(), poolKey, (a, b) => ({
          ...a,
          connections: a.connections + b.connections,
          idle: a.idle + b.idle,
          waiting: a.waiting + b.waiting,
        })).map(p => [p.server, p.role, p.user, p.database, String(p.connections), String(p.idle), String(p.waiting)]),
      );
    case 'stats':
      return rows(
        ['name', 'value'],
        added(
          (ofWorkers as readonly TableFacts['stats'][][]).flat(),
          ([name]) => name,
          ([name, a], [, b]) => [name, a + b] as const,
        ).map(([name, value]) => [name, String(value)]),
      );
    default:
      return table satisfies never;
  }
}

const poolKey = ({ server, role, user, database }: PoolReport): string => JSON.stringify([server, role, user, database]);

/** Combines items with the same key using `add`, in order of first appearance. */
function added<T>(all: readonly T[], key: (item: T) => string, add: (a: T, b: T) => T): readonly T[] {
  const found = new Map<string, T>();
  for (const item of all) {
    const before = found.get(key(item));
    found.set(key(item), before === undefined ? item : add(before, item));
  }
  return [...found.values()];
}

const seconds = (ms: number): string => (ms / 1000).toFixed(1);

function rows(columns: readonly string[], made: readonly (readonly string[])[]): LocalResult {
  return { columns, rows: made.slice(0, MAX_ROWS), tag: 'SHOW' };
}
