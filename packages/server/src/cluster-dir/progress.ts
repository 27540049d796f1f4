// The progress events of starting or restoring a cluster.

import type { MemberId } from '@understudy/core/cluster';

/**
 * The slow steps of `up`, in the order in which a new cluster goes through them. In the `follow` step, an import
 * replicates from its source server until the cutover.
 */
export type ClusterStartupStep =
  'install' | 'release-check' | 'restore' | 'follow' | 'initdb' | 'start' | 'clone' | 'ready' | 'router' | 'api';

/**
 * A progress update for the command that is waiting for the cluster. It holds only plain data, because it may be sent
 * over IPC.
 */
export interface ProgressEvent {
  readonly kind: 'step';
  readonly member?: MemberId;
  readonly step: ClusterStartupStep | 'search' | 'extract';
  readonly state: 'begin' | 'progress' | 'done' | 'warning' | 'failed';
  readonly bytesDone?: number;
  /** Absent until PostgreSQL has reported the total size. */
  readonly bytesTotal?: number;
  /** The time that `bytesDone` took. */
  readonly elapsedMs?: number;
  /** A short description, such as `n2: copying the primary`. */
  readonly message: string;
}

export type ProgressListener = (event: ProgressEvent) => void;
