// The pure logic of the WAL archive: object names, where to resume archiving, backup scheduling, recovery planning and retention. The server package performs the I/O.

export { formatRecoveryTarget, type UtcOffsetLookup, type RecoveryTarget, type RecoveryTargetResult, formatRecoveryTargetTime, parseRecoveryTarget } from './moment.ts';
export { timelineHistoryFileName, parseWalObjectName, walSegmentName, walSegmentStart, walFolder, walObjectName, type WalObject } from './names.ts';
export { findContiguousParts, planPartialSegment } from './parts.ts';
export { type ArchivedPosition, computeGaplessStartLsn, findArchiveResumePoint } from './position.ts';
export type * from './recovery.ts';
export { planRecovery } from './recovery.ts';
export { type ExpiredArchiveObjects, findExpiredObjects } from './retention.ts';
export { chooseIncrementalBase, isBackupDue, isBackupUsable } from './schedule.ts';
export type { ArchiveStatus } from './status.ts';
export { type RelationDrop, RelationDropScanner } from './dropped-tables.ts';
