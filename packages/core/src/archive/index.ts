// The pure logic of the WAL archive: object names, where to resume archiving, backup scheduling, recovery planning and
// retention. The server package performs the I/O.

export { describeStuckArchiver, type TrackedArchiverBacklog, trackArchiverBacklog } from './archive-command.ts';
export * from './assessment.ts';
export {
  findRestoreProblem,
  formatBackupId,
  formatManualBackupId,
  isBackupDue,
  isBackupUsable,
  mayBeRunningElsewhere,
} from './backup-schedule.ts';
export { isPeriodicWorkDue, roundUpToSecond, wasClockSetBack } from './clock.ts';
export * from './configuration.ts';
export * from './deletion.ts';
export * from './extraction.ts';
export { findArchiveGaps } from './gaps.ts';
export { findIntactWalStart } from './intact-wal.ts';
export * from './inventory.ts';
export * from './object-names.ts';
export { findContiguousWalRanges, planPartialSegmentUpload } from './partial-segments.ts';
export * from './position.ts';
export type * from './recovery-plan.ts';
export {
  collectOwnSegments,
  collectSegments,
  describeIncrementalRisk,
  findWalEnd,
  INCREMENTAL_DEFECT,
  listSourcesThatReach,
  orderSourcesByTrust,
  planRecovery,
} from './recovery-plan.ts';
export {
  formatRecoveryTarget,
  formatRecoveryTargetTime,
  getBackupStartMs,
  parseRecoveryTarget,
  type RecoveryTarget,
} from './recovery-target.ts';
export * from './removals.ts';
export { findExpiredObjects, listRetentions, type Retention, type RetentionPolicy } from './retention.ts';
export {
  type ArchivedHistory,
  findHistoryConflict,
  findLastCommonWalRange,
  findWriterConflict,
} from './same-history.ts';
export type { ArchiveStatus, ArchiveSummary } from './status.ts';
export { type ClockStep, StopRecordFinder, type TargetPassage } from './stop-record.ts';
export {
  parseWalObjectName,
  type WalArchiveObject,
  walArchivePrefix,
  walObjectName,
} from './wal-names.ts';
