// Everything that operates on one PostgreSQL server: binaries, initdb, start, stop, fencing, observation, promotion, replication, clone and rewind. This folder provides mechanisms only; core and the agent decide what to do.

export { type Account, chooseAccount, giveTo } from './account.ts';
export { type BackupAbout, readAbout, takeBackup, verifyBackup } from './backup.ts';
export { clone } from './clone.ts';
export { cloneFromRepository } from './clone-from-repository.ts';
export type { Credentials } from './credentials.ts';
export { type DiskReport, diskBytes, isFullError } from './disk.ts';
export { type AdoptionRecord, readAdoption } from './adoption/record.ts';
export { keptSettings, placeOf } from './adoption/take-over.ts';
export { archiveDivergedWal } from './diverged-wal.ts';
export { readFork } from './fork.ts';
export { PostgresError } from './errors.ts';
export { initialize } from './initialize.ts';
export { memberPaths } from './layout.ts';
export type { Observation } from './observe.ts';
export type { PostmasterExit } from './postmaster.ts';
export { serverProcesses } from './processes.ts';
export type { PendingSettings } from './pending.ts';
export { detectVersion, embeddedProvider, embeddedWitness, type Provider, systemProvider, versionNumber } from './provider.ts';
export type { ServerSpec } from './replication.ts';
export { rewind } from './rewind/rewind.ts';
export { PostgresServer } from './server.ts';
export type { StartAs } from './start.ts';
export { DEFAULT_SETTINGS, type ServerSettings, type Upstream, walLimits } from './settings.ts';
export type { SynchronousNames } from './synchronous-names.ts';
export { installTls, type TlsSources } from './tls-files.ts';
export { KeptConnections } from './kept-connections.ts';
export { HOT_STANDBY_DEFAULTS } from './settings.ts';
export { dropSlot, ensureSlot } from './slots.ts';
export { keepSourceSlot, lookAtSource, type SourceNeeds, sourceEndpoint, sourceFault } from './source.ts';
export { type Connection, withConnection } from './connection.ts';
export { exists, restrictMode } from './files.ts';
export { isStopped, readVitals, replayedFile, type Vitals, waitedSince } from './vitals.ts';
export {
  linkedTablespaces,
  putTablespacesAside,
  removeReplacedTablespaces,
  type Separation,
  separateTablespace,
  type Tablespace,
} from './tablespaces.ts';
export { hasOpen } from './processes.ts';
export { DamageSearch } from './damage-search.ts';
