// The router's configuration and its defaults, shared by the proxy and the in-process client.

import type { ExtensionFunctions } from '@understudy/core/cluster';
import type { ReadPolicy } from '@understudy/core/routing';
import type { ConsistencyLevelName, TransactionRecoveryMode } from '@understudy/core/sql';
import type { BackendConnector } from './backend/connect-options.ts';
import type { BackendTls } from './backend/tls.ts';

/** Configuration of a router. Times are in milliseconds, sizes in bytes. */
export interface RouterOptions {
  /** The router's internal role, used only to look up password verifiers and query WAL positions. */
  readonly router: {
    readonly user: string;
    readonly password: string;
    /** Tried if `password` is rejected, because a new password does not reach all servers at the same time. */
    readonly otherPasswords?: readonly string[];
    readonly database: string;
    /** Fallback databases, used while `database` does not exist. */
    readonly otherDatabases?: readonly string[];
  };
  /** TLS for backend connections. Null means unencrypted. */
  readonly serverTls: BackendTls | null;
  /**
   * A custom way to open and authenticate backend connections. If null, the router logs in with SCRAM-SHA-256: as its
   * internal role with the configured password, or as a client's role with the SCRAM key obtained from that client's
   * login.
   */
  readonly connect: BackendConnector | null;
  /** The default consistency level of reads. */
  readonly consistency: ConsistencyLevelName;
  /**
   * Controls how the router recovers a transaction whose server is lost. This is the default for sessions that do not
   * set `understudy.continuity`.
   */
  readonly continuity: TransactionRecoveryMode;
  /** Maximum replica lag for reads at the `bounded` consistency level. */
  readonly maxLagMs: number;
  /** How long a read waits for a sufficiently fresh replica before it goes to the primary. */
  readonly freshWaitMs: number;
  /** Behaviour of a read when no replica is fresh enough; see `ReadPolicy`. */
  readonly onStale: ReadPolicy['onStale'];
  /**
   * Which commits a read at the `strong` consistency level must see: all commits (`everybody`), or only those made
   * through this router (`this-router`). `this-router` needs fewer queries to the primary, but is correct only if all
   * writes go through this router.
   */
  readonly strongScope: 'everybody' | 'this-router';
  /**
   * When the primary serves reads: `never`, as a `fallback` when no replica can, or as one of the load-balanced servers
   * (`share`).
   */
  readonly readsOnPrimary: ReadPolicy['readsOnPrimary'];
  /** Where a READ COMMITTED transaction that is not declared read-only reads before its first write. */
  readonly readsInTransactions: 'replicas' | 'primary' | 'all';
  /** The member that serves the reads of each of these roles, and of no other role. */
  readonly roleReplicas: Readonly<Record<string, string>>;
  /** A replica that lags by more than this serves no reads at any consistency level. Null means no limit. */
  readonly replicaMaxLagMs: number | null;
  /** Like `replicaMaxLagMs`, for the lag in bytes of WAL. */
  readonly replicaMaxLagBytes: number | null;
  /** The router's availability zone. Replicas in the same zone are preferred. Null ignores zones. */
  readonly zone: string | null;
  /** The operator's overrides for the classification of functions; see `FunctionRoutingOverrides`. */
  readonly functions: {
    readonly allow: readonly string[];
    readonly deny: readonly string[];
    readonly extensions?: ExtensionFunctions;
  };
  /**
   * How long a request is held (kept waiting for a primary) before it fails with 57P03. The timeout starts again
   * whenever a request of the session leaves a server.
   */
  readonly holdTimeoutMs: number;
  /** Maximum number of statements waiting for a primary. */
  readonly maxHeld: number;
  readonly maxClients: number;
  /**
   * When a session returns its backend connection to the pool:
   * - `auto`: after each transaction, unless the session is pinned to the connection by state that cannot be moved,
   *   such as a temporary table
   * - `transaction`: after each transaction, even if session state is lost
   * - `session`: when the client disconnects
   */
  readonly poolMode: 'auto' | 'transaction' | 'session';
  /** Maximum number of connections to one server per user and database. */
  readonly poolSize: number;
  /** Maximum number of connections to one server, of all routers together. Infinity means no limit. */
  readonly maxServerConnections: number;
  /** How long a client may wait for a backend connection. */
  readonly queueTimeoutMs: number;
  /** Maximum numbers of connections to one server, by name. `*` stands for each role or database not listed. */
  readonly roleConnections: Readonly<Record<string, number>>;
  readonly databaseConnections: Readonly<Record<string, number>>;
  /** Replace `queueTimeoutMs`, by name as above. If both apply to a client, the shorter one counts. */
  readonly roleQueueTimeoutMs: Readonly<Record<string, number>>;
  readonly databaseQueueTimeoutMs: Readonly<Record<string, number>>;
  /** Maximum number of clients per pool that may wait for a backend connection. */
  readonly maxWaiting: number;
  /** A backend connection that is idle for this long is closed. */
  readonly serverIdleMs: number;
  /** A backend connection older than this is closed as soon as it is free. */
  readonly serverLifetimeMs: number;
  /**
   * Whether to multiplex reads, so that one backend connection (a "lane") carries the quick reads of several clients at
   * once.
   */
  readonly lanes: 'on' | 'off';
  /** Maximum number of prepared statements kept on one backend connection. */
  readonly maxServerStatements: number;
  /** A client that is idle for this long is disconnected. 0 disables the timeout. */
  readonly idleTimeoutMs: number;
  /** Like `idleTimeoutMs`, for a client with an open transaction. */
  readonly idleInTransactionTimeoutMs: number;
  /** A statement is cancelled after this time, including time spent waiting. 0 disables the timeout. */
  readonly queryTimeoutMs: number;
  /** Timeout for connecting and logging in to a server. */
  readonly connectTimeoutMs: number;
  /** Maximum size of a client message, except COPY data. */
  readonly maxMessageBytes: number;
  /** The router stops reading from a client that has more than this many bytes of requests queued. */
  readonly maxQueuedBytes: number;
  /** A request larger than this is not kept in memory, and so cannot be retried on another server. */
  readonly maxRetryBytes: number;
}

export const DEFAULT_ROUTER_OPTIONS: Omit<RouterOptions, 'router'> = {
  serverTls: null,
  connect: null,
  consistency: 'strong',
  continuity: 'on',
  maxLagMs: 1_000,
  freshWaitMs: 20,
  onStale: 'wait',
  strongScope: 'everybody',
  readsOnPrimary: 'fallback',
  readsInTransactions: 'replicas',
  roleReplicas: {},
  replicaMaxLagMs: null,
  replicaMaxLagBytes: null,
  zone: null,
  functions: { allow: [], deny: [] },
  holdTimeoutMs: 30_000,
  maxHeld: 10_000,
  maxClients: 10_000,
  poolMode: 'auto',
  poolSize: 50,
  maxServerConnections: 150,
  queueTimeoutMs: 30_000,
  roleConnections: {},
  databaseConnections: {},
  roleQueueTimeoutMs: {},
  databaseQueueTimeoutMs: {},
  maxWaiting: 100_000,
  serverIdleMs: 60_000,
  serverLifetimeMs: 3_600_000,
  lanes: 'on',
  maxServerStatements: 500,
  idleTimeoutMs: 0,
  idleInTransactionTimeoutMs: 0,
  queryTimeoutMs: 0,
  connectTimeoutMs: 5_000,
  maxMessageBytes: 256 * 1024 * 1024,
  maxQueuedBytes: 1024 * 1024,
  maxRetryBytes: 256 * 1024,
};
