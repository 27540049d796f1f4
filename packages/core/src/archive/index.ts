// The pure logic of the WAL archive: object names, where to resume archiving, backup scheduling, recovery planning and
// retention. The server package performs the I/O.

export { describeStuckArchiver, type TrackedArchiverBacklog, trackArchiverBacklog } from './archive-command.ts';
export {
  chooseBaseForIncrementalBackup,
  findRestoreProblem,
  formatBackupId,
  formatManualBackupId,
  isBackupDue,
  isBackupUsable,
  mayBeRunningElsewhere,
} from './backup-schedule.ts';
export { isPeriodicWorkDue, roundUpToSecond, wasClockSetBack } from './clock.ts';
export * from './configuration.ts';
export { findArchiveGaps } from './gaps.ts';
export * from './object-names.ts';
export { findContiguousWalRanges, planPartialSegmentUpload } from './partial-segments.ts';
export * from './position.ts';
export type * from './recovery-plan.ts';
export {
  collectOwnSegments,
  collectSegments,
  findWalEnd,
  listSourcesThatReach,
  planRecovery,
} from './recovery-plan.ts';
export {
  formatRecoveryTarget,
  formatRecoveryTargetTime,
  parseRecoveryTarget,
  type RecoveryTarget,
} from './recovery-target.ts';
export { assessBackups, type BackupAssessment, findIntactWalStart } from './restorability.ts';
export { findExpiredObjects, listRetentions, type Retention, type RetentionPolicy } from './retention.ts';
export {
  type ArchivedHistory,
  findHistoryConflict,
  findLastCommonWalRange,
  findWriterConflict,
} from './same-history.ts';
export type { ArchiveStatus } from './status.ts';
export { type ClockStep, StopRecordFinder, type TargetPassage } from './stop-record.ts';
export {
  parseWalObjectName,
  type WalArchiveObject,
  walArchivePrefix,
  walObjectName,
} from './wal-names.ts';
