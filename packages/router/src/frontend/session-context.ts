// The services that all sessions of one router share, and the messages that routers in different workers exchange.

import type { RouterTable } from '@understudy/core/sql';
import type { DatabaseRegistry } from '../catalog/database-registry.ts';
import type { FreshnessTracker } from '../freshness/freshness-tracker.ts';
import type { LaneManager } from '../lanes/lane-manager.ts';
import type { RouterOptions } from '../options.ts';
import type { PoolManager } from '../pool/pool-manager.ts';
import type { LocalResult } from '../requests/local-response.ts';
import type { RouterCounters } from '../stats/counters.ts';
import type { StatementSampler } from '../stats/statement-sampler.ts';
import type { RouterEvent } from '../topology/source.ts';
import type { TopologyTracker } from '../topology/topology-tracker.ts';
import type { ParameterStatusCache } from './parameter-status.ts';

/** Provides the results of `SHOW understudy.clients` and similar commands, which only the frontend has. */
export interface AdminTables {
  show(table: RouterTable): LocalResult | Promise<LocalResult>;
}

/** A message from one router to the others in the same process group. */
export type PeerMessage =
  /** DDL has run in the database, so prepared statements and the cached catalog may be stale. */
  | { readonly kind: 'definition-changed'; readonly database: string }
  /** A transaction was prepared for two-phase commit. Any client may commit it, together with any DDL that it ran. */
  | { readonly kind: 'prepared'; readonly name: string; readonly hasChangedCatalog: boolean }
  /** A statement is about to run that requires its database to have no other connections. */
  | { readonly kind: 'close-idle' };

/** The services shared by all sessions of one router. */
export interface SessionContext {
  readonly options: RouterOptions;
  readonly watch: TopologyTracker;
  readonly freshness: FreshnessTracker;
  readonly stats: RouterCounters;
  readonly statements: StatementSampler;
  readonly tables: AdminTables;
  readonly onEvent: (event: RouterEvent) => void;
  /** Statements are classified per database, because each has its own functions. */
  readonly databases: DatabaseRegistry;
  readonly pools: PoolManager;
  readonly lanes: LaneManager;
  readonly parameterStatusCache: ParameterStatusCache;
  readonly longReads: {
    /**
     * Makes reads on replicas lock their tables on the primary too, before DDL changes them. Returns null if there are
     * no such reads.
     */
    protectFromDdl(): Promise<void> | null;
  };
  /** The routers of the other workers. */
  readonly peers: { broadcast(message: PeerMessage): void };
}
