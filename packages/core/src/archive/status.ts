// The archive's section of the cluster status.

import { type CopyProgress } from '../cluster/index.ts';

export interface UnusableBackupCounts {
  readonly damaged: number;
  readonly cold: number;
  readonly keyMissing: number;
}

/**
 * What the archive's writer knows about the backups. It is stored with the position, so that the other machines need
 * not list the archive.
 */
export interface ArchiveSummary
  extends Pick<ArchiveStatus, 'oldestAtMs' | 'backups' | 'unusableBackups' | 'lastBackupAtMs' | 'provenAtMs'> {
  readonly problem: { readonly alarm: NonNullable<ArchiveStatus['alarm']>; readonly why: string } | null;
}

/** The state of a cluster's archive. Times are wall-clock times. */
export interface ArchiveStatus {
  /** Where the archive is stored: a directory or a bucket. */
  readonly to: string;
  readonly state: 'starting' | 'archiving' | 'failing';
  /** Why archiving fails or the archive may not be restorable. Null if neither is the case. */
  readonly why: string | null;
  /** Present while the problem is an alarm, which makes the cluster degraded. A brief failure is not an alarm. */
  readonly alarm?:
    | 'archive-failing'
    | 'archive-refused'
    | 'archive-unrestorable'
    | 'backups-failing'
    | 'cleanup-failing'
    | undefined;
  /** The time from which every moment up to `newestAtMs` can be restored. Null if no base backup leads there. */
  readonly oldestAtMs: number | null;
  /** The latest time that can be restored. */
  readonly newestAtMs: number | null;
  /** The latest WAL position that can be restored. */
  readonly newestLsn: string | null;
  /** Bytes of WAL that were not archived yet when the primary was last queried. */
  readonly behindBytes: number | null;
  /** The number of base backups in the archive. */
  readonly backups: number;
  /** How many complete backups cannot be restored now, by state, including weekly, monthly and yearly ones. */
  readonly unusableBackups?: UnusableBackupCounts | undefined;
  readonly lastBackupAtMs: number | null;
  /** When a test restore of the archive, up to its newest WAL, last succeeded. Null if none has succeeded. */
  readonly provenAtMs: number | null;
  /** Why the test restore that is due could not be run. That says nothing about the archive. */
  readonly testRestoreSkipped?: string | undefined;
  /** The base backup that this machine is taking. */
  readonly runningBackup?: CopyProgress | undefined;
}
