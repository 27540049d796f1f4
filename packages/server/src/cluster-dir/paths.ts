// The layout of a cluster's directory.

import { join } from 'node:path';
import type { MemberId } from '@understudy/core/cluster';

/** Where the embedded binaries are copied if PostgreSQL's account cannot access their original location. */
export const BINARY_COPY_DIRECTORY = '/var/lib/understudy/bin';

/** The paths within one cluster's directory. */
export interface ClusterPaths {
  readonly root: string;
  /** Identifies the directory as Understudy's, and records the binaries and ports used. */
  readonly marker: string;
  readonly state: string;
  readonly secrets: string;
  /** Exists if the cluster was built around an adopted server. */
  readonly adopted: string;
  readonly events: string;
  readonly run: string;
  /** Holds what a command needs to reach the running supervisor. Has mode 0600 because it contains the token. */
  readonly runtime: string;
  readonly lock: string;
  /** Exists while a new cluster's data is being copied or restored, and names its origin. */
  readonly copyMarker: string;
  /** Exists while an import follows its source server (see follow-file.ts). */
  readonly following: string;
  /** The lock held by a running `restore` command. */
  readonly restoreLock: string;
  /** Exists while the members' data is being swapped for restored data (see swap.ts). */
  readonly swapMarker: string;
  /** Exists if the cluster should restart after it has stopped (see restart-request.ts). */
  readonly restartRequest: string;
  readonly log: string;
  readonly members: string;
  /** Holds the data from before each restore. */
  readonly preRestore: string;
  /**
   * Where restored data is staged before it replaces the members' data. Backups are test-restored in
   * `restoreVerification`.
   */
  readonly restoreStaging: string;
  readonly restoreVerification: string;
  /** The generated certificate authority and the router's certificate, with their keys. */
  readonly tls: string;
}

export function clusterPaths(root: string): ClusterPaths {
  return {
    root,
    marker: join(root, 'understudy.json'),
    state: join(root, 'state.json'),
    secrets: join(root, 'secrets.json'),
    adopted: join(root, 'adopted-server.json'),
    events: join(root, 'events.jsonl'),
    run: join(root, 'run'),
    runtime: join(root, 'run', 'supervisor.json'),
    lock: join(root, 'run', 'supervisor.lock'),
    copyMarker: join(root, 'run', 'copying'),
    following: join(root, 'run', 'following'),
    restoreLock: join(root, 'run', 'restore.lock'),
    swapMarker: join(root, 'run', 'exchange'),
    restartRequest: join(root, 'run', 'start-again'),
    log: join(root, 'log'),
    members: join(root, 'members'),
    preRestore: join(root, 'kept'),
    restoreStaging: join(root, 'brought-back'),
    restoreVerification: join(root, 'proof'),
    tls: join(root, 'tls'),
  };
}

/**
 * Returns a member's directory, which holds PostgreSQL's data in `data` and the agent's persistent files next to it.
 */
export function memberDirectory(paths: ClusterPaths, id: MemberId): string {
  return join(paths.members, id);
}
