// What the supervisor and the commands need of an archive. The program that fills it is main.ts.

export { Archive } from './archive.ts';
export { checkArchive } from './check-archive.ts';
export { addBackupToArchive, createSingleBackup, removeSingleBackup } from './manual-backup.ts';
export * from './messages.ts';
export { findOtherBackups } from './other-tools.ts';
export { type RecoveryStopPoint, restoreToPointInTime } from './point-in-time-recovery.ts';
export type { BackupRecord, DamageRecord } from './records.ts';
export { estimateRestoreBytes, findRecordOfPlan, formatWalGapError } from './recovery-plan.ts';
export {
  queryRestoredData,
  type RestoredConfiguration,
  type RestorePurpose,
  TURNED_OFF_NOTES,
} from './restored-data.ts';
export { assertIsArchiveWriter, claimArchive } from './same-history.ts';
export { openArchiveStorage, probeArchiveStorage } from './storage/open.ts';
export { ArchiveError } from './storage/storage.ts';
export { listSectionsNewestFirst } from './wal-scan.ts';
