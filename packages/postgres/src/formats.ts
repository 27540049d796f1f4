// The layout of a member's directory, and the formats of PostgreSQL's files.

export * from './formats/backup-manifest.ts';
export { readControlFile } from './formats/control-file.ts';
export {
  type ChosenClusterDirectory,
  chooseClusterDirectory,
  type MemberPaths,
  memberPaths,
  stagingDirectoryPath,
} from './formats/layout.ts';
export { readOldestWalLsn } from './formats/oldest-wal.ts';
export { readPostmasterPidFile } from './formats/postmaster-pid.ts';
export {
  readFormerPrimarySlots,
  readLogicalSlotFiles,
  recordFormerPrimarySlots,
  removeSlotFiles,
  writeLogicalSlotFiles,
} from './formats/slot-files.ts';
export {
  correctPromotedHistory,
  formatTimelineHistory,
  parseTimelineHistory,
  readTimelineHistory,
  reservePromotionTimeline,
  summarizeHistoryFiles,
} from './formats/timeline-files.ts';
export { readWalSegmentBytes } from './formats/wal-segments.ts';
