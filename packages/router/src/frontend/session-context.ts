// The services that all sessions of one router share, and the messages that routers in different workers exchange.

import type { RouterTableName, SchemaChange } from '@understudy/sql';
import type { ConnectionRegistry } from '../backend/connection-registry.ts';
import type { DatabaseRegistry } from '../catalog/database-registry.ts';
import type { RouterFailure } from '../errors.ts';
import type { CommitVisibility } from '../freshness/commit-visibility.ts';
import type { ConfirmedReads } from '../freshness/confirmed-reads.ts';
import type { FreshnessTracker } from '../freshness/freshness-tracker.ts';
import type { LookupServers } from '../freshness/lookup-servers.ts';
import type { PositionTracker } from '../freshness/position-tracker.ts';
import type { ReadCosts } from '../freshness/read-costs.ts';
import type { SessionFloors } from '../freshness/session-floors.ts';
import type { MultiplexedLaneManager } from '../lanes/lane-manager.ts';
import type { SharedReads } from '../lanes/shared-reads.ts';
import type { RouterOptions } from '../options.ts';
import type { PoolManager } from '../pool/pool-manager.ts';
import type { PoolUser } from '../pool/pool-users.ts';
import type { SnapshotHolders } from '../pool/snapshot-holders.ts';
import type { ReplayGate } from '../replay/replay-gate.ts';
import type { LocalStatementResult } from '../requests/local-response.ts';
import type { SpeculativeReads } from '../speculation/speculative-reads.ts';
import { BackgroundTimer } from '../stats/background-timer.ts';
import type { RouterCounters } from '../stats/counters.ts';
import type { StatementSampler } from '../stats/statement-sampler.ts';
import type { PrimaryDrain } from '../topology/primary-drain.ts';
import type { SequenceGate } from '../topology/sequence-gate.ts';
import type { RouterEvent } from '../topology/source.ts';
import type { TopologyTracker } from '../topology/topology-tracker.ts';
import type { GarbageCollector } from './garbage-collector.ts';
import type { ParameterStatusCache } from './parameter-status.ts';
import type { UploadGate } from './upload-gate.ts';

/**
 * Provides the results of `SHOW understudy.clients` and similar commands, which need data from beyond a single session.
 */
export interface AdminTableProvider {
  /** `role` is the session's current role, whose privileges decide which details of other clients are shown. */
  show(table: RouterTableName, role: string): LocalStatementResult | Promise<LocalStatementResult>;
  explain(request: ExplainRequest): Promise<LocalStatementResult | RouterFailure>;
}

/** Asks for the route of `sql` in a new session of `role`, in the database of the session that asks. */
export interface ExplainRequest {
  readonly sql: string;
  readonly role: string;
  /** The login and the current role of the session that asks. */
  readonly login: PoolUser;
  readonly viewerRole: string;
}

/** Tells the other workers of a proxy that one has just found this digest of the database's catalog on the primary. */
export interface RouterPeerMessage {
  readonly kind: 'catalog-polled';
  readonly database: string;
  readonly digest: string;
}

/** A message from one router to all others, also those of other proxies. */
export type RouterNotification =
  /** DDL has run in the database, so prepared statements and the cached catalog may be stale. */
  | { readonly kind: 'definition-changed'; readonly database: string; readonly change: SchemaChange }
  /**
   * A transaction was prepared for two-phase commit under `name`, and any client may now commit it. `hasChangedCatalog`
   * is true if the transaction ran DDL, which takes effect with that commit.
   */
  | { readonly kind: 'prepared'; readonly name: string; readonly hasChangedCatalog: boolean }
  /**
   * A session runs a statement, such as DROP DATABASE, that fails if `database` has other connections. Without a
   * `step`, all connections to it must be closed, as soon as they are idle. See `DatabaseClients` for the steps.
   */
  | { readonly kind: 'close-idle'; readonly database: string; readonly step?: 'vacate' | 'end-clients' }
  /** A session is about to terminate backends, which must stand for the clients. Null means all databases. */
  | { readonly kind: 'show-clients'; readonly database: string | null }
  /** The backends of `database` must be replaced, because they may have the extension's former library. */
  | { readonly kind: 'extension-updated'; readonly database: string };

/** The services shared by all sessions of one router. */
export interface SessionContext {
  readonly options: RouterOptions;
  readonly topologyTracker: Readonly<TopologyTracker>;
  readonly connections: ConnectionRegistry;
  readonly replayGate: ReplayGate;
  readonly sequenceGate: SequenceGate;
  readonly primaryDrain: PrimaryDrain;
  readonly timer: BackgroundTimer;
  readonly positions: Readonly<PositionTracker>;
  readonly freshness: FreshnessTracker;
  readonly lookupServers: LookupServers;
  readonly speculativeReads: SpeculativeReads;
  readonly readCosts: ReadCosts;
  readonly sessionFloors: SessionFloors;
  readonly commitVisibility: CommitVisibility;
  readonly confirmedReads: ConfirmedReads;
  readonly stats: RouterCounters;
  readonly statementSampler: Readonly<StatementSampler>;
  readonly adminTables: AdminTableProvider;
  readonly signalClient: SignalClient;
  readonly onEvent: (event: RouterEvent) => void;
  /**
   * The SQL classifier and the caches of each database. Classification depends on the database's functions and views.
   */
  readonly databases: DatabaseRegistry;
  readonly pools: PoolManager;
  /** The lanes: backend connections on which the reads of many clients are multiplexed. */
  readonly lanes: MultiplexedLaneManager;
  readonly sharedReads: SharedReads;
  readonly parameterStatusCache: ParameterStatusCache;
  readonly garbageCollector: GarbageCollector;
  readonly uploads: UploadGate;
  readonly snapshotHolders: SnapshotHolders;
  /**
   * The other routers. `broadcast` resolves when they have applied the message, or after a timeout. Its result is the
   * number of clients that they have reported for the step `vacate`.
   */
  readonly peers: { broadcast(notification: RouterNotification): Promise<number> };
}

export type ClientSignal = 'cancel' | 'terminate';

/** Sends the signal, if any, to a client of any proxy. Resolves to the client's role, or null if there is none. */
export type SignalClient = (processId: number, signal: ClientSignal | null) => Promise<string | null>;
