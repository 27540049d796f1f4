// Servers that Understudy did not create: inspection, adoption and import.

export {
  inspectServerAndInstallation,
  type ServerInspection,
  type ServerInspectionOptions,
} from './adoption/compare-server.ts';
export { findServerBinDirectory, readInheritedConfig } from './adoption/inherited-config.ts';
export { probeInstallation } from './adoption/installation-support.ts';
export { probePrimary } from './adoption/probe-primary.ts';
export { ensureManagedRoles } from './adoption/roles.ts';
export { inspectServerContents } from './adoption/server-contents.ts';
export { readServerWideSettings } from './adoption/server-settings.ts';
export {
  buildAdoptionRecord,
  getAdoptedServerPaths,
  getPreAdoptionSettings,
  takeOverConfigFiles,
  writeSettingsForClones,
} from './adoption/take-over.ts';
export { withLocalServer } from './import/local-server.ts';
export { findPgDumpDirectory } from './import/logical/dump-programs.ts';
export { runLogicalImport } from './import/logical/import.ts';
export {
  assertCanTakeBaseBackup,
  type ExternalServerInfo,
  inspectExternalServer,
  runPhysicalImport,
} from './import/physical.ts';
export { findLogicalCopyObstacles, findPhysicalCopyObstacles } from './import/preconditions.ts';
export { type ImportResult } from './import/result.ts';
export {
  formatSubscriptionName,
  listSubscriptions,
  type SourceSubscription,
  SubscriptionHandover,
} from './import/source-subscriptions.ts';
