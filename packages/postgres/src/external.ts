// Servers that Understudy did not create: inspection and import.

export {
  type Extraction,
  refuse as refuseExtraction,
  runUserScript,
  withEarlierServer,
} from './import/extract/earlier-server.ts';
export { dumpToFile, extractDatabase } from './import/extract/extract-database.ts';
export { type ExtractionResult, extractTables } from './import/extract/extract-tables.ts';
export { addReferencingTables, findTables, listTablesOfSchemas } from './import/extract/table-selection.ts';
export type { ImportJournal, ImportProgress } from './import/journal.ts';
export { stopLeftoverPostmaster, withLocalServer } from './import/local-server.ts';
export { queryColumn } from './import/logical/catalog.ts';
export { findPgDumpDirectory } from './import/logical/dump-programs.ts';
export { type LogicalImportProgress, runLogicalImport } from './import/logical/import.ts';
export {
  assertCanTakeBaseBackup,
  type ExternalServerInfo,
  inspectExternalServer,
  type PhysicalImportProgress,
  readResumableSystemId,
  runPhysicalImport,
} from './import/physical.ts';
export { findLogicalCopyObstacles, findLoginRefusal, findPhysicalCopyObstacles } from './import/preconditions.ts';
export { type ImportResult } from './import/result.ts';
export { dropImportSlots, type ImportSlot, importSlotName, listImportSlots } from './import/source-slots.ts';
export {
  formatSubscriptionName,
  listSubscriptions,
  type SourceSubscription,
  SubscriptionHandover,
} from './import/source-subscriptions.ts';
export { listUnreadableUnloggedData } from './import/unlogged-data.ts';
export { readUndumpedState, rehearseUpgrade } from './import/upgrade-rehearsal.ts';
export { readWriteAccess } from './import/write-access.ts';
export { readSourceOpenness, WriterWatch } from './import/writer-watch.ts';
export * from './inspection/compare-server.ts';
export {
  findUnsupportedSettings,
  probeInstallation,
  type UnsupportedSetting,
} from './inspection/installation-support.ts';
export { inspectServerContents } from './inspection/server-contents.ts';
export { readConfigLoadTime, readServerWideSettings } from './inspection/server-settings.ts';
