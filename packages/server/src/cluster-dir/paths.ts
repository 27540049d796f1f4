// The layout of a cluster's directory.

import { join } from 'node:path';
import type { MemberId } from '@understudy/core/cluster';
import { userCacheDirectory } from '@understudy/postgres/install';

/**
 * Where the embedded PostgreSQL binaries are copied if the OS account that runs PostgreSQL cannot access them in their
 * original location.
 */
export const copiedBinariesDirectory = (): string =>
  join(process.getuid?.() === 0 ? '/var/lib/understudy' : userCacheDirectory(), 'bin');

/** The paths within one cluster's directory. `destroy` removes these, so each entry of the directory must be here. */
export interface ClusterPaths {
  readonly root: string;
  /** The marker file, which identifies the directory as Understudy's and records the binaries and ports used. */
  readonly marker: string;
  readonly state: string;
  /** What a member and a proxy last received from etcd (see state-copy.ts). */
  readonly stateCopy: string;
  readonly viewCopy: string;
  readonly secrets: string;
  readonly events: string;
  /** Counts the cluster's writes to its archive, so that a copy or an older snapshot is recognized. */
  readonly archiveSequence: string;
  /** The directory for the runtime file, the locks and the markers of unfinished operations. */
  readonly run: string;
  /** The file with the running supervisor's address and API token, which CLI commands read. Has mode 0600. */
  readonly runtimeFile: string;
  /** The lock held by the running supervisor, or by the member or proxy service that uses the directory. */
  readonly lock: string;
  /** Exists while a new cluster's data is being copied or restored. Contains the name of the data's source. */
  readonly copyMarker: string;
  /**
   * Exists while an import replicates from its source server and waits for the cutover (see import-cutover-file.ts).
   */
  readonly importCutoverFile: string;
  /** The progress of an import, for `status` (see import-status.ts). */
  readonly importStatus: string;
  /** Exists while an import may have slots on its source server. Has the login for dropping them, and mode 0600. */
  readonly importSource: string;
  /** The write access to an import's source server, as it was when the copy began. */
  readonly importAccess: string;
  /** Lets an import continue, from the time when it follows until its cluster exists (see import-record.ts). */
  readonly importRecord: string;
  /** Lists the roles, rights and objects in which a logical import differs from its source server. */
  readonly importDifferences: string;
  /** The access rules that an import's source server had when the copy began, if they have changed since. */
  readonly importEarlierRules: string;
  /** The lock held by a running `restore` command. */
  readonly restoreLock: string;
  /** Exists while the members' data is being swapped for restored data (see swap.ts). */
  readonly swapMarker: string;
  /** Exists if the cluster should restart after it has stopped (see restart-request.ts). */
  readonly restartRequest: string;
  /** The directory for log files. */
  readonly log: string;
  /** The directory with one subdirectory for each member. */
  readonly members: string;
  /** The directory that keeps the cluster's previous data after a restore. */
  readonly preRestore: string;
  /** Where restored data is staged before it replaces the members' data. */
  readonly restoreStaging: string;
  /** Where backups are restored to verify that they are usable. */
  readonly restoreVerification: string;
  /** The generated certificate authority and the router's certificate, with their keys. */
  readonly tls: string;
}

export function clusterPaths(root: string): ClusterPaths {
  return {
    root,
    marker: join(root, 'understudy.json'),
    state: join(root, 'state.json'),
    stateCopy: join(root, 'state-copy.json'),
    viewCopy: join(root, 'view-copy.json'),
    secrets: join(root, 'secrets.json'),
    events: join(root, 'events.jsonl'),
    archiveSequence: join(root, 'archive-sequence'),
    run: join(root, 'run'),
    runtimeFile: join(root, 'run', 'supervisor.json'),
    lock: join(root, 'run', 'supervisor.lock'),
    copyMarker: join(root, 'run', 'copying'),
    importCutoverFile: join(root, 'run', 'following'),
    importStatus: join(root, 'run', 'import-status.json'),
    importSource: join(root, 'run', 'import-source.json'),
    importRecord: join(root, 'run', 'import-record'),
    importAccess: join(root, 'run', 'import-access.json'),
    importDifferences: join(root, 'import-differences.txt'),
    importEarlierRules: join(root, 'import-earlier-rules.conf'),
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

/** Returns the paths that a major upgrade uses in a member's directory. */
export function upgradePaths(
  member: string,
): Readonly<Record<'staging' | 'conversionMarker' | 'previous' | 'rolledBackPrefix', string>> {
  return {
    /** Laid out like a member's directory. pg_upgrade builds the primary's new data there. */
    staging: join(member, 'upgrade'),
    /** Exists once pg_upgrade may have touched the old data. */
    conversionMarker: join(member, 'upgrade', 'converting'),
    previous: join(member, 'data.before-upgrade'),
    rolledBackPrefix: join(member, 'data.before-rollback-'),
  };
}
