// The IPC messages between the supervisor and the archiver process.

import type { ArchiveStatus, ClusterConfiguration, RetentionPolicy } from '@understudy/core/archive';
import type { ClusterState, MemberId, TimeOfDay, UnsavedEvent } from '@understudy/core/cluster';
import type { Credentials, TlsFilePaths } from '@understudy/postgres/client';
import type { VerifyRestoreOptions } from './verify-restore.ts';

/** The archiver sends its status at least this often, so that the supervisor notices when the process hangs. */
export const HEARTBEAT_INTERVAL_MS = 5000;

/**
 * The address of a PostgreSQL server of the cluster. The archiver connects to a local server as the superuser, and to a
 * remote server as the replication role.
 */
export interface ClusterServerAddress {
  readonly id: MemberId;
  readonly host: string;
  readonly port: number;
  readonly isLocal: boolean;
}

export interface ArchiverOptions extends RetentionPolicy {
  /** A directory, or `s3://bucket/prefix`. */
  readonly location: string;
  /** The path of the age identity file, or null if the archive is not encrypted. */
  readonly keyFile: string | null;
  /** Distinguishes this cluster from copies of it, which have the same system identifier. */
  readonly archiveId: string;
  /** True if nothing has been archived to this location yet, so the archive may be created. */
  readonly isNewArchive: boolean;
  /** The file in the cluster's directory that counts its writes to the archive. Null on several machines. */
  readonly sequenceFile: string | null;
  /** When a major upgrade or its rollback last changed the cluster's system identifier. */
  readonly systemSinceMs?: number | undefined;
  readonly clusterName: string;
  readonly credentials: Credentials;
  /** This machine's certificate, for connections to remote servers. */
  readonly tls: TlsFilePaths | null;
  /** When base backups begin. Without it, each begins `backupIntervalMs` after the last. */
  readonly backupTime?: TimeOfDay | undefined;
  /** False if nothing may be deleted from the archive. */
  readonly cleansUp: boolean;
  /** Interval between test restores. */
  readonly verifyIntervalMs: number;
  readonly verifyOptions: VerifyRestoreOptions;
}

/**
 * The cluster's current servers. The archiver on the primary's machine archives the WAL. The other servers retain their
 * WAL until it is archived.
 */
export interface ArchiverTopology {
  /** Null while there is no primary. */
  readonly primary: ClusterServerAddress | null;
  /** True until the primary has started, while it has no WAL to offer. */
  readonly isPrimaryStarting?: boolean;
  readonly replicas: readonly ClusterServerAddress[];
  /**
   * The cluster state from etcd. The archiver saves a copy beside the backups; the state contains no secrets. Absent in
   * a single-machine cluster.
   */
  readonly state?: ClusterState;
  /** The archiver records each change. */
  readonly configuration?: ClusterConfiguration;
  /** Where the archiver reads the configuration files, if the primary runs on this machine. */
  readonly primaryDataDirectory?: string | undefined;
}

export type MessageToArchiver =
  | { readonly kind: 'begin'; readonly options: ArchiverOptions; readonly servers: ArchiverTopology }
  | { readonly kind: 'servers'; readonly servers: ArchiverTopology }
  /** Archive the WAL that has been received, and exit. */
  | { readonly kind: 'stop' };

export type MessageFromArchiver =
  | { readonly kind: 'event'; readonly event: UnsavedEvent }
  | { readonly kind: 'status'; readonly status: ArchiveStatus };
