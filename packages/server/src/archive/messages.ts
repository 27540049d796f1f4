// The IPC messages between the supervisor and the archiver process.

import type { ArchiveStatus } from '@understudy/core/archive';
import type { ClusterState, EventDraft, MemberId } from '@understudy/core/cluster';
import type { Credentials } from '../postgres/credentials.ts';
import type { TlsSources } from '../postgres/tls-files.ts';
import type { ProverOptions } from './prover.ts';

/** A server of the cluster. The archiver connects to a local one as the superuser, and to a remote one as the replication role. */
export interface ArchivedServer {
  readonly id: MemberId;
  readonly host: string;
  readonly port: number;
  readonly isHere: boolean;
}

export interface ArchiverOptions {
  /** A directory, or `s3://bucket/prefix`. */
  readonly to: string;
  /** Distinguishes this cluster from its copies. */
  readonly archiveId: string;
  /** True if nothing has been archived to this location yet, so the archive may be created. */
  readonly isNew: boolean;
  readonly cluster: string;
  readonly credentials: Credentials;
  /** This machine's certificate, for connections to remote servers. */
  readonly tls: TlsSources | null;
  /** Interval between base backups. */
  readonly everyMs: number;
  /** The retention period. */
  readonly keepMs: number;
  /** Interval between test restores. */
  readonly proveMs: number;
  readonly prover: ProverOptions;
}

/** The cluster's current servers. The primary's machine archives the WAL, and the other servers retain what is not archived yet. */
export interface ArchivedServers {
  /** Null while there is no primary. */
  readonly primary: ArchivedServer | null;
  readonly replicas: readonly ArchivedServer[];
  /** The cluster state from etcd, which is saved beside the backups. It contains no secrets. Absent in a single-machine cluster. */
  readonly state?: ClusterState;
}

export type ToArchiver =
  | { readonly kind: 'begin'; readonly options: ArchiverOptions; readonly servers: ArchivedServers }
  | { readonly kind: 'servers'; readonly servers: ArchivedServers }
  /** Archive the WAL that has been received, and exit. */
  | { readonly kind: 'stop' };

export type FromArchiver =
  | { readonly kind: 'event'; readonly event: EventDraft }
  | { readonly kind: 'status'; readonly status: ArchiveStatus };
