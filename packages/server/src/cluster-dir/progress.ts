// The progress events of starting or restoring a cluster.

import type { MemberId } from '@understudy/core/cluster';

/** The slow steps of `up`, in the order in which a new cluster goes through them. */
export type ProgressStep = 'install' | 'restore' | 'follow' | 'initdb' | 'start' | 'clone' | 'ready' | 'router' | 'api';

/** Reports progress to the command that waits for the cluster. Plain data, because it may cross an IPC channel. */
export interface ProgressEvent {
  readonly kind: 'step';
  readonly member?: MemberId;
  readonly step: ProgressStep;
  readonly state: 'begin' | 'progress' | 'done' | 'failed';
  readonly bytesDone?: number;
  /** Absent until the server has reported the total size. */
  readonly bytesTotal?: number;
  /** A short description, such as `n2: copying the primary`. */
  readonly message: string;
}

export type ProgressListener = (event: ProgressEvent) => void;
