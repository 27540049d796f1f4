// The types of Understudy's configuration. Validation, defaults and the description of each setting are in
// `schemas/settings-schema.ts`.

import type { LogLevel } from './event-levels.ts';
import type { ExtensionFunctions } from './extensions.ts';
import type { FailoverConfig, FailoverProfile } from './failover-config.ts';
import type { PostgresSettings } from './postgres-settings.ts';

/**
 * The allowed range for the number of replicas that `understudy up` creates. Without a replica there is no failover.
 */
export const MIN_REPLICAS = 0;
export const MAX_REPLICAS = 15;

/** The consistency levels, which define how fresh a read must be. See docs/glossary.md. */
export const CONSISTENCY_LEVELS = ['strong', 'session', 'bounded', 'eventual'] as const;
export type ConsistencyLevel = (typeof CONSISTENCY_LEVELS)[number];

export interface RoutingSettings {
  /** How long a read waits for a replica to catch up. */
  readonly freshWaitMs: number;
  /**
   * What a read does if no replica is fresh enough: wait up to `freshWaitMs` and then use the primary, use the primary
   * at once, or fail.
   */
  readonly onStale: 'wait' | 'primary' | 'error';
  /**
   * Whether open transactions continue on the new primary after a failover. With `commits`, they do not continue, but
   * the router still determines the outcome of each interrupted COMMIT.
   */
  readonly continuity: 'on' | 'commits' | 'off';
  /** Whether a `strong` read sees all commits, or only those made through the same router. */
  readonly strongScope: 'everybody' | 'this-router';
  /** How old the data that a `bounded` read sees may be. */
  readonly maxLagMs: number;
  readonly readsOnPrimary: 'never' | 'fallback' | 'share';
  /** Where a READ COMMITTED transaction reads before its first write. */
  readonly readsInTransactions: 'replicas' | 'primary' | 'all';
  /** A replica that lags by more than this gets no reads until its lag has fallen to half of this limit. */
  readonly replicaMaxLagMs: number | null;
  /** Like `replicaMaxLagMs`, but measured in bytes of WAL. */
  readonly replicaMaxLagBytes: number | null;
  readonly zone: string | null;
  /** Functions that may run on a replica although they are volatile or unknown. */
  readonly allowFunctions: readonly string[];
  /** Functions that must run on the primary. */
  readonly denyFunctions: readonly string[];
  readonly extensionFunctions: ExtensionFunctions;
  readonly roleConsistency: Readonly<Record<string, ConsistencyLevel>>;
  /** The member that serves the reads of each of these roles, and of no other role. */
  readonly roleReplicas: Readonly<Record<string, string>>;
  readonly databaseConsistency: Readonly<Record<string, ConsistencyLevel>>;
}

/** With `auto`, the router offers TLS if it listens for connections from other machines. */
export const TLS_MODES = ['off', 'auto', 'on', 'require'] as const;

export interface TlsSettings {
  readonly mode: (typeof TLS_MODES)[number];
  readonly cert: string | null;
  readonly key: string | null;
  readonly clientCa: string | null;
  /** Whether every client needs a certificate from `clientCa`, or only those whose access rule asks for one. */
  readonly clientCert: 'always' | 'by-rule';
}

/** Settings for creating a cluster as the standby of another cluster. */
export interface StandbyClusterSettings {
  /** Connection string of the source cluster, or null for an ordinary cluster. */
  readonly of: string | null;
  /**
   * Path of the source cluster's secrets file. The standby cluster is a physical copy, so it has the same roles and
   * passwords.
   */
  readonly secrets: string | null;
  /** File with the password of the role that streams from the source cluster. */
  readonly passwordFile: string | null;
}

/** Settings for the archive of WAL and base backups. */
export interface BackupSettings {
  /** A directory or `s3://bucket/prefix`, or null for no archive. */
  readonly to: string | null;
  /** How often a base backup is taken. The durations have the format of `parseDuration`. */
  readonly every: string;
  /** How far back the archive allows a restore. */
  readonly keep: string;
  /** How often a test restore verifies the archive. */
  readonly testRestoreEvery: string;
  /** The directory below which test restores run, or null for the cluster's. */
  readonly testRestoreIn: string | null;
}

/**
 * Shell commands that read the repository of another backup tool. If both are set, new replicas are created from that
 * repository.
 */
