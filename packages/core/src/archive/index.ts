// The pure logic of the WAL archive: object names, where to resume archiving, backup scheduling, recovery planning and retention. The server package performs the I/O.

export { exactText, type LocalOffset, type Moment, type MomentResult, momentText, parseMoment } from './moment.ts';
export { historyName, parseWalObject, segmentName, segmentStart, walFolder, walObjectName, type WalObject } from './names.ts';
export { chain, nextPart } from './parts.ts';
export { type ArchivedPosition, gaplessSince, resumeAt } from './position.ts';
export type * from './recovery.ts';
export { planRecovery } from './recovery.ts';
export { type Expired, findExpired } from './retention.ts';
export { chooseBase, isBackupDue, isUsable } from './schedule.ts';
export type { ArchiveStatus } from './status.ts';
export { type Removal, RemovalFinder } from './dropped-tables.ts';
