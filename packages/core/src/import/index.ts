// The decisions of an import: how an existing server differs from the installation, and which settings a copy keeps.

export * from './admin-access.ts';
export { blockingResult, type CheckResult, formatNameList } from './check-result.ts';
export * from './copy-differences.ts';
export * from './inherited-settings.ts';
export * from './installation-needs.ts';
export * from './server-comparison.ts';
export type * from './server-contents.ts';
export * from './source-changes.ts';
export * from './source-writers.ts';
export * from './write-access.ts';
