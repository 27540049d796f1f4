// The frontends through which the consistency test sends its statements, and the workload for each.

import { Client } from '@understudy/client';
import pg from 'pg';
import type { Anomalies, AnomalyCounts, CheckedLevel } from './checker.ts';
import type { ConsistencyCluster } from './disturb.ts';
import { Visitors } from './visitors.ts';
import { Workload } from './workload.ts';

/**
 * `proxy` is the wire-protocol proxy and `client` the in-process client. `processes` is several processes with one
 * in-process client each, which share only tokens.
 */
export const FRONTENDS = ['proxy', 'client', 'processes'] as const;
export type FrontendName = (typeof FRONTENDS)[number];

/** The writers and readers of one frontend, with their results. */
export interface Traffic {
  readonly anomalies: AnomalyCounts;
  /** Read counts by level and then by the port of the server that answered. */
  readonly reads: Readonly<Record<CheckedLevel, ReadonlyMap<number, number>>>;
  /** Unexpected errors that reached a client. */
  readonly unexpectedErrors: readonly string[];
  readonly writes: number;
  /** Number of writes whose outcome is unknown. */
  readonly unknown: number;
  /** The last table that `prepare` creates. */
  readonly table: string;
  prepare(): Promise<void>;
  start(): void;
  stop(): Promise<void>;
  /** Returns the acknowledged writes that the primary does not have. */
  missing(): Promise<string[]>;
}

export interface LevelReport extends Anomalies {
  readonly reads: number;
  /** Read counts by the member that answered. */
  readonly byMember: Readonly<Record<string, number>>;
}

/**
 * Creates the workload for a frontend. Each has its own tables, because `strong` covers only commits acknowledged by
 * the same router.
 */
export function createTraffic(frontend: FrontendName, cluster: ConsistencyCluster): Traffic {
  const { url, httpPort } = cluster;
  const { username, password, pathname } = new URL(url);
  const clientUrl = `understudy://${username}:${password}@127.0.0.1:${httpPort}${pathname}`;
  switch (frontend) {
    case 'proxy':
      return new Workload(frontend, () => new pg.Client({ connectionString: url }));
    case 'client':
      return new Workload(frontend, () => new Client({ connectionString: clientUrl }));
    case 'processes':
      return new Visitors(clientUrl);
    default:
      return frontend satisfies never;
  }
}