export interface ExternalBackupRepositorySettings {
  readonly fetchBackup: string | null;
  readonly fetchWal: string | null;
}

export interface ProxySettings {
  /** Addresses or networks of load balancers, whose connections begin with a PROXY header. */
  readonly trustedProxies: readonly string[];
  /** The other proxies behind the same load balancer, as `host` or `host:port`. */
  readonly peers: readonly string[];
  readonly loginTimeoutMs: number;
  readonly idleTimeoutMs: number;
  readonly idleInTransactionTimeoutMs: number;
  readonly queryTimeoutMs: number;
  readonly drainTimeoutMs: number;
  /** Number of worker threads. Null means one. */
  readonly workers: number | null;
  readonly maxClients: number;
  /** Maximum number of statements that may wait for a primary. */
  readonly maxHeld: number;
  /** Limit on one wait for a primary. It starts again whenever a statement of the session leaves a server. */
  readonly holdTimeoutMs: number;
  readonly poolMode: 'auto' | 'transaction' | 'session';
  /** Maximum number of connections to one server for one user and database. */
  readonly poolSize: number;
  /** Maximum number of connections to one server, across all users and databases. */
  readonly maxServerConnections: number;
  readonly queueTimeoutMs: number;
  /** Maximum numbers of connections to one server, by name. `*` stands for each role or database not listed. */
  readonly roleConnections: Readonly<Record<string, number>>;
  readonly databaseConnections: Readonly<Record<string, number>>;
  /** Replace `queueTimeoutMs`, by name as above. If both apply to a client, the shorter one counts. */
  readonly roleQueueTimeoutMs: Readonly<Record<string, number>>;
  readonly databaseQueueTimeoutMs: Readonly<Record<string, number>>;
  readonly serverIdleMs: number;
  readonly serverLifetimeMs: number;
  /** Whether short reads of several clients are multiplexed on shared server connections (lanes). */
  readonly lanes: 'on' | 'off';
}

/** The complete, validated configuration. */
export interface Settings {
  readonly cluster: string;
  readonly data: string;
  readonly host: string;
  readonly port: number;
  readonly httpHost: string;
  readonly httpPort: number;
  /** Whether reading from the HTTP API needs the token. */
  readonly httpReads: 'auto' | 'open' | 'token';
  readonly memberPort: number;
  /** The directory of the router's Unix socket, or null for none. */
  readonly socketDir: string | null;
  readonly replicas: number;
  /** The application's role, password and database in a new cluster. Null selects the default. */
  readonly user: string | null;
  readonly password: string | null;
  readonly database: string | null;
  /** The SQL file, or the directory of SQL files, that a new cluster runs once. */
  readonly init: string | null;
  readonly provider: 'auto' | 'embedded' | 'system' | 'conda';
  /** Major version of PostgreSQL for a new cluster, or null for the provider's default. */
  readonly postgresMajor: number | null;
  readonly binDir: string | null;
  /** PostgreSQL settings for every server. They are applied by a reload where PostgreSQL allows it. */
  readonly postgres: PostgresSettings;
  /** The operating system's locale for a new cluster, or null for one that sorts the same on every machine. */
  readonly locale: string | null;
  /** The memory in bytes for all members on this machine together, or null to decide by the machine. */
  readonly memory: number | null;
  readonly postgresLogFormat: PostgresLogFormat;
  readonly durability: 'quorum' | 'async';
  readonly acks: number;
  /** Whether writes continue or block when no replica is left to acknowledge them. */
  readonly whenAlone: 'continue' | 'block';
  readonly acksFrom: 'any-zone' | 'other-zones';
  readonly maxLossBytes: number;
  readonly consistency: ConsistencyLevel;
  readonly routing: RoutingSettings;
  readonly tls: TlsSettings;
  readonly standby: StandbyClusterSettings;
  readonly backups: BackupSettings;
  readonly repository: ExternalBackupRepositorySettings;
  readonly proxy: ProxySettings;
  readonly failover: FailoverConfig & { readonly profile: FailoverProfile | 'auto' };
  readonly logLevel: LogLevel;
  readonly logFormat: 'auto' | 'pretty' | 'json';
}

/** A value of PostgreSQL's log_destination. The `stderr` log is written in every case, because the agent reads it. */
export type PostgresLogFormat = 'stderr' | 'jsonlog' | 'csvlog';
