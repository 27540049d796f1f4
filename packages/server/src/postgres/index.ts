// Everything that operates on one PostgreSQL server: binaries, initdb, start, stop, fencing, observation, promotion, replication, clone and rewind. This folder provides mechanisms only; core and the agent decide what to do.

export { type Account, chooseAccount, chownToAccount } from './account.ts';
export { type BackupInfo, readBackupInfo, takeBackup, verifyBackup } from './backup.ts';
export { cloneServer } from './clone.ts';
export { cloneFromRepository } from './clone-from-repository.ts';
export type { Credentials } from './credentials.ts';
export { type DiskReport, getDiskSizeBytes, isDiskFullError } from './disk.ts';
export { type AdoptionRecord, readAdoptionRecord } from './adoption/record.ts';
export { getAdoptedSettings, getServerLocation } from './adoption/take-over.ts';
export { archiveDivergedWal } from './diverged-wal.ts';
export { readWalFork } from './fork.ts';
export { PostgresError } from './errors.ts';
export { initializeDataDirectory } from './initialize.ts';
export { memberPaths } from './layout.ts';
export type { ServerObservation } from './observe.ts';
export type { PostmasterExit } from './postmaster.ts';
export { listServerProcesses } from './processes.ts';
export type { PendingSettings } from './pending.ts';
export { detectVersion, embeddedProvider, embeddedPackageJsonPath, type PostgresProvider, systemProvider, versionNumber } from './provider.ts';
export type { ServerSpec } from './replication.ts';
export { rewindServer } from './rewind/rewind.ts';
export { PostgresServer } from './server.ts';
export type { StartRole } from './start.ts';
export { DEFAULT_SETTINGS, type ServerSettings, type Upstream, computeWalLimits } from './settings.ts';
export type { SynchronousNames } from './synchronous-names.ts';
export { installTls, type TlsFilePaths } from './tls-files.ts';
export { ConnectionCache } from './kept-connections.ts';
export { HOT_STANDBY_DEFAULTS } from './settings.ts';
export { dropSlot, ensureSlot } from './slots.ts';
export { maintainSourceSlot, observeSource, type SourceRequirements, sourceEndpoint, toSourceFault } from './source.ts';
export { type Connection, withConnection } from './connection.ts';
export { exists, restrictMode } from './files.ts';
export { isProcessStopped, readVitals, readReplayingWalFile, type ProcessVitals, cpuWaitSinceMs } from './vitals.ts';
export {
  listLinkedTablespaces,
  moveTablespacesAside,
  removeReplacedTablespaces,
  type TablespaceRelocation,
  relocateSharedTablespace,
  type Tablespace,
} from './tablespaces.ts';
export { hasOpenFilesUnder } from './processes.ts';
export { ChecksumScan } from './damage-search.ts';
