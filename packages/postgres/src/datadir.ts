// Creates and replaces data directories: initdb, base backup, clone, rewind and pg_upgrade.

export { restoreApplicationStatements } from './datadir/application-role.ts';
export { hashTarEntries, TarArchiveHasher, tablespacePath } from './datadir/archive-digests.ts';
export { consumeTarStream } from './datadir/backup-entries.ts';
export { type BackupSink, type BackupStart, type BaseBackupOptions, streamBaseBackup } from './datadir/base-backup.ts';
export { type CloneProgress, cloneServer } from './datadir/clone.ts';
export { cloneFromRepository } from './datadir/clone-from-repository.ts';
export { copyStoppedServer } from './datadir/copy-stopped.ts';
export { createDataDirectoryAtomically, writeIsolatedServerSettings } from './datadir/create.ts';
export { findSequenceOverrun, saveDivergedWalFiles } from './datadir/diverged-wal.ts';
export {
  describeRefusedLogin,
  type ImportCutoverCommand,
  type ImportStreamingOptions,
} from './datadir/import-streaming.ts';
export { BLOCK_BYTES, BLOCKS_PER_SEGMENT, combineBackups } from './datadir/incremental-files.ts';
export { initializeDataDirectory, writeNewDataDirectory } from './datadir/initdb.ts';
export {
  analyzeUpgradedData,
  convertDataDirectory,
  copyConfigurationToTarget,
  type DataDirectoryFormat,
  initializeUpgradeTarget,
  type PgUpgradeOptions,
  runPgUpgrade,
} from './datadir/pg-upgrade.ts';
export { postRestoreStatements, restoreAsNewClusterStatements } from './datadir/restore.ts';
export { unpackArchiveStream, unpackInPlaceTablespace } from './datadir/unpack.ts';
export { findDivergedWalRange, readLastCheckpointPosition } from './datadir/wal-fork.ts';
export { saveWalLocation, transferWalLocation } from './datadir/wal-location.ts';
export { retainWal } from './datadir/wal-retention.ts';
export { findLostChange, findLostCommit } from './rewind/lost-changes.ts';
export { rewindServer } from './rewind/rewind.ts';
