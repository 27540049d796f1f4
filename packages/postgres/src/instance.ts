// One server: start, stop, fencing, observation, promotion and replication.

export { warmCache } from './instance/cache-warming.ts';
export {
  type DatabaseCollation,
  describeCollationMismatches,
  hasChangedVersion,
  inspectCollations,
  listDatabases,
  readCollationVersions,
  rebuildCollationDependents,
} from './instance/collations.ts';
export { CorruptionScan } from './instance/corruption.ts';
export { readWrongCopyMark } from './instance/database-copies.ts';
export {
  findDataFault,
  findExitCause,
  findReplayFailure,
  findStartFailureCause,
  findStreamingError,
  isWalRemovedError,
} from './instance/failure-cause.ts';
export { fenceServer, killLeftoverServer, removeMemberDirectory } from './instance/fence.ts';
export { logFileInFormat, readLogFromOffset, readLogSize } from './instance/log-file.ts';
export { findLoginFault, type LoginFault } from './instance/login-fault.ts';
export { createScramVerifier, passwordMatchesVerifier } from './instance/managed-roles.ts';
export {
  findMissingNeededLibraries,
  listOpenDatabases,
  readFunctionLibraries,
  readPreloadedLibraries,
} from './instance/needed-libraries.ts';
export { type ServerObservation } from './instance/observe.ts';
export {
  hasForcedCronWorkers,
  linkCronPorts,
  readCronDatabase,
  redirectCronJobs,
  type StrayCronJobs,
} from './instance/pg-cron.ts';
export { findListeningPostmasterPid, findPostmaster, type PostmasterExit } from './instance/postmaster.ts';
export { terminateReaders } from './instance/replay-wait.ts';
export { advanceSequences } from './instance/sequences.ts';
export { PostgresServer } from './instance/server.ts';
export { RECOVERY_SILENCE_TIMEOUT_MS, runSingleUser } from './instance/single-user.ts';
export {
  advanceLogicalSlots,
  advanceSlot,
  dropLeftoverSlots,
  dropSlot,
  enableSlotFailover,
  ensureSlot,
  setSlotHorizon,
  signalSlotSyncWorker,
} from './instance/slots.ts';
export { readSourceAccessRules, type SourceAccessRules } from './instance/source-access-rules.ts';
export { readSourceConfiguration } from './instance/source-configuration.ts';
export {
  dropSlotOnSourceServer,
  maintainSlotOnSourceServer,
  observeSourceServer,
  preferSuperuser,
  type SourceServerObservation,
  type SourceServerRequirements,
  sourceServerEndpoint,
  toSourceServerFault,
} from './instance/standby-source.ts';
export { type ServerStartRole } from './instance/start.ts';
export { OWN_ARCHIVER_SQL, readServerStatistics, type ServerStatistics } from './instance/statistics.ts';
export {
  listLinkedTablespaces,
  moveTablespacesAside,
  relocateSharedTablespace,
  removeReplacedTablespaces,
  type Tablespace,
  type TablespaceRelocation,
} from './instance/tablespaces.ts';
export {
  findUnloggedRelations,
  formatRelationNames,
  listSwitchoverWarnings,
  listUnloggedRelations,
  setRelationPersistence,
  type UnloggedRelation,
} from './instance/unlogged.ts';
