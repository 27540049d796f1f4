// Everything that operates on one PostgreSQL server: binaries, initdb, start, stop, fencing, observation, promotion,
// replication, clone and rewind. This folder provides mechanisms only; core and the agent decide what to do.

export { raceTimeout } from '../waiting.ts';
export { getAdoptedServerPaths, getPreAdoptionSettings } from './adoption/take-over.ts';
export { type Connection, withConnection } from './client/connection.ts';
export { ConnectionCache } from './client/connection-cache.ts';
export type { Credentials } from './client/credentials.ts';
export { installTlsFiles, type TlsFilePaths } from './client/tls-files.ts';
export { type AdoptionRecord, readAdoptionRecord } from './config/adoption-record.ts';
export { readDefaultHotStandbyLimits } from './config/recovery-settings.ts';
export {
  computeWalLimits,
  DEFAULT_SETTINGS,
  type ServerSettings,
  type Upstream,
} from './config/settings.ts';
export type { ServerSpec } from './config/spec.ts';
export { cloneServer } from './datadir/clone.ts';
export { cloneFromRepository } from './datadir/clone-from-repository.ts';
export { saveDivergedWalFiles } from './datadir/diverged-wal.ts';
export { initializeDataDirectory } from './datadir/initdb.ts';
export { findDivergedWalRange } from './datadir/wal-fork.ts';
export { saveWalLocation } from './datadir/wal-location.ts';
export { memberPaths } from './formats/layout.ts';
export { readOldestWalLsn } from './formats/oldest-wal.ts';
export {
  readFormerPrimarySlots,
  readLogicalSlotFiles,
  recordFormerPrimarySlots,
  removeSlotFiles,
  writeLogicalSlotFiles,
} from './formats/slot-files.ts';
export {
  detectPostgresVersion,
  inspectSystemInstallation,
  type PostgresProvider,
  prepareEmbeddedInstallation,
  toServerVersionNum,
} from './install/provider.ts';
export { CorruptionScan } from './instance/corruption.ts';
export { findExitCause, findStartFailureCause } from './instance/failure-cause.ts';
export type { ServerObservation } from './instance/observe.ts';
export type { PostmasterExit } from './instance/postmaster.ts';
export { PostgresServer } from './instance/server.ts';
export {
  advanceLogicalSlots,
  dropLeftoverSlots,
  dropSlot,
  enableSlotFailover,
  ensureSlot,
  setSlotHorizon,
  signalSlotSyncWorker,
} from './instance/slots.ts';
export {
  maintainSlotOnSourceServer,
  observeSourceServer,
  type SourceServerRequirements,
  sourceServerEndpoint,
  toSourceServerFault,
} from './instance/standby-source.ts';
export type { ServerStartRole } from './instance/start.ts';
export {
  listLinkedTablespaces,
  moveTablespacesAside,
  relocateSharedTablespace,
  removeReplacedTablespaces,
  type Tablespace,
  type TablespaceRelocation,
} from './instance/tablespaces.ts';
export { choosePostgresOsAccount, chownToAccount, type OsAccount } from './os/account.ts';
export { getDiskSizeBytes, isDiskFullError } from './os/disk.ts';
export { PostgresError } from './os/errors.ts';
export { exists, restrictPermissions } from './os/files.ts';
export {
  cpuWaitMsBetweenSamples,
  findWalFileBeingReplayed,
  isProcessSuspended,
  readServerProcessStats,
  type ServerProcessStats,
} from './os/process-stats.ts';
export { hasOpenFilesUnder, listServerProcesses } from './os/processes.ts';
export { rewindServer } from './rewind/rewind.ts';
